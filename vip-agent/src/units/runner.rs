//! Runs one verb on one unit, whatever its kind, and combines the unit's own state with its probes.

use std::sync::Arc;
use std::time::Duration;

use super::freezer::Freezer;
use holdfast_config::{Unit, UnitControl};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::{info, warn};

use super::command::Command;
use super::compose::Compose;
use super::ocf::Ocf;
use super::setting::Setting;
use super::systemd::Systemd;
use super::{Environment, Places, Problem};
use crate::core::{Outcome, Seen, Verb};
use crate::error::{Error, Result};
use crate::probes;

/// The time that a `status` command gets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

enum Control {
    Command(Command),
    Systemd(Systemd),
    Compose(Arc<Compose>),
    Ocf(Ocf),
}

pub(crate) struct Runner {
    name: String,
    control: Control,
    environment: Environment,
    settings: Setting<Unit>,
    freezer: Freezer,
    /// True once it is known whether an earlier agent has left the unit frozen.
    is_adopted: AtomicBool,
}

impl Runner {
    pub(super) fn new(unit: &Unit, environment: &Environment, places: &Places) -> Self {
        let environment = environment.clone().with("HOLDFAST_UNIT", &unit.name);
        let control = match &unit.control {
            UnitControl::Systemd { unit } => Control::Systemd(Systemd::new(unit)),
            UnitControl::Command {
                start,
                stop,
                status,
                kill,
                revive,
            } => {
                let sandbox = places.sandbox(&unit.name);
                Control::Command(Command::new(
                    start,
                    [stop, status, kill, revive],
                    environment.clone(),
                    sandbox,
                ))
            }
            UnitControl::Compose(compose) => {
                Control::Compose(Arc::new(Compose::new(unit, compose, environment.clone())))
            }
            UnitControl::Ocf(ocf) => Control::Ocf(Ocf::new(unit, ocf, environment.clone(), places)),
        };
        Self {
            name: unit.name.clone(),
            control,
            environment,
            settings: Setting::new(unit.clone()),
            freezer: Freezer::default(),
            is_adopted: AtomicBool::new(false),
        }
    }

    /// Applies the settings that can change while the unit runs. What the unit starts must be the same.
    pub(super) fn reconfigure(&self, unit: &Unit) {
        match (&self.control, &unit.control) {
            (
                Control::Command(command),
                UnitControl::Command {
                    stop,
                    status,
                    kill,
                    revive,
                    ..
                },
            ) => {
                command.reconfigure([stop, status, kill, revive]);
            }
            (Control::Compose(compose), UnitControl::Compose(config)) => compose.reconfigure(unit, config),
            (Control::Ocf(ocf), _) => ocf.reconfigure(unit),
            _ => {}
        }
        self.settings.set(unit.clone());
    }

    pub(crate) fn compose(&self) -> Option<&Arc<Compose>> {
        match &self.control {
            Control::Compose(compose) => Some(compose),
            _ => None,
        }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        match &self.control {
            Control::Compose(compose) => compose.problems(),
            Control::Ocf(ocf) => ocf.problems(),
            Control::Command(_) | Control::Systemd(_) => Vec::new(),
        }
    }

    pub(super) async fn perform(&self, verb: Verb) -> Outcome {
        match verb {
            Verb::Start => self.start().await,
            Verb::Revive | Verb::RestartBroken | Verb::RestartService(_) => self.restart_part(verb).await,
            Verb::Stop => Outcome::Stopped(self.logged("stopping", self.stop().await)),
            Verb::Kill => Outcome::Killed(self.logged("killing", self.kill().await)),
            Verb::Abort => Outcome::Stopped(self.logged("killing", self.abort().await)),
            Verb::Look => Outcome::Seen(self.look().await),
            Verb::Check => self.check().await,
            Verb::Freeze => Outcome::Freezer(self.logged("freezing", self.freeze().await)),
            Verb::Thaw => Outcome::Freezer(self.logged("thawing", self.thaw())),
        }
    }

