//! Compares the nodes' configurations, and changes them on all nodes or on none.
//!
//! `access` admits only root to this service, because the files contain commands whose arguments may be secret.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_config::text;
use holdfast_proto::configure::coordinator_server::Coordinator;
use holdfast_proto::configure::participant_client::ParticipantClient;
use holdfast_proto::configure::participant_server::Participant as _;
use holdfast_proto::configure::{
    ApplyAnswer, ApplyRequest, DiffAnswer, DiffRequest, NodeOutcome, NodeSettings, PrepareRequest, Transaction,
};
use rand::RngExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::participant::{ParticipantService, RELOAD_WAIT_MAX};
use crate::shared::Shared;
use crate::{escape, peers, words};

/// The time for a step that only reads or writes the file. Three of them fit into a transaction's lifetime.
const STEP_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct CoordinatorService {
    pub(crate) shared: Arc<Shared>,
    pub(crate) local: ParticipantService,
}

enum Member {
    Local(ParticipantService),
    Peer(ParticipantClient<Channel>),
}

/// Calls a method of `Participant` on this node or on a peer. The error is a sentence about that node.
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

async fn answer<T>(within: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match tokio::time::timeout(within, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err("it runs an older release or is being resynced; upgrade it, or wait for the resync".to_owned())
        }
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => {
            Err(format!("it cannot be reached ({})", words::refusal(&status)))
        }
        Ok(Err(status)) => Err(words::refusal(&status)),
        Err(_) => Err(format!("it did not answer within {} s", within.as_secs())),
    }
}

impl CoordinatorService {
    /// The nodes that were not removed, in the order of the configuration.
    fn members(&self) -> Result<Vec<(String, Member)>, Status> {
        let current = self.shared.live.now();
        let nodes = current.config.cluster.nodes.iter().filter(|node| !node.removed);
        let member = |node: &holdfast_config::Node| {
            if node.name == current.own().name {
                return Ok((node.name.clone(), Member::Local(self.local.clone())));
            }
            let channel = peers::channel(&current, node).map_err(|error| Status::internal(format!("{error:#}")))?;
            Ok((node.name.clone(), Member::Peer(ParticipantClient::new(channel))))
        };
        nodes.map(member).collect()
    }

    async fn own_text(&self) -> Result<String, Status> {
        let file = self.shared.config.file.clone();
        let name = escape::path(&file);
        let read = tokio::task::spawn_blocking(move || text::read(&file)).await;
        let read = read.map_err(|panic| Status::internal(panic.to_string()))?;
        read.map_err(|error| Status::failed_precondition(format!("cannot read {name}: {error}")))
    }
}

/// One node during one `apply`.
struct Part {
    member: Member,
    outcome: NodeOutcome,
}

impl Part {
    fn is_ready(&self) -> bool {
        let prepared = self.outcome.prepared.as_ref();
        self.outcome.error.is_empty() && prepared.is_some_and(|prepared| prepared.refusal.is_empty())
    }

    fn note<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|why| self.outcome.error = why).ok()
    }

    async fn prepare(&mut self, request: &PrepareRequest) {
        let prepared = call!(&self.member, prepare(request.clone()), STEP_WITHIN).await;
        self.outcome.prepared = self.note(prepared);
    }

    async fn commit(&mut self, transaction: Transaction) {
        let committed = call!(&self.member, commit(transaction), STEP_WITHIN).await;
        self.note(committed);
    }

    async fn abort(&mut self, transaction: Transaction, was_committing: bool) {
        if self.outcome.prepared.is_some() {
            let aborted = call!(&self.member, abort(transaction), STEP_WITHIN).await;
            self.outcome.may_have_changed = was_committing && aborted.is_err();
        }
    }

    async fn activate(&mut self, transaction: Transaction) {
        let activated = call!(&self.member, activate(transaction), RELOAD_WAIT_MAX + STEP_WITHIN).await;
        self.outcome.activated = self.note(activated);
    }
}

async fn apply(mut parts: Vec<Part>, request: PrepareRequest, dry_run: bool) -> ApplyAnswer {
    let transaction = Transaction {
        id: request.transaction,
    };
    // The peers would only repeat the errors of a file that this node refuses.
    let (local, peers): (Vec<_>, Vec<_>) = parts
        .iter_mut()
        .partition(|part| matches!(part.member, Member::Local(_)));
    for mut group in [local, peers] {
        join_all(group.iter_mut().map(|part| part.prepare(&request))).await;
        if !group.iter().all(|part| part.is_ready()) {
            break;
        }
    }
    let commits = !dry_run && parts.iter().all(Part::is_ready);
    if commits {
        join_all(parts.iter_mut().map(|part| part.commit(transaction))).await;
    }
    let committed = commits && parts.iter().all(Part::is_ready);
    if committed {
        join_all(parts.iter_mut().map(|part| part.activate(transaction))).await;
    } else {
        join_all(parts.iter_mut().map(|part| part.abort(transaction, commits))).await;
    }
    ApplyAnswer {
        committed,
        nodes: parts.into_iter().map(|part| part.outcome).collect(),
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn diff(&self, _: Request<DiffRequest>) -> Result<Response<DiffAnswer>, Status> {
        let describe = |(node, member): (String, Member)| async move {
            let described = call!(&member, describe(DiffRequest {}), STEP_WITHIN).await;
            described.unwrap_or_else(|error| NodeSettings {
                node,
                error,
                ..NodeSettings::default()
            })
        };
        let nodes = join_all(self.members()?.into_iter().map(describe)).await;
        Ok(Response::new(DiffAnswer { nodes }))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyAnswer>, Status> {
        let ApplyRequest { text, dry_run, force } = request.into_inner();
        let text = match text {
            Some(text) => text,
            None => self.own_text().await?,
        };
        let request = PrepareRequest {
            transaction: rand::rng().random(),
            text,
            force,
        };
        let part = |(node, member)| Part {
            member,
            outcome: NodeOutcome {
                node,
                ..NodeOutcome::default()
            },
        };
        let parts = self.members()?.into_iter().map(part).collect();
        // A task of its own completes the transaction even if the operator presses Ctrl-C.
        let answer = tokio::spawn(apply(parts, request, dry_run)).await;
        answer
            .map(Response::new)
            .map_err(|panic| Status::internal(panic.to_string()))
    }
}
