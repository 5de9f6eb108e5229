//! The PBX as it runs before the migration: what belongs to it, how it is stopped, and how it is started again.
//!
//! `OldPbx` is stored in the migration's record, so that a later process can undo the migration and start exactly the
//! services and containers that ran before. The operator can replace the commands with `--stop` and `--start`. This
//! file also has helpers for building and running commands, which `holdfast leave` uses too.

use std::collections::BTreeSet;
use std::io::{Read as _, Seek as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::server::services::{self, with_triggers};
use holdfast_cluster::server::{ANSWER_WITHIN, output, run, words_of};
use holdfast_config::{Compose, Unit, UnitControl};
use holdfast_health::status::words;
use holdfast_proto::setup::Image;
use holdfast_system::program::Output;
use holdfast_system::systemctl::{self, properties};
use holdfast_system::{Limit, Program, daemons, docker, escape};
use serde::{Deserialize, Serialize};

use super::users::{self, User};
use crate::server::comparison::{describe_image, with_engine};

/// The time limit for a stop or a start in a record of release 0.3.0, which stores none.
const CONTROL_WITHIN: Duration = Duration::from_secs(30 * 60);

/// A program, followed by its arguments.
type Command = Vec<String>;

/// Returns how long a command may take that stops or starts these units, whose own timeouts apply.
pub(crate) fn control_limit(units: &[Unit]) -> Duration {
    let configured: Duration = units.iter().map(|unit| unit.stop_timeout + unit.start_timeout).sum();
    ANSWER_WITHIN + configured
}

pub(crate) fn run_within(words: &[String], within: Duration) -> Result<()> {
    let mut program = Program::from_words(words, Limit::Total(within));
    Ok(program.output_to(Output::Discarded).output().map(drop)?)
}

/// Concatenates two lists of words into one command.
pub(crate) fn command(first: &[impl AsRef<str>], rest: impl IntoIterator<Item = impl AsRef<str>>) -> Command {
    let rest = rest.into_iter().map(|word| word.as_ref().to_owned());
    first.iter().map(|word| word.as_ref().to_owned()).chain(rest).collect()
}

/// Returns the commands that stop the units, the last unit first.
pub(crate) fn stop_commands(units: &[Unit]) -> Result<Vec<Vec<String>>> {
    let stop = |unit: &Unit| match &unit.control {
        UnitControl::Systemd { unit } => Ok(command(&["systemctl", "stop"], with_triggers(unit)?)),
        UnitControl::Compose(compose) => {
            let timeout = format!("--timeout={}", unit.stop_timeout.as_secs());
            Ok(command(&compose_command(compose)?, ["stop", &timeout]))
        }
        _ => bail!(
            "unit {} is neither a systemd service nor a Compose project. Pass the command that stops the running PBX with --stop",
            unit.name
        ),
    };
    units.iter().rev().filter(|unit| !unit.cluster_only).map(stop).collect()
}

/// Returns the beginning of a Compose command for this project.
pub(crate) fn compose_words(compose: &Compose) -> Command {
    // If Compose is not installed, the usual command is assumed, and running it reports the error.
    let program = docker::Compose::find().map_or(&["docker", "compose"][..], |installed| installed.words);
    let mut words = with_engine(compose, program);
    words.extend(compose.files().iter().map(|file| format!("--file={}", file.display())));
    words.extend(compose.project.iter().map(|name| format!("--project-name={name}")));
    words
}

/// Returns the words of `compose_words`, after testing that they work.
fn compose_command(compose: &Compose) -> Result<Command> {
    let words = compose_words(compose);
    // If Compose, its file or Docker does not work, this finds out while the PBX still runs.
    run(&command(&words, ["ps"]))?;
    Ok(words)
}

/// Returns a command that runs the operator's shell line with the present working directory and `PATH`, even if another
/// process, such as one that the daemon starts, runs it later.
pub(crate) fn shell(line: &str) -> Result<Command> {
    let directory = std::env::current_dir().context("reading the working directory")?;
    let mut words = command(&["env", "-C"], [directory.to_string_lossy()]);
    words.extend(std::env::var("PATH").map(|path| format!("PATH={path}")));
    Ok(command(&words, ["sh", "-c", line]))
}

fn boot_id() -> Result<String> {
    const FILE: &str = "/proc/sys/kernel/random/boot_id";
    std::fs::read_to_string(FILE).with_context(|| format!("reading {FILE}"))
}

/// Runs the command of `--start`. It may leave the PBX running as its child, which must outlive the terminal and must
/// not be waited for. Error output therefore goes to a file, not to a pipe that the child would keep open.
pub(crate) fn run_detached(words: &[String], within: Duration) -> Result<()> {
    let mut error_file = tempfile::tempfile().context("creating a temporary file")?;
    let mut program = Program::from_words(words, Limit::Total(within));
    program.output_to(Output::Discarded).errors_to(error_file.try_clone()?);
    let status = program.capture().context("running the command of --start")?.status;
    let mut text = Vec::new();
    if !status.success() {
        error_file
            .rewind()
            .and_then(|()| error_file.take(4096).read_to_end(&mut text))?;
        bail!(
            "the command of --start failed ({status}): {}",
            String::from_utf8_lossy(&text).trim()
        );
    }
    Ok(())
}

/// A Compose project of the old PBX.
#[derive(Clone, Serialize, Deserialize)]
struct Project {
    /// The beginning of a Compose command for this project.
    compose: Command,
    /// The services that ran.
    services: Vec<String>,
}

impl Project {
    fn running(&self) -> Result<Vec<String>> {
        words_of(&command(
            &self.compose,
            ["ps", "--services", "--filter", "status=running"],
        ))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OldPbx {
    /// The commands that stop the PBX, in their order.
    stop: Vec<Command>,
    /// The operator's `--start`.
    start: Option<Command>,
    /// The operator has given `--stop`, so it is not known what the PBX consists of.
    is_custom: bool,
    /// The systemd units that stop with the PBX.
    services: Vec<String>,
    /// The users whose daemons stop with the PBX.
    daemon_users: Vec<String>,
    /// Those of `services` that ran, which an undo starts.
    active: Vec<String>,
    /// Those of the PBX's own services and triggers that were enabled, which an undo enables again.
    enabled: Vec<String>,
    projects: Vec<Project>,
    /// The beginning of a `docker` command for the PBX's engine.
    docker: Command,
    /// The ids of the running containers that stop with the PBX.
    containers: Vec<String>,
    /// Those of `containers` that belong to no project.
    single_containers: Vec<String>,
    /// The services that require one of the PBX's, and so would stop with it for good.
    dependents: Vec<String>,
    /// With `--stop`: the names of the programs that used the data before the stop.
    programs: BTreeSet<String>,
    /// Those of `programs` that were gone when the undo began. The return of any of them shows that the PBX has
    /// started.
    awaited: BTreeSet<String>,
    /// A stop may have been cut short, and Docker may still be carrying it out.
    may_be_stopping: bool,
    /// The kernel's id of the boot in which the PBX was examined.
    boot: String,
    /// How long one command may take to stop or start it.
    control_within: Option<Duration>,
    /// The images of the PBX's containers, which the other servers need too.
    #[serde(skip)]
    pub(crate) images: Vec<Image>,
}

impl OldPbx {
    /// Examines the PBX that the future `units` describe. `stop` and `start` are the operator's shell commands.
    pub(crate) fn survey(
        units: &[Unit],
        directories: &[PathBuf],
        (stop, start): (Option<&str>, Option<&str>),
    ) -> Result<Self> {
        let mut this = Self {
            stop: stop.map_or_else(|| stop_commands(units), |line| Ok(vec![shell(line)?]))?,
            start: start.map(shell).transpose()?,
            is_custom: stop.is_some(),
            ..Self::default()
        };
        this.examine(units, directories)?;
        Ok(this)
    }

    /// Examines what the PBX consists of at this moment, and which parts run. It replaces the results of an earlier
    /// call.
    pub(crate) fn examine(&mut self, units: &[Unit], directories: &[PathBuf]) -> Result<()> {
        *self = Self {
            stop: self.stop.clone(),
            start: self.start.clone(),
            is_custom: self.is_custom,
            may_be_stopping: true,
            boot: boot_id()?,
            docker: vec!["docker".to_owned()],
            ..Self::default()
        };
        let mut own = Vec::new();
        for unit in units {
            match &unit.control {
                UnitControl::Systemd { unit: service } => {
                    self.add_service(service)?;
                    own.extend(properties(service, "Id,ConsistsOf")?);
                    self.add_daemons(service, unit.daemon_user())?;
                }
                UnitControl::Compose(compose) => self.add_project(unit, compose)?,
                _ => {}
            }
        }
        self.allow_for_timeouts(units)?;
        let is_dependent = |name: &&String| name.ends_with(".service") && !own.contains(name);
        if !self.is_custom {
            self.dependents = self.active.iter().filter(is_dependent).cloned().collect();
            return Ok(());
        }
        // With `--stop`, whatever uses the data is taken to be a part of the PBX.
        for directory in directories.iter().filter(|directory| directory.is_dir()) {
            for user in users::of(directory)? {
                match (user.groups.container(), user.groups.service()) {
                    _ if self.includes(&user) => {}
                    (Some(id), _) => {
                        self.containers.push(id.to_owned());
                        self.single_containers.push(id.to_owned());
                    }
                    // The service's name comes from the process's cgroup. If this machine is a container, that may be a
                    // service of its host, so ask systemd whether it runs here.
                    (None, Some(service)) if systemctl::run(&["is-active", "--", service]).is_ok() => {
                        self.add_service(service)?;
                    }
                    (None, _) => {}
                }
                self.programs.insert(user.program);
            }
        }
        self.allow_for_timeouts(units)
    }

    /// Sets the time limit for a stop or a start from the timeouts of the units, the services and the containers.
    fn allow_for_timeouts(&mut self, units: &[Unit]) -> Result<()> {
        let names: Vec<&str> = self.active.iter().map(String::as_str).collect();
        let of_systemd = if names.is_empty() {
            Duration::ZERO
        } else {
            systemctl::timeouts(&names)?
        };
        // Compose gives each container the whole timeout, and stops those that depend on each other in turn.
        let of_containers = units.iter().map(|unit| unit.stop_timeout).max().unwrap_or_default();
        self.control_within = Some(control_limit(units) + of_systemd + of_containers * self.containers.len() as u32);
        Ok(())
    }

    /// Runs a command that stops or starts the PBX, within the time limit for that.
    fn control(&self, words: &[String]) -> Result<()> {
        run_within(words, self.control_within.unwrap_or(CONTROL_WITHIN))
    }

    /// Returns a stand-in for a PBX that could not be examined. Every process counts as a part of it, so that the PBX's
    /// own processes are not reported as other users of the data.
    pub(crate) fn unknown() -> Self {
        Self {
            is_custom: true,
            ..Self::default()
        }
    }

    /// Returns the commands that stop the PBX, as the operator would type them.
    pub(crate) fn stop_lines(&self) -> Vec<String> {
        let line = |words: &Command| match self.is_custom {
            true => words.last().cloned().unwrap_or_default(),
            false => words.join(" "),
        };
        self.stop.iter().map(line).collect()
    }

    /// Adds a service, the sockets and timers that trigger it, and the services that stop with it.
    fn add_service(&mut self, unit: &str) -> Result<()> {
        // systemd stops the services that are a part of a unit or require it.
        let related = properties(unit, "Id,ConsistsOf,BoundBy,RequiredBy")?;
        let related = related.into_iter().filter(|name| name.ends_with(".service"));
        let mut own = with_triggers(unit)?;
        // The unit may have been named by an alias.
        own.splice(own.len() - 1.., properties(unit, "Id")?);
        let unit = own.last().cloned().unwrap_or_default();
        for name in own.iter().cloned().chain(related) {
            if self.services.contains(&name) {
                continue;
            }
            let state = properties(&name, "ActiveState,UnitFileState")?;
            let has = |wanted: &[&str]| state.iter().any(|value| wanted.contains(&value.as_str()));
            let runs = has(&["active", "reloading", "refreshing"]);
            let counts_as_running = name == unit && has(&["activating"]);
            if runs || counts_as_running {
                self.active.push(name.clone());
            }
            if has(&["enabled"]) && own.contains(&name) {
                self.enabled.push(name.clone());
            }
            self.services.push(name);
        }
        Ok(())
    }

    /// Adds the daemons of a service's user. The service counts as running if a shell has started them instead.
    fn add_daemons(&mut self, service: &str, user: Option<&str>) -> Result<()> {
        let Some(user) = user else { return Ok(()) };
        self.daemon_users.push(user.to_owned());
        for name in properties(service, "Id")? {
            if !self.active.contains(&name) && !daemons::of_user(user).is_empty() {
                self.active.push(name);
            }
        }
        Ok(())
    }

    /// Adds a Compose project with its containers and images. For a critical unit, it fails if an image's tag has moved
    /// since the container was started.
    fn add_project(&mut self, unit: &Unit, compose: &Compose) -> Result<()> {
        let mut project = Project {
            compose: compose_command(compose)?,
            services: Vec::new(),
        };
        project.services = project.running()?;
        self.docker = with_engine(compose, &["docker"]);
        let ids = words_of(&command(&project.compose, ["ps", "--quiet"]))?;
        if !ids.is_empty() {
            let inspect = command(&self.docker, ["inspect", "--format={{.Config.Image}} {{.Image}}"]);
            let shown = output(&command(&inspect, &ids))?;
            for (name, id) in shown
                .lines()
                .filter_map(|line| line.split_once(' '))
                .collect::<BTreeSet<_>>()
            {
                let image = describe_image(&unit.name, compose, name)?;
                ensure!(
                    !unit.critical
                        || describe_image(&unit.name, compose, id)
                            .is_ok_and(|running| running.content == image.content),
                    "the tag {name} has moved since the PBX was started, so the cluster would start another version. Run \
                     `docker tag {id} {name}`, or upgrade the PBX first"
                );
                self.images.push(image);
            }
        }
        self.containers.extend(ids);
        self.projects.push(project);
        Ok(())
    }

    /// Returns true if this process belongs to one of the PBX's containers, services or daemons.
    pub(super) fn includes(&self, user: &User) -> bool {
        match user.groups.container() {
            Some(id) => self.containers.iter().any(|own| id.starts_with(own)),
            None => {
                let mut daemons = self.daemon_users.iter().flat_map(|name| daemons::of_user(name));
                self.services.iter().any(|service| user.groups.contains(service))
                    || daemons.any(|process| Some(process) == user.process.pid())
            }
        }
    }

    /// Returns true if it is known how to start the PBX again.
    pub(crate) fn can_be_started(&self) -> bool {
        self.start.is_some() || self.has_running_parts()
    }

    fn has_running_parts(&self) -> bool {
        let has_containers =
            !self.containers.is_empty() || self.projects.iter().any(|project| !project.services.is_empty());
        // A socket or a timer alone is no running PBX.
        has_containers || self.active.iter().any(|name| name.ends_with(".service"))
    }

    /// Returns true if the PBX ran when it was examined. With `--stop`, that is assumed.
    pub(crate) fn was_running(&self) -> bool {
        self.is_custom || self.has_running_parts()
    }

    /// Fails if anything uses the directories. With `ignores_pbx`, what will stop with the PBX does not count.
    pub(crate) fn ensure_unused(&self, directories: &[PathBuf], ignores_pbx: bool) -> Result<()> {
        let mut found = Vec::new();
        for directory in directories {
            ensure!(directory.is_dir(), "{} is not a directory", escape::path(directory));
            let all = users::of(directory)?;
            let others = all
                .iter()
                .filter(|user| !(ignores_pbx && (self.is_custom || self.includes(user))));
            // Each container is named once, however many of its processes use the directory.
            let mut named = Vec::<(Option<&str>, String)>::new();
            for user in others {
                if user.groups.container().is_none() || named.iter().all(|(id, _)| *id != user.groups.container()) {
                    named.push((user.groups.container(), self.describe(user)));
                }
            }
            if !named.is_empty() {
                let names = words::list(&named.into_iter().map(|(_, name)| name).collect::<Vec<_>>());
                found.push(format!("{} is still in use by {names}", escape::path(directory)));
            }
        }
        ensure!(
            found.is_empty(),
            "{}. Stop that first, or make it one of the units",
            found.join("; ")
        );
        Ok(())
    }

    pub(crate) fn ensure_nothing_depends(&self) -> Result<()> {
        ensure!(
            self.dependents.is_empty(),
            "systemd would stop {} with the PBX, and nothing would start it again. Make it one of the units, or disable it first",
            words::list(&self.dependents)
        );
        Ok(())
    }

    /// Names a process for the operator, with its container or service.
    fn describe(&self, user: &User) -> String {
        const FORMAT: &str = r#"--format={{.Name}} {{index .Config.Labels "com.docker.compose.project.config_files"}}"#;
        match (user.groups.container(), user.groups.service()) {
            (Some(id), _) => match words_of(&command(&self.docker, ["inspect", FORMAT, id])).as_deref() {
                Ok([name]) => format!("{user} in the container {}", name.trim_start_matches('/')),
                Ok([name, file @ ..]) => {
                    format!(
                        "{user} in the container {} of {}",
                        name.trim_start_matches('/'),
                        file.join(" ")
                    )
                }
                _ => format!("{user} in the container {id:.12}"),
            },
            (None, Some(service)) => format!("{user} of {service}"),
            (None, None) => user.to_string(),
        }
    }

    /// Disables those of the units' services and triggers that `start` would enable again.
    pub(crate) fn disable(&self, units: &[Unit]) -> Result<()> {
        let mut names = Vec::new();
        for service in services::of(units) {
            names.extend(
                with_triggers(service)?
                    .into_iter()
                    .filter(|name| self.enabled.contains(name)),
            );
        }
        if !names.is_empty() {
            let mut words = vec!["disable", "--"];
            words.extend(names.iter().map(String::as_str));
            systemctl::run(&words)?;
        }
        Ok(())
    }

    /// Stops the PBX, and waits for the end of its processes. The operator's command answers for that itself.
    pub(crate) fn stop_and_wait(&mut self, units: &[Unit]) -> Result<()> {
        self.stop()?;
        if !self.is_custom {
            services::end_remains(units)?;
        }
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        let stopped = self.stop.iter().try_for_each(|words| self.control(words));
        let stopped = stopped.context("stopping the PBX");
        // The operator's command may fail when it is repeated and finds nothing left to stop. Its error is then
        // ignored, and the step's check that nothing uses the data decides.
        if self.may_be_stopping || !self.is_custom {
            stopped?;
        }
        self.may_be_stopping = false;
        Ok(())
    }

    /// Enables and starts what ran before. A part that fails does not keep the others from starting.
    pub(crate) fn start(&mut self, directories: &[PathBuf]) -> Result<()> {
        // No stop is still under way after a reboot, and the containers may be serving again.
        let is_same_boot = boot_id().is_ok_and(|boot| boot == self.boot);
        if std::mem::take(&mut self.may_be_stopping) && is_same_boot && !self.containers.is_empty() {
            // Complete a stop that may have been cut short, because a container that is still stopping would count as
            // started. An error is ignored, because only the start has to succeed.
            let _ = self.stop();
        }
        let needs_operators_command = self.start.is_some() || (self.is_custom && !self.can_be_started());
        let gone = if needs_operators_command {
            self.gone(directories)?
        } else {
            BTreeSet::new()
        };
        // The operator's command runs only if the PBX is not back already. The command may not be repeatable, and a
        // reboot may have started the PBX.
        let needs_start = needs_operators_command && !self.is_back(&gone);
        if needs_start {
            self.awaited = gone;
            ensure!(
                self.start.is_some(),
                "it is not known how to start the PBX. Start it as before; its data is unchanged"
            );
        }
        let with = |first: Command, names: &[String]| (!names.is_empty()).then(|| command(&first, names));
        let mut all = vec![with(command(&["systemctl"], ["enable", "--"]), &self.enabled)];
        if self.start.is_none() {
            // A socket cannot be started while its service runs, so each unit is started separately.
            all.extend(
                self.active
                    .iter()
                    .map(|name| Some(command(&["systemctl", "start", "--"], [name]))),
            );
            all.extend(
                self.projects
                    .iter()
                    .map(|project| with(command(&project.compose, ["start"]), &project.services)),
            );
            all.push(with(command(&self.docker, ["start"]), &self.single_containers));
        }
        let mut outcomes: Vec<_> = all.iter().flatten().map(|words| self.control(words)).collect();
        if needs_start && let Some(words) = &self.start {
            outcomes.push(run_detached(words, self.control_within.unwrap_or(CONTROL_WITHIN)));
        }
        outcomes.into_iter().collect()
    }

    /// Returns the programs that used the data at first and do not now.
    fn gone(&self, directories: &[PathBuf]) -> Result<BTreeSet<String>> {
        let mut gone = self.programs.clone();
        for directory in directories {
            for user in users::of(directory)? {
                gone.remove(&user.program);
            }
        }
        Ok(gone)
    }

    /// Returns true if the PBX runs again, given the programs that are `gone`: either none is gone, or one that was
    /// gone when the undo began has returned.
    fn is_back(&self, gone: &BTreeSet<String>) -> bool {
        (!self.programs.is_empty() && gone.is_empty()) || !self.awaited.is_subset(gone)
    }

    /// Fails unless the PBX runs again after `start`.
    pub(crate) fn ensure_running(&self, directories: &[PathBuf]) -> Result<()> {
        // The operator's command may start the PBX in another way than it ran before, so only the programs are
        // compared.
        if self.start.is_some() && !self.programs.is_empty() {
            let gone = self.gone(directories)?;
            ensure!(
                self.is_back(&gone),
                "the data is not in use by {}",
                words::list(&gone.into_iter().collect::<Vec<_>>())
            );
            return Ok(());
        }
        for name in &self.active {
            ensure!(properties(name, "ActiveState")? == ["active"], "{name} is not running");
        }
        for project in &self.projects {
            let running = project.running()?;
            if let Some(name) = project.services.iter().find(|name| !running.contains(name)) {
                bail!("the Compose service {name} is not running");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_repeats_the_stop_only_in_the_boot_that_began_it() {
        for (boot, is_repeated) in [(boot_id().unwrap(), true), ("another".to_owned(), false)] {
            let directory = tempfile::tempdir().unwrap();
            let trace = directory.path().join("stopped");
            let mut old = OldPbx {
                stop: vec![command(&["touch"], [trace.to_string_lossy()])],
                containers: vec!["id".to_owned()],
                may_be_stopping: true,
                boot,
                ..OldPbx::default()
            };
            old.start(&[]).unwrap();
            assert_eq!(trace.exists(), is_repeated);
        }
    }
}
