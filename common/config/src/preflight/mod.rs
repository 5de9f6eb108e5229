//! Checks that this machine has the programs, services and files that a unit needs. `config validate`, `doctor` and
//! vip-agent share these checks. They start no program and never look below the mount point.

pub mod files;
mod systemd;

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::{Compose, Unit, UnitControl, Vip};

use self::files::{Lookup, executable, find_program, kind, look_up};

/// The programs whose first argument is a script, without their version numbers.
const INTERPRETERS: [&str; 8] = ["sh", "bash", "dash", "perl", "python", "ruby", "php", "node"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The key within its section, such as `start`.
    pub key: &'static str,
    pub message: String,
    /// True if the message quotes a command's arguments. Only users who may read the configuration may then see it.
    pub quotes_arguments: bool,
    /// True if only a file is missing that a standby copies from the active node.
    pub awaits_copy: bool,
}

#[derive(Debug, Default)]
pub struct Checked {
    pub faults: Vec<Fault>,
    programs: Vec<PathBuf>,
    /// The programs and environment files of a service that does not run as root.
    unprivileged: Vec<PathBuf>,
    environment_files: Vec<PathBuf>,
    /// The units' binds. Paths below them count as replicated, although a standby has its local files there.
    binds: Vec<PathBuf>,
}

impl Checked {
    /// Returns a value that changes when a program, script or service file is replaced.
    pub fn stamp(&self, mount: &Path) -> String {
        let replicated = &self.replicated(mount);
        let stamp = |path: &PathBuf| match look_up(path, replicated) {
            Lookup::Found(found) => format!("{}:{}.{} ", found.size(), found.mtime(), found.mtime_nsec()),
            Lookup::Missing | Lookup::Unknown => "- ".to_owned(),
        };
        self.programs.iter().map(stamp).collect()
    }

    /// Returns the programs and scripts that root runs, and the files that decide how it runs them.
    pub fn trusted_files(&self) -> impl Iterator<Item = &PathBuf> {
        let all = self.programs.iter().chain(&self.environment_files);
        all.filter(|it| !self.unprivileged.contains(it))
    }

    fn replicated(&self, mount: &Path) -> Vec<PathBuf> {
        [&[mount.to_owned()], &self.binds[..]].concat()
    }

    fn note(&mut self, key: &'static str, outcome: Result<(), String>) {
        self.faults.extend(outcome.err().map(|message| Fault {
            key,
            message,
            quotes_arguments: false,
            awaits_copy: false,
        }));
    }

    pub fn command(&mut self, key: &'static str, words: &[String], mount: &Path) {
        let Some(program) = words.first().map(Path::new) else {
            return;
        };
        let replicated = &self.replicated(mount);
        if let Err(message) = is_split(words, replicated) {
            return self.faults.push(Fault {
                key,
                message,
                quotes_arguments: true,
                awaits_copy: false,
            });
        }
        self.note(key, executable(program, replicated));
        self.programs.push(program.to_owned());
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        if INTERPRETERS.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'))
            && let Some(script) = words.get(1).map(Path::new).filter(|script| script.is_absolute())
        {
            self.note(key, regular_file("a script", script, replicated));
            self.programs.push(script.to_owned());
        }
    }
}

/// Checks `unit`, whose files may be in the `binds` of any unit in `all`.
pub fn unit(unit: &Unit, all: &[Unit], mount: &Path) -> Checked {
    let mut checked = Checked {
        binds: all.iter().flat_map(|unit| unit.binds.clone()).collect(),
        ..Checked::default()
    };
    let replicated = &checked.replicated(mount);
    for (key, words) in unit.commands() {
        checked.command(key, words, mount);
    }
    for directory in &unit.binds {
        checked.note("binds", files::can_be_bound(directory, mount));
    }
    match &unit.control {
        UnitControl::Command { .. } => {}
        UnitControl::Systemd { unit } => systemd::check(unit, mount, &mut checked),
        UnitControl::Compose(compose) => {
            checked.note("compose", regular_file("a compose file", &compose.file, replicated));
            if matches!(look_up(&compose.file, replicated), Lookup::Found(_)) {
                checked.note("compose", compose.check_aliases());
            }
            checked.note("compose", compose_program());
            let key = compose.docker_socket.as_ref().map_or("compose", |_| "docker_socket");
            checked.note(key, engine(compose));
            checked.programs.push(compose.file.clone());
        }
        UnitControl::Ocf(ocf) => {
            let root = std::env::var_os("OCF_ROOT").filter(|root| !root.is_empty());
            let root = root.map_or_else(|| "/usr/lib/ocf".into(), PathBuf::from);
            let agent = root.join("resource.d").join(&ocf.provider).join(&ocf.agent);
            checked.note("ocf", executable(&agent, replicated));
            checked.programs.push(agent);
        }
    }
    checked
}

pub fn vip(vip: &Vip, mount: &Path) -> Checked {
    let mut checked = Checked::default();
    checked.command("acquire", &vip.commands.acquire, mount);
    checked.command("check", &vip.commands.check, mount);
    checked.command("release", &vip.commands.release, mount);
    for target in &vip.reach {
        if let crate::ReachTarget::Command(words) = target {
            checked.command("reach", words, mount);
        }
    }
    checked
}

fn is_split(words: &[String], replicated: &[PathBuf]) -> Result<(), String> {
    let program = &words[0];
    let parts: Vec<&str> = program.split_whitespace().collect();
    let is_command_line = parts.len() > 1
        && match look_up(Path::new(program), replicated) {
            Lookup::Found(_) => false,
            Lookup::Missing => words.len() == 1 || matches!(look_up(Path::new(parts[0]), replicated), Lookup::Found(_)),
            Lookup::Unknown => parts[1..].iter().any(|part| part.starts_with('-')),
        };
    if !is_command_line {
        return Ok(());
    }
    let all: Vec<&str> = parts.into_iter().chain(words[1..].iter().map(String::as_str)).collect();
    Err(format!(
        "expected the program and each argument as separate strings, such as {all:?}; got the whole command line \
         {program:?} as one word, and no program has that name"
    ))
}

fn regular_file(what: &str, file: &Path, replicated: &[PathBuf]) -> Result<(), String> {
    let fault = match look_up(file, replicated) {
        Lookup::Missing => "does not exist on this machine".to_owned(),
        Lookup::Found(found) if !found.is_file() => format!("is {}", kind(&found)),
        _ => return Ok(()),
    };
    Err(format!("expected {what}; got {file:?}, which {fault}"))
}

fn compose_program() -> Result<(), String> {
    let found = find_program("docker").or_else(|| find_program("docker-compose"));
    let missing = "neither `docker` nor `docker-compose` is installed on this machine; install Docker with Compose";
    found.map(drop).ok_or_else(|| missing.to_owned())
}

/// Returns the socket of the Docker engine that a compose unit uses, or `None` if `DOCKER_HOST` names no Unix socket.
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
