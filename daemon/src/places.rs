//! Changes where the nodes are, in order: refused where it would cut off what is in use, written into this node's configuration
//! file, and waited for until the others have taken it over.

use super::peers::Peers;
use super::shared::Shared;
use super::{live, status};
use crate::words;
use holdfast_config::Cluster;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::places_server::Places;
use holdfast_proto::control::{
    ChangeAnswer, ChangeRequest, ClusterStatusRequest, Member, Members, NodeStatus, NodeStatusRequest, PeerView, Role,
};
use holdfast_replicator::clock::boottime_ms;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Each looks once a second at what its peers have.
const TAKEN_OVER_MS: u64 = 5_000;
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Longer than a follower takes to hear of a new leader.
const SETTLED_AFTER: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct PlacesService {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
}

#[tonic::async_trait]
impl Places for PlacesService {
    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<ChangeAnswer>, Status> {
        let request = request.into_inner();
        let change = request.change();
        let member = request.member.unwrap_or_default();
        self.peers.refresh(&self.shared).await;
        if self.refuse(&member.name, change, false).is_err() {
            // Right after a switch the others may still name the active node of before.
            tokio::time::sleep(SETTLED_AFTER).await;
            self.peers.refresh(&self.shared).await;
            // Where nobody serves a move cuts nothing off, and may be what helps.
            let is_idle = change == Change::Move && self.is_idle().await;
            self.refuse(&member.name, change, is_idle)?;
        }
        if matches!(change, Change::Replace | Change::Remove)
            && let Some(other) = self.reached_by(&member.name).await
        {
            return Err(Status::failed_precondition(format!(
                "{name} isn't reached from here, but {other} reaches it, so it isn't gone: look at the network between this node and {name}. \
                 If it is meant: stop it first (`systemctl stop holdfast vip-agent` there)",
                name = member.name
            )));
        }
        // As they are reached now: one that moves is to hear of it where it still is.
        let gone = |name: &str| name == member.name && change != Change::Move;
        let peers = self.peers.controls().into_iter().filter(|(name, _)| !gone(name));
        let peers: Vec<_> = peers.collect();
        let newest = self.shared.newest_revision();
        let shared = self.shared.clone();
        let changing = move || {
            shared.live.change(|cluster| {
                apply(cluster, &member, change)?;
                cluster.revision = cluster.revision.max(newest) + 1;
                Ok(())
            })
        };
        let changed = tokio::task::spawn_blocking(changing).await;
        let changed = changed.map_err(|panic| Status::internal(panic.to_string()))?;
        changed.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        let members = self.shared.live.now().members();
        tracing::info!(
            revision = members.revision,
            ?change,
            "an operator changed where the nodes are"
        );
        let (mut took, mut not_yet) = (vec![self.shared.node().name.clone()], Vec::new());
        let until_ms = boottime_ms() + TAKEN_OVER_MS;
        for (name, client) in peers {
            match taken_over(client, &members, until_ms).await {
                Ok(()) => took.push(name),
                Err(why) => not_yet.push(format!("{name}: {why}")),
            }
        }
        Ok(Response::new(ChangeAnswer {
            members: Some(members),
            took,
            not_yet,
        }))
    }
}

