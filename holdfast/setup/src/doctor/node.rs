//! Finds out how far this node is set up: whether it has a configuration, and whether its daemon runs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::{self, ANSWER_WITHIN, Daemon};
use holdfast_cluster::error::{Error, Result};
use holdfast_config::{Config, Review, Severity, defaults, settings};
use holdfast_health::catalog::Problem;
use holdfast_health::status::assess;
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::diagnostics::LocateRequest;
use holdfast_proto::diagnostics::diagnostics_client::DiagnosticsClient;
use holdfast_proto::software::RecheckRequest;
use holdfast_system::escape;
use rustix::fs::Access;
use rustix::io::Errno;

use super::finding::{Check, Finding, Status};
use crate::server::preflight;

const CONFIGURATION: Check = Check("configuration");
const CLUSTER: Check = Check("cluster");

/// What the doctor knows about this node before it runs its checks.
pub(crate) struct Node {
    /// The path of the configuration file, which need not exist.
    pub(super) file: PathBuf,
    pub(super) socket: PathBuf,
    /// The parsed configuration with its problems, or `None` if there is no configuration yet.
    pub(super) review: Option<Review>,
    /// The findings that follow from the file alone. The others in `review` are about this machine.
    file_findings: Vec<holdfast_config::Finding>,
    /// This user may not open the socket, so a daemon may be running although it gave no status.
    is_socket_forbidden: bool,
    /// The cluster's status from this node's daemon, or why there is none.
    pub(super) status: Result<ClusterStatus>,
}

impl Node {
    /// Finds the configuration and asks the daemon for its status. A given `config` takes precedence; with only a
    /// socket, the daemon is asked for its file. Fails only if a configuration exists, or was named, and cannot be
    /// read.
    pub(crate) async fn find(socket: Option<PathBuf>, config: Option<PathBuf>) -> Result<Self> {
        let from_environment = std::env::var_os("HOLDFAST_SOCKET").filter(|socket| !socket.is_empty());
        let socket = socket.or(from_environment.map(PathBuf::from));
        let socket = socket.filter(|_| config.is_none());
        let named = match &socket {
            Some(socket) => locate(socket).await,
            None => config,
        };
        let file = named.clone().unwrap_or_else(|| defaults::CONFIG_FILE.into());
        let is_absent = named.is_none() && matches!(file.try_exists(), Ok(false));
        let mut review = (!is_absent).then(|| Review::of_file(&file)).transpose()?;
        // Take the file's own findings before `preflight::check` adds those about this machine.
        let file_findings = review.as_ref().map(Review::findings).unwrap_or_default();
        review.iter_mut().for_each(preflight::check);
        let configured = review
            .as_ref()
            .and_then(Review::draft)
            .map(|draft| draft.socket.clone());
        let socket = socket.or(configured).unwrap_or_else(|| defaults::SOCKET.into());
        Ok(Self {
            status: client::status(&socket).await,
            is_socket_forbidden: rustix::fs::access(&socket, Access::WRITE_OK) == Err(Errno::ACCESS),
            file,
            socket,
            review,
            file_findings,
        })
    }

    /// Returns the configuration, if it says reliably which node this is and where its store and its peers are. Its
    /// other sections may have errors.
    pub(super) fn config(&self) -> Option<&Config> {
        let review = self.review.as_ref()?;
        review
            .draft()
            .filter(|_| ["node", "cluster", "store"].iter().all(|key| review.is_valid(key)))
    }

    /// Returns true if there is a configuration, and this key or section of it has no error.
    pub(super) fn is_valid(&self, key: &str) -> bool {
        self.review.as_ref().is_some_and(|review| review.is_valid(key))
    }

    pub(super) fn is_daemon_stopped(&self) -> bool {
        matches!(self.status, Err(Error::NoDaemon { .. })) && !self.is_socket_forbidden
    }

    /// Returns true if the checks that run the PBX's own commands can be made, which needs root on the active node.
    pub(super) fn runs_unit_checks(&self) -> bool {
        let is_active = self.status.as_ref().is_ok_and(|status| status.active == status.asked);
        is_active && self.config().is_some() && rustix::process::geteuid().is_root()
    }

