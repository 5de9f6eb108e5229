//! A unit that is an OCF resource agent, run as Pacemaker runs a primitive resource.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use holdfast_config::Unit;
use tokio::sync::Mutex;
use vip_agent_core::{Observation, Reported, Seen};

use super::kind::UnitKind;
use super::sandbox::Sandbox;
use super::setting::Setting;
use super::{Environment, UnitContext};
use crate::error::{Error, Result};
use crate::pbx::probes::run;

const DEFAULT_ROOT: &str = "/usr/lib/ocf";
/// The time for the `stop` action during a kill. It is shorter than the time after which the core repeats a kill.
const KILL_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Ocf {
    program: PathBuf,
    environment: Environment,
    /// The unit's settings, of which the timeouts and the interval are passed to the resource agent.
    settings: Setting<Unit>,
    sandbox: Arc<Sandbox>,
    /// Held during `start`. Resource agents do not expect a `monitor` at the same time.
    starting: Mutex<()>,
    /// True if `start` was called or `runs` has found the resource running, and no `stop` action has run to its end
    /// since. `check` does not set it.
    may_run: AtomicBool,
    /// The error of the last `monitor`, if it exited with OCF_ERR_INSTALLED (5).
    not_installed: Setting<Option<String>>,
}

/// What the exit code of `monitor` says.
enum Monitor {
    Running,
    NotRunning,
    /// Parts of the resource may still run. On a standby it may only mean that the mount shows no files.
    Failed(Error),
    TimedOut(Error),
}

impl Ocf {
    pub(crate) fn new(
        unit: &Unit,
        ocf: &holdfast_config::Ocf,
        environment: Environment,
        context: &UnitContext,
    ) -> Self {
        let root = std::env::var_os("OCF_ROOT").filter(|root| !root.is_empty());
        let root = root.map_or_else(|| DEFAULT_ROOT.into(), PathBuf::from);
        let mut environment = environment
            .with("OCF_ROOT", root.display())
            .with("OCF_RA_VERSION_MAJOR", 1)
            .with("OCF_RA_VERSION_MINOR", 1)
            .with("OCF_RESOURCE_INSTANCE", &unit.name)
            .with("OCF_RESOURCE_PROVIDER", &ocf.provider)
            .with("OCF_RESOURCE_TYPE", &ocf.agent);
        for (name, value) in &ocf.parameters {
            environment = environment.with(&format!("OCF_RESKEY_{name}"), value);
        }
        Self {
            program: root.join("resource.d").join(&ocf.provider).join(&ocf.agent),
            environment,
            settings: Setting::new(unit.clone()),
            sandbox: context.sandbox(&unit.name),
            starting: Mutex::default(),
            may_run: AtomicBool::new(false),
            not_installed: Setting::new(None),
        }
    }

    /// The state of the resource. The unit's probes are not considered.
    async fn check(&self) -> Seen {
        if self.starting.try_lock().is_err() {
            return Seen::Unhealthy("its `start` action has not finished yet".to_owned());
        }
        match self.monitor(self.settings.get().health_every).await {
            Monitor::Running => Seen::Healthy,
            Monitor::NotRunning => Seen::NotRunning,
            Monitor::Failed(error) | Monitor::TimedOut(error) => Seen::Unhealthy(error.sentence()),
        }
    }

    async fn monitor(&self, interval: Duration) -> Monitor {
        let timeout = self.settings.get().health_timeout;
        let (words, environment) = self.action("monitor", timeout, interval);
        let outcome = run(&words, &environment, timeout).await;
        let not_installed = outcome
            .as_ref()
            .err()
            .filter(|error| matches!(error, Error::CommandFailed { code: Some(5), .. }));
        self.not_installed.set(not_installed.map(Error::sentence));
        let Err(error) = outcome else {
            return Monitor::Running;
        };
        match error {
            // OCF_RUNNING_PROMOTED, OCF_DEGRADED and OCF_DEGRADED_PROMOTED.
            Error::CommandFailed {
                code: Some(8 | 190 | 191),
                ..
            } => Monitor::Running,
            // OCF_NOT_RUNNING.
            Error::CommandFailed { code: Some(7), .. } => Monitor::NotRunning,
            Error::CommandSlow { .. } => Monitor::TimedOut(error),
            _ => Monitor::Failed(error),
        }
    }

    /// Returns the command line and the environment for one action of the resource agent.
    fn action(&self, action: &str, timeout: Duration, interval: Duration) -> (Vec<String>, Environment) {
        let words = vec![self.program.to_string_lossy().into_owned(), action.to_owned()];
        let environment = (self.environment.clone())
            .with("OCF_RESKEY_CRM_meta_name", action)
            .with("OCF_RESKEY_CRM_meta_timeout", timeout.as_millis())
            .with("OCF_RESKEY_CRM_meta_interval", interval.as_millis());
        (words, environment)
    }
}

#[async_trait]
impl UnitKind for Ocf {
    fn reconfigure(&self, unit: &Unit) {
        self.settings.set(unit.clone());
    }

    /// The core enforces the start timeout, by killing the unit.
    async fn start(&self) -> Result<()> {
        let _starting = self.starting.lock().await;
        self.may_run.store(true, Ordering::Relaxed);
        let (words, environment) = self.action("start", self.settings.get().start_timeout, Duration::ZERO);
        self.sandbox.run_inside(&words, &environment).await
    }

