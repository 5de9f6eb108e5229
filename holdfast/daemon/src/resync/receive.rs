//! The daemon while it receives a resync: it carries the receiver's requests over gRPC and answers status requests.

use super::control::ReceiverControl;
use crate::repair::update_scrub_after_resync;
use crate::stop::Stop;
use crate::{STOP_WITHIN, listen, notify};
use anyhow::Context as _;
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::peers::Client;
use holdfast_config::Config;
use holdfast_fuse_mount::Mounted;
use holdfast_monitoring::Monitor;
use holdfast_proto::control::agent_server::AgentServer;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::control_server::{Control as _, ControlServer};
use holdfast_proto::control::places_server::PlacesServer;
use holdfast_proto::control::{ClusterStatusRequest, NodeStatusRequest};
use holdfast_proto::copy::copy_client::CopyClient;
use holdfast_proto::copy::{BeginRequest, Begun, BlocksAnswer, Piece};
use holdfast_replicator::resync::{Action, Event, Failure, OldState, Progress, Receiver, RepairWatch, ResyncError};
use holdfast_replicator::runtime::net::PROTOCOL;
use holdfast_replicator::runtime::resync;
use holdfast_replicator::runtime::resync_progress::{Shown, show_kept_state};
use holdfast_replicator::{NodeId, Options};
use holdfast_system::clock::unix_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle as Runtime;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// The timeout for each answer from the source.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// The timeout for a peer's status.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// The pause between two attempts to open a store on a full disk.
const OPEN_EVERY: Duration = Duration::from_secs(5);

/// How a resync begins.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    /// True if the store's checksums are certain to match its files.
    pub(crate) is_intact: bool,
    pub(crate) old_state: OldState,
    /// The history of a store whose corrupt metadata keeps the replica from starting. The resync then waits until both
    /// peers are healthy.
    pub(crate) history_to_repair: Option<u64>,
}

impl Start {
    /// The start for a store on which no replica has run in this process.
    pub(crate) const COLD: Self = Self {
        is_intact: false,
        old_state: OldState::Keep,
        history_to_repair: None,
    };
}

pub(crate) enum Outcome {
    /// The store is complete and can be started.
    Complete,
    /// The operator has stopped the daemon. The next start continues the resync.
    Stopped,
}

/// Receives a resync until the store is complete or the operator stops the daemon.
pub(crate) async fn receive(
    live: Arc<Live>,
    monitor: Arc<Monitor>,
    options: Options,
    start: Start,
    stop: Stop,
) -> anyhow::Result<Outcome> {
    let config = Arc::new(live.current().config.clone());
    let progress = Arc::new(Shown::default());
    let peers = Arc::new(Client::new(live.clone()));
    let control = ReceiverControl {
        config: config.clone(),
        live: live.clone(),
        peers: peers.clone(),
        progress: progress.clone(),
        started_ms: unix_ms(),
    };
    let sampled = control.clone();
    tokio::spawn(monitor.clone().sample(move || {
        let control = sampled.clone();
        async move {
            let status = control
                .get_cluster_status(tonic::Request::new(ClusterStatusRequest {}))
                .await;
            let status = status.ok()?.into_inner();
            let assessment = holdfast_health::status::assess(&status);
            Some((status, assessment))
        }
    }));
    let remote = Routes::new(ControlServer::new(control.clone()));
    let local = remote
        .clone()
        .add_service(AgentServer::new(control.clone()))
        .add_service(PlacesServer::new(control));
    let servers = listen::start(&live, &monitor, &peers, local, remote).await?;

    let mount = standby_mount(&config, &progress);
    notify::ready(&config.timers);
    tracing::info!("this node is being resynced");
    let mut work = {
        let (progress, runtime, stop) = (progress.clone(), Runtime::current(), stop.clone());
        tokio::task::spawn_blocking(move || resync(&live, &peers, &options, start, &progress, &stop, &runtime))
    };
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    let outcome = loop {
        tokio::select! {
            done = &mut work => break done.context("the resync panicked")?,
            () = stop.requested() => break match tokio::time::timeout(STOP_WITHIN, &mut work).await {
                Ok(done) => done.context("the resync panicked")?,
                Err(_) => Ok(Outcome::Stopped),
            },
            _ = tick.tick() => notify::send(notify::State::Watchdog),
        }
    };
    servers.stop();
    if let Some(mount) = mount {
        let _ = tokio::task::spawn_blocking(move || mount.end()).await;
    }
    outcome
}

