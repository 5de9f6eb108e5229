//! Runs restic with the backup job's settings.

use std::collections::{BTreeSet, HashMap};
use std::env;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_cluster::server::ANSWER_WITHIN;
use holdfast_system::processes::Process;
use holdfast_system::program::{self, Ended, Output};
use holdfast_system::{Limit, Program, escape};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::SNAPSHOT;
use super::origin::{Backup, COMPLETE, INCOMPLETE, Listed, classify, is_since, now, rfc3339, sort};

/// The variables with which restic can be told where the repository is.
const LOCATIONS: [&str; 2] = ["RESTIC_REPOSITORY", "RESTIC_REPOSITORY_FILE"];
/// The longest time for which restic may be idle. restic itself gives up on a repository that does not answer after 15
/// minutes, with a better message.
const PROGRESS_WITHIN: Duration = Duration::from_secs(20 * 60);
/// Captures restic's output. The limit leaves room for the list of all backups, which takes about 1 KiB for each.
pub(super) const ANSWER: Output = Output::Returned(256 << 20);

/// The error for a run of restic that did not exit with 0.
#[derive(Debug, thiserror::Error)]
#[error("`{command}` failed ({status}); see its message")]
pub(crate) struct Failed {
    command: String,
    status: ExitStatus,
}

impl Failed {
    /// The exit code as a shell would report it.
    pub(crate) fn code(&self) -> u8 {
        let code = self.status.code().or(self.status.signal().map(|number| 128 + number));
        code.and_then(|code| code.try_into().ok()).unwrap_or(1)
    }
}

/// A file or directory in a backup, as `restic ls --json` prints it on each line but the first.
#[derive(Deserialize)]
pub(super) struct Entry {
    pub(super) path: String,
    #[serde(default)]
    pub(super) size: u64,
    #[serde(default)]
    pub(super) uid: u32,
    #[serde(default)]
    pub(super) gid: u32,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(deserialize_with = "rfc3339")]
    pub(super) ctime: Timestamp,
}

/// A restic repository, given by the environment variables with which restic is run.
pub struct Repository {
    environment: HashMap<OsString, OsString>,
}

/// Returns true for the variables that select a repository and its password.
pub(crate) fn names_repository(name: &str) -> bool {
    name.starts_with("RESTIC_REPOSITORY") || name.starts_with("RESTIC_PASSWORD")
}

/// Escapes the text, so that restic's pattern matches exactly this text.
pub(super) fn literal(text: &str) -> String {
    text.chars()
        .flat_map(|c| ["*?[\\".contains(c).then_some('\\'), Some(c)])
        .flatten()
        .collect()
}

/// Has a shell source the file with the job's settings, and returns the resulting environment.
fn read_settings(file: &Path) -> Result<HashMap<OsString, OsString>> {
    let output = Program::new("/bin/sh", Limit::Total(ANSWER_WITHIN))
        .args(["-c", r#"set -a; . "$1" >&2; exec env -0"#, "holdfast"])
        .arg(std::fs::canonicalize(file)?)
        .interactive()
        .capture()?
        .success()?;
    let pair = |variable: &[u8]| {
        let (name, value) = variable.split_at(variable.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name).into(), OsStr::from_bytes(&value[1..]).into()))
    };
    Ok(output.split(|byte| *byte == 0).filter_map(pair).collect())
}

impl Repository {
    /// The directory in which the backup job keeps restic's cache.
    pub(crate) const CACHE: &str = "/var/cache/holdfast-backup";

