//! The operator's questions and orders.

use super::peers::{Peers, admit, asking};
use super::repair::Repairer;
use super::shared::Shared;
use super::{check, classes, status};
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::control_server::Control;
use holdfast_proto::control::{
    CheckEvent, CheckRequest, Classes, ClusterStatus, ClusterStatusRequest, Configuration, ConfigurationRequest,
    ListClassesRequest, NodeStatus, NodeStatusRequest, ScrubEvent, ScrubRequest, SwitchoverEvent, SwitchoverRequest,
};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct ControlService {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) repairer: Arc<Repairer>,
}

type Events<T> = ReceiverStream<Result<T, Status>>;

impl ControlService {
    /// A client of the active node, if that is another one.
    fn elsewhere(&self) -> Result<Option<ControlClient<tonic::transport::Channel>>, Status> {
        let active = self
            .shared
            .active()
            .ok_or_else(|| Status::unavailable("no node is active; `holdfast status` shows why"))?;
        if active == self.shared.node().name {
            return Ok(None);
        }
        let client = self.peers.client(&active);
        let client = client.ok_or_else(|| Status::internal("the active node is not in this node's configuration"))?;
        Ok(Some(client))
    }

    /// Off the runtime's own threads: some of what status says lies on the disk, which may not answer, and what ends a lost role's mount runs
    /// there.
    async fn look<T: Send + 'static>(&self, look: fn(&Shared) -> T) -> Result<Response<T>, Status> {
        let shared = self.shared.clone();
        let seen = tokio::task::spawn_blocking(move || look(&shared)).await;
        seen.map(Response::new)
            .map_err(|panic| Status::internal(panic.to_string()))
    }
}

#[tonic::async_trait]
impl Control for ControlService {
    type CheckStream = Events<CheckEvent>;
    type ScrubStream = Events<ScrubEvent>;
    type SwitchoverStream = Events<SwitchoverEvent>;

    async fn get_node_status(&self, _: Request<NodeStatusRequest>) -> Result<Response<NodeStatus>, Status> {
        self.look(status::node).await
    }

    async fn get_cluster_status(&self, _: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        self.peers.refresh(&self.shared).await;
        let status = status::current(&self.shared).await;
        status
            .map(Response::new)
            .map_err(|panic| Status::internal(panic.to_string()))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<Self::CheckStream>, Status> {
        admit(&self.shared.live, &request)?;
        let (events, stream) = mpsc::channel(64);
        match self.elsewhere()? {
            None => {
                tokio::spawn(check::run(self.repairer.clone(), request.into_inner(), events));
            }
            Some(mut active) => forward(active.check(request.into_inner()).await?.into_inner(), events),
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    /// As the active node has it; without one, as this node has it.
    async fn list_classes(&self, request: Request<ListClassesRequest>) -> Result<Response<Classes>, Status> {
        admit(&self.shared.live, &request)?;
        if let Ok(Some(mut active)) = self.elsewhere() {
            let answer = active.list_classes(request.into_inner()).await?.into_inner();
            return Ok(Response::new(Classes {
                mount_path: self.shared.config.mount.path.display().to_string(),
                ..answer
            }));
        }
        let shared = self.shared.clone();
        let listed = tokio::task::spawn_blocking(move || classes::list(&shared)).await;
        let listed = listed.map_err(|panic| Status::internal(panic.to_string()))?;
        listed
            .map(Response::new)
            .map_err(|error| Status::data_loss(holdfast_storage::error::chain(&error)))
    }

    async fn get_configuration(
        &self,
        request: Request<ConfigurationRequest>,
    ) -> Result<Response<Configuration>, Status> {
        asking(&self.shared, &request, None)?;
        let file = self.shared.config.file.clone();
        let text = tokio::fs::read(&file)
            .await
            .map(|bytes| holdfast_config::text::decode(&bytes));
        let text = text.map_err(|error| Status::internal(format!("reading {}: {error}", file.display())))?;
        let revision = self.shared.live.now().cluster.revision;
        Ok(Response::new(Configuration { text, revision }))
    }

    /// This node's own disk, whoever is active.
    async fn scrub(&self, request: Request<ScrubRequest>) -> Result<Response<Self::ScrubStream>, Status> {
        admit(&self.shared.live, &request)?;
        let (events, stream) = mpsc::channel(4);
        let repairer = self.repairer.clone();
        tokio::spawn(async move { repairer.shared().scrubber.run_now(&repairer, events).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn switchover(
        &self,
        request: Request<SwitchoverRequest>,
    ) -> Result<Response<Self::SwitchoverStream>, Status> {
        admit(&self.shared.live, &request)?;
        let (to, names) = (&request.get_ref().to, self.shared.members());
        if !to.is_empty() && !names.contains(to) {
            let names = names.join(", ");
            let why = format!("there is no node {to:?} in this cluster; expected one of {names}. Nothing was changed");
            return Err(Status::failed_precondition(why));
        }
        let (events, stream) = mpsc::channel(64);
        match self.elsewhere()? {
            None => {
                let (shared, peers) = (self.shared.clone(), self.peers.clone());
                tokio::spawn(crate::switchover::run(shared, peers, request.into_inner(), events));
            }
            Some(mut active) => forward(active.switchover(request.into_inner()).await?.into_inner(), events),
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Passes on what the active node says.
pub(crate) fn forward<T: Send + 'static>(mut from: tonic::Streaming<T>, to: mpsc::Sender<Result<T, Status>>) {
    tokio::spawn(async move {
        loop {
            let event = match from.message().await {
                Ok(Some(event)) => Ok(event),
                Ok(None) => return,
                Err(status) => Err(status),
            };
            let last = event.is_err();
            if to.send(event).await.is_err() || last {
                return;
            }
        }
    });
}