    async fn stop(&self, within: Duration) -> Result<()> {
        let (words, environment) = self.action("stop", within, Duration::ZERO);
        let stopped = run(&words, &environment, within).await;
        if !matches!(stopped, Err(Error::CommandSlow { .. })) {
            self.may_run.store(false, Ordering::Relaxed);
        }
        // The resource has stopped, so whatever is left in the cgroup is a leftover, such as an interrupted `start`.
        stopped.and_then(|()| self.sandbox.cgroup.kill())
    }

    /// Kills the cgroup, which needs no file system. The `stop` action then ends what runs elsewhere, such as
    /// containers.
    async fn kill(&self) -> Result<()> {
        let killed = self.sandbox.cgroup.kill();
        self.stop(KILL_WITHIN).await.and(killed)
    }

    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        Ok(self.sandbox.cgroup.occupied().map(|cgroup| vec![cgroup]))
    }

    async fn runs(&self) -> Result<bool> {
        if self.sandbox.cgroup.populated() {
            return Ok(true);
        }
        // An interval of zero tells the resource agent that this is a probe, for which the resource may well be
        // stopped.
        match self.monitor(Duration::ZERO).await {
            Monitor::Running => {
                self.may_run.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Monitor::NotRunning => Ok(false),
            Monitor::Failed(_) => Ok(self.may_run.load(Ordering::Relaxed)),
            Monitor::TimedOut(error) => Err(error),
        }
    }

    async fn observe(&self) -> Observation {
        match self.check().await {
            // A `start` action returns only when the resource runs, so the resource is dead and not still starting.
            Seen::NotRunning => Reported::Dead("it is not running".to_owned()).into(),
            seen => seen.into(),
        }
    }

    fn known_cgroups(&self) -> Vec<PathBuf> {
        self.sandbox.cgroup.directory().into_iter().collect()
    }

    async fn why_unavailable(&self) -> Option<String> {
        let why = Option::clone(&self.not_installed.get())?;
        let name = &self.settings.get().name;
        Some(format!(
            "the resource agent of unit {name} answers that it is not installed here: {why}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use holdfast_config::UnitControl;
    use tempfile::TempDir;

    use super::*;

    /// A resource whose agent logs each action and exits with the code in the file that is named after the action.
    fn resource() -> (Ocf, TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let config = holdfast_config::Ocf {
            provider: "test".to_owned(),
            agent: "dummy".to_owned(),
            parameters: [("state".to_owned(), directory.path().display().to_string())].into(),
        };
        let unit = Unit::new("pbx", UnitControl::Ocf(config.clone()));
        let context = UnitContext::for_socket(&directory.path().join("holdfast.sock"));
        let mut ocf = Ocf::new(&unit, &config, Environment::default(), &context);
        ocf.program = directory.path().join("agent");
        let script = "#!/bin/sh\ncd $OCF_RESKEY_state\n\
                      echo $OCF_RESOURCE_INSTANCE $1 $OCF_RESKEY_CRM_meta_timeout >> log\nexit $(cat $1 || echo 0)\n";
        // A child writes the file. Another test could otherwise fork while it is open here, which makes it busy.
        let mut writer = std::process::Command::new("/bin/sh");
        writer
            .args(["-c", "printf %s \"$0\" > \"$1\"", script])
            .arg(&ocf.program);
        assert!(writer.status().unwrap().success());
        fs::set_permissions(&ocf.program, fs::Permissions::from_mode(0o755)).unwrap();
        (ocf, directory)
    }

    #[tokio::test]
    async fn the_exit_code_of_monitor_is_the_state() {
        let (ocf, directory) = resource();
        for (code, expected) in [(0, Seen::Healthy), (190, Seen::Healthy), (7, Seen::NotRunning)] {
            fs::write(directory.path().join("monitor"), code.to_string()).unwrap();
            assert_eq!(ocf.check().await, expected);
            assert_eq!(ocf.runs().await.unwrap(), expected == Seen::Healthy);
        }
    }

    #[tokio::test]
    async fn a_failing_monitor_counts_as_running_only_between_start_and_stop() {
        let (ocf, directory) = resource();
        for code in ["1", "5"] {
            for action in ["monitor", "stop"] {
                fs::write(directory.path().join(action), code).unwrap();
            }
            assert!(!ocf.runs().await.unwrap());
            ocf.start().await.unwrap();
            assert!(ocf.runs().await.unwrap());
            assert!(matches!(ocf.check().await, Seen::Unhealthy(_)));
            assert!(ocf.kill().await.is_err());
            assert!(!ocf.runs().await.unwrap());
        }
    }

    #[tokio::test]
    async fn a_kill_runs_the_stop_action_with_a_short_timeout() {
        let (ocf, directory) = resource();
        ocf.kill().await.unwrap();
        assert_eq!(
            fs::read_to_string(directory.path().join("log")).unwrap(),
            "pbx stop 5000\n"
        );
    }

    #[tokio::test]
    async fn a_missing_agent_runs_nothing() {
        let (ocf, _directory) = resource();

        fs::remove_file(&ocf.program).unwrap();

        assert!(!ocf.runs().await.unwrap());
    }
}
