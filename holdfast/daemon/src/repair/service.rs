//! The `Repair` service. It supplies blocks and metadata values to peers, examines blocks at their request, and carries
//! out the leader's repair orders.

use super::{Repairer, wire};
use bytes::Bytes;
use holdfast_cluster::node::peers::calling_peer_id;
use holdfast_cluster::node::sync::blocking;
use holdfast_proto::repair::repair_server::Repair;
use holdfast_proto::repair::{
    BlockAnswer, BlockRequest, ExamineAnswer, ExamineRequest, MendAnswer, MendRequest, ValueAnswer, ValueRequest,
};
use holdfast_replicator::integrity::{carry_out, examine};
use holdfast_storage::RealStore;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::integrity::repair;
use std::sync::Arc;
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct RepairService(pub(crate) Arc<Repairer>);

impl RepairService {
    /// Reads the store on a thread that may block.
    async fn read(
        &self,
        read: impl FnOnce(&RealStore) -> Result<Option<Bytes>, StoreError> + Send + 'static,
    ) -> Result<Option<Bytes>, Status> {
        let store = self.0.local.handle.store().clone();
        let read = blocking(move || read(&store)).await?;
        read.map_err(|error| Status::data_loss(format!("it cannot read its store: {}", chain(&error))))
    }
}

#[tonic::async_trait]
impl Repair for RepairService {
    async fn block(&self, request: Request<BlockRequest>) -> Result<Response<BlockAnswer>, Status> {
        calling_peer_id(&self.0.local, &request, None)?;
        let BlockRequest { ino, number, sum } = request.into_inner();
        let ((ino, number), sum) = (wire::block(ino, number)?, wire::sum(&sum)?);
        let found = self.read(move |store| repair::block(store, ino, number, sum)).await?;
        Ok(Response::new(BlockAnswer {
            found: found.is_some(),
            data: found.unwrap_or_default(),
        }))
    }

    async fn value(&self, request: Request<ValueRequest>) -> Result<Response<ValueAnswer>, Status> {
        calling_peer_id(&self.0.local, &request, None)?;
        let ValueRequest { key, hash } = request.into_inner();
        let hash = wire::sum(&hash)?;
        let found = self.read(move |store| repair::value(store, &key, hash)).await?;
        Ok(Response::new(ValueAnswer {
            found: found.is_some(),
            value: found.unwrap_or_default(),
        }))
    }

    async fn examine(&self, request: Request<ExamineRequest>) -> Result<Response<ExamineAnswer>, Status> {
        calling_peer_id(&self.0.local, &request, None)?;
        if !self.0.local.is_active() {
            return Err(Status::failed_precondition("it is not the active node"));
        }
        let ExamineRequest { blocks, differing } = request.into_inner();
        wire::require_batch(blocks.len())?;
        let blocks = blocks.into_iter().map(|block| wire::block(block.ino, block.number));
        let blocks: Vec<_> = blocks.collect::<Result<_, _>>()?;
        let examined = examine(&*self.0, &blocks, differing).await;
        examined.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ExamineAnswer {}))
    }

    async fn mend(&self, request: Request<MendRequest>) -> Result<Response<MendAnswer>, Status> {
        let local = &self.0.local;
        if local.view().leader != Some(calling_peer_id(local, &request, None)?) {
            return Err(Status::permission_denied("only the leader may order a repair"));
        }
        let order = wire::decode(request.get_ref(), |name| local.id_of(name))?;
        let left = carry_out(&*self.0, order).await;
        let left = left.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let left = left.iter().map(ToString::to_string).collect();
        Ok(Response::new(MendAnswer { left }))
    }
}
