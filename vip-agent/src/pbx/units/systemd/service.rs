//! Presents a systemd service as a kind of unit.
//!
//! The unit runs while any of its processes does, whatever systemd's state is. A SysV script or `KillMode=process` can
//! leave processes in the cgroup of a stopped service, and the daemons of the unit's user are in no service.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use holdfast_health::status::parity::OpenFiles;
use rustix::process::{Signal, kill_process};
use tokio::time::Instant;
use tracing::warn;
use vip_agent_core::{Intervention, Observation, Reported, Seen};

use super::adopted::Adopted;
use super::{POLL, Systemd, journal};
use crate::error::{Error, Result};
use crate::pbx::units::cgroup;
use crate::pbx::units::kind::{Reporter, Shared, UnitKind};
use crate::pbx::units::sandbox::Sandbox;
use crate::pbx::units::version::Phase;

/// How long a start waits for the processes of the service's previous run, before it kills them.
const PREVIOUS_RUN_ENDS_WITHIN: Duration = Duration::from_secs(5);

pub(in crate::pbx::units) struct Service {
    pub(super) systemd: Systemd,
    pub(super) unit: Arc<Shared>,
    adopted: Adopted,
}

impl Service {
    pub(in crate::pbx::units) fn new(service: &str, unit: Arc<Shared>, sandbox: Arc<Sandbox>) -> Self {
        Self {
            systemd: Systemd::new(service),
            unit,
            adopted: Adopted::new(sandbox),
        }
    }

    async fn adopt_daemons(&self) {
        self.adopted.search(self.unit.settings.get().daemon_user()).await;
    }

    /// Returns the service's cgroup if that has processes although the service is down.
    async fn remains(&self) -> Result<Option<PathBuf>> {
        let cgroup = self.systemd.cgroup().await?;
        // The state is read last, so that the processes of a new start are not taken for remains.
        Ok(if self.systemd.runs().await? { None } else { cgroup })
    }

    /// Sends SIGTERM to the processes that a stop of the service has left running.
    async fn terminate_remains(&self) -> Result<()> {
        if !self.systemd.read().await?.stays_down() {
            return Ok(());
        }
        for process in self
            .remains()
            .await?
            .iter()
            .flat_map(|path| cgroup::members_below(path))
        {
            // The process may have ended meanwhile.
            let _ = kill_process(process, Signal::TERM);
        }
        self.adopt_daemons().await;
        self.adopted.terminate()
    }

