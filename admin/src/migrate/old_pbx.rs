//! The PBX as it runs before the migration: what belongs to it, how it is stopped, and how it is started again.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_config::{Compose, Unit, UnitControl};
use holdfast_host::likeness::{image_layers, with_engine};
use holdfast_host::migration::with_triggers;
use holdfast_host::{output, run};
use holdfast_proto::setup::Image;
use serde::{Deserialize, Serialize};

use super::users::{self, User};
#[doc(hidden)]
pub use crate::compat::users;
use crate::{escape, words};

type Command = Vec<String>;

fn command(first: &[impl AsRef<str>], rest: impl IntoIterator<Item = impl AsRef<str>>) -> Command {
    let rest = rest.into_iter().map(|word| word.as_ref().to_owned());
    first.iter().map(|word| word.as_ref().to_owned()).chain(rest).collect()
}

fn words_of(words: &[impl AsRef<str>]) -> Result<Vec<String>> {
    Ok(output(words)?.split_whitespace().map(str::to_owned).collect())
}

/// Returns the commands that stop the units, the last unit first.
pub fn stop_commands(units: &[Unit]) -> Result<Vec<Vec<String>>> {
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
    units.iter().rev().map(stop).collect()
}

fn compose_command(compose: &Compose) -> Result<Command> {
    let mut words = match run(&["docker", "compose", "version"]) {
        Ok(()) => with_engine(compose, &["docker", "compose"]),
        Err(_) => with_engine(compose, &["docker-compose"]),
    };
    words.push(format!("--file={}", compose.file.display()));
    words.extend(compose.project.iter().map(|name| format!("--project-name={name}")));
    // This fails while the PBX still runs if Compose, its file or Docker does not work.
    run(&command(&words, ["ps"]))?;
    Ok(words)
}

/// Returns the command that runs the operator's line in the present directory, whichever process does that later.
fn shell(line: &str) -> Result<Command> {
    let directory = std::env::current_dir().context("reading the working directory")?;
    let path = format!("PATH={}", std::env::var("PATH").unwrap_or_default());
    Ok(command(
        &["env", "-C", &directory.to_string_lossy(), &path],
        ["sh", "-c", line],
    ))
}

/// Returns these properties of a systemd unit, as words.
fn properties(unit: &str, names: &str) -> Result<Vec<String>> {
    words_of(&[
        "systemctl",
        "show",
        &format!("--property={names}"),
        "--value",
        "--",
        unit,
    ])
}

#[derive(Clone, Serialize, Deserialize)]
struct Project {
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
    stop: Vec<Command>,
    /// The operator's `--start`.
    start: Option<Command>,
    /// The operator has given `--stop`, so it is not known what the PBX consists of.
    is_custom: bool,
    /// The systemd units that stop with the PBX, and those of them that ran or were enabled.
    services: Vec<String>,
    active: Vec<String>,
    enabled: Vec<String>,
    projects: Vec<Project>,
    /// The command line of `docker`, and the running containers that stop with the PBX.
    docker: Command,
    containers: Vec<String>,
    /// Those of `containers` that belong to no project.
    single_containers: Vec<String>,
    /// A stop may have been cut short, and Docker may still be carrying it out.
    may_be_stopping: bool,
    #[serde(skip)]
    pub(crate) images: Vec<Image>,
}

impl OldPbx {
    /// With `has_been_stopped`, every part counts as running.
    pub(crate) fn survey(
        units: &[Unit],
        directories: &[PathBuf],
        (stop, start): (Option<&str>, Option<&str>),
        has_been_stopped: bool,
    ) -> Result<Self> {
        let mut this = Self {
            stop: stop.map_or_else(|| stop_commands(units), |line| Ok(vec![shell(line)?]))?,
            start: start.map(shell).transpose()?,
            is_custom: stop.is_some(),
            docker: vec!["docker".to_owned()],
            may_be_stopping: !has_been_stopped,
            ..Self::default()
        };
        for unit in units {
            match &unit.control {
                UnitControl::Systemd { unit } => this.add_service(unit, has_been_stopped)?,
                UnitControl::Compose(compose) => this.add_project(&unit.name, compose, has_been_stopped)?,
                _ => {}
            }
        }
        for directory in directories.iter().filter(|it| stop.is_some() && it.is_dir()) {
            for user in users::of(directory)? {
                match (user.container(), user.service()) {
                    _ if this.includes(&user) => {}
                    (Some(id), _) => {
                        this.containers.push(id.to_owned());
                        this.single_containers.push(id.to_owned());
                    }
                    // The cgroups may be those of a host on which this machine is a container.
                    (None, Some(service)) if run(&["systemctl", "is-active", "--", service]).is_ok() => {
                        this.add_service(service, false)?;
                    }
                    (None, _) => {}
                }
            }
        }
        Ok(this)
    }

    /// Returns a PBX of which nothing is known, so that none of its processes is taken for another user.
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

