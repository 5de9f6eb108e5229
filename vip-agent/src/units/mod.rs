//! Verbs on the parts of the PBX: start, stop, kill, look, check. Which one is due is the core's decision.
//!
//! Everything here runs on the ordinary runtime, apart from the thread that renews the address.

mod cgroup;
mod command;
mod environment;
mod output;
mod reaper;
mod systemd;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::{Config, Health, Unit, UnitControl};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::{info, warn};

pub(crate) use command::Command;
pub(crate) use environment::Environment;
pub(crate) use systemd::Systemd;

use crate::core::{Event, Outcome, Seen, Verb};
use crate::error::{Error, Result};
use crate::probes;

/// Where things of this node's units lie that aren't on the mount.
#[derive(Debug, Clone)]
pub(crate) struct Places {
    /// For the pipes that carry the units' output.
    pub run: PathBuf,
    /// Names this node's cgroup; no other agent on this machine has the same.
    pub cgroup: String,
}

impl Places {
    /// Both follow from the daemon's socket, which is this node's own.
    pub(crate) fn beside(socket: &Path) -> Self {
        let escaped = socket.to_string_lossy().replace('-', "--").replace('/', "-");
        Self {
            run: socket.with_extension("units"),
            cgroup: format!("vip-agent{escaped}"),
        }
    }
}

/// The cgroup (v2) that all processes started by the units of this node's agent are in, for an agent that shares the
/// caller's own cgroup: what has to be killed with a node, and removed with it. The agent removes it when it is stopped.
pub fn units_cgroup(socket: &Path) -> Option<PathBuf> {
    Some(cgroup::own_cgroup()?.join(Places::beside(socket).cgroup))
}

/// The time that a `status` command gets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

enum Control {
    Command(Command),
    Systemd(Systemd),
}

impl Control {
    /// Its word that a unit isn't up can be taken.
    fn is_sure(&self) -> bool {
        matches!(self, Self::Systemd(_))
    }
}

struct Part {
    name: String,
    control: Control,
    environment: Environment,
    probes: Vec<Health>,
    health_timeout: Duration,
    stop_timeout: Duration,
}

/// Runs the verbs and sends their outcomes back as events.
pub(crate) struct Units {
    parts: Vec<Arc<Part>>,
    /// The start, stop or kill under way for each unit.
    jobs: Vec<Option<JoinHandle<()>>>,
    /// The restarts of non-critical services under way for each unit.
    service_jobs: Vec<Vec<JoinHandle<()>>>,
    runtime: Handle,
    events: mpsc::UnboundedSender<Event>,
}

impl Units {
    pub(crate) fn new(config: &Config, runtime: &Handle, events: mpsc::UnboundedSender<Event>) -> Self {
        let _entered = runtime.enter();
        reaper::reap_orphans();
        let (places, environment) = (Places::beside(&config.socket), Environment::of_node(config));
        let file = places.run.join("environment");
        if let Err(error) = environment.write_file(&file) {
            warn!(%error, "cannot write the units' environment to {}", file.display());
        }
        let part = |unit| Arc::new(Part::new(unit, &environment, &places));
        let parts: Vec<_> = config.units.iter().map(part).collect();
        Self {
            jobs: parts.iter().map(|_| None).collect(),
            service_jobs: parts.iter().map(|_| Vec::new()).collect(),
            parts,
            runtime: runtime.clone(),
            events,
        }
    }

    pub(crate) fn begin(&mut self, unit: usize, job: u64, verb: Verb) {
        let part = self.parts[unit].clone();
        let events = self.events.clone();
        let task = self.runtime.spawn(async move {
            let outcome = part.perform(verb).await;
            // Nobody listens any more only when the agent ends.
            let _ = events.send(Event::Unit { unit, job, outcome });
        });
        match verb {
            Verb::Look | Verb::Check => {}
            Verb::RestartService(_) => {
                self.service_jobs[unit].retain(|job| !job.is_finished());
                self.service_jobs[unit].push(task);
            }
            // A new job takes the place of the one before it.
            _ => self.jobs[unit].replace(task).iter().for_each(JoinHandle::abort),
        }
        if matches!(verb, Verb::Stop | Verb::Kill | Verb::Abort) {
            self.service_jobs[unit].drain(..).for_each(|job| job.abort());
        }
    }
}