    /// Returns the cgroups that contain all processes of the unit, or `None` if some may run elsewhere.
    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        let cgroup = match &self.control {
            Control::Command(command) => command.cgroup(),
            Control::Systemd(systemd) => systemd.cgroup().await?,
            Control::Ocf(ocf) => ocf.cgroup(),
            Control::Compose(compose) => return compose.cgroups().await,
        };
        Ok(cgroup.map(|cgroup| vec![cgroup]))
    }

    async fn freeze(&self) -> Result<()> {
        info!(unit = self.name, "freezing");
        if let Some(compose) = self.compose() {
            compose.prepare_freeze().await?;
        }
        self.freezer
            .freeze(self.cgroups().await?.ok_or_else(|| Error::Unhealthy {
                what: "its processes are not all in a known cgroup (v2)".to_owned(),
            })?)
    }

    fn thaw(&self) -> Result<()> {
        info!(unit = self.name, "thawing");
        if let Some(compose) = self.compose() {
            compose.note_thaw();
        }
        self.freezer.thaw()
    }

    pub(super) fn counts_calls(&self) -> bool {
        !self.settings.get().calls_command.is_empty()
    }

    /// The error names neither the command's arguments nor its output, which may hold secrets.
    pub(super) async fn count_calls(&self) -> std::result::Result<u32, String> {
        let unit = self.settings.get();
        let failed = |what: &str| format!("the calls_command of unit {} {what}", self.name);
        match probes::output_of(&unit.calls_command, &self.environment, unit.health_timeout).await {
            Ok(output) => output
                .trim()
                .parse()
                .map_err(|_| failed("did not print a whole number")),
            Err(Error::CommandSlow { .. }) => Err(failed("exceeded health_timeout_ms")),
            Err(Error::CommandFailed { code: Some(code), .. }) => Err(failed(&format!("exited with {code}"))),
            Err(_) => Err(failed("could not be run")),
        }
    }

    async fn start(&self) -> Outcome {
        info!(unit = self.name, "starting");
        let done = match &self.control {
            Control::Command(command) => command.start().await,
            Control::Systemd(systemd) => systemd.start().await,
            Control::Compose(compose) => compose.start().await,
            Control::Ocf(ocf) => ocf.start().await,
        };
        self.started("starting", done)
    }

    async fn restart_part(&self, verb: Verb) -> Outcome {
        let done = match (&self.control, verb) {
            (Control::Command(command), Verb::Revive) => {
                info!(unit = self.name, "running its `revive` command");
                command.revive().await
            }
            (Control::Compose(compose), Verb::RestartBroken) => compose.restart_broken().await,
            (Control::Compose(compose), Verb::RestartService(id)) => compose.restart_service(id).await,
            _ => Err(Error::Unhealthy {
                what: "this kind of unit can only be restarted as a whole".to_owned(),
            }),
        };
        self.started("restarting a part of the unit", done)
    }

    async fn stop(&self) -> Result<()> {
        info!(unit = self.name, "stopping");
        let within = self.settings.get().stop_timeout;
        match &self.control {
            Control::Command(command) => command.stop(within).await,
            Control::Systemd(systemd) => systemd.stop().await,
            Control::Compose(compose) => compose.stop(within).await,
            Control::Ocf(ocf) => ocf.stop(within).await,
        }
    }

    async fn kill(&self) -> Result<()> {
        warn!(unit = self.name, "killing");
        let frozen = self.freezer.kill();
        let killed = match &self.control {
            Control::Command(command) => command.kill().await,
            Control::Systemd(systemd) => systemd.kill().await,
            Control::Compose(compose) => compose.kill().await,
            Control::Ocf(ocf) => ocf.kill().await,
        };
        killed.and(frozen)
    }

    /// The stop action removes what a dead unit leaves behind, and ends what the kill could not reach.
    async fn abort(&self) -> Result<()> {
        let killed = self.kill().await;
        let stopped = self.stop().await;
        match self.runs().await {
            Ok(false) => Ok(()),
            _ => killed.and(stopped),
        }
    }

    async fn runs(&self) -> Result<bool> {
        match &self.control {
            Control::Command(command) => command.runs(STATUS_TIMEOUT).await,
            Control::Systemd(systemd) => systemd.runs().await,
            Control::Compose(compose) => compose.runs().await,
            Control::Ocf(ocf) => ocf.runs().await,
        }
    }

    /// Returns whether the unit runs. The first answer also finds out whether an earlier agent has frozen it.
    async fn adopt(&self) -> Result<bool> {
        let runs = self.runs().await?;
        if runs && !self.is_adopted.load(Ordering::Relaxed) {
            self.freezer.adopt(self.cgroups().await?.unwrap_or_default())?;
        }
        self.is_adopted.store(true, Ordering::Relaxed);
        Ok(runs)
    }

    async fn look(&self) -> Seen {
        match self.adopt().await {
            Ok(true) if self.freezer.is_frozen() => Seen::Frozen,
            Ok(true) => Seen::Running,
            Ok(false) => Seen::NotRunning,
            Err(error) => Seen::Unclear(error.sentence()),
        }
    }

    /// A unit is healthy when it runs and its probes pass. The probes alone are not enough, because another process may
    /// be answering them.
    async fn check(&self) -> Outcome {
        let seen = match &self.control {
            // No probe can outweigh an empty cgroup, so none is waited for.
            Control::Command(command) if command.has_exited() => Seen::NotRunning,
            Control::Command(command) => self.check_process(command.up(STATUS_TIMEOUT).await).await,
            Control::Systemd(systemd) => self.check_process(systemd.up().await).await,
            Control::Ocf(ocf) => self.confirm(ocf.check().await).await,
            Control::Compose(compose) => match compose.check().await {
                Ok((seen, services)) => {
                    let seen = self.confirm(seen).await;
                    return Outcome::Services { seen, services };
                }
                // Containers can outlive a restart of Docker. Nothing is said about the services, so that the core keeps
                // their restart counts.
                Err(error) => match self.probe().await {
                    Some(Ok(())) => Seen::Healthy,
                    _ => Seen::Unclear(error.sentence()),
                },
            },
        };
        Outcome::Seen(seen)
    }

    /// Runs the probes of a unit that looks healthy.
    async fn confirm(&self, seen: Seen) -> Seen {
        if seen == Seen::Healthy
            && let Some(Err(error)) = self.probe().await
        {
            return Seen::Unhealthy(error.sentence());
        }
        seen
    }

    /// Returns `None` if the unit has no probes.
    async fn probe(&self) -> Option<Result<()>> {
        let unit = self.settings.get();
        unit.health.as_ref()?;
        Some(probes::probe_all(unit.probes(), &self.environment, unit.health_timeout).await)
    }

    /// Judges a command or systemd unit. `up` is `Error::Unhealthy` if the unit is down, and any other error if that
    /// cannot be determined.
    async fn check_process(&self, up: Result<()>) -> Seen {
        let is_down = matches!(up, Err(Error::Unhealthy { .. }));
        let failure = match (up, self.probe().await) {
            (Ok(()), None | Some(Ok(()))) => return Seen::Healthy,
            // systemd or Docker may give no answer for a minute while the unit serves.
            (Err(_), Some(Ok(()))) if !is_down => return Seen::Healthy,
            (Err(error), None) if !is_down => return Seen::Unclear(error.sentence()),
            (Err(_), Some(Err(error))) if !is_down && error.says_nothing() => return Seen::Unclear(error.sentence()),
            // A `status` command may fail for reasons of its own. While the probes pass, it counts as one failed check.
            (Err(error), Some(Ok(()))) if matches!(self.control, Control::Command(_)) => {
                return Seen::Unhealthy(error.sentence());
            }
            (_, Some(Err(error))) | (Err(error), _) => error,
        };
        if is_down && self.look().await == Seen::NotRunning {
            return Seen::NotRunning;
        }
        Seen::Unhealthy(failure.sentence())
    }

    fn started(&self, doing: &str, done: Result<()>) -> Outcome {
        self.logged(doing, done)
            .map_or_else(Outcome::StartFailed, |()| Outcome::Started)
    }

    fn logged(&self, doing: &str, done: Result<()>) -> std::result::Result<(), String> {
        done.map_err(|error| {
            let why = error.sentence();
            warn!(unit = self.name, "{doing} failed: {why}");
            why
        })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_config::Health;

    use super::*;

    const YES: &str = "/bin/true";
    const NO: &str = "/bin/false";

    impl Runner {
        async fn seen(&self) -> Seen {
            match self.check().await {
                Outcome::Seen(seen) => seen,
                other => panic!("{other:?}"),
            }
        }
    }

    fn runner(status: &[&str], health: Option<&str>) -> Runner {
        runner_with(status, &[YES], health)
    }

    fn runner_with(status: &[&str], kill: &[&str], health: Option<&str>) -> Runner {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let control = UnitControl::Command {
            start: words(&[YES]),
            stop: Vec::new(),
            status: words(status),
            kill: words(kill),
            revive: Vec::new(),
        };
        let unit = Unit {
            health: health.map(|program| Health::Command(words(&[program]))),
            ..Unit::new("pbx", control)
        };
        let folder = tempfile::tempdir().unwrap();
        let environment = Environment::default().with("HOLDFAST_MOUNT", "/srv/pbx");
        Runner::new(
            &unit,
            &environment,
            &Places::beside(&folder.path().join("holdfast.sock")),
        )
    }

    #[tokio::test]
    async fn a_status_that_needs_the_mount_leaves_the_answer_to_the_cgroup() {
        let unsure = ["/bin/sh", "-c", "exit 4"];
        assert_eq!(runner_with(&unsure, &[], None).look().await, Seen::NotRunning);
        let on_mount = ["/bin/sh", "-c", "exit 4", "-D", "/srv/pbx/postgresql"];
        assert_eq!(runner_with(&on_mount, &[YES], None).look().await, Seen::NotRunning);
        assert!(matches!(
            runner_with(&unsure, &[YES], None).look().await,
            Seen::Unclear(_)
        ));
    }

    #[tokio::test]
    async fn a_start_that_leaves_no_process_has_failed_if_there_is_no_status() {
        assert!(matches!(runner(&[], None).start().await, Outcome::StartFailed(_)));
        assert_eq!(runner(&[YES], None).start().await, Outcome::Started);
    }

    #[tokio::test]
    async fn a_probe_that_passes_does_not_make_a_stopped_unit_well() {
        let odd = runner(&[NO], Some(YES));
        assert!(matches!(odd.seen().await, Seen::Unhealthy(_)));
        assert_eq!(odd.look().await, Seen::NotRunning);
        assert_eq!(runner(&[YES], Some(YES)).seen().await, Seen::Healthy);
        assert_eq!(runner(&[NO], None).seen().await, Seen::NotRunning);
        assert_eq!(runner(&[NO], Some(NO)).seen().await, Seen::NotRunning);
    }

    #[tokio::test]
    async fn a_control_that_can_not_tell_says_nothing_about_the_unit() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("status");
        std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let status = [script.to_str().unwrap()];
        assert!(matches!(runner(&status, None).seen().await, Seen::Unclear(_)));
        assert!(matches!(runner(&status, None).look().await, Seen::Unclear(_)));
        assert_eq!(runner(&status, Some(YES)).seen().await, Seen::Healthy);
        assert!(matches!(runner(&status, Some(NO)).seen().await, Seen::Unhealthy(_)));
    }

    #[tokio::test]
    async fn a_probe_and_a_control_that_can_not_tell_say_nothing_about_the_unit() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("unsure");
        std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let unsure = script.to_str().unwrap();
        assert!(matches!(runner(&[unsure], Some(unsure)).seen().await, Seen::Unclear(_)));
        assert!(matches!(runner(&[YES], Some(unsure)).seen().await, Seen::Unhealthy(_)));
        assert_eq!(runner(&[NO], Some(unsure)).seen().await, Seen::NotRunning);
    }

    #[tokio::test]
    async fn a_running_unit_whose_probe_fails_is_unwell() {
        assert!(matches!(runner(&[YES], Some(NO)).seen().await, Seen::Unhealthy(_)));
    }

    #[tokio::test]
    async fn a_foreground_process_that_is_gone_is_dead_whatever_its_probe_says() {
        assert_eq!(runner(&[], Some(YES)).seen().await, Seen::NotRunning);
    }

    #[tokio::test]
    async fn only_the_probe_knows_where_the_control_can_not_tell() {
        assert_eq!(runner(&["/no/such/program"], Some(YES)).seen().await, Seen::Healthy);
    }
}
