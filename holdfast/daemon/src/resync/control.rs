//! The control services of a node during its resync. The node reports its own progress, and gets the rest of the
//! cluster's status from a peer.

use crate::describe::{cluster_status, resident_bytes, unheard};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::peers::Client;
use holdfast_config::{Config, summary};
use holdfast_proto::control::agent_server::Agent;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::control_server::Control;
use holdfast_proto::control::places_server::Places;
use holdfast_proto::control::{
    AgentReport, ChangeAnswer, ChangeRequest, CheckEvent, CheckRequest, Classes, ClusterStatus, ClusterStatusRequest,
    Configuration, ConfigurationRequest, LeaseFacts, ListClassesRequest, NodeStatus, NodeStatusRequest, ScrubEvent,
    ScrubRequest, SwitchoverEvent, SwitchoverRequest,
};
use holdfast_replicator::NodeId;
use holdfast_replicator::exchange::status_during_resync;
use holdfast_replicator::runtime::resync_progress::Shown;
use holdfast_system::clock::unix_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The timeout for getting the cluster's status from a peer.
const PEER_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct ReceiverControl {
    pub(super) config: Arc<Config>,
    pub(super) live: Arc<Live>,
    pub(super) peers: Arc<Client>,
    pub(super) progress: Arc<Shown>,
    pub(super) started_ms: u64,
}

impl ReceiverControl {
    fn own(&self) -> NodeStatus {
        let (id, progress) = (NodeId(self.config.this as u64 + 1), self.progress.get());
        NodeStatus {
            leader: progress.source.clone(),
            mount_path: self.config.mount.path.display().to_string(),
            mounted: !progress.unmounted,
            notices: vec![(&progress.problem()).into()],
            cannot_because: vec!["it is being resynced".into()],
            uptime_ms: unix_ms().saturating_sub(self.started_ms),
            version: env!("CARGO_PKG_VERSION").into(),
            commit: holdfast_config::version::commit().into(),
            resident_bytes: resident_bytes(),
            unix_ms: unix_ms(),
            settings: summary::settings(&self.config),
            ..status_during_resync(id, self.live.current().members(), progress.message())
        }
    }

    async fn cluster_status_from_peer(&self) -> Option<ClusterStatus> {
        let request = |to| async { ControlClient::new(to).get_cluster_status(ClusterStatusRequest {}).await };
        let ask = |name: String| async move { self.peers.call(&name, PEER_WITHIN, request).await };
        let mut asked = FuturesUnordered::from_iter(self.peers.names().into_iter().map(ask));
        while let Some(answer) = asked.next().await {
            if answer.is_ok() {
                return answer.ok();
            }
        }
        None
    }

    /// Returns the cluster's status for the case that no peer answers.
    fn cluster_status_without_peers(&self) -> ClusterStatus {
        let current = self.live.current();
        let nodes = (1..).zip(&current.config.cluster.nodes);
        cluster_status(&self.config, nodes.map(|(id, node)| unheard(id, node)).collect())
    }

    fn refuse<T>(&self) -> Result<T, Status> {
        let own = &self.config.cluster.nodes[self.config.this].name;
        Err(Status::unavailable(format!(
            "{own} is being resynced (`holdfast status` shows the progress): run the command on another node"
        )))
    }
}

#[tonic::async_trait]
impl Places for ReceiverControl {
    async fn change(&self, _: Request<ChangeRequest>) -> Result<Response<ChangeAnswer>, Status> {
        self.refuse()
    }
}

/// The agent is refused during a resync. Without a connection it holds no VIP and runs no PBX, which is correct here.
#[tonic::async_trait]
impl Agent for ReceiverControl {
    type FollowStream = ReceiverStream<Result<LeaseFacts, Status>>;

    async fn follow(&self, _: Request<tonic::Streaming<AgentReport>>) -> Result<Response<Self::FollowStream>, Status> {
        self.refuse()
    }
}

#[tonic::async_trait]
impl Control for ReceiverControl {
    type CheckStream = ReceiverStream<Result<CheckEvent, Status>>;
    type ScrubStream = ReceiverStream<Result<ScrubEvent, Status>>;
    type SwitchoverStream = ReceiverStream<Result<SwitchoverEvent, Status>>;

    async fn get_node_status(&self, _: Request<NodeStatusRequest>) -> Result<Response<NodeStatus>, Status> {
        Ok(Response::new(self.own()))
    }

    /// Returns the cluster's status from the first peer that answers, with this node's entry replaced by its own
    /// status.
    async fn get_cluster_status(
        &self,
        request: Request<ClusterStatusRequest>,
    ) -> Result<Response<ClusterStatus>, Status> {
        // Peers are refused, because two nodes that are both being resynced would ask each other in an endless loop.
        if request.peer_certs().is_some() {
            return self.refuse();
        }
        let own = self.own();
        let mut cluster = self
            .cluster_status_from_peer()
            .await
            .unwrap_or_else(|| self.cluster_status_without_peers());
        cluster.asked.clone_from(&own.name);
        for view in &mut cluster.nodes {
            if view.status.as_ref().is_some_and(|status| status.name == own.name) {
                (view.last_heard_unix_ms, view.reachable) = (own.unix_ms, true);
                view.status = Some(own.clone());
            }
        }
        Ok(Response::new(cluster))
    }

    async fn check(&self, _: Request<CheckRequest>) -> Result<Response<Self::CheckStream>, Status> {
        self.refuse()
    }

    async fn list_classes(&self, _: Request<ListClassesRequest>) -> Result<Response<Classes>, Status> {
        self.refuse()
    }

    async fn get_configuration(&self, _: Request<ConfigurationRequest>) -> Result<Response<Configuration>, Status> {
        self.refuse()
    }

    async fn scrub(&self, _: Request<ScrubRequest>) -> Result<Response<Self::ScrubStream>, Status> {
        self.refuse()
    }

    async fn switchover(&self, _: Request<SwitchoverRequest>) -> Result<Response<Self::SwitchoverStream>, Status> {
        self.refuse()
    }
}
