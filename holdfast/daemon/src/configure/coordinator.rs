//! Compares the nodes' configurations, and changes them on all nodes or on none.
//!
//! The `access` module admits only root to this service, because the files contain commands whose arguments may be
//! secret.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{PeerError, Peers, within};
use holdfast_cluster::node::sync::blocking;
use holdfast_config::text;
use holdfast_proto::configure::coordinator_server::Coordinator;
use holdfast_proto::configure::participant_client::ParticipantClient;
use holdfast_proto::configure::participant_server::Participant as _;
use holdfast_proto::configure::{
    ApplyAnswer, ApplyRequest, DiffAnswer, DiffRequest, NodeOutcome, NodeSettings, PrepareRequest, Transaction,
};
use holdfast_replicator::register::configuration::{self, Decision, Vote};
use holdfast_system::escape;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::participant::{ParticipantService, RELOAD_WAIT_MAX};

/// The timeout of a step that only reads or writes the file. Three such steps fit into the time after which a node
/// discards an unfinished change (`EXPIRES_AFTER` in `participant`).
const STEP_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct CoordinatorService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
    pub(crate) participant: ParticipantService,
    /// Each apply has a read lock until its end. A dry run waits for the write lock, and so judges their outcome.
    pub(crate) applies: Arc<tokio::sync::RwLock<()>>,
}

enum Member {
    Local(ParticipantService),
    Peer(ParticipantClient<Channel>),
}

/// Calls a method of `Participant` on this node or on a peer.
macro_rules! call {
    ($member:expr, $method:ident($message:expr), $within:expr) => {
        answer($within, async {
            match $member {
                Member::Local(local) => local.$method(Request::new($message)).await,
                Member::Peer(peer) => peer.clone().$method($message).await,
            }
        })
    };
}