    /// Opens the repository that the environment names, or otherwise the one in the file with the job's settings.
    pub fn open(settings: &Path) -> Result<Self> {
        let has_location = |repository: &Self| LOCATIONS.iter().any(|name| !repository.words(name).is_empty());
        let mut repository = Self {
            environment: env::vars_os().collect(),
        };
        let shown = escape::path(settings);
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

    /// Opens the repository that the operator has named. The file, if it exists, supplies the variables that the
    /// environment lacks, such as the credentials.
    pub fn at(location: &str, password_file: &str, settings: &Path) -> Result<Self> {
        let read = settings.exists().then(|| read_settings(settings)).transpose();
        let mut environment = read
            .with_context(|| format!("reading {}", escape::path(settings)))?
            .unwrap_or_default();
        environment.extend(env::vars_os());
        environment.retain(|name, _| !names_repository(&name.to_string_lossy()));
        environment.insert("RESTIC_REPOSITORY".into(), location.into());
        environment.insert("RESTIC_PASSWORD_FILE".into(), password_file.into());
        Ok(Self { environment })
    }

    /// Returns true if this is the repository of the timer's job, whose settings are in the file `settings`. The status
    /// reports only about that repository. If the file cannot be read, this returns true.
    pub(super) fn is_configured_in(&self, settings: &Path) -> bool {
        // A shell may get another value from the file than systemd does, which takes a `$` literally, and a drop-in may
        // set the variable. So a process of the job's service counts too, and so does a literal match.
        let literal = self
            .setting(LOCATIONS[0])
            .map(|location| format!("{}={location}", LOCATIONS[0]));
        let text = holdfast_config::text::read(settings).unwrap_or_default();
        Process::with_id("self").cgroups().contains("holdfast-backup.service")
            || text.lines().any(|line| Some(line) == literal.as_deref())
            || read_settings(settings).ok().is_none_or(|theirs| {
                LOCATIONS
                    .map(OsStr::new)
                    .iter()
                    .all(|name| theirs.get(*name) == self.environment.get(*name))
            })
    }

    /// Returns the id that restic gave the repository when it created it.
    pub(super) fn id(&self) -> Result<String> {
        let config: serde_json::Value = self.query(&mut self.reader(&["cat", "config"]))?;
        Ok(config["id"].as_str().context("restic has printed no id")?.to_owned())
    }

    /// Returns the names of the repository's files of one kind, such as `locks`.
    pub(super) fn list(&self, kind: &str) -> Result<BTreeSet<String>> {
        let output = Self::output_or_error(self.reader(&["list", kind, "--quiet"]).output_to(ANSWER).capture())?;
        Ok(String::from_utf8_lossy(&output).lines().map(str::to_owned).collect())
    }

    /// Returns true if the record of a backup is damaged. restic leaves such a backup out of its lists, with only
    /// a warning.
    pub(super) fn has_unreadable_backup(&self) -> Result<bool> {
        let mut missing = self.list("snapshots")?;
        for backup in self.query::<Vec<Backup>>(&mut self.reader(&["snapshots"]))? {
            missing.remove(&backup.id);
        }
        // A backup that was removed between the two commands is not damaged, so the list is read again.
        Ok(!missing.is_empty() && !missing.is_disjoint(&self.list("snapshots")?))
    }

    /// Returns the names of the clusters that have complete backups.
    pub fn hosts(&self) -> Result<BTreeSet<String>> {
        let backups: Vec<Backup> = self.query(&mut self.reader(&["snapshots", "--tag", COMPLETE]))?;
        Ok(backups.into_iter().map(|backup| backup.hostname).collect())
    }

    /// Fails if restic cannot be started.
    pub fn check_program(&self) -> Result<()> {
        self.finish(self.restic(&["version"]).output_to(Output::Discarded))
    }

    pub(crate) fn setting(&self, name: &str) -> Option<String> {
        Some(self.environment.get(OsStr::new(name))?.to_string_lossy().into_owned())
    }

    /// Returns the words of a setting, split at white space.
    pub(super) fn words(&self, name: &str) -> Vec<String> {
        self.setting(name)
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    /// Prepares a run of restic that writes to this process's own output.
    pub(super) fn restic(&self, arguments: &[&str]) -> Program {
        let mut program = Program::new("restic", Limit::Idle(PROGRESS_WITHIN));
        program.named(format!("restic {}", arguments[0])).args(arguments);
        // restic runs interactively, because it may ask for a password, and removes its lock when it is interrupted.
        program.env_clear().envs(&self.environment).interactive();
        // A service has no home directory, and restic 0.19 fails without a place for its cache.
        if ["RESTIC_CACHE_DIR", "XDG_CACHE_HOME", "HOME"]
            .iter()
            .all(|name| self.words(name).is_empty())
        {
            program.env("RESTIC_CACHE_DIR", Self::CACHE);
        }
        program.output_to(Output::Inherited);
        program
    }

    /// Like `restic`, but without a lock in the repository. Neither a dead node's lock nor a read-only repository may
    /// prevent a restore.
    pub(super) fn reader(&self, arguments: &[&str]) -> Program {
        self.restic(&[arguments, &["--no-lock"]].concat())
    }

    /// Returns the output of a successful run, and otherwise an error for the operator.
    fn output_or_error(ended: program::Result<Ended>) -> Result<Vec<u8>> {
        ended.and_then(Ended::success).map_err(|error| match error {
            program::Error::Start { cause, .. } if cause.kind() == ErrorKind::NotFound => {
                anyhow!("restic is not installed; run: apt install restic")
            }
            program::Error::Failed { name, status, .. } => Failed { command: name, status }.into(),
            error => error.into(),
        })
    }

    /// Runs restic to its end.
    pub(super) fn finish(&self, program: &mut Program) -> Result<()> {
        Self::output_or_error(program.capture()).map(drop)
    }

    /// Runs restic with `--json`, and parses the first value that it prints. No output and `null` give the default.
    pub(super) fn query<T: DeserializeOwned + Default>(&self, program: &mut Program) -> Result<T> {
        let output = Self::output_or_error(program.arg("--json").output_to(ANSWER).capture())?;
        let first = serde_json::Deserializer::from_slice(&output)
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
        let mut is_first = true;
        let mut read = Ok(());
        let mut program = self.reader(&["ls", "--json", &backup.id]);
        let ended = program.args(directory).output_to(ANSWER).capture_lines(|line| {
            if !std::mem::take(&mut is_first) && read.is_ok() {
                read = serde_json::from_slice(line).map(&mut each);
            }
        });
        Self::output_or_error(ended)?;
        read.context("reading restic's list of files")
    }

    /// Returns the backups that Holdfast's job has made under this host name, complete or not.
    pub(super) fn all(&self, host: &str) -> Result<Vec<Backup>> {
        let mut backups: Vec<Backup> =
            self.query(&mut self.reader(&["snapshots", "--tag", COMPLETE, "--tag", INCOMPLETE]))?;
        backups.retain(|backup| backup.hostname == host);
        // An append-only repository also lists the records that the job has replaced by changing their tags.
        let withdrawn = BTreeSet::from_iter(
            backups
                .iter()
                .filter(|backup| backup.has(INCOMPLETE) || backup.has(&backup.tree_tag()))
                .filter_map(|backup| backup.original.clone()),
        );
        for backup in &mut backups {
            backup.is_withdrawn = withdrawn.contains(&backup.id);
        }
        Ok(backups)
    }

    /// Like `all`, but oldest first and with the file system of each. `own` is the creation time of the caller's.
    pub(crate) fn classified(&self, host: &str, own: u64) -> Result<Vec<Listed>> {
        // The change time of a backup's top directory shows whether the file system `own` existed by then.
        let has_newer_files = |backup: &Backup| {
            let mut is_newer = false;
            let note = |entry: Entry| is_newer |= entry.path == format!("/{SNAPSHOT}") && is_since(entry.ctime, own);
            // A damaged backup must not hide the others.
            self.walk(backup, Some("/"), note).is_ok() && is_newer
        };
        Ok(sort(classify(self.all(host)?, own, has_newer_files), own, now()))
    }

    /// Returns the backups of the same file system that were made after this one, oldest first.
    pub(super) fn later_than(&self, backup: &Backup) -> Result<Vec<Backup>> {
        let listed = self
            .classified(&backup.hostname, 0)?
            .into_iter()
            .map(|listed| listed.backup);
        let later = listed.skip_while(|other| other.id != backup.id).skip(1);
        Ok(later
            .filter(|other| backup.file_system().is_none_or(|own| other.file_system() == Some(own)))
            .collect())
    }

    /// Returns the complete backups of one host, oldest first. It is an error if there is none.
    pub fn complete(&self, host: &str, own: u64) -> Result<Vec<Listed>> {
        let mut listed = self.classified(host, own)?;
        listed.retain(|listed| listed.backup.is_complete());
        ensure!(
            !listed.is_empty(),
            "the repository has no complete backup of the cluster {host:?}; if it had another name, give that with --host"
        );
        Ok(listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the `RESTIC_CACHE_DIR` that restic gets from these settings. A shell stands in for restic.
    fn cache_directory(settings: &[(&str, &str)]) -> String {
        let programs = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/bin/sh", programs.path().join("restic")).unwrap();
        let mut environment = HashMap::new();
        environment.insert(OsString::from("PATH"), OsString::from(programs.path()));
        for (name, value) in settings {
            environment.insert(name.into(), value.into());
        }
        let mut restic = Repository { environment }.restic(&["-c", r#"printf %s "$RESTIC_CACHE_DIR""#]);
        restic.output_to(ANSWER).output().unwrap()
    }

    #[test]
    fn restic_gets_a_cache_directory_only_if_it_has_no_place_for_one() {
        assert_eq!(cache_directory(&[]), Repository::CACHE);
        assert_eq!(cache_directory(&[("HOME", "")]), Repository::CACHE);
        assert_eq!(cache_directory(&[("RESTIC_CACHE_DIR", "/own")]), "/own");
        assert_eq!(cache_directory(&[("HOME", "/root")]), "");
        assert_eq!(cache_directory(&[("XDG_CACHE_HOME", "/cache")]), "");
    }
}