    /// Reports the configuration's problems. One that is about this machine goes under the check for its section.
    pub(super) fn configuration_findings(&self) -> Vec<Finding> {
        let file = escape::path(&self.file);
        let Some(review) = &self.review else {
            let advice =
                "Create one with `holdfast setup` (docs/install.md), then run doctor again to test the network.";
            return vec![CONFIGURATION.skipped(format!("{file} does not exist yet."), advice)];
        };
        let finding = |found: holdfast_config::Finding| {
            let is_hint = found.severity == Severity::Warning && self.file_findings.contains(&found);
            let check = match settings::section(&found.key) {
                _ if self.file_findings.contains(&found) => CONFIGURATION,
                "store" => super::disk::STORE,
                "vip" => super::network::VIP,
                "cluster" => super::network::PORTS,
                _ => CONFIGURATION,
            };
            let finding = check.finding(
                if is_hint { Status::Warning } else { Status::Failed },
                format!("{}: {}", found.key, found.message),
                format!("Fix this on the machine, or change line {} of {file}.", found.line),
            );
            Finding {
                key: (check.0 == CONFIGURATION.0).then_some(found.key),
                ..finding
            }
        };
        let mut findings: Vec<Finding> = review.findings().into_iter().map(finding).collect();
        if findings.is_empty() {
            findings.push(CONFIGURATION.ok(format!("{file} and its certificates are valid.")));
        }
        findings
    }

    /// Has the nodes compare their servers now, including their firewalls, and returns the status with the results.
    pub(super) async fn recheck(&self) -> Option<ClusterStatus> {
        let config = self
            .config()
            .filter(|config| !config.units.is_empty() && self.status.is_ok())?;
        let nodes = Nodes(config);
        nodes
            .recheck(nodes.active().await.ok()?, RecheckRequest::default())
            .await
            .ok()?;
        nodes.status(config.this).await.ok()
    }

    /// Reports the problems that `holdfast status` shows, or why the daemon cannot be asked.
    pub(super) fn cluster_findings(&self, rechecked: Option<&ClusterStatus>) -> Vec<Finding> {
        let status = match &self.status {
            Ok(status) => rechecked.unwrap_or(status),
            Err(_) if self.is_socket_forbidden => {
                return vec![CLUSTER.skipped("This user may not ask the daemon.", "Run doctor as root.")];
            }
            Err(_) if self.is_daemon_stopped() && self.review.is_none() => return Vec::new(),
            Err(_) if self.is_daemon_stopped() => {
                let summary = format!("No daemon answers at {}.", escape::path(&self.socket));
                let advice =
                    "Start it with `systemctl enable --now holdfast`. If it fails, see `journalctl -u holdfast`.";
                return vec![CLUSTER.warning(summary, advice)];
            }
            Err(error) => return vec![CLUSTER.failed(error.to_string(), "See docs/troubleshooting.md.")],
        };
        let finding = |problem: Problem| {
            let status = match problem.severity {
                holdfast_health::catalog::Severity::Info => return None,
                holdfast_health::catalog::Severity::Warning => Status::Warning,
                holdfast_health::catalog::Severity::Critical => Status::Failed,
            };
            let advice = format!("{} See `{}` in docs/problems.md.", problem.advice, problem.id());
            Some(CLUSTER.finding(status, problem.summary, advice.trim_start()))
        };
        let mut findings: Vec<Finding> = assess(status).problems.into_iter().filter_map(finding).collect();
        if findings.is_empty() {
            findings.push(CLUSTER.ok(format!("The cluster is healthy, and {} is active.", status.active)));
        }
        findings
    }
}

/// Asks a daemon which file it was started with.
async fn locate(socket: &Path) -> Option<PathBuf> {
    let daemon = Daemon::connect(socket.to_owned()).await.ok()?;
    let mut client = DiagnosticsClient::new(daemon.channel());
    let location = daemon
        .answer(ANSWER_WITHIN, client.locate(LocateRequest {}))
        .await
        .ok()?;
    Some(OsString::from_vec(location.config_file).into())
}