/// Mounts the placeholder file system of a standby, so that programs cannot write into the local directory that the
/// mount covers. The resync continues even if mounting fails.
fn standby_mount(config: &Config, progress: &Arc<Shown>) -> Option<Mounted> {
    let (here, shown) = (config.cluster.nodes[config.this].name.clone(), progress.clone());
    let notice = move || format!("not active here ({here}): {}\n", shown.get().problem().summary);
    match Mounted::standby(&config.mount.path, &config.store.path, Arc::new(notice)) {
        Ok(mount) => Some(mount),
        Err(error) => {
            tracing::error!(error = holdfast_storage::error::chain(&error), "mounting failed");
            progress.unmounted();
            None
        }
    }
}

/// Drives the receiver on a thread that may block, so the local disk sets the pace.
fn resync(
    live: &Live,
    peers: &Client,
    options: &Options,
    start: Start,
    shown: &Shown,
    stop: &Stop,
    runtime: &Runtime,
) -> anyhow::Result<Outcome> {
    let mut report_progress = |read, files| shown.update(|progress| progress.preparing = Some((read, files)));
    let own = NodeId(live.current().config.this as u64 + 1);
    if let Some(history) = start.history_to_repair
        && !runtime.block_on(wait_for_healthy_peers(live, peers, history, shown, stop))
    {
        return Ok(Outcome::Stopped);
    }
    let mut store = loop {
        let error = match resync::Receiver::open(options, start.is_intact, start.old_state, &mut report_progress) {
            Ok(store) => break store,
            Err(error) => {
                if shown.get().trouble.is_none() {
                    tracing::warn!(error = holdfast_storage::error::chain(&error), "cannot open the store");
                }
                resync::Receiver::lack_of_room(options).ok_or(error)?
            }
        };
        let failures = vec![Failure { node: own, error }];
        show(shown, &live.current().config, Progress::Interrupted(failures));
        if runtime.block_on(is_stopped_within(stop, OPEN_EVERY)) {
            return Ok(Outcome::Stopped);
        }
    };
    shown.update(|progress| progress.preparing = None);
    let mut receiver = Receiver::new(own, store.disk.clone(), options.log_bytes);
    let (mut connection, mut event) = (Connection::default(), Event::Ready);
    let joint = loop {
        let current = live.current();
        receiver.peers = current.member_ids();
        receiver.peers.retain(|node| *node != own);
        let action = receiver.step(&mut store.target, event);
        let action = action.context("writing the resynced data to this node's disk")?;
        show_kept_state(shown, &store.target);
        for progress in receiver.take_progress() {
            show(shown, &current.config, progress);
        }
        if let Action::Finish(joint) = action {
            break joint;
        }
        let answer = runtime.block_on(async {
            tokio::select! {
                biased;
                () = stop.requested() => None,
                answer = connection.perform(action, peers, &current.config) => Some(answer),
            }
        });
        let Some(answer) = answer else {
            return Ok(Outcome::Stopped);
        };
        event = answer.unwrap_or_else(Event::Failed);
    };
    let counts = store.target.counts;
    update_scrub_after_resync(&options.store, counts.damaged);
    store.finish(joint).context("finishing the resync")?;
    tracing::info!(
        changed_keys = counts.changed,
        bytes = counts.bytes,
        damaged_blocks = counts.damaged,
        "the resync has transferred all differences"
    );
    Ok(Outcome::Complete)
}

/// Waits until corrupt metadata may be repaired. Returns false if the operator stops the daemon first.
async fn wait_for_healthy_peers(live: &Live, peers: &Client, history: u64, shown: &Shown, stop: &Stop) -> bool {
    let mut watch = RepairWatch::default();
    loop {
        let current = live.current();
        let mut statuses = Vec::new();
        for (id, node) in (1..).map(NodeId).zip(&current.config.cluster.nodes) {
            if node.name != current.own().name {
                let request = |to| async { ControlClient::new(to).get_node_status(NodeStatusRequest {}).await };
                statuses.push((id, peers.call(&node.name, STATUS_WITHIN, request).await.ok()));
            }
        }
        match watch.look(history, &statuses) {
            Ok(Some(_)) => return true,
            Ok(None) => {}
            Err(failure) => show(shown, &current.config, Progress::Interrupted(vec![failure])),
        }
        if is_stopped_within(stop, Duration::from_secs(1)).await {
            return false;
        }
    }
}

