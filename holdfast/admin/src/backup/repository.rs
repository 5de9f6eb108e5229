//! Runs restic with the backup job's settings.

use std::collections::{BTreeSet, HashMap};
use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::SNAPSHOT;
use super::origin::{Backup, COMPLETE, INCOMPLETE, Listed, classify, is_since, rfc3339};
use crate::escape;

const LOCATIONS: [&str; 2] = ["RESTIC_REPOSITORY", "RESTIC_REPOSITORY_FILE"];

#[derive(Debug, thiserror::Error)]
#[error("`restic {command}` failed ({status}); see its message")]
pub struct Failed {
    command: String,
    status: ExitStatus,
}

impl Failed {
    /// The exit code as a shell would report it.
    pub fn code(&self) -> u8 {
        let code = self.status.code().or(self.status.signal().map(|number| 128 + number));
        code.and_then(|code| code.try_into().ok()).unwrap_or(1)
    }
}

/// One line of `restic ls --json`, other than the first.
#[derive(Deserialize)]
pub(super) struct Entry {
    pub(super) path: String,
    #[serde(default)]
    pub(super) size: u64,
    #[serde(default)]
    pub(super) uid: u32,
    #[serde(default)]
    pub(super) gid: u32,
    /// As Go's `FileMode` has it.
    #[serde(default)]
    pub(super) mode: u32,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(deserialize_with = "rfc3339")]
    pub(super) ctime: Timestamp,
}

pub struct Repository {
    environment: HashMap<OsString, OsString>,
}

/// Returns the environment after a shell has read the file.
fn read_settings(file: &Path) -> Result<HashMap<OsString, OsString>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"set -a; . "$1" >&2; exec env -0"#, "holdfast"]);
    let output = shell
        .arg(std::fs::canonicalize(file)?)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "the shell failed ({})", output.status);
    let pair = |variable: &[u8]| {
        let (name, value) = variable.split_at(variable.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name).into(), OsStr::from_bytes(&value[1..]).into()))
    };
    Ok(output.stdout.split(|byte| *byte == 0).filter_map(pair).collect())
}

impl Repository {
    /// A repository in the environment takes precedence over the file with the job's settings.
    pub fn open(settings: &Path) -> Result<Self> {
        let has_location = |it: &Self| LOCATIONS.iter().any(|name| !it.words(name).is_empty());
        let (mut repository, shown) = (
            Self {
                environment: env::vars_os().collect(),
            },
            escape::path(settings),
        );
        if !has_location(&repository) {
            let unreadable =
                || format!("RESTIC_REPOSITORY is not set, and {shown} cannot be read (see docs/backup.md)");
            repository.environment = read_settings(settings).with_context(unreadable)?;
        }
        ensure!(has_location(&repository), "RESTIC_REPOSITORY is not set; see {shown}");
        Ok(repository)
    }

    /// Like `open`, with these settings in place of a file.
    pub fn with_settings(text: &str) -> Result<Self> {
        let mut file = tempfile::NamedTempFile::new().context("creating a temporary file")?;
        std::io::Write::write_all(&mut file, text.as_bytes())?;
        Ok(Self {
            environment: read_settings(file.path())?,
        })
    }

    /// Returns the names of the clusters that have complete backups.
    pub fn hosts(&self) -> Result<BTreeSet<String>> {
        let backups: Vec<Backup> = self.query(&mut self.reader(&["snapshots", "--tag", COMPLETE]))?;
        Ok(backups.into_iter().map(|backup| backup.hostname).collect())
    }

    /// Fails if restic cannot be started.
    pub fn check_program(&self) -> Result<()> {
        self.finish(self.restic(&["version"]).stdout(Stdio::null()))
    }

    pub(crate) fn setting(&self, name: &str) -> Option<String> {
        Some(self.environment.get(OsStr::new(name))?.to_string_lossy().into_owned())
    }

