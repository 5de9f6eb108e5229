//! Carries out one of the core's operations (a `Verb`) on one unit. The unit's kind does what is specific to commands,
//! systemd, Compose or OCF. This module adds what all kinds share: probes, binds and the freezer.

mod check_command;
mod standstill;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_config::Unit;
use holdfast_health::catalog::Problem;
use holdfast_health::status::parity::OpenFiles;
use holdfast_system::processes::Process;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};
use vip_agent_core::{Calls, Observation, Outcome, ProbeCause, ProbeFailure, Seen, Verb};

use super::asterisk::AsteriskWatch;
use super::compose::Compose;
use super::freezer::Freezer;
use super::kind::{self, Reporter, Shared, UnitKind};
use super::version::Phase;
use super::{Environment, UnitContext, cgroup, pid_files};
use crate::error::{Error, Result};
use crate::pbx::probes;
use crate::pbx::software::Surveyed;

/// The calls are counted once the probes have taken this long, so that a hung unit does not cost two timeouts.
const SLOW_PROBE: Duration = Duration::from_millis(500);

pub(crate) struct Runner {
    unit: Arc<Shared>,
    kind: Box<dyn UnitKind>,
    freezer: Freezer,
    asterisk: AsteriskWatch,
    /// True once it is known whether an earlier agent has left the unit frozen.
    is_adopted: AtomicBool,
    /// The last count that `calls_command` has given since the start.
    last_call_count: Mutex<Option<u32>>,
    /// When the program was started or has restarted, if it has not answered its probes since.
    booting_since: Mutex<Option<Instant>>,
    /// True if the last verb was a check, the unit has passed it, and its start has ended.
    is_up: AtomicBool,
}

/// Why the calls could not be counted. It names neither the command's arguments nor its output, which may hold secrets.
pub(super) struct CountFailure {
    pub(super) why: String,
    is_too_slow: bool,
}

impl Runner {
    pub(super) fn new(unit: &Unit, environment: &Environment, context: &UnitContext) -> Self {
        let shared = Arc::new(Shared::new(unit, environment, context));
        Self {
            kind: kind::of(unit, &shared, context),
            unit: shared,
            freezer: Freezer::default(),
            asterisk: AsteriskWatch::default(),
            is_adopted: AtomicBool::new(false),
            last_call_count: Mutex::default(),
            booting_since: Mutex::default(),
            is_up: AtomicBool::new(false),
        }
    }

    /// Applies the settings that can change while the unit runs. What the unit starts must be the same.
    pub(super) fn reconfigure(&self, unit: &Unit) {
        self.kind.reconfigure(unit);
        self.unit.settings.set(unit.clone());
    }

    pub(crate) fn compose(&self) -> Option<&Compose> {
        self.kind.as_compose()
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.kind.problems()
    }

    pub(crate) async fn survey_version(&self) -> Surveyed {
        let unit = &self.unit;
        unit.version
            .survey(&unit.settings.get(), &unit.environment, self.kind.runs())
            .await
    }

    /// Returns why the resource agent or systemd has declared that the unit cannot start here.
    pub(crate) async fn why_unavailable(&self) -> Option<String> {
        self.kind.why_unavailable().await
    }

    /// Returns the directories of the unit's cgroups, or none if those are not known.
    pub(crate) async fn cgroups(&self) -> Vec<PathBuf> {
        self.kind.cgroups().await.ok().flatten().unwrap_or_default()
    }

    pub(crate) async fn processes(&self) -> Vec<Process> {
        let cgroups = self.cgroups().await;
        cgroups.iter().flat_map(|path| cgroup::processes_below(path)).collect()
    }

    /// Returns the processes that serve calls, or `None` if systemd or Docker does not answer.
    pub(crate) async fn critical_processes(&self) -> Option<Vec<Process>> {
        let cgroups = self.kind.critical_cgroups(&self.unit.settings.get()).await.ok()?;
        Some(Vec::from_iter(
            cgroups.iter().flatten().flat_map(|path| cgroup::processes_below(path)),
        ))
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }

    pub(crate) async fn open_files(&self) -> Option<OpenFiles> {
        self.kind.open_files().await
    }

    /// Reports the stops and starts that others ask for.
    pub(super) async fn watch(&self, reporter: Reporter) {
        self.kind.watch(reporter).await;
    }

    /// Carries out the verb, and returns its outcome for the core.
    pub(super) async fn perform(&self, verb: Verb) -> Outcome {
        // Any verb other than a check clears the flag.
        self.is_up.fetch_and(verb == Verb::Check, Ordering::Relaxed);
        match verb {
            Verb::Start => self.started("starting", self.start().await),
            Verb::Revive | Verb::RestartService(_) | Verb::RestartServiceGracefully(_) => {
                self.started("restarting a part of the unit", self.kind.restart_part(verb).await)
            }
            Verb::Stop => Outcome::Stopped(self.logged("stopping", self.stop().await)),
            Verb::Kill => Outcome::Killed(self.logged("killing", self.fence().await)),
            Verb::Abort => Outcome::Stopped(self.logged("killing", self.abort().await)),
            Verb::Look => self.observed(self.look().await).await,
            Verb::Check => {
                let observation = self.check().await;
                self.is_up
                    .store(observation.passes() && !observation.is_launched(), Ordering::Relaxed);
                self.observed(observation).await
            }
            Verb::Freeze => {
                info!(unit = self.unit.name, "freezing");
                Outcome::Freezer(self.logged("freezing", self.kind.freeze(&self.freezer).await))
            }
            Verb::Thaw => {
                info!(unit = self.unit.name, "thawing");
                Outcome::Freezer(self.logged("thawing", self.freezer.thaw()))
            }
        }
    }

    async fn start(&self) -> Result<()> {
        info!(unit = self.unit.name, "starting");
        self.note_boot();
        let result = self.prepare_and_start().await;
        self.unit.ownership.set_start_failed(result.is_err());
        result
    }

    /// Starts the unit, and once more if a stale pid file may have made the first attempt fail.
    async fn prepare_and_start(&self) -> Result<()> {
        let unit = &self.unit;
        // The unit must start on the replicated data, and with software of that data's version.
        unit.binds.prepare(&unit.name).await?;
        unit.version
            .check_start(&unit.settings.get(), &unit.environment)
            .await?;
        let renamed_before = pid_files::renamed();
        let result = self.kind.start().await;
        let has_started_nothing = result.is_err() || unit.ownership.is_cgroup_empty();
        // A container has process ids of its own, so no stale pid file can mislead it.
        if !has_started_nothing || self.compose().is_some() {
            return result;
        }
        // A check may have set the file aside after it had misled the start.
        if unit.ownership.set_aside_pid_files().await || pid_files::renamed() > renamed_before {
            return self.kind.start().await;
        }
        result
    }

    async fn stop(&self) -> Result<()> {
        info!(unit = self.unit.name, "stopping");
        self.kind.stop(self.unit.settings.get().stop_timeout).await
    }

    /// Kills the unit, including the processes that have left its cgroup.
    async fn fence(&self) -> Result<()> {
        self.kill().await?;
        self.kind.stop_escaped_processes().await
    }

    async fn kill(&self) -> Result<()> {
        warn!(unit = self.unit.name, "killing");
        let frozen = self.freezer.kill();
        self.kind.kill().await.and(frozen)
    }

    /// Kills the unit and then runs its stop action, which removes what a dead unit leaves behind and ends what the
    /// kill could not reach. Errors do not count if nothing runs afterwards.
    async fn abort(&self) -> Result<()> {
        let killed = self.kill().await;
        let stopped = self.stop().await;
        match self.kind.runs().await {
            Ok(false) => Ok(()),
            _ => killed.and(stopped),
        }
    }

