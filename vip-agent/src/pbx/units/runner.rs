//! Runs one verb on one unit, whatever its kind.

mod check_command;
mod starts;

use std::sync::Arc;
use std::time::Duration;

use super::freezer::Freezer;
use holdfast_config::{Unit, UnitControl};
use holdfast_status::internal::Fault;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::{info, warn};

use super::command::{Command, KILL_WITHIN};
use super::compose::{Compose, Mode};
use super::ocf::Ocf;
use super::ownership::Ownership;
use super::setting::Setting;
use super::systemd::Systemd;
use super::version::{Phase, Version};
use super::{Binds, ClusterView, Environment, UnitContext, freepbx};
use crate::core::{Check, Intervention, Outcome, Seen, Verb};
use crate::error::{Error, Result};
use crate::pbx::probes;
use crate::pbx::software::Surveyed;

/// The time that a `status` command gets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The calls are counted once the probes have taken this long, so that a hung unit does not cost two timeouts.
const SLOW_PROBE: Duration = Duration::from_millis(500);

/// systemd's default. A start that somebody else has requested is left alone for at least this long.
const SYSTEMD_START_TIMEOUT: Duration = Duration::from_secs(90);

enum Control {
    Command(Command),
    Systemd(Systemd),
    Compose(Compose),
    Ocf(Ocf),
}

pub(crate) struct Runner {
    name: String,
    control: Control,
    environment: Environment,
    settings: Setting<Unit>,
    freezer: Freezer,
    ownership: Ownership,
    binds: Arc<Binds>,
    cluster: Arc<ClusterView>,
    version: Version,
    /// The last start has failed, and the unit has not passed a check since.
    has_failed_to_start: AtomicBool,
    /// True once it is known whether an earlier agent has left the unit frozen.
    is_adopted: AtomicBool,
    /// The last `calls_command` that has ended in time since the start has reported calls.
    had_calls: AtomicBool,
    /// The last verb was a check, and the unit has passed it.
    is_healthy: AtomicBool,
}

