//! Asks each peer for its status once a second, and sooner when a part of the daemon needs a fresh answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::version;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{Facts, Node};
use holdfast_health::status::agent_report::findings_of;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{NodeStatus, NodeStatusRequest};
use holdfast_replicator::NodeId;
use holdfast_replicator::exchange::EVERY_MS;
use holdfast_replicator::membership::Snapshot;
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;

use super::Client;
use crate::node::cadence::next_turn;
use crate::node::local::LocalNode;
use crate::node::sync::Demand;

/// How long an operator's command waits for the peers' answers.
const REFRESH_WITHIN: Duration = Duration::from_millis(400);
const ANSWER_WITHIN: Duration = Duration::from_millis(1500);

#[derive(Default)]
pub struct PeerState {
    /// Each peer's last answer, by its name.
    pub peers: BTreeMap<String, Heard>,
    /// Why a peer does not answer, by its name.
    pub silent: BTreeMap<String, String>,
}

#[derive(Clone)]
pub struct Heard {
    pub status: NodeStatus,
    /// The time of the answer, for display.
    pub unix_ms: u64,
    /// The time of the answer on `CLOCK_BOOTTIME`. Comparisons use it because the wall clock may jump.
    pub at_ms: u64,
}

pub struct Peers {
    pub client: Arc<Client>,
    local: Arc<LocalNode>,
    state: Mutex<PeerState>,
    demands: BTreeMap<String, Demand>,
}

impl Peers {
    pub fn new(local: Arc<LocalNode>) -> Self {
        let demand = |node: &holdfast_config::Node| (node.name.clone(), Demand::default());
        Self {
            client: Arc::new(Client::new(local.live.clone())),
            state: Mutex::default(),
            demands: local.others().map(demand).collect(),
            local,
        }
    }

    pub fn state(&self) -> MutexGuard<'_, PeerState> {
        self.state.lock()
    }

    /// Returns a peer's status, unless the last request for it has failed.
    pub fn last_status(&self, peer: &str) -> Option<NodeStatus> {
        let state = self.state();
        let known = state.peers.get(peer).filter(|_| !state.silent.contains_key(peer));
        known.map(|heard| heard.status.clone())
    }

    /// Returns the MAC addresses of this server and of the peers that have answered since the daemon started.
    pub fn mac_addresses(&self) -> BTreeSet<String> {
        let state = self.state();
        let of_peers = state.peers.values().map(|heard| &heard.status.mac_address);
        let all = of_peers.chain([&self.local.mac_address]);
        all.filter(|address| !address.is_empty()).cloned().collect()
    }

    pub fn membership(&self) -> Snapshot {
        self.local.for_exchange(&self.local.view()).membership(|node| {
            let (name, state) = (self.local.name_of(node.0), self.state());
            let status = state.peers.get(&name).map(|heard| heard.status.clone());
            (status, state.silent.contains_key(&name))
        })
    }

    /// Returns a status that the peer has produced after this call.
    pub async fn fresh_status(&self, peer: &str) -> Option<NodeStatus> {
        let demand = self.demands.get(peer)?;
        // The timeout allows for two polls, because one may already be in progress.
        timeout(2 * ANSWER_WITHIN, demand.ask()).await.ok()?;
        self.last_status(peer)
    }

    /// Briefly waits for a fresh status of each peer that is likely to answer.
    pub async fn refresh(&self) {
        let (view, since_ms) = (self.local.view(), boottime_ms().saturating_sub(EVERY_MS));
        let replicates = |name: &str| {
            view.peers
                .iter()
                .any(|(id, peer)| peer.up && peer.heard_ms > since_ms && self.local.name_of(*id) == name)
        };
        let likely = self
            .demands
            .keys()
            .filter(|name| replicates(name) || !self.state().silent.contains_key(*name));
        let asked = Vec::from_iter(likely.map(|name| self.fresh_status(name)));
        let _ = timeout(REFRESH_WITHIN, futures::future::join_all(asked)).await;
    }

    /// Refreshes the peers' statuses, and waits until the replicator grades no peer better than its status does.
    ///
    /// Call this before an operator's command moves the PBX. A peer sends a new finding to the replicator only at its
    /// next tick, so the replicator could otherwise choose a node whose fault `holdfast status` already shows.
    pub async fn await_findings(&self) {
        self.refresh().await;
        let config = &self.local.config;
        let must_wait_for = |facts: &Facts, node: Node| {
            let status = self.last_status(&config.cluster.nodes[node.index()].name);
            status.is_some_and(|status| is_overrated(facts.findings(node), &status))
        };
        // A peer that has sent nothing for this long counts as unreachable.
        let until_ms = boottime_ms() + config.timers.election_timeout().as_millis() as u64;
        while let Some(facts) = self.local.view().placement.clone()
            && Node::ALL.into_iter().any(|node| must_wait_for(&facts, node))
            && boottime_ms() < until_ms
        {
            tokio::time::sleep(config.timers.tick).await;
        }
    }

    /// Polls both peers forever. `on_status` gets each answer before any other part of the daemon can see it.
    pub async fn poll(&self, on_status: &(dyn Fn(NodeId, &NodeStatus) + Sync)) {
        futures::future::join_all(Vec::from_iter(self.demands.iter().map(|(name, demand)| async move {
            let mut requests = demand.requests();
            loop {
                let requested = *requests.borrow_and_update();
                self.ask(name, on_status).await;
                demand.serve(requested);
                tokio::select! {
                    () = next_turn(Duration::from_millis(EVERY_MS)) => {}
                    _ = requests.changed() => {}
                }
            }
        })))
        .await;
    }

    async fn ask(&self, peer: &str, on_status: &(dyn Fn(NodeId, &NodeStatus) + Sync)) {
        let request = |to| async { ControlClient::new(to).get_node_status(NodeStatusRequest {}).await };
        let mut status = match self.client.call(peer, ANSWER_WITHIN, request).await {
            Ok(status) => status,
            Err(why) => return drop(self.state().silent.insert(peer.to_owned(), why.to_string())),
        };
        if let Err(too_old) = version::check(peer, &status.version) {
            return drop(self.state().silent.insert(peer.to_owned(), too_old.to_string()));
        }
        if let Some(id) = self.local.id_of(peer) {
            self.local.screen(id, &mut status);
            on_status(id, &status);
            // `screen` has used the summary of the peer's store. Keeping it would only enlarge the status of the
            // cluster.
            status.summary = None;
        }
        let mut state = self.state();
        state.peers.insert(
            peer.to_owned(),
            Heard {
                status,
                unix_ms: unix_ms(),
                at_ms: boottime_ms(),
            },
        );
        state.silent.remove(peer);
    }
}