impl Part {
    fn new(unit: &Unit, environment: &Environment, places: &Places) -> Self {
        let environment = environment.clone().with("HOLDFAST_UNIT", &unit.name);
        let control = match &unit.control {
            UnitControl::Systemd { unit } => Control::Systemd(Systemd::new(unit)),
            UnitControl::Command {
                start,
                stop,
                status,
                kill,
                revive,
            } => Control::Command(Command::new(
                &unit.name,
                [start, stop, status, kill, revive],
                environment.clone(),
                places,
            )),
            UnitControl::Compose(_) | UnitControl::Ocf(_) => unreachable!(),
        };
        Self {
            name: unit.name.clone(),
            control,
            environment,
            probes: unit.probes().cloned().collect(),
            health_timeout: unit.health_timeout,
            stop_timeout: unit.stop_timeout,
        }
    }

    async fn perform(&self, verb: Verb) -> Outcome {
        match verb {
            Verb::Start => self.start().await,
            Verb::Revive => self.revive().await,
            Verb::Stop => Outcome::Stopped(self.told("stopping", self.stop().await)),
            Verb::Kill => Outcome::Killed(self.told("killing", self.kill().await)),
            Verb::Abort => Outcome::Stopped(self.told("killing", self.abort().await)),
            Verb::RestartBroken | Verb::RestartService(_) => unreachable!(),
            Verb::Look => Outcome::Seen(self.look().await),
            Verb::Check => Outcome::Seen(self.check().await),
        }
    }

    async fn start(&self) -> Outcome {
        info!(unit = self.name, "starting");
        let done = match &self.control {
            Control::Command(command) => command.start().await,
            Control::Systemd(systemd) => systemd.start().await,
        };
        match self.told("starting", done) {
            Ok(()) => Outcome::Started,
            Err(why) => Outcome::StartFailed(why),
        }
    }

    async fn revive(&self) -> Outcome {
        info!(unit = self.name, "starting again what of it has ended");
        let done = match &self.control {
            Control::Command(command) => command.revive().await,
            // systemd's own units are one process each, or restart their parts themselves.
            Control::Systemd(_) => Ok(()),
        };
        match self.told("starting again what of it has ended", done) {
            Ok(()) => Outcome::Started,
            Err(why) => Outcome::StartFailed(why),
        }
    }

    async fn stop(&self) -> Result<()> {
        info!(unit = self.name, "stopping");
        match &self.control {
            Control::Command(command) => command.stop(self.stop_timeout).await,
            Control::Systemd(systemd) => systemd.stop().await,
        }
    }