impl Runner {
    pub(super) fn new(unit: &Unit, environment: &Environment, context: &UnitContext) -> Self {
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
                let sandbox = context.sandbox(&unit.name);
                Control::Command(Command::new(
                    start,
                    [stop, status, kill, revive],
                    environment.clone(),
                    sandbox,
                ))
            }
            UnitControl::Compose(compose) => {
                Control::Compose(Compose::new(unit, compose, environment.clone(), context))
            }
            UnitControl::Ocf(ocf) => Control::Ocf(Ocf::new(unit, ocf, environment.clone(), context)),
        };
        let has_sandbox = matches!(control, Control::Command(_) | Control::Ocf(_));
        Self {
            name: unit.name.clone(),
            ownership: Ownership::new(&unit.name, has_sandbox, environment.mount(), context),
            has_failed_to_start: AtomicBool::new(false),
            control,
            environment,
            settings: Setting::new(unit.clone()),
            freezer: Freezer::default(),
            binds: context.binds.clone(),
            cluster: context.cluster.clone(),
            version: Version::new(context.cluster.clone()),
            is_adopted: AtomicBool::new(false),
            had_calls: AtomicBool::new(false),
            is_healthy: AtomicBool::new(false),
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
            (Control::Compose(compose), _) => compose.reconfigure(unit),
            (Control::Ocf(ocf), _) => ocf.reconfigure(unit),
            _ => {}
        }
        self.settings.set(unit.clone());
    }

    pub(crate) fn compose(&self) -> Option<&Compose> {
        match &self.control {
            Control::Compose(compose) => Some(compose),
            _ => None,
        }
    }

    pub(crate) fn problems(&self) -> Vec<Fault> {
        match &self.control {
            Control::Command(command) if !command.has_kill_command() => {
                Vec::from_iter(self.ownership.problem(&self.name))
            }
            _ => Vec::new(),
        }
    }

    pub(crate) async fn survey_version(&self) -> Surveyed {
        self.version
            .survey(&self.settings.get(), &self.environment, self.runs())
            .await
    }

    /// Returns why the resource agent or systemd has declared that the unit cannot start here.
    pub(crate) async fn why_unavailable(&self) -> Option<String> {
        let name = &self.name;
        match &self.control {
            Control::Ocf(ocf) => Option::clone(&ocf.not_installed.get())
                .map(|why| format!("the resource agent of unit {name} answers that it is not installed here: {why}")),
            Control::Systemd(systemd) => match systemd.is_rejected().await {
                Ok(false) => None,
                Ok(true) => Some(format!(
                    "systemd rejects the service of unit {name} or a drop-in of it; `systemctl status` names the setting"
                )),
                Err(_) => Some(format!(
                    "systemd does not answer on D-Bus about the service of unit {name}"
                )),
            },
            _ => None,
        }
    }

    pub(super) async fn perform(&self, verb: Verb) -> Outcome {
        self.is_healthy.fetch_and(verb == Verb::Check, Ordering::Relaxed);
        match verb {
            Verb::Start => self.start().await,
            Verb::Revive | Verb::RestartBroken | Verb::RestartService(_) | Verb::RestartServiceGracefully(_) => {
                self.restart_part(verb).await
            }
            Verb::Stop => Outcome::Stopped(self.logged("stopping", self.stop().await)),
            Verb::Kill => Outcome::Killed(self.logged("killing", self.fence().await)),
            Verb::Abort => Outcome::Stopped(self.logged("killing", self.abort().await)),
            Verb::Look => Outcome::Checked(self.with_interventions(self.look().await).await),
            Verb::Check => {
                let check = self.with_interventions(self.check().await).await;
                let has_passed = check.seen == Seen::Healthy && check.probes.iter().all(Option::is_none);
                self.is_healthy.store(has_passed, Ordering::Relaxed);
                Outcome::Checked(check)
            }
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
            Control::Compose(compose) => return Ok(compose.cgroups()),
        };
        Ok(cgroup.map(|cgroup| vec![cgroup]))
    }

    pub(crate) async fn processes(&self) -> Vec<rustix::process::Pid> {
        let cgroups = self.cgroups().await.ok().flatten().unwrap_or_default();
        cgroups
            .iter()
            .flat_map(|cgroup| super::cgroup::members_below(cgroup))
            .collect()
    }

    async fn freeze(&self) -> Result<()> {
        info!(unit = self.name, "freezing");
        let freeze = |cgroups: Option<Vec<PathBuf>>| {
            self.freezer.freeze(cgroups.ok_or_else(|| Error::Unhealthy {
                what: "its processes are not all in a known cgroup (v2)".to_owned(),
            })?)
        };
        match self.compose() {
            Some(compose) => compose.freeze(freeze).await,
            None => freeze(self.cgroups().await?),
        }
    }

    fn thaw(&self) -> Result<()> {
        info!(unit = self.name, "thawing");
        self.freezer.thaw()
    }

    pub(super) fn counts_calls(&self) -> bool {
        !self.settings.get().calls_command.is_empty()
    }

    /// The error names neither the command's arguments nor its output, which may hold secrets.
    pub(super) async fn count_calls(&self) -> std::result::Result<u32, String> {
        let unit = self.settings.get();
        let failed = |what: &str| format!("the calls_command of unit {} {what}", self.name);
        let count = match probes::output_of(&unit.calls_command, &self.environment, unit.health_timeout).await {
            Ok(output) => output
                .trim()
                .parse()
                .map_err(|_| failed("did not print a whole number")),
            Err(Error::CommandSlow { .. }) => return Err(failed("exceeded health_timeout_ms")),
            Err(Error::CommandFailed { code: Some(code), .. }) => Err(failed(&format!("exited with {code}"))),
            Err(_) => Err(failed("could not be run")),
        };
        self.had_calls.store(matches!(count, Ok(1..)), Ordering::Relaxed);
        count
    }

    async fn start(&self) -> Outcome {
        info!(unit = self.name, "starting");
        self.had_calls.store(false, Ordering::Relaxed);
        let allowed = async {
            self.binds.prepare(&self.name).await?;
            self.version
                .check_start(&self.settings.get(), &self.environment)
                .await?;
            self.grant_permit()
        };
        if let Err(error) = allowed.await {
            self.has_failed_to_start.store(true, Ordering::Relaxed);
            return self.started("starting", Err(error));
        }
        let start = || async {
            match &self.control {
                Control::Command(command) => command.start().await,
                Control::Systemd(systemd) => systemd.start().await,
                Control::Compose(compose) => compose.start().await,
                Control::Ocf(ocf) => ocf.start().await,
            }
        };
        let renamed_before = super::pid_files::renamed();
        let mut done = start().await;
        let has_started_nothing = done.is_err() || self.ownership.is_cgroup_empty();
        // A check may have set the file aside after it had misled the start.
        if has_started_nothing
            && self.compose().is_none()
            && (self.ownership.set_aside_pid_files().await || super::pid_files::renamed() > renamed_before)
        {
            done = start().await;
        }
        self.has_failed_to_start.store(done.is_err(), Ordering::Relaxed);
        self.started("starting", done)
    }

    async fn restart_part(&self, verb: Verb) -> Outcome {
        let done = match (&self.control, verb) {
            (Control::Command(command), Verb::Revive) => {
                info!(unit = self.name, "running its `revive` command");
                command.revive().await
            }
            (Control::Compose(compose), Verb::RestartService(id)) => compose.restart_service(id, Mode::Restart).await,
            (Control::Compose(compose), Verb::RestartServiceGracefully(id)) => {
                compose.restart_service(id, Mode::GracefulRestart).await
            }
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
            Control::Command(command) if self.has_nothing_to_stop(command) => command.clean_up(within).await,
            Control::Command(command) => command.stop(within).await,
            Control::Systemd(systemd) => systemd.stop().await,
            Control::Compose(compose) => compose.stop().await,
            Control::Ocf(ocf) => ocf.stop(within).await,
        }
    }

    fn has_nothing_to_stop(&self, command: &Command) -> bool {
        self.has_failed_to_start.load(Ordering::Relaxed)
            && self.ownership.is_cgroup_empty()
            && !command.has_kill_command()
    }

    /// The `stop` command is the only way to end a unit that has left its cgroup and has no `kill` command.
    async fn fence(&self) -> Result<()> {
        self.kill().await?;
        match &self.control {
            Control::Command(command)
                if self.ownership.runs_outside()
                    && !command.has_kill_command()
                    && !self.has_nothing_to_stop(command) =>
            {
                command.stop(KILL_WITHIN).await
            }
            _ => Ok(()),
        }
    }

    async fn kill(&self) -> Result<()> {
        warn!(unit = self.name, "killing");
        let frozen = self.freezer.kill();
        let killed = match &self.control {
            Control::Command(command) => command.kill().await,
            Control::Systemd(systemd) => {
                let unit = self.settings.get();
                let (inside, outside) = tokio::join!(systemd.kill(), freepbx::kill_asterisk(&unit, &self.environment));
                inside.and(outside)
            }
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

    /// Reports each stop that others ask for, and as `Intervention::Restart` each start.
    pub(super) async fn watch_interventions(&self, report: impl Fn(Option<String>, Intervention) + Send + 'static) {
        match &self.control {
            Control::Systemd(systemd) => {
                let mut watch = systemd.watch_requests();
                loop {
                    let request = watch.next().await;
                    report(None, request);
                    let phase = if request == Intervention::Restart {
                        Phase::Starting
                    } else {
                        Phase::Down
                    };
                    if !self.version.hear(&self.settings.get(), &self.environment, phase).await {
                        warn!(
                            unit = self.name,
                            "refusing its start, because the data may be newer than the software"
                        );
                        // The error is logged, and the alarm about the version stays.
                        let _ = self.logged("stopping", systemd.request_stop().await);
                    }
                }
            }
            Control::Compose(compose) => {
                compose.report_interventions(move |service, request| report(Some(service), request));
            }
            Control::Command(_) | Control::Ocf(_) => {}
        }
    }

    /// This comes last, so that it explains whatever the check has seen.
    async fn with_interventions(&self, mut check: Check) -> Check {
        match &self.control {
            Control::Systemd(systemd) if check.engine_error.is_none() && !matches!(check.seen, Seen::Unclear(_)) => {
                check.intervention = systemd.intervention().await;
                // The drop-in has raised systemd's own limit, so the core must end a start that hangs.
                let limit = self.settings.get().start_timeout.max(SYSTEMD_START_TIMEOUT);
                if check.intervention == Some(Intervention::Restart) && systemd.starting_for().await > Some(limit) {
                    check.intervention = None;
                }
            }
            Control::Compose(compose) => compose.add_interventions(&mut check.services).await,
            _ => {}
        }
        check
    }

    /// Returns true if the unit is frozen, and nothing has thawed it or started more of it.
    async fn is_held(&self) -> bool {
        self.freezer.is_frozen()
            && !self
                .freezer
                .is_defeated(&self.cgroups().await.ok().flatten().unwrap_or_default())
    }

    async fn look(&self) -> Check {
        if self.freezer.is_defeated(&[]) {
            return Seen::Running.into();
        }
        let seen = match self
            .ownership
            .ask(|| self.adopt(), |runs| matches!(runs, Ok(true)))
            .await
        {
            Ok(true) if self.is_held().await => Seen::Frozen,
            Ok(true) => Seen::Running,
            Ok(false) => Seen::NotRunning,
            Err(error) => return self.without_answer(&error),
        };
        self.with_engine(seen.into())
    }

    /// The kernel may still show that a service has ended while systemd does not answer.
    fn without_answer(&self, error: &Error) -> Check {
        match &self.control {
            Control::Systemd(systemd) if systemd.has_exited() => Check {
                engine_error: Some(error.sentence()),
                ..Seen::NotRunning.into()
            },
            _ => self.with_engine(Seen::Unclear(error.sentence()).into()),
        }
    }

    fn with_engine(&self, check: Check) -> Check {
        Check {
            engine_error: self.compose().and_then(|compose| compose.engine_error()),
            ..check
        }
    }

    /// Returns what the unit's own kind reports, without the probes.
    async fn state(&self) -> Check {
        let up = match &self.control {
            Control::Command(command) if command.has_exited() => return Seen::NotRunning.into(),
            Control::Ocf(ocf) => return ocf.check().await.into(),
            Control::Compose(compose) => {
                return self.with_engine(
                    compose
                        .check()
                        .await
                        .unwrap_or_else(|error| Seen::Unclear(error.sentence()).into()),
                );
            }
            Control::Command(command) => command.up(STATUS_TIMEOUT).await,
            Control::Systemd(systemd) => systemd.up().await,
        };
        match up {
            Ok(()) => Seen::Healthy.into(),
            Err(Error::Unhealthy { what }) => Seen::Unhealthy(what).into(),
            Err(error) => self.without_answer(&error),
        }
    }

    /// The probes alone are not enough, because another process may be answering them.
    async fn check(&self) -> Check {
        let was_in_doubt = self.version.is_in_doubt(&self.name);
        let mut check = self
            .ownership
            .ask(|| self.state(), |check| check.seen == Seen::Healthy)
            .await;
        if check.seen == Seen::NotRunning {
            return check;
        }
        let unit = self.settings.get();
        let results = match (&check.seen, &self.control) {
            // A probe would start a service that has a socket unit.
            (Seen::Unhealthy(_), Control::Systemd(_)) => Vec::new(),
            _ => self.probe(&unit, &mut check.has_calls).await,
        };
        let errors = || results.iter().filter_map(|result| result.as_ref().err());
        // A full PBX may be too slow to count its calls.
        check.has_calls |=
            errors().any(|it| matches!(it, Error::Busy { .. })) && self.had_calls.load(Ordering::Relaxed);
        let do_all_pass = !results.is_empty() && errors().next().is_none();
        match (&check.seen, &self.control) {
            // Evidence outranks an unknown state, so the probes decide.
            (Seen::Unclear(_), _) if do_all_pass || errors().any(|error| !error.says_nothing()) => {
                check.seen = Seen::Healthy;
            }
            // A `status` command may fail for reasons of its own. While the probes pass, it counts as one failed check.
            (Seen::Unhealthy(_), Control::Command(_)) if do_all_pass => {}
            (Seen::Unhealthy(_), Control::Command(_) | Control::Systemd(_))
                if matches!(self.runs().await, Ok(false)) =>
            {
                check.seen = Seen::NotRunning;
            }
            (Seen::Healthy, _) if errors().next().is_none() => {
                self.has_failed_to_start.store(false, Ordering::Relaxed);
                // A restart that ignores dependencies asks for no permit, so a service that runs must have one.
                let _ = self.logged("granting its permit", self.grant_permit());
                if was_in_doubt {
                    self.version.hear(&unit, &self.environment, Phase::Healthy).await;
                }
            }
            _ => {}
        }
        if let (Seen::Unhealthy(_), Control::Systemd(systemd)) = (&check.seen, &self.control) {
            check.has_crashed = systemd.awaits_restart().await;
        }
        let cause = |result: &Result<()>| result.as_ref().err().map(probes::cause_of).unwrap_or_default();
        check.causes = results.iter().map(cause).collect();
        check.probes = results
            .iter()
            .map(|result| result.as_ref().err().map(Error::sentence))
            .collect();
        check
    }

    async fn probe(&self, unit: &Unit, has_calls: &mut bool) -> Vec<Result<()>> {
        let mut probing = std::pin::pin!(probes::probe_all(unit.probes(), &self.environment, unit.health_timeout));
        let counting = async {
            *has_calls = self.counts_calls() && self.count_calls().await.is_ok_and(|count| count > 0);
        };
        let Ok(results) = tokio::time::timeout(SLOW_PROBE, &mut probing).await else {
            return tokio::join!(probing, counting).0;
        };
        if results.iter().any(Result::is_err) {
            counting.await;
        }
        results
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
    use holdfast_config::{Health, SipTarget, SipTransport};

    use super::*;

    const YES: &str = "/bin/true";
    const NO: &str = "/bin/false";

    impl Runner {
        async fn seen(&self) -> Seen {
            let check = self.check().await;
            match check.probes.into_iter().flatten().next() {
                Some(why) if check.seen == Seen::Healthy => Seen::Unhealthy(why),
                _ => check.seen,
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
            &UnitContext::beside(&folder.path().join("holdfast.sock")),
        )
    }

    #[tokio::test]
    async fn a_status_that_needs_the_mount_leaves_the_answer_to_the_cgroup() {
        let unsure = ["/bin/sh", "-c", "exit 4"];
        assert_eq!(runner_with(&unsure, &[], None).look().await.seen, Seen::NotRunning);
        let on_mount = ["/bin/sh", "-c", "exit 4", "-D", "/srv/pbx/postgresql"];
        assert_eq!(runner_with(&on_mount, &[YES], None).look().await.seen, Seen::NotRunning);
        assert!(matches!(
            runner_with(&unsure, &[YES], None).look().await.seen,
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
        assert_eq!(odd.look().await.seen, Seen::NotRunning);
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
        assert!(matches!(runner(&status, None).look().await.seen, Seen::Unclear(_)));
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

    /// Starts a SIP server that answers each request with 503, and returns its probe.
    async fn busy_pbx() -> Health {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        tokio::spawn(async move {
            let mut buffer = [0; 2048];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
                let request = String::from_utf8_lossy(&buffer[..length]);
                let (_, headers) = request.split_once("\r\n").unwrap();
                let answer = format!("SIP/2.0 503 Service Unavailable\r\n{headers}");
                socket.send_to(answer.as_bytes(), peer).await.unwrap();
            }
        });
        Health::Sip(SipTarget {
            transport: SipTransport::Udp,
            host: "127.0.0.1".to_owned(),
            port,
            sends_cancel: false,
        })
    }

    /// Checks a busy unit whose `calls_command` is this shell script, and returns true if it counts as having calls.
    async fn has_calls(runner: &Runner, script: &str, health_timeout: Duration) -> bool {
        runner.reconfigure(&Unit {
            health: Some(busy_pbx().await),
            health_timeout,
            calls_command: vec!["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()],
            ..Unit::clone(&runner.settings.get())
        });
        runner.check().await.has_calls
    }

    #[tokio::test]
    async fn the_last_count_stands_while_a_busy_pbx_is_too_slow_to_count_its_calls() {
        const LONG: Duration = Duration::from_secs(60);
        let runner = runner(&[YES], None);
        assert!(has_calls(&runner, "echo 7", LONG).await);
        assert!(has_calls(&runner, "exec sleep 60", Duration::from_millis(700)).await);
        assert!(!has_calls(&runner, "echo 0", LONG).await);
        assert!(!has_calls(&runner, "exec sleep 60", Duration::from_millis(100)).await);
    }
}
