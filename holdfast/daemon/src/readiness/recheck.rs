//! Repeats the comparisons between the servers at once, so that a move or a command relies on no earlier result.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_proto::software::RecheckRequest;
use holdfast_proto::software::software_client::SoftwareClient;
use tokio::time::timeout;

use crate::agent::AgentLink;
use crate::used_files::UsedFiles;

/// A standby that takes longer is unfit for a planned move until it has finished. The work goes on.
const OWN_WITHIN: Duration = Duration::from_secs(12);
const PEER_WITHIN: Duration = Duration::from_secs(14);

#[derive(Clone)]
pub(crate) struct Recheck {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) agent: Arc<AgentLink>,
    pub(crate) used_files: Arc<UsedFiles>,
}

impl Recheck {
    /// Rechecks this node, and on the active node its standbys afterwards. Their status then has the results.
    pub(crate) async fn run(&self) {
        if self.local.live.current().file().own_units().is_empty() {
            return;
        }
        let finished = timeout(OWN_WITHIN, tokio::spawn(self.clone().recheck_this_node())).await;
        if finished.is_err() && !self.local.is_active() {
            let why = format!("that takes more than {} s", OWN_WITHIN.as_secs());
            self.used_files.report_unchecked(&why);
        }
        if self.local.is_active() {
            let ask = async |name: String| {
                let request = |to| async { SoftwareClient::new(to).recheck(RecheckRequest::default()).await };
                // The caller judges the peer by its status, also if this has failed.
                let _ = self.peers.client.call(&name, PEER_WITHIN, request).await;
                self.peers.fresh_status(&name).await
            };
            futures::future::join_all(self.standbys().into_iter().map(ask)).await;
        }
    }

    fn standbys(&self) -> Vec<String> {
        let mut names = self.local.servers();
        names.retain(|name| self.peers.last_status(name).is_some());
        names
    }

    async fn recheck_this_node(self) {
        self.agent.recheck().await;
        // The active node's status has its settings, its software and the revision of its record.
        if let Some(active) = self.local.active() {
            self.peers.fresh_status(&active).await;
        }
        let is_urgent = true;
        // A panic in the round is reported as `internal-error`.
        let _ = tokio::join!(self.used_files.round(is_urgent), self.agent.server_checks.ask());
    }

    /// Returns a warning about each standby that counts as ready although its settings differ. With a `target`,
    /// only that one counts.
    pub(crate) fn warnings(&self, target: &str) -> Vec<String> {
        let warning = |name: String| {
            let problem = Problem::find(&self.peers.last_status(&name)?.notices, Kind::ServerDiffers)?;
            Some(format!("Warning: {name}: {}.", problem.summary))
        };
        let targets = self
            .standbys()
            .into_iter()
            .filter(|name| target.is_empty() || name == target);
        targets.filter_map(warning).collect()
    }
}
