//! The `Control` service, which answers status queries and runs the operator's checks, scrubs and switchovers.

use crate::repair::Repairer;
use crate::status::{self, Sources};
use crate::{check, classes};
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::{Peers, admit, calling_peer_id, forward};
use holdfast_cluster::node::sync::blocking;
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
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) status: Arc<Sources>,
}

type Events<T> = ReceiverStream<Result<T, Status>>;

impl ControlService {
    /// Returns a client for the active node, or `None` if this node is the active one.
    fn client_for_active_peer(&self) -> Result<Option<ControlClient<tonic::transport::Channel>>, Status> {
        let active = self.local.active();
        let active = active.ok_or_else(|| Status::unavailable("no node is active; `holdfast status` shows why"))?;
        if active == self.local.node().name {
            return Ok(None);
        }
        let channel = self.peers.client.channel(&active);
        let channel = channel.map_err(|why| why.forwarded_to(&active))?;
        Ok(Some(ControlClient::new(channel)))
    }
}

#[tonic::async_trait]
impl Control for ControlService {
    type CheckStream = Events<CheckEvent>;
    type ScrubStream = Events<ScrubEvent>;
    type SwitchoverStream = Events<SwitchoverEvent>;

    async fn get_node_status(&self, _: Request<NodeStatusRequest>) -> Result<Response<NodeStatus>, Status> {
        let sources = self.status.clone();
        blocking(move || status::node(&sources)).await.map(Response::new)
    }

    async fn get_cluster_status(&self, _: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        self.peers.refresh().await;
        let (status, _) = status::current(&self.status).await?;
        Ok(Response::new(status))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<Self::CheckStream>, Status> {
        admit(&self.local.live, &request)?;
        let (events, stream) = mpsc::channel(64);
        match self.client_for_active_peer()? {
            None => {
                tokio::spawn(check::run(self.repairer.clone(), request.into_inner(), events));
            }
            Some(mut active) => forward(active.check(request.into_inner()).await?.into_inner(), events),
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    /// Lists the classes in the active node's replica. If no node is active, it uses this node's replica.
    async fn list_classes(&self, request: Request<ListClassesRequest>) -> Result<Response<Classes>, Status> {
        admit(&self.local.live, &request)?;
        if let Ok(Some(mut active)) = self.client_for_active_peer() {
            let answer = active.list_classes(request.into_inner()).await?.into_inner();
            return Ok(Response::new(Classes {
                mount_path: self.local.config.mount.path.display().to_string(),
                ..answer
            }));
        }
        let local = self.local.clone();
        let listed = blocking(move || classes::list(&local)).await?;
        listed
            .map(Response::new)
            .map_err(|error| Status::data_loss(holdfast_storage::error::chain(&error)))
    }

    async fn get_configuration(
        &self,
        request: Request<ConfigurationRequest>,
    ) -> Result<Response<Configuration>, Status> {
        calling_peer_id(&self.local, &request, None)?;
        let file = self.local.config.file.clone();
        let read = move || {
            let mut configuration = holdfast_cluster::server::files::configuration(&file)?;
            configuration
                .files
                .extend(holdfast_cluster::server::backup_key::files(&file));
            anyhow::Ok(configuration)
        };
        let configuration = blocking(read).await?;
        let configuration = configuration.map_err(|error| Status::internal(format!("{error:#}")))?;
        let revision = self.local.live.current().cluster.revision;
        Ok(Response::new(Configuration {
            revision,
            ..configuration
        }))
    }

    /// Scrubs this node's own replica, regardless of which node is active.
    async fn scrub(&self, request: Request<ScrubRequest>) -> Result<Response<Self::ScrubStream>, Status> {
        admit(&self.local.live, &request)?;
        let (events, stream) = mpsc::channel(4);
        let repairer = self.repairer.clone();
        tokio::spawn(async move { repairer.scrubber.run_now(&repairer, events).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn switchover(
        &self,
        request: Request<SwitchoverRequest>,
    ) -> Result<Response<Self::SwitchoverStream>, Status> {
        admit(&self.local.live, &request)?;
        let (to, names) = (&request.get_ref().to, self.local.members());
        if !to.is_empty() && !names.contains(to) {
            let names = names.join(", ");
            let why = format!("there is no node {to:?} in this cluster; expected one of {names}. Nothing was changed");
            return Err(Status::failed_precondition(why));
        }
        let (events, stream) = mpsc::channel(64);
        match self.client_for_active_peer()? {
            None => {
                let recheck = self.status.recheck.clone();
                tokio::spawn(crate::switchover::run(recheck, request.into_inner(), events));
            }
            Some(mut active) => forward(active.switchover(request.into_inner()).await?.into_inner(), events),
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
