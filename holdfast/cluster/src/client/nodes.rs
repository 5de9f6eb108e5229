//! Sends requests to any of the three nodes, which are named by their positions in the configuration. A peer is asked
//! directly, because the local daemon may be restarting, or be too old to pass on its answer.

use std::error::Error as _;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use holdfast_config::Config;
use holdfast_health::status::words;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{ClusterStatus, ClusterStatusRequest, SharedFile};
use holdfast_proto::recordings::retention_client::RetentionClient;
use holdfast_proto::recordings::{ExpiryPolicy, ReviewRequest, Reviewed};
use holdfast_proto::setup::host_client::HostClient;
use holdfast_proto::setup::machine_client::MachineClient;
use holdfast_proto::setup::{
    BackupSettings, BackupsSetUp, DismissRequest, Done, Equipment, MigrateRequest, RestartRequest,
};
use holdfast_proto::software::software_client::SoftwareClient;
use holdfast_proto::software::{
    Files, ReadFilesRequest, ReadUsedRequest, RecheckRequest, Rechecked, UsedCopy, Written,
};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::client::{ANSWER_WITHIN, Daemon, identify, route};
use crate::server::file_copy::USED_MESSAGE_BYTES_MAX;

/// The time limit for a request that changes a node, which may wait for systemd to stop a service.
pub(crate) const CHANGE_WITHIN: Duration = Duration::from_secs(300);
/// The time limit for `provision`. It is long because the PBX's container images have several gigabytes.
const PROVISION_WITHIN: Duration = Duration::from_secs(7200);
/// How often a request's connection is pinged.
const PING_EVERY: Duration = Duration::from_secs(1);
/// A node that leaves a ping unanswered for this long counts as dead.
const PING_WITHIN: Duration = Duration::from_secs(10);

/// Turns on pings, so that a connection ends when its node dies.
fn with_keep_alive(endpoint: Endpoint) -> Endpoint {
    identify(endpoint)
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_WITHIN)
}

/// The nodes of this configuration.
pub struct Nodes<'a>(pub &'a Config);