    fn add_service(&mut self, unit: &str, has_been_stopped: bool) -> Result<()> {
        // systemd stops the services that are a part of a unit or require it.
        let related = properties(unit, "Id,ConsistsOf,BoundBy,RequiredBy")?;
        let related = related.into_iter().filter(|name| name.ends_with(".service"));
        let own = with_triggers(unit)?;
        for name in own.iter().cloned().chain(related) {
            if self.services.contains(&name) {
                continue;
            }
            let state = properties(&name, "ActiveState,UnitFileState")?;
            let has = |wanted: &[&str]| state.iter().any(|it| wanted.contains(&it.as_str()));
            if has(&["active", "reloading"]) || (name == unit && (has_been_stopped || has(&["activating"]))) {
                self.active.push(name.clone());
            }
            if has(&["enabled"]) && own.contains(&name) {
                self.enabled.push(name.clone());
            }
            self.services.push(name);
        }
        Ok(())
    }

    fn add_project(&mut self, unit: &str, compose: &Compose, has_been_stopped: bool) -> Result<()> {
        let mut project = Project {
            compose: compose_command(compose)?,
            services: Vec::new(),
        };
        project.services = match has_been_stopped {
            true => words_of(&command(&project.compose, ["config", "--services"]))?,
            false => project.running()?,
        };
        self.docker = with_engine(compose, &["docker"]);
        let ids = words_of(&command(&project.compose, ["ps", "--quiet"]))?;
        if !ids.is_empty() {
            let inspect = command(&self.docker, ["inspect", "--format={{.Config.Image}}"]);
            for name in BTreeSet::from_iter(words_of(&command(&inspect, &ids))?) {
                self.images.push(Image {
                    unit: unit.to_owned(),
                    layers: image_layers(compose, &name)?,
                    name,
                });
            }
        }
        self.containers.extend(ids);
        self.projects.push(project);
        Ok(())
    }

    fn includes(&self, user: &User) -> bool {
        match user.container() {
            Some(id) => self.containers.iter().any(|own| id.starts_with(own)),
            None => self.services.iter().any(|service| user.is_in_service(service)),
        }
    }

    /// Returns true if it is known how to start the PBX again.
    pub(crate) fn can_be_started(&self) -> bool {
        self.start.is_some() || self.has_running_parts()
    }

    fn has_running_parts(&self) -> bool {
        let has_containers = !self.containers.is_empty() || self.projects.iter().any(|it| !it.services.is_empty());
        has_containers || !self.active.is_empty()
    }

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
            let mut named = Vec::<(Option<&str>, String)>::new();
            for user in others {
                if user.container().is_none() || named.iter().all(|(id, _)| *id != user.container()) {
                    named.push((user.container(), self.describe(user)));
                }
            }
            if !named.is_empty() {
                let names = words::list(&Vec::from_iter(named.into_iter().map(|(_, name)| name)));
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

    fn describe(&self, user: &User) -> String {
        const FORMAT: &str = r#"--format={{.Name}} {{index .Config.Labels "com.docker.compose.project.config_files"}}"#;
        match (user.container(), user.service()) {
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

    pub(crate) fn stop(&mut self) -> Result<()> {
        let stopped = self.stop.iter().try_for_each(|words| run(words));
        // The operator's command may fail when it finds nothing left to stop. The step's evidence decides then.
        if self.may_be_stopping || !self.is_custom {
            stopped?;
        }
        self.may_be_stopping = false;
        Ok(())
    }

    /// Enables and starts what ran before. A part that fails does not keep the others from starting.
    pub(crate) fn start(&mut self, directories: &[PathBuf]) -> Result<()> {
        if std::mem::take(&mut self.may_be_stopping) && !self.containers.is_empty() {
            // A container that is still stopping would count as started. Only the start has to succeed.
            let _ = self.stop();
        }
        if self.was_running() && !self.can_be_started() {
            let is_unused = self.ensure_unused(directories, false).is_ok();
            ensure!(
                !is_unused,
                "it is not known how to start the PBX. Start it as before; its data is unchanged"
            );
        }
        let with = |first: Command, names: &[String]| (!names.is_empty()).then(|| command(&first, names));
        let mut all = vec![with(command(&["systemctl"], ["enable", "--"]), &self.enabled)];
        match &self.start {
            Some(start) => all.push(Some(start.clone())),
            None => {
                // A socket cannot be started while its service runs, so each unit is started by itself.
                all.extend(
                    self.active
                        .iter()
                        .map(|name| Some(command(&["systemctl", "start", "--"], [name]))),
                );
                all.extend(
                    self.projects
                        .iter()
                        .map(|it| with(command(&it.compose, ["start"]), &it.services)),
                );
                all.push(with(command(&self.docker, ["start"]), &self.single_containers));
            }
        }
        Vec::from_iter(all.iter().flatten().map(|words| run(words)))
            .into_iter()
            .collect()
    }

    pub(crate) fn ensure_running(&self) -> Result<()> {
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