    /// Completes an observation with the unit's crashes, exits and requested stops.
    async fn observed(&self, mut observation: Observation) -> Outcome {
        self.kind.add_history(&mut observation).await;
        observation.ends = self.unit.ends.lock().await.clone();
        Outcome::Observed(Box::new(observation))
    }

    /// Finds out whether anything of the unit runs.
    async fn look(&self) -> Observation {
        // A unit that somebody has thawed runs, so neither systemd nor Docker needs to be asked.
        if self.freezer.has_thawed_cgroup(&[]) {
            return Seen::Running.into();
        }
        let ownership = &self.unit.ownership;
        match ownership
            .query_state(|| self.adopt(), |runs| matches!(runs, Ok(true)))
            .await
        {
            Ok(true) if self.is_held().await => Seen::Frozen.into(),
            Ok(true) => Seen::Running.into(),
            Ok(false) => Seen::NotRunning.into(),
            Err(error) => self.kind.without_answer(&error),
        }
    }

    /// Returns whether the unit runs. The first answer also finds out whether an earlier agent has frozen it.
    async fn adopt(&self) -> Result<bool> {
        let runs = self.kind.runs().await?;
        if runs && !self.is_adopted.load(Ordering::Relaxed) {
            self.freezer.adopt(self.kind.cgroups().await?.unwrap_or_default())?;
        }
        self.is_adopted.store(true, Ordering::Relaxed);
        Ok(runs)
    }

    /// Returns true if the unit is frozen, and nothing has thawed it or started more of it.
    async fn is_held(&self) -> bool {
        if !self.freezer.is_frozen() {
            return false;
        }
        let cgroups = self.kind.cgroups().await.ok().flatten().unwrap_or_default();
        !self.freezer.has_thawed_cgroup(&cgroups)
    }

    /// Reads the unit's state and runs its probes.
    async fn check(&self) -> Observation {
        let unit = &self.unit;
        let was_upgrading = unit.version.is_upgrade_unfinished(&unit.name);
        let mut observation = unit
            .ownership
            .query_state(|| self.kind.observe(), Observation::is_up)
            .await;
        self.watch_asterisk().await;
        if observation.reported.allows_probes() {
            self.probe(&mut observation).await;
        }
        // An end during the probes explains their failure.
        if !observation.passes() {
            self.watch_asterisk().await;
        }
        // A passed check with the newer version completes an unfinished upgrade (see `version`).
        if observation.is_up() && observation.passes() {
            unit.ownership.set_start_failed(false);
            self.kind.note_healthy();
            if was_upgrading {
                unit.version
                    .note_phase(&unit.settings.get(), &unit.environment, Phase::Healthy)
                    .await;
            }
        }
        observation
    }

    /// Records the crashes and restarts of an Asterisk in this unit. After either, the unit counts as booting.
    async fn watch_asterisk(&self) {
        let cgroups = self.kind.known_cgroups();
        if cgroups.is_empty() {
            return;
        }
        let mut ends = self.unit.ends.lock().await;
        let before = ends.clone();
        self.asterisk.record_ends(cgroups, &mut ends).await;
        if *ends != before {
            self.note_boot();
        }
    }

    /// Notes that the unit's program begins anew, and so has no calls.
    fn note_boot(&self) {
        *self.last_call_count.lock() = None;
        *self.booting_since.lock() = Some(Instant::now());
    }

    /// Returns once the unit uses no processor time. That is never known if a part of it may run outside its cgroups.
    async fn stands_still(&self) {
        standstill::wait(|| self.kind.known_cgroups()).await;
        if !matches!(self.kind.cgroups().await, Ok(Some(_))) {
            std::future::pending::<()>().await;
        }
    }