    async fn kill(&self) -> Result<()> {
        warn!(unit = self.name, "killing");
        match &self.control {
            Control::Command(command) => command.kill().await,
            Control::Systemd(systemd) => systemd.kill().await,
        }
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
        }
    }

    async fn look(&self) -> Seen {
        match self.runs().await {
            Ok(true) => Seen::Running,
            Ok(false) => Seen::NotRunning,
            Err(error) => Seen::Unclear(error.sentence()),
        }
    }

    /// A unit is well when it runs, as far as its control can tell, and its probe passes. The probe alone isn't enough:
    /// somebody else may be answering it.
    async fn check(&self) -> Seen {
        let up = match &self.control {
            Control::Command(command) => command.up(STATUS_TIMEOUT).await,
            Control::Systemd(systemd) => systemd.up().await,
        };
        let is_down = matches!(up, Err(Error::Unhealthy { .. }));
        let probed = match self.probes.as_slice() {
            [] => None,
            all => Some(probes::probe_all(all, &self.environment, self.health_timeout).await),
        };
        let unwell = match (up, probed) {
            // Both ask Docker, perhaps, and that may be away for a minute while its containers run.
            (Err(error), Some(Err(unsure))) if unsure.says_nothing() && !matches!(error, Error::Unhealthy { .. }) => {
                return Seen::Unclear(unsure.sentence());
            }
            // A control that doesn't answer, and no probe: systemd, or Docker, may be busy for a minute while the unit serves.
            (Err(error), None) if !matches!(error, Error::Unhealthy { .. }) => return Seen::Unclear(error.sentence()),
            (Ok(()), None | Some(Ok(()))) => return Seen::Healthy,
            (_, Some(Err(unwell))) | (Err(unwell), None) => unwell,
            (Err(unwell @ Error::Unhealthy { .. }), Some(Ok(()))) if self.control.is_sure() => unwell,
            // A `status` command may fail for reasons of its own: with a probe that passes it counts as one failure.
            (Err(unwell @ Error::Unhealthy { .. }), Some(Ok(()))) => return Seen::Unhealthy(unwell.sentence()),
            // A control that doesn't answer says nothing about the unit.
            (Err(_), Some(Ok(()))) => return Seen::Healthy,
        };
        // A control that cannot tell does not make the unit dead.
        if !is_down {
            return Seen::Unhealthy(unwell.sentence());
        }
        match self.look().await {
            Seen::NotRunning => Seen::NotRunning,
            _ => Seen::Unhealthy(unwell.sentence()),
        }
    }

    fn told(&self, doing: &str, done: Result<()>) -> std::result::Result<(), String> {
        done.map_err(|error| {
            let why = error.sentence();
            warn!(unit = self.name, "{doing}: {why}");
            why
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YES: &str = "/bin/true";
    const NO: &str = "/bin/false";

    fn part(status: &[&str], health: Option<&str>) -> Part {
        part_with(status, &[YES], health)
    }

    fn part_with(status: &[&str], kill: &[&str], health: Option<&str>) -> Part {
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
        Part::new(
            &unit,
            &environment,
            &Places::beside(&folder.path().join("holdfast.sock")),
        )
    }

    #[tokio::test]
    async fn a_status_that_needs_the_mount_leaves_the_answer_to_the_cgroup() {
        let unsure = ["/bin/sh", "-c", "exit 4"];
        assert_eq!(part_with(&unsure, &[], None).look().await, Seen::NotRunning);
        let on_mount = ["/bin/sh", "-c", "exit 4", "-D", "/srv/pbx/postgresql"];
        assert_eq!(part_with(&on_mount, &[YES], None).look().await, Seen::NotRunning);
        assert!(matches!(
            part_with(&unsure, &[YES], None).look().await,
            Seen::Unclear(_)
        ));
    }

    #[tokio::test]
    async fn a_start_that_leaves_no_process_has_failed_if_there_is_no_status() {
        assert!(matches!(part(&[], None).start().await, Outcome::StartFailed(_)));
        assert_eq!(part(&[YES], None).start().await, Outcome::Started);
    }

    #[tokio::test]
    async fn a_probe_that_passes_does_not_make_a_stopped_unit_well() {
        let odd = part(&[NO], Some(YES));
        assert!(matches!(odd.check().await, Seen::Unhealthy(_)));
        assert_eq!(odd.look().await, Seen::NotRunning);
        assert_eq!(part(&[YES], Some(YES)).check().await, Seen::Healthy);
        assert_eq!(part(&[NO], None).check().await, Seen::NotRunning);
        assert_eq!(part(&[NO], Some(NO)).check().await, Seen::NotRunning);
    }

    #[tokio::test]
    async fn a_control_that_can_not_tell_says_nothing_about_the_unit() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("status");
        std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let status = [script.to_str().unwrap()];
        assert!(matches!(part(&status, None).check().await, Seen::Unclear(_)));
        assert!(matches!(part(&status, None).look().await, Seen::Unclear(_)));
        assert_eq!(part(&status, Some(YES)).check().await, Seen::Healthy);
        assert!(matches!(part(&status, Some(NO)).check().await, Seen::Unhealthy(_)));
    }

    #[tokio::test]
    async fn a_probe_and_a_control_that_can_not_tell_say_nothing_about_the_unit() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("unsure");
        std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let unsure = script.to_str().unwrap();
        assert!(matches!(part(&[unsure], Some(unsure)).check().await, Seen::Unclear(_)));
        assert!(matches!(part(&[YES], Some(unsure)).check().await, Seen::Unhealthy(_)));
        assert_eq!(part(&[NO], Some(unsure)).check().await, Seen::NotRunning);
    }

    #[tokio::test]
    async fn a_running_unit_whose_probe_fails_is_unwell() {
        assert!(matches!(part(&[YES], Some(NO)).check().await, Seen::Unhealthy(_)));
    }

    #[tokio::test]
    async fn only_the_probe_knows_where_the_control_can_not_tell() {
        assert!(matches!(part(&[], Some(YES)).check().await, Seen::Unhealthy(_)));
        assert_eq!(part(&["/no/such/program"], Some(YES)).check().await, Seen::Healthy);
    }
}
