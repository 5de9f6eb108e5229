//! The `Places` service, which changes the membership: it asks `holdfast_replicator::membership` whether the change is
//! allowed, writes it to this node's configuration file, and waits until the peers have adopted it.

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{Peers, within};
use holdfast_cluster::node::sync::blocking;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::places_server::Places;
use holdfast_proto::control::{
    ChangeAnswer, ChangeRequest, ClusterStatusRequest, Members, NodeStatus, NodeStatusRequest, PeerView,
};
use holdfast_replicator::NodeId;
use holdfast_replicator::membership::{self, ChangeRefusal, Spread};
use holdfast_replicator::register::{Environment as _, keys};
use holdfast_system::clock::boottime_ms;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// How long to wait for a change or an election's result to reach the peers. Each node polls its peers once a second,
/// so this is ample.
const SPREADS_WITHIN_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(200);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A follower hears of a new leader within this time.
const SETTLED_AFTER: Duration = Duration::from_millis(500);

/// Adopts the membership in a peer's status, if the replicator's rules call for that.
pub(crate) fn adopt_from_status(local: &LocalNode, peers: &Peers, from: NodeId, status: &NodeStatus) {
    if let (Some(why), Some(theirs)) = (peers.membership().adoption(from, status), &status.members) {
        let (live, from, theirs) = (local.live.clone(), local.name_of(from.0), theirs.clone());
        tokio::task::spawn_blocking(move || live.adopt(&from, &theirs, why));
    }
}

#[derive(Clone)]
pub(crate) struct MembershipService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
}

#[tonic::async_trait]
impl Places for MembershipService {
    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<ChangeAnswer>, Status> {
        let request = request.into_inner();
        let change = request.change();
        let member = request.member.unwrap_or_default();
        let permitted = self.permits(&member.name, change).await;
        permitted.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        // The clients are created before the change, because a node that is to move still listens at its old address.
        let client = &self.peers.client;
        let mut peers = Vec::from_iter(
            client
                .names()
                .into_iter()
                .filter_map(|name| Some((name.clone(), ControlClient::new(client.channel(&name).ok()?)))),
        );
        peers.retain(|(name, _)| *name != member.name || change == Change::Move);
        let (live, newest) = (self.local.live.clone(), self.peers.membership().newest_revision());
        let name = member.name.clone();
        let changing = move || live.change(|ours| membership::changed(ours, &member, change, newest));
        let changed = blocking(changing).await?;
        changed.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        let members = self.local.live.current().members();
        tracing::info!(
            revision = members.revision,
            ?change,
            "an operator changed the membership"
        );
        let copy = self.register.copy();
        if change == Change::Replace {
            for (key, value) in keys::replace(&copy, &name, members.revision) {
                self.register.set_text(&key, value);
            }
        }
        let knows_old_key = (change == Change::Replace).then(|| keys::current_key(&copy, &name).is_some());
        let (mut took, mut not_yet) = (vec![self.local.node().name.clone()], Vec::new());
        let until_ms = boottime_ms() + SPREADS_WITHIN_MS;
        for (name, client) in peers {
            match wait_for_adoption(client, &members, until_ms).await {
                None => took.push(name),
                Some(why) => not_yet.push(format!("{name}: {why}")),
            }
        }
        Ok(Response::new(ChangeAnswer {
            members: Some(members),
            took,
            not_yet,
            knows_old_key,
        }))
    }
}

impl MembershipService {
    async fn permits(&self, name: &str, change: Change) -> Result<(), ChangeRefusal> {
        self.peers.refresh().await;
        let is_idle = false;
        if self.peers.membership().permits(name, change, is_idle).is_err() {
            // Just after a switchover the peers may still name the former active node.
            tokio::time::sleep(SETTLED_AFTER).await;
            self.peers.refresh().await;
            let is_idle = change == Change::Move && self.stays_idle().await;
            self.peers.membership().permits(name, change, is_idle)?;
        }
        if change != Change::Move
            && let Some(other) = self.reached_by(name).await
        {
            let name = name.to_owned();
            return Err(ChangeRefusal::ReachedByOther { name, other });
        }
        Ok(())
    }

    /// Returns the name of the third node if it can still reach the node `name`. The check is repeated for a while,
    /// because a node that was just stopped still appears reachable.
    async fn reached_by(&self, name: &str) -> Option<String> {
        let until_ms = boottime_ms() + SPREADS_WITHIN_MS;
        let is_reached = |view: &PeerView| view.reachable && view.status.as_ref().is_some_and(|of| of.name == name);
        let other = self.peers.client.names().into_iter().find(|other| other != name)?;
        loop {
            let request = |to| async { ControlClient::new(to).get_cluster_status(ClusterStatusRequest {}).await };
            let answer = self.peers.client.call(&other, ANSWER_WITHIN, request).await;
            if !answer.ok()?.nodes.iter().any(is_reached) {
                return None;
            }
            if boottime_ms() >= until_ms {
                return Some(other);
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Returns true if the cluster has no leader for longer than an election takes.
    async fn stays_idle(&self) -> bool {
        let until_ms = boottime_ms() + SPREADS_WITHIN_MS;
        while self.peers.membership().nobody_leads() {
            if boottime_ms() >= until_ms {
                return true;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        false
    }
}

/// Waits until the peer has adopted the change. Returns `None` if it has, and otherwise the reason why it has not.
async fn wait_for_adoption(
    mut client: ControlClient<tonic::transport::Channel>,
    members: &Members,
    until_ms: u64,
) -> Option<String> {
    const LATER: &str = "it adopts the change when it reaches a node that has it";
    loop {
        let why = match within(ANSWER_WITHIN, client.get_node_status(NodeStatusRequest {})).await {
            Ok(status) => match membership::spread(status.get_ref().members.as_ref(), members) {
                Spread::Adopted => return None,
                Spread::Conflict => {
                    return Some("it has another change that was made at the same time: run the command again".into());
                }
                Spread::NotYet if status.get_ref().copy.is_some() => {
                    "it is being resynced and adopts the change afterwards".to_owned()
                }
                Spread::NotYet => "it has not adopted the change yet; if this persists, see `holdfast status`".into(),
            },
            Err(why) => format!("{why}; {LATER}"),
        };
        if boottime_ms() >= until_ms {
            return Some(why);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