impl PlacesService {
    /// Another node that still hears of this one. One that was stopped a moment ago is waited for.
    async fn reached_by(&self, name: &str) -> Option<String> {
        let until_ms = boottime_ms() + TAKEN_OVER_MS;
        let others = self.peers.controls().into_iter().filter(|(other, _)| other != name);
        for (other, mut client) in others {
            loop {
                let asked = client.get_cluster_status(ClusterStatusRequest {});
                // Whoever doesn't answer has no say in it.
                let Ok(Ok(status)) = tokio::time::timeout(LOOK_EVERY * 5, asked).await else {
                    break;
                };
                let is_it = |view: &PeerView| view.status.as_ref().is_some_and(|status| status.name == name);
                if !status.get_ref().nodes.iter().any(|view| view.reachable && is_it(view)) {
                    break;
                }
                if boottime_ms() >= until_ms {
                    return Some(other);
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        None
    }

    /// No node is active, as far as those know that answer.
    fn nobody_leads(&self) -> bool {
        let heard = self.shared.members().into_iter();
        let heard: Vec<_> = heard.filter_map(|name| self.shared.heard(&name)).collect();
        // One that is being copied names its source, which may be gone.
        let follows_nobody = |status: &NodeStatus| status.copy.is_some() || status.leader.is_empty();
        // Who hears nobody, or listens to nobody any more, doesn't know.
        !self.shared.view().out
            && self.shared.active().is_none()
            && (self.shared.handle.is_recovering() || !heard.is_empty())
            && heard.iter().all(follows_nobody)
    }

    /// Nor does one become it within an election's time.
    async fn is_idle(&self) -> bool {
        let until_ms = boottime_ms() + TAKEN_OVER_MS;
        while self.nobody_leads() {
            if boottime_ms() >= until_ms {
                return true;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        false
    }

    fn refuse(&self, name: &str, change: Change, is_idle: bool) -> Result<(), Status> {
        let refuse = |why: String| Err(Status::failed_precondition(why));
        let current = self.shared.live.now();
        let Some(node) = current.node(name) else {
            let names = current.config.cluster.nodes.iter().map(|node| node.name.clone());
            let names = names.collect::<Vec<_>>().join(", ");
            return refuse(format!("no node is named {name:?}: they are {names}"));
        };
        if self.shared.handle.lineage().elsewhere().is_some() {
            return refuse("this node's store is empty, and another one has the data: call this on that one".into());
        }
        // Of one that is gone nobody will take them over.
        let (members, revision) = (self.shared.members(), current.cluster.revision);
        if members.iter().any(|other| self.has_newer(other, revision)) {
            return refuse("this node hasn't taken over the newest addresses of the nodes yet: try again in a moment, or on another node; `holdfast status` says why if it can't".into());
        }
        let is_own = node.name == current.own().name;
        let heard = self.shared.heard(name);
        // Whoever is cut off from it here may still be led by it.
        let is_followed = members.iter().any(|other| other != name && self.follows(other, name));
        let is_active = self.shared.active().as_deref() == Some(name) || is_followed;
        match (change, self.in_the_way(name)) {
            (Change::Unspecified, _) => refuse("what shall be changed isn't said".into()),
            (Change::Move, _) if is_active => refuse(format!(
                "{name} is active, and would be cut off: `holdfast switchover` first"
            )),
            (Change::Move, _) if node.removed => refuse(format!(
                "{name} was removed: `holdfast node replace {name} --ca DIR` takes one of that name in again"
            )),
            (Change::Move, Some(why)) if !is_idle => refuse(format!(
                "until {name} is at its new address both others are needed, and {why}"
            )),
            (Change::Replace | Change::Remove, _) if is_own => {
                refuse(format!("{name} is this very node: call it on another one"))
            }
            (Change::Replace | Change::Remove, _) if is_active || (heard.is_none() && self.is_connected(name)) => {
                refuse(format!(
                    "{name} doesn't answer questions, but it still takes part in the replication{}: stop it first",
                    if is_active { ", and is active" } else { "" }
                ))
            }
            (Change::Replace | Change::Remove, _) if heard.is_some() => refuse(format!(
                "{name} answers, so it isn't gone. If that is meant: stop it first (`systemctl stop holdfast vip-agent` there). To give it another address: `holdfast node move {name} --addr ADDRESS`"
            )),
            (Change::Remove, Some(why)) => refuse(format!("without {name} both others are needed, and {why}")),
            (Change::Replace, _) if self.shared.handle.is_recovering() => Ok(()),
            (Change::Replace, _) => match self.missing_beside(name) {
                Some(other) if current.is_removed(&other) => refuse(format!(
                    "{other} was removed, and without {name} no other node is left to lead with: nobody could give the new machine a copy. Bring {name} back; if it is gone for good: `holdfast recover`"
                )),
                Some(other) => refuse(format!(
                    "{other} doesn't answer, and has to know that {name} is another machine from now on: bring {other} back first. If both are gone for good: `holdfast recover`"
                )),
                None if self.shared.active().is_none() => refuse(format!(
                    "no node is active, so nobody could give the new machine a copy: see `holdfast status`, and replace {name} when one is"
                )),
                None => Ok(()),
            },
            (Change::Move | Change::Remove, _) => Ok(()),
        }
    }

    /// Replication reaches it, whatever its control port does.
    fn is_connected(&self, name: &str) -> bool {
        let view = self.shared.view();
        let peer = view.peers.iter().find(|(id, _)| self.shared.name_of(**id) == name);
        peer.is_some_and(|(_, peer)| peer.up)
    }

    fn has_newer(&self, node: &str, revision: u64) -> bool {
        // An empty one has no say in it.
        let heard = self.shared.heard(node).filter(|status| status.applied != 0);
        let members = heard.and_then(|status| status.members);
        members.is_some_and(|members| members.revision > revision)
    }

    /// One that is being copied names its source, which may be gone, and follows nobody.
    fn follows(&self, node: &str, leader: &str) -> bool {
        let heard = self.shared.heard(node).filter(|status| status.copy.is_none());
        heard.is_some_and(|status| status.leader == leader)
    }

    /// Why one of the others, this node among them, can't do without this one, and what to do about it.
    fn in_the_way(&self, name: &str) -> Option<String> {
        let current = self.shared.live.now();
        let mut others = current.config.cluster.nodes.iter().filter(|node| node.name != name);
        others.find_map(|node| {
            let other = &node.name;
            if node.removed {
                return Some(format!(
                    "{other} was removed: take a machine in for it first (`holdfast node replace {other} --ca DIR`)"
                ));
            }
            // Of this node no more than what is known without its disk.
            let is_own = *other == current.own().name;
            let known = if is_own {
                let view = self.shared.view();
                Some((status::role(&view), view.forgetful, false))
            } else {
                let heard = self.shared.heard(other);
                heard.map(|status| (status.role(), status.forgetful, status.copy.is_some()))
            };
            let why = match known {
                None => "doesn't answer: bring it back first",
                Some((_, _, true)) => "is still being copied: wait for that",
                Some((Role::Halted, ..)) => "takes no part any more: `holdfast status` says what to do",
                Some((Role::Starting, ..)) => "is still starting: wait for that",
                Some((_, true, _)) => "doesn't vote yet: wait until it has caught up",
                Some((Role::CatchingUp, ..)) => "hasn't caught up yet: wait for that",
                // It may answer questions and take no part all the same; or was sent elsewhere a moment ago.
                Some(_) if !is_own && !self.is_connected(other) => "isn't connected: `holdfast status` says why",
                Some((Role::Candidate, ..)) if self.shared.active().is_some() => {
                    "doesn't follow the active node: `holdfast status` says why"
                }
                Some(_) => return None,
            };
            Some(format!("{other} {why}"))
        })
    }

    /// Who isn't there to lead together with this node, or to be told.
    fn missing_beside(&self, name: &str) -> Option<String> {
        let current = self.shared.live.now();
        let mut others = current.config.cluster.nodes.iter().filter(|node| node.name != name);
        let missing = others.find(|node| node.removed || !self.shared.is_here(&node.name));
        missing.map(|node| node.name.clone())
    }
}

fn apply(cluster: &mut Cluster, member: &Member, change: Change) -> anyhow::Result<()> {
    let node = cluster.nodes.iter_mut().find(|node| node.name == member.name);
    let node = node.ok_or_else(|| anyhow::anyhow!("no node is named {:?} in the configuration file", member.name))?;
    if change == Change::Remove {
        node.removed = true;
        return Ok(());
    }
    let had = node.clone();
    let or = |wanted: u32, had: u16| if wanted == 0 { had.into() } else { wanted };
    let address = Some(member.address.clone()).filter(|address| !address.is_empty());
    *node = live::node(&Member {
        name: had.name.clone(),
        address: address.unwrap_or_else(|| had.address.to_string()),
        replication_port: or(member.replication_port, had.replication_port),
        control_port: or(member.control_port, had.control_port),
        removed: false,
    })?;
    Ok(())
}

/// None: not yet.
fn has_taken_over(known: Option<&Members>, members: &Members) -> Option<Result<(), String>> {
    let known = known.filter(|known| known.revision >= members.revision)?;
    if known.revision == members.revision && known.nodes != members.nodes {
        let why = "another change was made at the same moment, and it goes by that one: call this again";
        return Some(Err(why.into()));
    }
    Some(Ok(()))
}

async fn taken_over(mut client: super::peers::Control, members: &Members, until_ms: u64) -> Result<(), String> {
    loop {
        let asked = tokio::time::timeout(LOOK_EVERY * 5, client.get_node_status(NodeStatusRequest {})).await;
        let why = match asked {
            Ok(Ok(status)) => {
                let status = status.into_inner();
                if let Some(has) = has_taken_over(status.members.as_ref(), members) {
                    return has;
                }
                if status.role() == Role::CatchingUp && status.copy.is_some() {
                    "its store is being copied; it takes this over after that".to_owned()
                } else {
                    "it hasn't taken this over yet: `holdfast status` says why if it can't".to_owned()
                }
            }
            Ok(Err(status)) => format!(
                "{}; it takes this over when it meets one that has it",
                words::refusal(&status)
            ),
            Err(_) => "no answer; it takes this over when it meets one that has it".to_owned(),
        };
        if boottime_ms() >= until_ms {
            return Err(why);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_change_of_the_same_moment_isn_t_this_one() {
        let members = |revision, address: &str| Members {
            revision,
            nodes: vec![Member {
                name: "n1".into(),
                address: address.into(),
                ..Member::default()
            }],
        };
        let ours = members(5, "10.0.0.1");
        let has = |known: Option<&Members>| has_taken_over(known, &ours);
        assert_eq!(has(None), None);
        assert_eq!(has(Some(&members(4, "10.0.0.1"))), None);
        assert_eq!(has(Some(&ours)), Some(Ok(())));
        // It knows ours, and one after it.
        assert_eq!(has(Some(&members(6, "10.0.0.9"))), Some(Ok(())));
        let why = has(Some(&members(5, "10.0.0.9"))).unwrap().unwrap_err();
        assert!(why.contains("call this again"), "{why}");
    }
}