    /// Adds the results of the probes, and the number of calls if a probe fails or is slow.
    async fn probe(&self, observation: &mut Observation) {
        let settings = self.unit.settings.get();
        let healths = Vec::from_iter(settings.probes.iter().map(|probe| &probe.health));
        let probing = async {
            tokio::select! {
                results = probes::probe_all(healths, &self.unit.environment, settings.health_timeout) => results,
                () = self.stands_still(), if settings.restores_calls => {
                    settings.probes.iter().map(|_| Err(standstill::error())).collect()
                }
            }
        };
        let mut probing = std::pin::pin!(probing);
        let (results, calls) = match tokio::time::timeout(SLOW_PROBE, &mut probing).await {
            Ok(results) if results.iter().all(Result::is_ok) => (results, Calls::Unknown),
            Ok(results) => (results, self.observe_calls().await),
            Err(_) => tokio::join!(probing, self.observe_calls()),
        };
        observation.calls = calls;
        // The unit stops counting as booting unless a probe has failed through its fault. A program that is busy has
        // come up, and nothing can be learned about one whose probes the kernel refuses.
        let mut causes = results
            .iter()
            .filter_map(|result| result.as_ref().err())
            .map(probes::cause_of);
        if !causes.any(|cause| cause == ProbeCause::Unit) {
            *self.booting_since.lock() = None;
        }
        for result in results {
            observation.probes.push(result.map_err(|error| ProbeFailure {
                why: error.sentence(),
                cause: probes::cause_of(&error),
                is_inconclusive: error.is_status_unknown(),
            }));
        }
    }

    async fn observe_calls(&self) -> Calls {
        if !self.counts_calls() {
            return Calls::Unknown;
        }
        let counted = self.count_calls().await;
        let last = *self.last_call_count.lock();
        match counted {
            Ok(count) => Calls::Counted(count),
            Err(failure) if failure.is_too_slow => Calls::TooSlow { last },
            Err(_) => Calls::Failed { last },
        }
    }

    /// Returns true between a start and the unit's first answer to its probes. That period also ends with the start
    /// timeout, because a unit may serve although a misconfigured probe never passes.
    fn is_booting(&self) -> bool {
        let timeout = self.unit.settings.get().start_timeout;
        self.booting_since.lock().is_some_and(|since| since.elapsed() < timeout)
    }

    pub(super) fn counts_calls(&self) -> bool {
        !self.unit.settings.get().calls_command.is_empty()
    }

    pub(super) async fn count_calls(&self) -> std::result::Result<u32, CountFailure> {
        // Asterisk opens its console early in its start, and crashes if it is asked for its channels then.
        if self.is_booting() || self.kind.is_known_down() {
            return Err(CountFailure {
                why: format!("unit {} is not up", self.unit.name),
                is_too_slow: false,
            });
        }
        let settings = self.unit.settings.get();
        let output = probes::output_of(&settings.calls_command, &self.unit.environment, settings.health_timeout).await;
        let is_too_slow = matches!(output, Err(Error::CommandSlow { .. }));
        let count = match output {
            Ok(text) => text
                .trim()
                .parse::<u32>()
                .map_err(|_| "did not print a whole number".to_owned()),
            Err(Error::CommandSlow { .. }) => Err("exceeded health_timeout_ms".to_owned()),
            Err(Error::CommandFailed { code: Some(code), .. }) => Err(format!("exited with {code}")),
            Err(_) => Err("could not be run".to_owned()),
        };
        if let Ok(count) = count {
            *self.last_call_count.lock() = Some(count);
        }
        count.map_err(|what| CountFailure {
            why: format!("the calls_command of unit {} {what}", self.unit.name),
            is_too_slow,
        })
    }

    fn started(&self, doing: &str, result: Result<()>) -> Outcome {
        self.logged(doing, result)
            .map_or_else(Outcome::StartFailed, |()| Outcome::Started)
    }

    /// Logs a failure, and turns it into the text that the core gets.
    fn logged(&self, doing: &str, result: Result<()>) -> std::result::Result<(), String> {
        result.map_err(|error| {
            let why = error.sentence();
            warn!(unit = self.unit.name, "{doing} failed: {why}");
            why
        })
    }
}

#[cfg(test)]
mod tests;