async fn answer<T>(limit: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, PeerError> {
    within(limit, call).await.map(Response::into_inner)
}

fn explain(error: &PeerError) -> String {
    match error {
        PeerError::Unsupported => format!("{error}; wait for the resync"),
        PeerError::Unreachable(_) | PeerError::Timeout(_) => format!("it cannot be reached ({error})"),
        PeerError::NotAMember | PeerError::Refused(_) => error.to_string(),
    }
}

impl CoordinatorService {
    /// Returns the nodes that were not removed, in the order of the configuration.
    fn members(&self) -> Result<Vec<(String, Member)>, Status> {
        let current = self.local.live.current();
        let nodes = current.config.cluster.nodes.iter().filter(|node| !node.removed);
        let member = |node: &holdfast_config::Node| {
            if node.name == current.own().name {
                return Ok((node.name.clone(), Member::Local(self.participant.clone())));
            }
            let channel = self
                .peers
                .client
                .channel(&node.name)
                .map_err(|why| why.forwarded_to(&node.name))?;
            Ok((node.name.clone(), Member::Peer(ParticipantClient::new(channel))))
        };
        nodes.map(member).collect()
    }

    async fn own_text(&self) -> Result<String, Status> {
        let file = self.local.config.file.clone();
        let name = escape::path(&file);
        let read = blocking(move || text::read(&file)).await?;
        read.map_err(|error| Status::failed_precondition(format!("cannot read {name}: {error}")))
    }
}

/// The state of one node during one `apply`.
struct NodeProgress {
    member: Member,
    outcome: NodeOutcome,
}

impl NodeProgress {
    fn vote(&self) -> Vote {
        match &self.outcome.prepared {
            None if !self.outcome.absent_because.is_empty() => Vote::Absent,
            Some(prepared) if self.outcome.error.is_empty() && prepared.refusal.is_empty() => Vote::Accepts,
            _ => Vote::Refuses,
        }
    }

    fn note<T>(&mut self, result: Result<T, PeerError>) -> Option<T> {
        result.map_err(|why| self.outcome.error = explain(&why)).ok()
    }

    async fn prepare(&mut self, request: &PrepareRequest, peers: &Peers) {
        let is_resyncing = peers
            .last_status(&self.outcome.node)
            .is_some_and(|status| status.copy.is_some());
        let prepared = call!(&self.member, prepare(request.clone()), STEP_WITHIN).await;
        match prepared {
            Err(why @ (PeerError::Unreachable(_) | PeerError::Timeout(_))) => {
                self.outcome.absent_because = explain(&why);
            }
            Err(PeerError::Unsupported) if is_resyncing => self.outcome.absent_because = "it is being resynced".into(),
            prepared => self.outcome.prepared = self.note(prepared),
        }
    }

    async fn abort(&self, transaction: Transaction) {
        if self.outcome.prepared.is_some() {
            // If this fails, the node discards its staged file when the transaction expires.
            let _ = call!(&self.member, abort(transaction), STEP_WITHIN).await;
        }
    }

    async fn activate(&mut self, transaction: Transaction) {
        if self.outcome.prepared.is_none() {
            return;
        }
        let activated = call!(&self.member, activate(transaction), RELOAD_WAIT_MAX + STEP_WITHIN).await;
        self.outcome.activated = self.note(activated);
    }
}

async fn apply(
    service: CoordinatorService,
    mut parts: Vec<NodeProgress>,
    request: PrepareRequest,
    dry_run: bool,
) -> Result<ApplyAnswer, Status> {
    let transaction = Transaction {
        id: request.transaction,
    };
    // This node validates the file first. If it refuses the file, the peers would only repeat the same errors.
    let (local, peers): (Vec<_>, Vec<_>) = parts
        .iter_mut()
        .partition(|part| matches!(part.member, Member::Local(_)));
    for mut group in [local, peers] {
        join_all(group.iter_mut().map(|part| part.prepare(&request, &service.peers))).await;
        if !group.iter().all(|part| part.vote() == Vote::Accepts) {
            break;
        }
    }
    let votes = Vec::from_iter(parts.iter().map(NodeProgress::vote));
    let outcome = if !configuration::is_accepted(&votes, service.local.view().alone) {
        for part in &mut parts {
            part.outcome.error += &std::mem::take(&mut part.outcome.absent_because);
        }
        Ok(false)
    } else if dry_run {
        Ok(false)
    } else {
        let decision = Decision {
            id: transaction.id,
            text: request.text,
        };
        let decided = configuration::decide(&*service.register, &decision).await;
        decided.map(|()| true)
    };
    if outcome == Ok(true) {
        join_all(parts.iter_mut().map(|part| part.activate(transaction))).await;
    } else {
        join_all(parts.iter().map(|part| part.abort(transaction))).await;
    }
    Ok(ApplyAnswer {
        committed: outcome.map_err(|error| Status::unavailable(error.to_string()))?,
        nodes: parts.into_iter().map(|part| part.outcome).collect(),
    })
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn diff(&self, _: Request<DiffRequest>) -> Result<Response<DiffAnswer>, Status> {
        let describe = |(node, member): (String, Member)| async move {
            let described = call!(&member, describe(DiffRequest {}), STEP_WITHIN).await;
            described.unwrap_or_else(|error| NodeSettings {
                node,
                error: explain(&error),
                ..NodeSettings::default()
            })
        };
        let nodes = join_all(self.members()?.into_iter().map(describe)).await;
        Ok(Response::new(DiffAnswer { nodes }))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyAnswer>, Status> {
        let ApplyRequest {
            text, dry_run, force, ..
        } = request.into_inner();
        if dry_run {
            drop(self.applies.write().await);
        }
        let applying = self.applies.clone().read_owned().await;
        let text = match text {
            Some(text) => text,
            None => self.own_text().await?,
        };
        let request = PrepareRequest {
            transaction: rand::random_range(1..=u64::MAX),
            text,
            force,
        };
        let part = |(node, member)| NodeProgress {
            member,
            outcome: NodeOutcome {
                node,
                ..NodeOutcome::default()
            },
        };
        let parts = self.members()?.into_iter().map(part).collect();
        // A separate task completes the transaction even if the operator presses Ctrl-C.
        let transaction = apply(self.clone(), parts, request, dry_run);
        let answer = tokio::spawn(async move {
            let _applying = applying;
            transaction.await
        })
        .await;
        answer
            .map_err(|panic| Status::internal(panic.to_string()))?
            .map(Response::new)
    }
}
