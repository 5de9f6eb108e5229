//! Keeps the package from being removed while the service depends on this node.

use anyhow::{Result, bail};
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::absence::Absence;
use holdfast_health::status::view::Cluster;
use holdfast_monitoring::commands::status;

pub(super) fn ensure_harmless(target: &Target) -> Result<()> {
    // A daemon that does not answer serves nothing, and its package must stay removable.
    let Ok(status) = status::fetch(target) else {
        return Ok(());
    };
    let node = &status.asked;
    match harm(&Cluster::of(&status), node) {
        None => Ok(()),
        Some(harm) => bail!(
            "the package was not removed. {harm}\n\
             To keep the PBX without Holdfast, run `holdfast leave` on the active node first.\n\
             To remove only this node, repeat the command after `holdfast node drain {node}` has succeeded.\n\
             To remove the package despite the outage, run `systemctl stop vip-agent holdfast` first"
        ),
    }
}

/// Returns a sentence about how the service depends on `node`, if it does.
fn harm(cluster: &Cluster<'_>, node: &str) -> Option<String> {
    if cluster.active()?.name == node {
        return Some(format!("{node} is the active node."));
    }
    Absence::of(cluster, node).stop()
}

#[cfg(test)]
mod tests {
    use holdfast_proto::control::{ClusterStatus, NodeStatus, PeerView, Role};

    use super::*;

    fn harm_of_removing_n1(roles: [Role; 3]) -> Option<String> {
        let mut status = ClusterStatus::default();
        for (name, role) in ["n1", "n2", "n3"].into_iter().zip(roles) {
            if role == Role::Active {
                status.active = name.into();
            }
            status.nodes.push(PeerView {
                reachable: role != Role::Down,
                status: Some(NodeStatus {
                    name: name.into(),
                    role: role.into(),
                    ..NodeStatus::default()
                }),
                ..PeerView::default()
            });
        }
        harm(&Cluster::of(&status), "n1")
    }

    #[test]
    fn the_package_stays_on_the_active_node_and_on_its_last_standby() {
        use Role::{Active, Down, Standby};
        assert_eq!(harm_of_removing_n1([Standby, Active, Standby]), None);
        assert_eq!(harm_of_removing_n1([Standby, Down, Down]), None);
        assert_eq!(
            harm_of_removing_n1([Active, Standby, Standby]).unwrap(),
            "n1 is the active node."
        );
        assert_eq!(
            harm_of_removing_n1([Standby, Active, Down]).unwrap(),
            "Without n1, all writes would stop: n3 is unreachable."
        );
    }
}
