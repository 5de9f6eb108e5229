//! Finds what a cluster with a PBX, a *site*, still lacks: suitable timers, alerts and backups. `holdfast migrate`
//! prints this at its end, and `holdfast doctor` repeats it.

use holdfast_config::{Config, Timers, monitoring};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, jobs};
use holdfast_proto::control::ClusterStatus;

use super::Node;
use super::finding::{Finding, SITE};
use crate::timers::{self, is_virtual_machine};

/// What a site lacks, and what to do about it, in whole sentences.
pub(crate) struct Lack {
    pub what: String,
    pub advice: String,
}

pub(super) fn check(node: &Node) -> Vec<Finding> {
    let Some(config) = node.config().filter(|config| !config.units.is_empty()) else {
        return Vec::new();
    };
    let all = lacks(config, node.status.as_ref().ok());
    all.into_iter()
        .map(|lack| SITE.warning(lack.what, lack.advice))
        .collect()
}

/// Returns what the site lacks. Backups are judged only if there is a `status`.
pub(crate) fn lacks(config: &Config, status: Option<&ClusterStatus>) -> Vec<Lack> {
    let mut found = Vec::new();
    found.extend(timers_advice(config, is_virtual_machine()));
    let alerts = monitoring::load(config).map(|monitoring| monitoring.alerts);
    let is_declined = status.is_some_and(|status| Cluster::of(status).in_force(Key::NoAlerts).is_some());
    if !is_declined && alerts.is_ok_and(|alerts| !alerts.has_receiver()) {
        found.push(Lack {
            what: "No alerts are sent.".to_owned(),
            advice: "Set them up; see docs/monitoring.md.".to_owned(),
        });
    }
    if let Some(cluster) = status.map(Cluster::of)
        && cluster.in_force(Key::BackupsSetUp).is_none()
        && jobs::last_success(&cluster.orders, jobs::BACKUP).is_none()
    {
        found.push(Lack {
            what: "No backups are made.".to_owned(),
            advice: "Run `holdfast backup setup`.".to_owned(),
        });
    }
    found
}

/// Advises another election timeout if that would suit this machine and its PBX better. A timeout that the operator has
/// chosen between the usual ones is left alone.
fn timers_advice(config: &Config, is_virtual: bool) -> Option<Lack> {
    let restores_calls = timers::restores_calls(&config.units, None);
    let present = config.timers.election_timeout();
    let (what, advised) = if is_virtual && present <= Timers::default().election_timeout() {
        let advised = timers::suitable(is_virtual, restores_calls);
        ("A pause of one second makes this virtual machine fail over.", advised)
    } else if restores_calls && present == Timers::FOR_VIRTUAL_MACHINES {
        let what =
            "The PBX restores its calls, so waiting 8 s for a dead node does more harm than a needless failover.";
        (what, Timers::FOR_RESTORED_CALLS)
    } else {
        return None;
    };
    Some(Lack {
        what: what.to_owned(),
        advice: format!("Run `holdfast config timers {}s`.", advised.as_secs()),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_pbx_that_restores_its_calls_gets_the_shorter_of_the_long_timers() {
        let file = std::path::Path::new("../../deploy/examples/holdfast.toml");
        let example = holdfast_config::load_without_keys(file).unwrap();
        for (is_virtual, restores_calls, present_s, expected) in [
            (true, false, 1, Some("8s")),
            (true, true, 1, Some("3s")),
            (true, true, 8, Some("3s")),
            (true, false, 8, None),
            (true, true, 3, None),
            (true, false, 5, None),
            (false, false, 1, None),
        ] {
            let mut config = example.clone();
            config.units[0].restores_calls = restores_calls;
            config.timers = config.timers.with_election_timeout(Duration::from_secs(present_s));
            let advice = timers_advice(&config, is_virtual).map(|lack| lack.advice);
            assert_eq!(
                advice,
                expected.map(|time| format!("Run `holdfast config timers {time}`."))
            );
        }
    }
}