    /// Ends the service's previous run. A script that found its program still running would start nothing.
    pub(super) async fn end_previous_run(&self) -> Result<()> {
        let began = Instant::now();
        while let Some(cgroup) = self.remains().await? {
            if began.elapsed() >= PREVIOUS_RUN_ENDS_WITHIN {
                cgroup::kill_all(&cgroup);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Adds the crashes and exits that systemd has signalled to the unit's totals. The caller must just have caught up
    /// with the signals.
    async fn record_ends(&self) {
        let service = &self.systemd.unit;
        let mut totals = self.unit.ends.lock().await;
        let ends = self.systemd.take_ends();
        for end in &ends {
            totals.record(end.is_crash, format!("{service} {}", end.what));
        }
        if let Some(last) = ends.last()
            && let Some(output) = journal::last_output(service, &last.invocation).await
        {
            totals.why = format!("{}; last output: {output}", totals.why);
        }
    }

    /// Reports each stop that others ask for, and as `Intervention::Restart` each start.
    async fn watch_requests(&self, reporter: &Reporter) {
        let unit = &self.unit;
        let mut requests = self.systemd.watch_requests();
        loop {
            let request = requests.next().await;
            reporter.intervened(None, request);
            if matches!(request, Intervention::Stop(_))
                && let Err(error) = self.terminate_remains().await
            {
                warn!(unit = unit.name, "ending its processes failed: {}", error.sentence());
            }
            let phase = match request {
                Intervention::Restart => Phase::Starting,
                _ => Phase::Down,
            };
            if unit
                .version
                .note_phase(&unit.settings.get(), &unit.environment, phase)
                .await
            {
                continue;
            }
            warn!(
                unit = unit.name,
                "refusing its start, because the data may be newer than the software"
            );
            // The alarm about the version stays, whether or not the stop works.
            if let Err(error) = self.systemd.request_stop().await {
                warn!(unit = unit.name, "stopping failed: {}", error.sentence());
            }
        }
    }
}

#[async_trait]
impl UnitKind for Service {
    async fn start(&self) -> Result<()> {
        self.end_previous_run().await?;
        self.grant_permit()?;
        let ends_before = {
            let ends = self.unit.ends.lock().await;
            ends.crashes + ends.exits
        };
        let result = self.systemd.start().await;
        if !matches!(result, Err(Error::SystemdNotActive { .. })) {
            return result;
        }
        // The program's own error says more than the service's state.
        self.record_ends().await;
        let ends = self.unit.ends.lock().await;
        if ends.crashes + ends.exits == ends_before {
            return result;
        }
        Err(Error::unhealthy(&ends.why))
    }

    /// systemd applies the service's own `TimeoutStopSec=`, and the core kills the service after the unit's timeout.
    async fn stop(&self, _within: Duration) -> Result<()> {
        self.systemd.stop().await?;
        self.terminate_remains().await
    }

    async fn kill(&self) -> Result<()> {
        let adopted = async {
            // The known daemons must not wait for the search.
            self.adopted.kill()?;
            self.adopt_daemons().await;
            self.adopted.kill()
        };
        let (inside, outside) = tokio::join!(self.systemd.kill(), adopted);
        inside.and(outside)
    }

    async fn runs(&self) -> Result<bool> {
        self.adopt_daemons().await;
        Ok(self.adopted.runs() || self.systemd.runs().await? || self.systemd.cgroup().await?.is_some())
    }

    async fn observe(&self) -> Observation {
        self.adopt_daemons().await;
        let reading = match self.systemd.read().await {
            Ok(reading) => reading,
            Err(error) => return self.without_answer(&error),
        };
        if reading.is_up() {
            self.systemd.remember_cgroup().await;
        }
        match reading.report(&self.systemd.unit) {
            Reported::Dead(why) if self.adopted.runs() => Reported::Outside(why).into(),
            reported => reported.into(),
        }
    }

    /// The kernel may still show that a service has ended while systemd does not answer.
    fn without_answer(&self, error: &Error) -> Observation {
        if !self.systemd.has_exited() || self.adopted.runs() {
            return Seen::Unclear(error.sentence()).into();
        }
        Observation {
            engine_error: Some(error.sentence()),
            ..Seen::NotRunning.into()
        }
    }

    async fn add_history(&self, observation: &mut Observation) {
        // Each further question would wait for its own timeout.
        let is_unanswered = observation.engine_error.is_some() || observation.is_unclear();
        if is_unanswered {
            return;
        }
        observation.intervention = self.systemd.intervention().await;
        if observation.intervention == Some(Intervention::Restart) {
            observation.starting_for = self.systemd.starting_for().await;
        }
        self.record_ends().await;
    }

    fn is_known_down(&self) -> bool {
        self.systemd.is_known_down()
    }

    fn known_cgroups(&self) -> Vec<PathBuf> {
        let own = self.systemd.known_cgroup.lock().clone();
        own.into_iter().chain(self.adopted.cgroup()).collect()
    }

    /// Grants the permit (see `permit`). A restart that ignores dependencies does not ask for one, so a service that
    /// runs must already have it.
    fn note_healthy(&self) {
        if let Err(error) = self.grant_permit() {
            warn!(
                unit = self.unit.name,
                "granting its permit failed: {}",
                error.sentence()
            );
        }
    }

    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        self.adopt_daemons().await;
        let all = Vec::from_iter(self.systemd.cgroup().await?.into_iter().chain(self.adopted.cgroup()));
        Ok((!all.is_empty() && self.adopted.are_all_inside()).then_some(all))
    }

    async fn open_files(&self) -> Option<OpenFiles> {
        self.systemd.open_files().await
    }

    async fn watch(&self, reporter: Reporter) {
        tokio::join!(self.watch_requests(&reporter), self.watch_starts(&reporter));
    }

    async fn why_unavailable(&self) -> Option<String> {
        let name = &self.unit.name;
        match self.systemd.is_rejected().await {
            Ok(false) => None,
            Ok(true) => Some(format!(
                "systemd rejects the service of unit {name} or a drop-in of it; `systemctl status` names the setting"
            )),
            Err(_) => Some(format!(
                "systemd does not answer on D-Bus about the service of unit {name}"
            )),
        }
    }
}