impl Nodes<'_> {
    pub fn name(&self, node: usize) -> &str {
        &self.0.cluster.nodes[node].name
    }

    /// Returns the cluster as that node sees it.
    pub async fn status(&self, node: usize) -> Result<ClusterStatus> {
        let request = async |to| ControlClient::new(to).get_cluster_status(ClusterStatusRequest {}).await;
        Ok(self.call(node, ANSWER_WITHIN, request).await?.into_inner())
    }

    pub async fn restart(&self, node: usize, request: RestartRequest) -> Result<()> {
        self.call(node, CHANGE_WITHIN, async |to| {
            match HostClient::new(to).restart(request).await {
                // The daemon may stop before it has answered.
                Err(status) if status.source().is_some() => Ok(()),
                answer => answer.map(drop),
            }
        })
        .await
    }

    pub async fn migrate(&self, node: usize, request: MigrateRequest) -> Result<()> {
        self.call(node, CHANGE_WITHIN, async |to| {
            HostClient::new(to).migrate(request).await.map(drop)
        })
        .await
    }

    /// Gives the node what a future configuration needs, without touching a running PBX. Returns the node's notes.
    pub async fn provision(&self, node: usize, request: MigrateRequest) -> Result<Vec<String>> {
        let answer = self
            .call(node, PROVISION_WITHIN, async |to| {
                MachineClient::new(to).equip(request).await
            })
            .await?;
        Ok(answer.into_inner().notes)
    }

    /// Writes files next to the node's configuration. Returns a sentence about where it keeps the previous ones.
    pub async fn replace_files(&self, node: usize, files: Vec<SharedFile>) -> Result<Vec<String>> {
        let request = MigrateRequest {
            files,
            only_update_profile: true,
            ..MigrateRequest::default()
        };
        self.provision(node, request).await
    }

    /// Fails if the node has one of these files in a version that is not among them.
    pub async fn ensure_known_files(&self, node: usize, versions: Vec<SharedFile>) -> Result<()> {
        let request = MigrateRequest {
            files: versions,
            check_only: true,
            only_update_profile: true,
            ..MigrateRequest::default()
        };
        self.provision(node, request).await.map(drop)
    }

    /// Stops and disables the node's services that become units in this future configuration.
    pub async fn stop_new_services(&self, node: usize, text: String) -> Result<()> {
        let request = MigrateRequest {
            text,
            only_update_profile: true,
            ..MigrateRequest::default()
        };
        self.provision(node, request).await.map(drop)
    }

    pub async fn prerequisites(&self, node: usize) -> Result<Equipment> {
        let request = async |to| MachineClient::new(to).get_equipment(Done {}).await;
        Ok(self.call(node, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Takes a standby out of the cluster for good. With `check_only`, it only checks that this is possible.
    pub async fn dismiss(&self, node: usize, check_only: bool) -> Result<()> {
        let request = async |to| {
            MachineClient::new(to)
                .dismiss(DismissRequest { check_only })
                .await
                .map(drop)
        };
        self.call(node, CHANGE_WITHIN, request).await
    }

    pub async fn set_up_backups(&self, node: usize, settings: BackupSettings) -> Result<BackupsSetUp> {
        let request = async |to| MachineClient::new(to).set_up_backups(settings).await;
        Ok(self.call(node, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Returns the node that this one knows to be active.
    pub async fn active(&self) -> Result<usize> {
        let active = self.status(self.0.this).await?.active;
        (0..3)
            .find(|node| self.name(*node) == active)
            .context("no node is active; see `holdfast status`")
    }

    pub async fn ask_active<T>(&self, request: impl AsyncFnOnce(Channel) -> Result<T, Status>) -> Result<T> {
        self.call(self.active().await?, CHANGE_WITHIN, request).await
    }

    /// Returns what `archive.keep_for` would delete. With `confirmed`, the policy of an earlier answer, it confirms
    /// that.
    pub async fn review_retention(&self, confirmed: Option<ExpiryPolicy>) -> Result<Reviewed> {
        self.review(ReviewRequest {
            confirmed,
            ..ReviewRequest::default()
        })
        .await
    }

    pub async fn review(&self, request: ReviewRequest) -> Result<Reviewed> {
        let request = async |to| {
            let mut answers = RetentionClient::new(to).review(request).await?.into_inner();
            let answer = answers.message().await?;
            // The stream has one message. It is read to its end, so that an error after the message is not missed.
            answers.message().await.map(|_| answer)
        };
        self.ask_active(request).await?.context("the answer is empty")
    }

    pub async fn read_files(&self, node: usize) -> Result<Files> {
        let request = async |to| SoftwareClient::new(to).read_files(ReadFilesRequest {}).await;
        Ok(self.call(node, ANSWER_WITHIN, request).await?.into_inner())
    }

    pub async fn write_files(&self, node: usize, files: Files) -> Result<Written> {
        let request = async |to| SoftwareClient::new(to).write_files(files).await;
        Ok(self.call(node, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Has the node repeat its comparisons with the other servers. The active node also has its standbys do so.
    pub async fn recheck(&self, node: usize, request: RecheckRequest) -> Result<Rechecked> {
        let request = async |to| match SoftwareClient::new(to).recheck(request).await {
            // A node of release 0.5.0 compares only periodically.
            Err(status) if status.code() == Code::Unimplemented => Ok(Rechecked::default()),
            answer => answer.map(tonic::Response::into_inner),
        };
        self.call(node, CHANGE_WITHIN, request).await
    }

    /// Returns what the node has at a path that the PBX uses.
    pub async fn read_used(&self, node: usize, path: Vec<u8>) -> Result<UsedCopy> {
        let client = |to| SoftwareClient::new(to).max_decoding_message_size(USED_MESSAGE_BYTES_MAX);
        let request = async |to| client(to).read_used(ReadUsedRequest { path }).await;
        Ok(self.call(node, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Sends one request, and waits for its answer for at most `limit`. It ends earlier if the node dies.
    ///
    /// Only pings on the request's own connection detect that. A new connection would prove nothing, because a node
    /// accepts none while it reloads its firewall.
    pub async fn call<T>(
        &self,
        node: usize,
        limit: Duration,
        request: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<T> {
        let config = self.0;
        let answer = async {
            let channel = match node == config.this {
                true => Daemon::connect_with(config.socket.clone(), with_keep_alive)
                    .await?
                    .channel(),
                false => route(config, &config.cluster.nodes[node])?.connect_lazy(with_keep_alive),
            };
            let answer = timeout(limit, request(channel)).await.context("it does not answer")?;
            answer.map_err(|status| match status.code() {
                Code::Unimplemented => anyhow!("it is being resynced, or runs another release"),
                Code::FailedPrecondition => anyhow!("{}", status.message()),
                _ => anyhow!(words::refusal(&status)),
            })
        };
        answer.await.context(self.name(node).to_owned())
    }
}
