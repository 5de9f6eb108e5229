//! One node's part in a change of the configuration.
//!
//! The node on which `holdfast config apply` runs is the *coordinator*, and each node is a *participant*. A
//! *transaction* is one such change. The parent module describes its steps.

mod install;

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::admit;
use holdfast_cluster::node::sync::blocking;
use holdfast_config::edit::{self, Replacement};
use holdfast_config::{Finding, Review, Severity, Unit, render, settings, text};
use holdfast_proto::configure::participant_server::Participant;
use holdfast_proto::configure::{Activated, DiffRequest, Done, NodeSettings, PrepareRequest, Prepared, Transaction};
use holdfast_recordings::service::Sessions;
use holdfast_setup::server::preflight;
use holdfast_storage::error::chain;
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape;
use parking_lot::{Mutex, MutexGuard};
use tonic::{Request, Response, Status};

use super::in_effect::{InEffect, changes};
use crate::agent::AgentLink;

/// A transaction expires after this time, in case its coordinator has disappeared.
const EXPIRES_AFTER: Duration = Duration::from_secs(60);
/// The time allowed for a reload, in addition to the time for stopping the units that it replaces.
const RELOAD_WITHIN: Duration = Duration::from_secs(15);
/// The longest wait for a reload. The reload itself continues afterwards.
pub(super) const RELOAD_WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_EVERY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) struct ParticipantService {
    local: Arc<LocalNode>,
    agent: Arc<AgentLink>,
    register: Arc<Register>,
    recordings: Arc<Sessions>,
    installs: Arc<install::State>,
    in_effect: Arc<InEffect>,
    open: Arc<Mutex<Option<OpenTransaction>>>,
}

struct OpenTransaction {
    id: u64,
    /// `None` if the file stays as it is.
    replacement: Option<Replacement>,
}