    /// Splits a setting at white space.
    pub(super) fn words(&self, name: &str) -> Vec<String> {
        self.setting(name)
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn restic(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("restic");
        command
            .args(arguments)
            .env_clear()
            .envs(&self.environment)
            .stderr(Stdio::inherit());
        // If this process is killed, restic must end too. SIGINT lets it remove its lock.
        // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::INT))?)) };
        command
    }

    /// A reader takes no lock, because neither a dead node's lock nor a read-only repository may prevent a restore.
    pub(super) fn reader(&self, arguments: &[&str]) -> Command {
        self.restic(&[arguments, &["--no-lock"]].concat())
    }

    fn start(command: &mut Command) -> Result<std::process::Child> {
        command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => anyhow!("restic is not installed; run: apt install restic"),
            _ => anyhow!(error).context("starting restic"),
        })
    }

    fn judge(command: &Command, status: ExitStatus) -> Result<()> {
        let command = command.get_args().next().unwrap_or_default().display().to_string();
        ensure!(status.success(), Failed { command, status });
        Ok(())
    }

    pub(super) fn finish(&self, command: &mut Command) -> Result<()> {
        let status = Self::start(command)?.wait()?;
        Self::judge(command, status)
    }

    /// An empty answer and `null` give the default.
    pub(super) fn query<T: DeserializeOwned + Default>(&self, command: &mut Command) -> Result<T> {
        let output = Self::start(command.arg("--json").stdout(Stdio::piped()))?.wait_with_output()?;
        Self::judge(command, output.status)?;
        let first = serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter::<Option<T>>()
            .next();
        Ok(first
            .transpose()
            .context("reading restic's answer")?
            .flatten()
            .unwrap_or_default())
    }

    /// Calls `each` for the entries of a backup, or only for those directly in `directory`.
    pub(super) fn walk(&self, backup: &Backup, directory: Option<&str>, mut each: impl FnMut(Entry)) -> Result<()> {
        let mut command = self.reader(&["ls", "--json", &backup.id]);
        let mut child = Self::start(command.args(directory).stdout(Stdio::piped()))?;
        let mut lines = child
            .stdout
            .take()
            .into_iter()
            .flat_map(|out| BufReader::new(out).lines())
            .skip(1);
        let read = lines.try_for_each(|line| anyhow::Ok(serde_json::from_str(&line?)?).map(&mut each));
        drop(lines);
        let status = child.wait()?;
        read.context("reading restic's list of files")?;
        Self::judge(&command, status)
    }

    /// Returns the backups that the shipped job has made under this host name, complete or not.
    pub(super) fn all(&self, host: &str) -> Result<Vec<Backup>> {
        let mut backups: Vec<Backup> =
            self.query(&mut self.reader(&["snapshots", "--tag", COMPLETE, "--tag", INCOMPLETE]))?;
        backups.retain(|backup| backup.hostname == host);
        Ok(backups)
    }

    /// Like `all`, oldest first and with their origins. `own` is the creation time of the caller's file system.
    pub(super) fn classified(&self, host: &str, own: u64) -> Result<Vec<Listed>> {
        let has_newer_files = |backup: &Backup| {
            let mut is_newer = false;
            let note = |entry: Entry| is_newer |= entry.path == format!("/{SNAPSHOT}") && is_since(entry.ctime, own);
            // A damaged backup must not hide the others.
            self.walk(backup, Some("/"), note).is_ok() && is_newer
        };
        Ok(classify(self.all(host)?, own, has_newer_files))
    }

    /// Returns the complete backups of one host, oldest first. It is an error if there is none.
    pub fn complete(&self, host: &str, own: u64) -> Result<Vec<Listed>> {
        let mut listed = self.classified(host, own)?;
        listed.retain(|it| it.backup.is_complete());
        ensure!(
            !listed.is_empty(),
            "the repository has no complete backup of the cluster {host:?}; if it had another name, give that with --host"
        );
        Ok(listed)
    }
}
