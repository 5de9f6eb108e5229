//! Checks that this machine has the programs, services and files that the units and the alerts need.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use holdfast_config::{Compose, UnitControl};

use super::Machine;
use super::files::{Lookup, executable, find_program, kind, look_up};

/// Where systemd looks for a service, in its order of precedence.
const SYSTEMD_DIRECTORIES: [&str; 9] = [
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];

impl Machine<'_> {
    pub(super) fn units(&mut self) {
        let config = self.config;
        let mount = &config.mount.path;
        for (index, unit) in config.units.iter().enumerate() {
            let key = |name: &str| format!("unit[{index}].{name}");
            for (name, words) in unit.commands() {
                self.report(&key(name), command(words, mount));
            }
            match &unit.control {
                UnitControl::Command { .. } => {}
                UnitControl::Systemd { unit } => self.report(&key("systemd"), service(unit)),
                UnitControl::Compose(compose) => {
                    self.report(&key("compose"), compose_file(&compose.file, mount));
                    self.report(&key("compose"), compose_program());
                    let name = if compose.docker_socket.is_some() {
                        "docker_socket"
                    } else {
                        "compose"
                    };
                    self.report(&key(name), engine(compose));
                }
                UnitControl::Ocf(ocf) => {
                    let root = std::env::var_os("OCF_ROOT").filter(|root| !root.is_empty());
                    let root = root.map_or_else(|| "/usr/lib/ocf".into(), PathBuf::from);
                    let agent = root.join("resource.d").join(&ocf.provider).join(&ocf.agent);
                    self.report(&key("ocf"), executable(&agent, mount));
                }
            }
        }
    }

    pub(super) fn monitoring(&mut self) {
        let monitoring = self.review.monitoring().clone();
        if let Some(words) = monitoring.alerts.command.filter(|words| !words.is_empty()) {
            self.report("alerts.command", command(&words, &self.config.mount.path));
        }
        let webhook = monitoring.alerts.webhook.as_ref();
        let archive = self.config.recordings.archive.as_ref();
        let errors = [
            archive.and_then(|archive| archive.access_key().err()),
            archive.and_then(|archive| archive.authorities().err()),
            monitoring.web.as_ref().and_then(|web| web.credentials().err()),
            webhook.and_then(|webhook| webhook.token().err()),
            webhook.and_then(|webhook| webhook.authorities().err()),
        ];
        for error in errors.into_iter().flatten() {
            self.report(error.key, Err(format!("{:?}: {}", error.path, error.problem)));
        }
    }
}

fn command(words: &[String], mount: &Path) -> Result<(), String> {
    let program = &words[0];
    let parts: Vec<&str> = program.split_whitespace().collect();
    let is_command_line = parts.len() > 1
        && match look_up(Path::new(program), mount) {
            Lookup::Found(_) => false,
            Lookup::Missing => words.len() == 1 || matches!(look_up(Path::new(parts[0]), mount), Lookup::Found(_)),
            Lookup::Unknown => parts[1..].iter().any(|part| part.starts_with('-')),
        };
    if !is_command_line {
        return executable(Path::new(program), mount);
    }
    let all: Vec<&str> = parts.into_iter().chain(words[1..].iter().map(String::as_str)).collect();
    Err(format!(
        "expected the program and each argument as separate strings, such as {all:?}; got the whole command line \
         {program:?} as one word, and no program has that name"
    ))
}

fn service(name: &str) -> Result<(), String> {
    let template = name.split_once('@').map(|(stem, _)| format!("{stem}@.service"));
    let names = [Some(name), template.as_deref()].into_iter().flatten();
    let mut files = names.flat_map(|name| SYSTEMD_DIRECTORIES.map(|directory| Path::new(directory).join(name)));
    let fault = match files.find_map(|file| fs::metadata(file).ok()) {
        None => "does not exist on this machine; `systemctl list-unit-files` shows the names",
        Some(found) if found.len() == 0 => "is masked; run `systemctl unmask` and leave it disabled",
        Some(_) if !Path::new("/run/systemd/system").exists() => "cannot be started, because systemd is not running",
        Some(_) => return Ok(()),
    };
    Err(format!(
        "expected an installed systemd service; got {name:?}, which {fault}"
    ))
}

fn compose_file(file: &Path, mount: &Path) -> Result<(), String> {
    let fault = match look_up(file, mount) {
        Lookup::Missing => "does not exist on this machine".to_owned(),
        Lookup::Found(found) if !found.is_file() => format!("is {}", kind(&found)),
        _ => return Ok(()),
    };
    Err(format!("expected a compose file; got {file:?}, which {fault}"))
}

fn compose_program() -> Result<(), String> {
    let found = find_program("docker").or_else(|| find_program("docker-compose"));
    let missing = "neither `docker` nor `docker-compose` is installed on this machine; install Docker with Compose";
    found.map(drop).ok_or_else(|| missing.to_owned())
}

/// The socket of the Docker engine that a compose unit uses. `None` if `DOCKER_HOST` names no Unix socket.
pub fn docker_socket(compose: &Compose) -> Option<PathBuf> {
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    match (&compose.docker_socket, host) {
        (Some(socket), _) => Some(socket.clone()),
        (None, Some(host)) => host.strip_prefix("unix://").map(PathBuf::from),
        (None, None) => Some("/var/run/docker.sock".into()),
    }
}

fn engine(compose: &Compose) -> Result<(), String> {
    let socket = docker_socket(compose).ok_or("expected unix://PATH in DOCKER_HOST; got another kind of address")?;
    if fs::metadata(&socket).is_ok_and(|found| found.file_type().is_socket()) {
        return Ok(());
    }
    Err(format!(
        "expected the Docker engine's socket at {socket:?}; got none, so start Docker or set docker_socket"
    ))
}
