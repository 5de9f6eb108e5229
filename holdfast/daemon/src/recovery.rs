//! Supports the recovery of a cluster that has lost stores. This module records that the cluster has had a file system,
//! that another node has the data, or that this store is superseded. It also confirms the creation of an empty file
//! system, and announces the new address of a node that has moved.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync::blocking;
use holdfast_proto::control::NodeStatus;
use holdfast_proto::recovery::founding_server::Founding;
use holdfast_proto::recovery::moves_client::MovesClient;
use holdfast_proto::recovery::moves_server::Moves;
use holdfast_proto::recovery::{ConfirmRequest, Done};
use holdfast_replicator::integrity::Trust;
use holdfast_replicator::register::{Environment as _, keys};
use holdfast_replicator::runtime::member_file;
use holdfast_replicator::runtime::net::key_fingerprint;
use holdfast_replicator::runtime::net::tls::node_name;
use holdfast_storage::error::chain;
use holdfast_system::clock::boottime_ms;
use tonic::{Request, Response, Status};

use crate::membership;
use crate::options::directory_of;

const RECORD_EVERY: Duration = Duration::from_secs(1);
const ANNOUNCE_WITHIN: Duration = Duration::from_millis(900);

/// Writes, once a second, the facts that the daemon needs at its next start even if no peer is reachable.
pub(crate) async fn record(local: Arc<LocalNode>) {
    let mut recorder = Recorder::default();
    loop {
        let local = local.clone();
        let written = blocking(move || {
            recorder.record(&local);
            recorder
        });
        recorder = written.await.unwrap_or_default();
        next_turn(RECORD_EVERY).await;
    }
}

#[derive(Default)]
struct Recorder {
    /// True if the last write to the store has failed. The error is logged only when that begins.
    is_failing: bool,
    is_member: bool,
    /// The last error from writing the file `member` next to the configuration.
    failure: Option<std::io::ErrorKind>,
}

impl Recorder {
    /// Writes the records that have changed, which also retries failed writes.
    fn record(&mut self, local: &LocalNode) {
        let recorded = local.handle.shared().record_lineage();
        if !std::mem::replace(&mut self.is_failing, recorded.is_err())
            && let Err(error) = recorded
        {
            tracing::error!(
                error = chain(&error),
                "cannot record in the store which node has the data; retrying"
            );
        }
        if self.is_member || !local.handle.lineage().knows_file_system() {
            return;
        }
        match member_file::record(&directory_of(&local.config), &local.config.cluster.id) {
            Ok(()) => self.is_member = true,
            Err(error) if self.failure.replace(error.kind()) != Some(error.kind()) => tracing::error!(
                %error,
                "cannot write the file `member` next to the configuration; if this node loses its store, it may help to \
                 create an empty file system"
            ),
            Err(_) => {}
        }
    }
}

pub(crate) struct BootstrapService(pub(crate) Arc<LocalNode>);

#[tonic::async_trait]
impl Founding for BootstrapService {
    async fn confirm(&self, request: Request<ConfirmRequest>) -> Result<Response<Done>, Status> {
        let confirmed = self.0.handle.confirm_bootstrap(request.get_ref().dry_run).await;
        confirmed.map_err(|refusal| Status::failed_precondition(format!("{refusal}. Nothing was changed")))?;
        Ok(Response::new(Done {}))
    }
}

pub(crate) struct MovesService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
}

#[tonic::async_trait]
impl Moves for MovesService {
    async fn announce(&self, request: Request<NodeStatus>) -> Result<Response<Done>, Status> {
        let name = request.peer_certs().and_then(|all| node_name(all.first()?));
        let caller = name.and_then(|name| self.local.id_of(&name)).zip(request.remote_addr());
        let (from, source) =
            caller.ok_or_else(|| Status::permission_denied("this request needs the certificate of a peer"))?;
        let key = request.peer_certs().and_then(|all| key_fingerprint(all.first()?));
        if !keys::may_announce(
            &self.register.copy(),
            &self.local.name_of(from.0),
            &key.unwrap_or_default(),
        ) {
            return Err(Status::permission_denied(
                "this is not the key that the node has used last",
            ));
        }
        let mut status = request.into_inner();
        self.local.screen(from, &mut status);
        let source = source.ip().to_canonical().to_string();
        if self.peers.membership().accepts_announcement(from, &source, &status) {
            membership::adopt_from_status(&self.local, &self.peers, from, &status);
        }
        Ok(Response::new(Done {}))
    }
}

/// Sends this node's address to the peer with this status, if that peer has another address for this node. The next
/// poll repeats the announcement if necessary.
pub(crate) fn announce_move(local: &LocalNode, peers: &Peers, status: &NodeStatus) {
    if !peers.membership().must_announce_to(status) {
        return;
    }
    let own = local
        .for_exchange(&local.view())
        .status(&Trust::default(), boottime_ms());
    let (client, peer) = (peers.client.clone(), status.name.clone());
    tokio::spawn(async move {
        let request = |to| async { MovesClient::new(to).announce(own).await };
        if let Err(error) = client.call(&peer, ANNOUNCE_WITHIN, request).await {
            tracing::debug!(peer, %error, "cannot tell the peer that this node has moved");
        }
    });
}