/// Returns true if a peer's last status shows a worse grade than the findings that the replicator knows.
///
/// An unreachable peer does not count. The replicator will not choose it, and its last status may be arbitrarily old.
fn is_overrated(known: Findings, status: &NodeStatus) -> bool {
    !known.contains(Finding::Unreachable) && known.grade() < shown_findings(status).grade()
}

/// Returns the findings in a node's status. Those of its agent and its software are there a tick before they are among
/// the node's own.
fn shown_findings(status: &NodeStatus) -> Findings {
    let of_agent = status.agent.as_ref().map_or(Findings::NONE, findings_of);
    let all = Findings::from_bits(status.findings.unwrap_or(0)).union(of_agent);
    all.with_if(!status.software_differences.is_empty(), Finding::OtherSoftware)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_with(finding: Finding) -> NodeStatus {
        NodeStatus {
            findings: Some(Findings::NONE.with(finding).bits()),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn a_peer_is_overrated_until_the_replicator_knows_its_fault() {
        let status = status_with(Finding::ProgramMissing);
        assert!(is_overrated(Findings::NONE, &status));
        assert!(!is_overrated(Findings::NONE.with(Finding::ProgramMissing), &status));
        let status = NodeStatus {
            software_differences: vec!["/etc/odbc.ini differs".to_owned()],
            ..NodeStatus::default()
        };
        assert!(is_overrated(Findings::NONE, &status));
    }

    #[test]
    fn the_last_status_of_a_dead_witness_or_drained_node_delays_no_command() {
        let unreachable = Findings::NONE.with(Finding::Unreachable);
        for finding in [Finding::NeverServes, Finding::Drained] {
            let status = status_with(finding);
            assert!(unreachable.grade() < shown_findings(&status).grade());
            assert!(!is_overrated(unreachable, &status));
        }
    }
}
