//! Receives the report of a peer's vip-agent that the daemon on that peer has exited. The consensus core decides
//! whether the report still applies.

use std::sync::Arc;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::calling_peer_id;
use holdfast_proto::failover::exits_server::Exits;
use holdfast_proto::failover::{ExitAnswer, ExitNotice};
use holdfast_replicator::NodeId;
use holdfast_replicator::raft::core::Leadership;
use tonic::{Request, Response, Status};

pub(crate) struct ExitService(pub(crate) Arc<LocalNode>);

#[tonic::async_trait]
impl Exits for ExitService {
    async fn report(&self, request: Request<ExitNotice>) -> Result<Response<ExitAnswer>, Status> {
        let peer = calling_peer_id(&self.0, &request, None)?;
        let ExitNotice { boot, term } = request.into_inner();
        let name = self.0.name_of(peer);
        tracing::warn!(
            peer = name,
            term,
            "the peer's vip-agent reports that its daemon has exited"
        );
        self.0.handle.peer_exited(NodeId(peer), Leadership { term, boot });
        Ok(Response::new(ExitAnswer {}))
    }
}
