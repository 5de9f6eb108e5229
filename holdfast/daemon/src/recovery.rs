//! Supports the recovery of a cluster that has lost stores. This module records that the cluster has had a file system,
//! that another node has the data, or that this store is superseded. It also confirms the creation of an empty file
//! system, and announces the new address of a node that has moved.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::NodeStatus;
use holdfast_proto::recovery::founding_server::Founding;
use holdfast_proto::recovery::moves_client::MovesClient;
use holdfast_proto::recovery::moves_server::Moves;
use holdfast_proto::recovery::{ConfirmRequest, Done};
use holdfast_replicator::integrity::Trust;
use holdfast_replicator::runtime::clock::boottime_ms;
use holdfast_replicator::runtime::member_file;
use holdfast_replicator::runtime::net::tls::node_name;
use holdfast_storage::error::chain;
use tonic::{Request, Response, Status};

use crate::local::LocalNode;
use crate::membership;
use crate::options::directory_of;
use crate::peers::Peers;

const ANNOUNCE_WITHIN: Duration = Duration::from_millis(900);

/// Writes the facts that the daemon needs at its next start even if no peer is reachable.
#[derive(Default)]
pub(crate) struct Recorder {
    is_member: bool,
    /// The last error from writing the file `member` next to the configuration.
    failure: Option<std::io::ErrorKind>,
}

impl Recorder {
    /// Writes the records that are still missing, which also retries failed writes. Call this once a second.
    pub(crate) fn record(&mut self, local: &LocalNode) {
        if let Err(error) = local.handle.shared().record_lineage() {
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

pub(crate) struct FoundingService(pub(crate) Arc<LocalNode>);

#[tonic::async_trait]
impl Founding for FoundingService {
    async fn confirm(&self, request: Request<ConfirmRequest>) -> Result<Response<Done>, Status> {
        let confirmed = self.0.handle.confirm_founding(request.get_ref().dry_run).await;
        confirmed.map_err(|refusal| Status::failed_precondition(format!("{refusal}. Nothing was changed")))?;
        Ok(Response::new(Done {}))
    }
}

pub(crate) struct MovesService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
}

#[tonic::async_trait]
impl Moves for MovesService {
    async fn announce(&self, request: Request<NodeStatus>) -> Result<Response<Done>, Status> {
        let name = request.peer_certs().and_then(|all| node_name(all.first()?));
        let caller = name.and_then(|name| self.local.id_of(&name)).zip(request.remote_addr());
        let (from, source) =
            caller.ok_or_else(|| Status::permission_denied("this request needs the certificate of a peer"))?;
        let mut status = request.into_inner();
        self.local.screen(from, &mut status);
        let source = source.ip().to_canonical().to_string();
        if self.peers.membership().accepts_announcement(from, &source, &status) {
            membership::hear(&self.local, &self.peers, from, &status);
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
