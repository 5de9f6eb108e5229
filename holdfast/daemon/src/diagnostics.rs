//! The `Diagnostics` service for `holdfast doctor`. That command asks a peer to connect back to the node on which the
//! command runs, to test the incoming connections.

use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::{admit, calling_peer_id};
use holdfast_proto::diagnostics::diagnostics_server::Diagnostics;
use holdfast_proto::diagnostics::{Attempt, ConnectBackAnswer, ConnectBackRequest, LocateRequest, Location};
use holdfast_setup::server::preflight::network::{connect, route_mtu};
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct DiagnosticsService(pub(crate) Arc<LocalNode>);

#[tonic::async_trait]
impl Diagnostics for DiagnosticsService {
    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<Location>, Status> {
        admit(&self.0.live, &request)?;
        let config_file = self.0.config.file.as_os_str().as_bytes().to_vec();
        Ok(Response::new(Location { config_file }))
    }

    async fn connect_back(&self, request: Request<ConnectBackRequest>) -> Result<Response<ConnectBackAnswer>, Status> {
        let name = self.0.name_of(calling_peer_id(&self.0, &request, None)?);
        let current = self.0.live.current();
        let caller = current
            .node(&name)
            .ok_or_else(|| Status::not_found("the caller is not in the configuration"))?;
        let own = current.own().address;
        let attempt = async |to: std::net::SocketAddr| Attempt {
            port: to.port().into(),
            error: connect(own, to)
                .await
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default(),
        };
        let (replication, control) = tokio::join!(attempt(caller.replication()), attempt(caller.control()));
        Ok(Response::new(ConnectBackAnswer {
            attempts: vec![replication, control],
            mtu: route_mtu(own, caller.address).unwrap_or(0),
            padding: request.into_inner().padding,
        }))
    }
}