async fn is_stopped_within(stop: &Stop, pause: Duration) -> bool {
    tokio::time::timeout(pause, stop.requested()).await.is_ok()
}

fn show(shown: &Shown, config: &Config, progress: Progress) {
    let name = |node: NodeId| &config.cluster.nodes[node.0 as usize - 1].name;
    match progress {
        Progress::PassBegan { source, keys, inodes } => shown.begins(name(source), keys, inodes),
        Progress::Compared { keys, to } => shown.update(|progress| progress.has(keys, &to)),
        Progress::Received(bytes) => shown.update(|progress| progress.bytes = bytes),
        Progress::Interrupted(failures) => {
            let reasons = failures.into_iter().map(|Failure { node, error }| match error {
                ResyncError::DiskFull { .. } => format!("{}: {error}", config.store.path.display()),
                error => format!("{}: {error}", name(node)),
            });
            let why = reasons.collect::<Vec<_>>().join("; ");
            if shown.get().trouble.as_ref() != Some(&why) {
                tracing::warn!(why, "the resync is blocked; trying again");
            }
            shown.trouble(why);
        }
    }
}

/// The connection to the source of the current pass, and its open streams. A pass is one attempt to transfer what still
/// differs; after an interruption, the receiver begins another.
#[derive(Default)]
struct Connection {
    client: Option<CopyClient<Channel>>,
    pieces: Option<Streaming<Piece>>,
    blocks: Option<Streaming<BlocksAnswer>>,
}

impl Connection {
    async fn perform(&mut self, action: Action, peers: &Client, config: &Config) -> Result<Event, ResyncError> {
        const BEGUN: &str = "the receiver begins a pass before it asks for anything";
        Ok(match action {
            Action::Begin(peer, request) => {
                *self = Self::default();
                let (client, begun) = begin(peers, config, peer, request, ANSWER_WITHIN).await?;
                self.client = Some(client);
                Event::Begun(begun)
            }
            Action::NextPiece(request) => {
                let pieces = match &mut self.pieces {
                    Some(pieces) => pieces,
                    none => {
                        let client = self.client.as_mut().expect(BEGUN);
                        none.insert(answer(client.pieces(request)).await?.into_inner())
                    }
                };
                Event::Piece(answer(pieces.message()).await?)
            }
            Action::Keys(request) => {
                let client = self.client.as_mut().expect(BEGUN);
                Event::Keys(answer(client.keys(request)).await?.into_inner())
            }
            Action::Blocks(request) => {
                let client = self.client.as_mut().expect(BEGUN);
                let blocks = self.blocks.insert(answer(client.blocks(request)).await?.into_inner());
                Event::Blocks(answer(blocks.message()).await?)
            }
            Action::NextBlocks => Event::Blocks(answer(self.blocks.as_mut().expect(BEGUN).message()).await?),
            Action::End(request) => {
                let client = self.client.as_mut().expect(BEGUN);
                Event::Ended(answer(client.end(request)).await?.into_inner())
            }
            Action::Wait(ms) => {
                *self = Self::default();
                tokio::time::sleep(Duration::from_millis(ms)).await;
                Event::Ready
            }
            Action::Finish(_) => unreachable!("the caller finishes the store"),
        })
    }
}

/// Connects to a peer and asks it to be the source.
pub(super) async fn begin(
    peers: &Client,
    config: &Config,
    peer: NodeId,
    request: BeginRequest,
    within: Duration,
) -> Result<(CopyClient<Channel>, Begun), ResyncError> {
    let channel = peers.bulk_channel(&config.cluster.nodes[peer.0 as usize - 1].name);
    let mut client = CopyClient::new(channel.map_err(|error| ResyncError::Reported(format!("{error:#}")))?);
    let request = BeginRequest {
        node: config.cluster.nodes[config.this].name.clone(),
        protocol: PROTOCOL,
        version: env!("CARGO_PKG_VERSION").into(),
        ..request
    };
    let begun = answer_within(within, client.begin(request)).await?;
    Ok((client, begun.into_inner()))
}

async fn answer<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, ResyncError> {
    answer_within(ANSWER_WITHIN, call).await
}

async fn answer_within<T>(within: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, ResyncError> {
    let answer = holdfast_cluster::node::peers::within(within, call).await;
    answer.map_err(|why| ResyncError::Reported(why.to_string()))
}
