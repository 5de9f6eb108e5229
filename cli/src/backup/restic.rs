//! Lists and downloads backups with restic. It never changes the repository.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fmt};

use anyhow::{Context, Result, ensure};
use holdfast_config::defaults::CONFIG_FILE;
use holdfast_daemon::backup::SETTINGS_FILE;
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, de};

use crate::local::Target;
use crate::output::say;
use crate::{escape, words};

#[derive(Deserialize)]
pub(super) struct Saved {
    pub(super) id: String,
    hostname: String,
    #[serde(deserialize_with = "rfc3339")]
    time: Timestamp,
}

fn rfc3339<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
    String::deserialize(from)?.parse().map_err(de::Error::custom)
}

impl fmt::Display for Saved {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = holdfast_daemon::events::time::local(self.time.as_second().unsigned_abs() * 1000);
        write!(
            out,
            "{:.8} of {} from {time}",
            self.id,
            escape::printable(&self.hostname)
        )
    }
}

#[derive(Deserialize)]
struct Stats {
    total_size: u64,
}

pub(super) struct Repository {
    settings: PathBuf,
}

impl Repository {
    /// A repository in the environment takes precedence over the backup job's settings.
    pub(super) fn of(target: &Target) -> Result<Self> {
        let mut settings = target
            .config
            .as_deref()
            .unwrap_or(Path::new(CONFIG_FILE))
            .with_file_name(SETTINGS_FILE);
        if env::var_os("RESTIC_REPOSITORY")
            .or(env::var_os("RESTIC_REPOSITORY_FILE"))
            .is_some()
        {
            settings = "/dev/null".into();
        }
        let settings = fs::canonicalize(&settings).with_context(|| {
            format!(
                "RESTIC_REPOSITORY is not set, and {} cannot be read (see docs/backup.md)",
                escape::path(&settings)
            )
        })?;
        Ok(Self { settings })
    }

    /// It takes no lock, because neither a dead node's lock nor a read-only repository may prevent a restore.
    fn restic(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let output = Command::new("/bin/sh")
            .args(["-c", r#"set -a; . "$1"; shift; exec restic "$@" --no-lock"#, "holdfast"])
            .arg(&self.settings)
            .args(arguments)
            .stderr(Stdio::inherit())
            .output()
            .context("starting restic")?;
        ensure!(
            output.status.success(),
            "`restic {}` failed ({}); see the message above",
            arguments[0],
            output.status
        );
        Ok(output.stdout)
    }

    /// Returns the complete backups of one cluster, oldest first. It is an error if there is none.
    pub(super) fn backups(&self, host: &str) -> Result<Vec<Saved>> {
        let listed = self.restic(&["snapshots", "--json", "--tag", "complete"])?;
        let mut backups: Vec<Saved> = serde_json::from_slice(&listed).context("reading restic's list of backups")?;
        backups.retain(|backup| backup.hostname == host);
        backups.sort_by_key(|backup| backup.time);
        ensure!(
            !backups.is_empty(),
            "the repository has no complete backup of the cluster {host:?}; if it had another name, give that with --host"
        );
        Ok(backups)
    }

    /// Returns the backup's root below `work`, a directory for this purpose alone. A finished download is reused.
    pub(super) fn download(&self, backup: &Saved, work: &Path) -> Result<PathBuf> {
        DirBuilder::new().recursive(true).mode(0o700).create(work)?;
        let meta = fs::symlink_metadata(work)?;
        ensure!(
            meta.is_dir() && meta.uid() == 0 && meta.mode() & 0o777 == 0o700,
            "other users have access to it; choose another --work-dir"
        );
        let (partial, finished) = (work.join("partial"), work.join(&backup.id));
        if finished.exists() {
            return Ok(finished);
        }
        for earlier in fs::read_dir(work)? {
            fs::remove_dir_all(earlier?.path())?;
        }
        let Stats { total_size } = serde_json::from_slice(&self.restic(&["stats", "--json", &backup.id])?)?;
        check_room(work, total_size).context("choose another --work-dir")?;
        say(&format!(
            "Downloading {} to {}.",
            words::bytes(total_size),
            escape::path(work)
        ))?;
        let target = partial.to_str().context("the path is not UTF-8")?;
        self.restic(&["restore", &backup.id, "--verify", "--target", target])?;
        let root = partial.join("backup");
        let opened = File::open(&root).context("it has no /backup, so the shipped job did not make it")?;
        // After a power failure, the final name must not lead to incomplete files.
        rustix::fs::syncfs(opened)?;
        fs::rename(root, &finished)?;
        Ok(finished)
    }
}

pub(super) fn check_room(directory: &Path, needed: u64) -> Result<()> {
    let space = rustix::fs::statvfs(directory)?;
    let free = space.f_bavail * space.f_frsize;
    ensure!(
        needed <= free,
        "{} is needed, but only {} is free",
        words::bytes(needed),
        words::bytes(free)
    );
    Ok(())
}