impl ParticipantService {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        agent: Arc<AgentLink>,
        register: Arc<Register>,
        recordings: Arc<Sessions>,
    ) -> Self {
        Self {
            in_effect: Arc::new(InEffect::new(local.clone(), agent.clone())),
            local,
            agent,
            register,
            recordings,
            installs: Arc::default(),
            open: Arc::default(),
        }
    }

    /// Runs a step on a thread that may wait for the disk.
    async fn blocking<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Self) -> Result<T, Status> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let this = self.clone();
        blocking(move || step(&this)).await?.map(Response::new)
    }

    fn open(&self) -> MutexGuard<'_, Option<OpenTransaction>> {
        self.open.lock()
    }

    fn file_error(&self, attempt: &str, error: &std::io::Error) -> Status {
        let file = escape::path(&self.local.config.file);
        Status::failed_precondition(format!("cannot {attempt} {file}: {error}"))
    }

    fn line(&self, finding: &Finding) -> String {
        format!("{}:{finding}", escape::path(&self.local.config.file))
    }

    fn describe_now(&self) -> NodeSettings {
        let mut described = NodeSettings {
            node: self.local.node().name.clone(),
            ..NodeSettings::default()
        };
        match holdfast_config::load_with_monitoring(&self.local.config.file) {
            Ok((config, monitoring)) => {
                described.file = settings::of(&config, &monitoring).into_iter().collect();
                described.pending = self.in_effect.pending(&config);
            }
            Err(error) => (described.error, described.invalid) = (chain(&error), true),
        }
        described
    }

    #[expect(clippy::disallowed_methods, reason = "it is next to root's configuration")]
    fn prepare_now(&self, request: &PrepareRequest) -> Result<Prepared, Status> {
        let mut open = self.open();
        if open.is_some() {
            return Err(Status::aborted(
                "another `holdfast config apply` is in progress; try again in a minute",
            ));
        }
        let file = &self.local.config.file;
        let original = text::read_bytes(file).map_err(|error| self.file_error("read", &error))?;
        let present = text::decode(&original);
        let source = Review::of_text(file, &request.text);
        let is_for_this_node = source
            .draft()
            .is_none_or(|source| source.this == self.local.config.this);
        let text = match is_for_this_node || !source.is_valid("node") {
            true => request.text.clone(),
            false => edit::with_shared(file, &present, &request.text)
                .map_err(|error| Status::failed_precondition(chain(&error)))?,
        };
        let mut review = Review::of_text(file, &text);
        preflight::check(&mut review);
        let mut prepared = self.validate(&review, &present, request.force);
        if let Some(config) = review.config() {
            let before = Review::of_text(file, &present);
            if let Some(draft) = before.draft() {
                // vip-agent reports only a fingerprint of its units. This call makes `in_effect` remember the current
                // file's units if they match it, before that file is replaced.
                self.in_effect.config(draft);
                let after = settings::of(config, review.monitoring());
                prepared.edits = changes(&settings::of(draft, before.monitoring()), &after);
            }
            prepared.changes = self.in_effect.pending(config);
            let is_kept =
                |old: &Unit| (config.units.iter()).any(|new| new.name == old.name && !old.needs_restart_for(new));
            prepared.interrupts_calls =
                (self.in_effect.config(config).0.units.iter()).any(|unit| unit.critical && !is_kept(unit));
            if let Some(archive) = config
                .recordings
                .archive
                .as_ref()
                .filter(|_| prepared.refusal.is_empty())
            {
                holdfast_recordings::service::preview(&self.recordings, archive, request.force, &mut prepared);
            }
        }
        if prepared.refusal.is_empty() {
            if text != present {
                // A change that all nodes have accepted and the coordinator has recorded is never rolled back,
                // so an immutable file must be detected now.
                std::fs::OpenOptions::new()
                    .write(true)
                    .open(file)
                    .map_err(|error| self.file_error("replace", &error))?;
            }
            let replacement = (text != present).then(|| Replacement::prepare(file, original, &text));
            *open = Some(OpenTransaction {
                id: request.transaction,
                replacement: replacement
                    .transpose()
                    .map_err(|error| self.file_error("write a copy of", &error))?,
            });
        }
        Ok(prepared)
    }

    /// Refuses a configuration with errors. Without `force`, it also refuses warnings that the configuration in effect
    /// does not have.
    fn validate(&self, review: &Review, present: &str, force: bool) -> Prepared {
        let mut findings = review.findings();
        let refusal = match review.config() {
            None => "the new configuration has errors",
            Some(config) if !holdfast_cluster::node::live::is_same_member(config, &self.local.config) => {
                "the cluster's id, the nodes' names and their order, and this node's name cannot be changed"
            }
            Some(config) => {
                let mut running = Review::of_text(&config.file, &render(&self.in_effect.config(config).0));
                preflight::check(&mut running);
                let mut known = running.findings();
                // `render` omits `[web]` and `[alerts]`. The daemon reloads them automatically, so the current file has
                // the settings in effect.
                let mut file = Review::of_text(&config.file, present);
                preflight::check(&mut file);
                known.extend(
                    file.findings()
                        .into_iter()
                        .filter(|found| matches!(settings::section(&found.key), "web" | "alerts")),
                );
                findings.retain(|found| !known.iter().any(|known| known.message == found.message));
                let has_warnings = findings.iter().any(|found| found.severity == Severity::Warning);
                match has_warnings && !force {
                    true => "the new configuration has new warnings; fix them, or accept them with --force",
                    false => "",
                }
            }
        };
        Prepared {
            findings: findings.iter().map(|finding| self.line(finding)).collect(),
            refusal: refusal.to_owned(),
            follows_decisions: true,
            ..Prepared::default()
        }
    }

    /// Ends a transaction, and deletes the file that it has staged.
    fn discard(&self, id: u64) {
        self.open().take_if(|open| open.id == id);
    }

    /// Reads the file again, and puts its classes into effect. After a failure, they stay pending, which status
    /// reports.
    fn adopt_classes(&self) {
        if let Err(error) = self.local.live.adopt_classes() {
            tracing::warn!("cannot put the classes into effect: {error:#}");
        }
    }

    /// Asks vip-agent to reload its units, and waits until it has.
    async fn reload(&self) -> Result<(), String> {
        let within = (self.agent.units_stop_timeout() + RELOAD_WITHIN).min(RELOAD_WAIT_MAX);
        let (revision, until_ms) = (self.agent.request_reload(), boottime_ms() + within.as_millis() as u64);
        loop {
            let agent = self
                .agent
                .state()
                .report
                .as_ref()
                .map(|agent| agent.units_config.clone());
            match agent {
                None => return Err("vip-agent is not running; it reads the new units when it starts".to_owned()),
                Some(None) => return Ok(()),
                Some(Some(units)) if units.config_revision < revision => {}
                Some(Some(units)) if units.reload_error.is_empty() => return Ok(()),
                Some(Some(units)) => return Err(format!("vip-agent refused the units: {}", units.reload_error)),
            }
            if boottime_ms() >= until_ms {
                return Err("vip-agent has not finished reloading its units; see `holdfast status`".to_owned());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

#[tonic::async_trait]
impl Participant for ParticipantService {
    async fn describe(&self, request: Request<DiffRequest>) -> Result<Response<NodeSettings>, Status> {
        admit(&self.local.live, &request)?;
        self.blocking(|this| Ok(this.describe_now())).await
    }

    async fn prepare(&self, request: Request<PrepareRequest>) -> Result<Response<Prepared>, Status> {
        admit(&self.local.live, &request)?;
        self.blocking(move |this| {
            let prepared = this.prepare_now(request.get_ref())?;
            let (this, id) = (this.clone(), request.get_ref().transaction);
            tokio::spawn(async move {
                tokio::time::sleep(EXPIRES_AFTER).await;
                let _ = blocking(move || this.discard(id)).await;
            });
            Ok(prepared)
        })
        .await
    }

    async fn abort(&self, request: Request<Transaction>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        self.blocking(move |this| {
            this.discard(request.get_ref().id);
            Ok(Done {})
        })
        .await
    }

    async fn activate(&self, request: Request<Transaction>) -> Result<Response<Activated>, Status> {
        admit(&self.local.live, &request)?;
        let backup = self.install_now(request.get_ref().id).await?;
        let reloaded = self.reload().await;
        let described = self.blocking(|this| {
            this.adopt_classes();
            Ok(this.describe_now())
        });
        let described = described.await?.into_inner();
        let waits_for_agent = described.pending.iter().any(|change| !change.needs_restart);
        Ok(Response::new(Activated {
            backup,
            problem: reloaded.err().filter(|_| waits_for_agent).unwrap_or(described.error),
            pending: described.pending,
        }))
    }
}
