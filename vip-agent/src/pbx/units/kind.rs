//! The one interface to every kind of unit: commands, systemd services, Compose projects and OCF resources.
//!
//! A kind observes and acts. What an observation means, and which action is due, is decided in the core.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::catalog::Problem;
use holdfast_health::status::parity::OpenFiles;
use rustix::process::{Resource, getrlimit};
use vip_agent_core::{Ends, Event, Intervention, Observation, Seen, Verb};

use super::command::Command;
use super::compose::Compose;
use super::freezer::Freezer;
use super::ocf::Ocf;
use super::ownership::Ownership;
use super::setting::Setting;
use super::systemd::Service;
use super::version::Version;
use super::{Binds, ClusterView, Environment, UnitContext};
use crate::error::{Error, Result};

#[async_trait]
pub(super) trait UnitKind: Send + Sync {
    /// Applies the settings that can change while the unit runs. What the unit starts is the same.
    fn reconfigure(&self, _unit: &Unit) {}

    /// Starts the unit. For a command that stays in the foreground, this returns only when that has ended.
    async fn start(&self) -> Result<()>;

    /// Runs the `revive` command, or restarts one service.
    async fn restart_part(&self, _verb: Verb) -> Result<()> {
        Err(only_as_a_whole())
    }

    /// Stops the unit gracefully.
    async fn stop(&self, within: Duration) -> Result<()>;

    /// Kills the unit without using the mount.
    async fn kill(&self) -> Result<()>;

    /// Completes a kill that must fence the unit, by ending what has escaped it.
    async fn stop_escaped_processes(&self) -> Result<()> {
        Ok(())
    }

    /// Freezes every process of the unit.
    async fn freeze(&self, freezer: &Freezer) -> Result<()> {
        freeze_all(freezer, self.cgroups().await?)
    }

    /// Returns true if anything of the unit runs.
    async fn runs(&self) -> Result<bool>;

    /// Returns the unit's state, without the probes.
    async fn observe(&self) -> Observation;

    /// Returns what is still known about the unit when a query of its state has failed with this error.
    fn without_answer(&self, error: &Error) -> Observation {
        Seen::Unclear(error.sentence()).into()
    }

    /// Adds the crashes, and the stops and starts that others have requested. This is called last, so that these
    /// explain whatever else was observed.
    async fn add_history(&self, _observation: &mut Observation) {}

    /// Returns true if the unit is known to be down or starting at this moment. This asks neither systemd nor Docker.
    fn is_known_down(&self) -> bool {
        false
    }

    /// Returns the cgroups in which an Asterisk of this unit would run. This asks neither systemd nor Docker.
    fn known_cgroups(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Notes that the unit is up and passes its probes.
    fn note_healthy(&self) {}

    /// Returns the cgroups that contain all processes of the unit, or `None` if some may run elsewhere.
    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>>;

    /// Like `cgroups`, without the parts of the unit that are not critical.
    async fn critical_cgroups(&self, _settings: &Unit) -> Result<Option<Vec<PathBuf>>> {
        self.cgroups().await
    }

    /// Returns the limit on open files that the unit gets at its next start. What this agent starts itself inherits the
    /// agent's limit.
    async fn open_files(&self) -> Option<OpenFiles> {
        let limit = getrlimit(Resource::Nofile);
        let [soft, hard] = [limit.current, limit.maximum].map(|number| number.unwrap_or(u64::MAX));
        Some(OpenFiles::new(soft, hard))
    }

    /// Reports the stops and starts that others request, for as long as the unit exists.
    async fn watch(&self, _reporter: Reporter) {}

    /// Returns why the unit cannot start on this node.
    async fn why_unavailable(&self) -> Option<String> {
        None
    }

    /// Returns the faults of the unit's set-up. This may block.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    fn as_compose(&self) -> Option<&Compose> {
        None
    }
}

/// Returns the implementation for this unit. Must be called inside a runtime.
pub(super) fn of(unit: &Unit, shared: &Arc<Shared>, context: &UnitContext) -> Box<dyn UnitKind> {
    let environment = shared.environment.clone();
    match &unit.control {
        UnitControl::Systemd { unit: service } => {
            Box::new(Service::new(service, shared.clone(), context.sandbox(&unit.name)))
        }
        UnitControl::Command { .. } => Box::new(Command::new(unit, shared.clone(), context.sandbox(&unit.name))),
        UnitControl::Compose(compose) => Box::new(Compose::new(unit, compose, environment, context)),
        UnitControl::Ocf(ocf) => Box::new(Ocf::new(unit, ocf, environment, context)),
    }
}

/// What the runner of a unit shares with the unit's kind.
pub(super) struct Shared {
    pub(super) name: String,
    pub(super) settings: Setting<Unit>,
    pub(super) environment: Environment,
    pub(super) ownership: Ownership,
    pub(super) binds: Arc<Binds>,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) version: Version,
    /// The unit's crashes and unrequested exits so far. Whoever searches for new ones holds the lock meanwhile, so that
    /// a check never misses one that another has found.
    pub(super) ends: tokio::sync::Mutex<Ends>,
}

impl Shared {
    pub(super) fn new(unit: &Unit, environment: &Environment, context: &UnitContext) -> Self {
        let has_sandbox = matches!(unit.control, UnitControl::Command { .. } | UnitControl::Ocf(_));
        Self {
            name: unit.name.clone(),
            settings: Setting::new(unit.clone()),
            environment: environment.clone().with("HOLDFAST_UNIT", &unit.name),
            ownership: Ownership::new(&unit.name, has_sandbox, environment.mount(), context),
            binds: context.binds.clone(),
            cluster: context.cluster.clone(),
            version: Version::new(context.cluster.clone()),
            ends: tokio::sync::Mutex::default(),
        }
    }
}

/// Sends the core those events of one unit that are not the outcome of a job.
pub(super) struct Reporter {
    pub(super) unit: usize,
    pub(super) events: tokio::sync::mpsc::UnboundedSender<Event>,
}

impl Reporter {
    /// Reports a stop that somebody else has requested, or with `Intervention::Restart` a start.
    pub(super) fn intervened(&self, service: Option<String>, intervention: Intervention) {
        self.send(Event::Intervened {
            unit: self.unit,
            service,
            intervention,
        });
    }

    /// Reports that systemd has skipped a start which somebody had requested by name.
    pub(super) fn start_skipped(&self) {
        self.send(Event::StartSkipped { unit: self.unit });
    }

    fn send(&self, event: Event) {
        // Sending fails only when the agent ends.
        let _ = self.events.send(event);
    }
}

/// Freezes the result of `UnitKind::cgroups`.
pub(super) fn freeze_all(freezer: &Freezer, cgroups: Option<Vec<PathBuf>>) -> Result<()> {
    let unknown = || Error::unhealthy("its processes are not all in a known cgroup (v2)");
    freezer.freeze(cgroups.ok_or_else(unknown)?)
}

/// Returns the error for a unit that cannot restart a part of itself.
pub(super) fn only_as_a_whole() -> Error {
    Error::unhealthy("this kind of unit can only be restarted as a whole")
}
