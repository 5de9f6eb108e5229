//! The active node's agent lists the TCP connections that clients have to the VIPs. This module passes that list to the
//! standbys, whose agents reset those connections after a failover. The lists are kept in memory only, and the daemon
//! does not interpret them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::{PeerError, Peers, calling_peer_id};
use holdfast_monitoring::panics::restarting;
use holdfast_proto::connections::connections_client::ConnectionsClient;
use holdfast_proto::connections::connections_server::Connections;
use holdfast_proto::connections::{ConnectionList, InheritRequest, Published, WatchRequest};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

const RETRY: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct ConnectionsService {
    local: Arc<LocalNode>,
    /// This node's list. It is `None` until the agent has published one, so that a restarted daemon does not erase the
    /// list that its peers still need.
    own: watch::Sender<Option<ConnectionList>>,
    /// The last list of each peer, by name. It is kept when the peer fails.
    inherited: Arc<Mutex<BTreeMap<String, ConnectionList>>>,
}

impl ConnectionsService {
    /// Starts a task for each peer that receives the peer's lists. The tasks end with the runtime.
    pub(crate) fn start(local: &Arc<LocalNode>, peers: &Arc<Peers>) -> Self {
        let service = Self {
            local: local.clone(),
            own: watch::Sender::new(None),
            inherited: Arc::default(),
        };
        for peer in local.others() {
            let (service, peers, name) = (service.clone(), peers.clone(), peer.name.clone());
            tokio::spawn(restarting(move || service.clone().follow(peers.clone(), name.clone())));
        }
        service
    }

    async fn follow(self, peers: Arc<Peers>, name: String) {
        let mut changes = self.local.live.changes();
        if changes.wait_for(|current| current.config.vip.is_some()).await.is_err() {
            return;
        }
        loop {
            // The status already reports a peer that does not answer.
            let _ = self.receive(&peers, &name).await;
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn receive(&self, peers: &Peers, name: &str) -> Result<(), PeerError> {
        let mut client = ConnectionsClient::new(peers.client.channel(name)?);
        let mut lists = client.watch(WatchRequest {}).await?.into_inner();
        while let Some(list) = lists.message().await? {
            self.inherited.lock().insert(name.to_owned(), list);
        }
        Ok(())
    }
}

fn require_local<T>(request: &Request<T>) -> Result<(), Status> {
    match request.peer_certs() {
        Some(_) => Err(Status::permission_denied(
            "only this node's vip-agent may make this request",
        )),
        None => Ok(()),
    }
}

#[tonic::async_trait]
impl Connections for ConnectionsService {
    type WatchStream = ReceiverStream<Result<ConnectionList, Status>>;

    async fn publish(&self, request: Request<ConnectionList>) -> Result<Response<Published>, Status> {
        require_local(&request)?;
        let list = Some(request.into_inner());
        self.own.send_if_modified(|own| std::mem::replace(own, list) != *own);
        Ok(Response::new(Published {}))
    }

    async fn inherit(&self, request: Request<InheritRequest>) -> Result<Response<ConnectionList>, Status> {
        require_local(&request)?;
        let lists = self.inherited.lock();
        let endpoints = lists.values().flat_map(|list| list.endpoints.clone()).collect();
        Ok(Response::new(ConnectionList { endpoints }))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        calling_peer_id(&self.local, &request, None)?;
        let (mut own, (lists, stream)) = (self.own.subscribe(), mpsc::channel(1));
        tokio::spawn(async move {
            // A slow peer skips lists, because the newest one is read only when there is room for it.
            while let Ok(room) = lists.reserve().await {
                if let Some(list) = own.borrow_and_update().clone() {
                    room.send(Ok(list));
                }
                tokio::select! {
                    Ok(()) = own.changed() => {}
                    () = lists.closed() => return,
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
