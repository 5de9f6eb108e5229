//! `holdfast backup restore`: its arguments, and the choice of the backup.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::procedures::restore;
use crate::restic::{Backup, Listed, Repository, Standalone};
use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_cluster::procedure::Console as _;
use holdfast_system::escape::printable;

use holdfast_cluster::commands::screen::{Flags, Screen};
use holdfast_cluster::terminal::output::complain;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_recordings::commands::take_over::{self, Consent};

const WORK_DIR: &str = "/var/cache";

#[derive(Args, Default)]
pub struct Restore {
    /// An id from `holdfast backup list`, a kept backup's name, or `latest` [default: that of an unfinished restore, or else the latest]
    backup: Option<String>,
    /// Restore a backup of the cluster with this name [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    host: Option<String>,
    /// Restore into this empty directory instead, on a server that needs no cluster. The recordings come last
    #[arg(long, value_name = "DIR", conflicts_with_all = ["only", "delete_newer_recordings", "work_dir"])]
    to: Option<PathBuf>,
    /// The repository, as restic names it [default: $RESTIC_REPOSITORY, then that of /etc/holdfast/backup.env]
    #[arg(long, value_name = "REPOSITORY", requires = "password_file")]
    repository: Option<String>,
    /// The file with that repository's password
    #[arg(long, value_name = "FILE", requires = "repository")]
    password_file: Option<String>,
    /// Do not ask the archive which recordings were deleted since the backup. They may then come back
    #[arg(long)]
    without_archive: bool,
    /// Take the archive over from the cluster that this one replaces, without a question. --yes alone does not
    #[arg(long, conflicts_with_all = ["to", "without_archive"])]
    take_over_archive: bool,
    /// Restore only this file or directory, which is absolute or relative to the mount. It can be repeated
    #[arg(long, value_name = "PATH")]
    only: Vec<PathBuf>,
    /// Leave this file or directory as it is. It can be repeated
    #[arg(long, value_name = "PATH")]
    except: Vec<PathBuf>,
    /// Also set aside the recordings and voicemail that are newer than the backup
    #[arg(long)]
    delete_newer_recordings: bool,
    /// Download the backup and show the changes, but make none
    #[arg(long)]
    dry_run: bool,
    /// List every file that changes
    #[arg(long)]
    verbose: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// A local directory with room for the selected files
    #[arg(long, value_name = "DIR", default_value = WORK_DIR)]
    work_dir: PathBuf,
    #[command(flatten)]
    target: Target,
}

impl Restore {
    /// Returns the arguments that restore the latest backup of the cluster named `host`.
    pub(super) fn latest(host: String, without_archive: bool, target: Target) -> Self {
        Self {
            host: Some(host),
            without_archive,
            work_dir: WORK_DIR.into(),
            target,
            ..Self::default()
        }
    }

    pub(super) fn run(self) -> Result<()> {
        let repository = &match self.repository.as_ref().zip(self.password_file.as_ref()) {
            Some((location, file)) => Repository::at(location, file, &super::settings(&self.target))?,
            None if self.to.is_some() => {
                super::repository(&self.target).context("name the repository with --repository and --password-file")?
            }
            None => super::repository(&self.target)?,
        };
        let Some(to) = &self.to else {
            return self.restore_cluster(repository);
        };
        ensure!(
            rustix::process::geteuid().is_root(),
            "run this command as root, so that the files get their owners"
        );
        let restore = Standalone {
            repository,
            to: &std::path::absolute(to)?,
            except: &self.except,
            without_archive: self.without_archive,
            dry_run: self.dry_run,
            observer: &Screen::default(),
            say: &|line| Screen::default().say(line),
        };
        restore.run(|begun| {
            let hosts = repository
                .hosts()
                .context("the repository cannot be opened. Check its address and its password. Nothing was changed")?;
            ensure!(
                self.host.is_some() || hosts.len() < 2,
                "the repository has backups of several clusters, so name one with --host: {hosts:?}"
            );
            let host = self
                .host
                .as_ref()
                .or(hosts.first())
                .context("the repository has no complete backup")?;
            self.choose(
                repository.complete(host, 0)?,
                self.backup.as_deref().or(begun).unwrap_or("latest"),
                host,
            )
        })
    }

    /// Restores into the running cluster, as opposed to a directory given with `--to`.
    pub(super) fn restore_cluster(&self, repository: &Repository) -> Result<()> {
        let screen = Screen::default();
        let restore = restore::Restore {
            repository,
            without_archive: self.without_archive,
            backup: self.backup.as_deref(),
            host: self.host.as_deref(),
            choose: &|cluster, host, wanted| {
                let (host, own) = super::host_and_file_system(cluster, host);
                Ok((self.choose(repository.complete(&host, own)?, wanted, &host)?, host))
            },
            only: &self.only,
            except: &self.except,
            delete_newer_recordings: self.delete_newer_recordings,
            verbose: self.verbose,
            work_dir: &self.work_dir,
        };
        let flags = Flags {
            dry_run: self.dry_run,
            yes: self.yes,
        };
        restore.run(&screen.context(restore::NAME, &self.target, flags)?)?;
        if !self.dry_run {
            self.offer_archive()?;
        }
        Ok(())
    }

    /// Offers to take the archive over from a lost cluster. That has a confirmation of its own, because the rehearsal of
    /// a restore must leave the archive to the real cluster.
    fn offer_archive(&self) -> Result<()> {
        // The answers of a script are meant for the other questions.
        let consent = match (self.take_over_archive, !self.yes && question::is_at_terminal()) {
            (true, _) => Consent::Given,
            (false, true) => Consent::Ask,
            (false, false) => Consent::Withheld,
        };
        let offered = take_over::offer(&self.target, consent).context(
            "the files are restored, but the archive's owner cannot be checked or changed. If this cluster replaces \
             another, run `holdfast recordings take-over`",
        );
        match offered {
            // Nobody has asked for a takeover, and status reports an archive that this cluster cannot use.
            Err(error) if !self.take_over_archive => complain(&printable(&format!("Note: {error:#}"))),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        Ok(())
    }

    /// Picks a backup from `listed`, which is ordered oldest first. `wanted` is `latest`, the name of a kept backup, or
    /// the beginning of an id. If several file systems have backups under this host, `latest` is ambiguous, and the
    /// operator must choose.
    pub(super) fn choose(&self, mut listed: Vec<Listed>, wanted: &str, host: &str) -> Result<Backup> {
        if wanted == "latest" {
            if let Some(misdated) = listed.iter().rfind(|entry| entry.is_misdated()) {
                Screen::default().say(&format!("Note: the repository has the backup {}.", misdated.backup));
            }
            let newest: BTreeMap<_, _> = listed.iter().map(|entry| (entry.origin, entry)).collect();
            if newest.len() > 1 {
                let choices = format!(
                    "the repository has backups of several file systems named {host:?}. The latest of each is:\n{}\n",
                    super::describe(newest.values().copied())
                );
                ensure!(
                    !self.yes && question::is_at_terminal(),
                    "{choices}Repeat the command with the id of one. Nothing was changed"
                );
                let choose = |id: &str| self.choose(listed.clone(), id, host);
                return question::require(
                    &format!("Note: {choices}Which id do you want to restore?"),
                    "BACKUP",
                    choose,
                );
            }
        } else if listed.iter().any(|entry| entry.backup.kept_as() == Some(wanted)) {
            listed.retain(|entry| entry.backup.kept_as() == Some(wanted));
        } else {
            listed.retain(|entry| !wanted.is_empty() && entry.backup.id.starts_with(wanted));
            ensure!(
                listed.len() < 2,
                "several backups begin with {wanted:?}; give more of the id"
            );
        }
        listed.pop().map(|entry| entry.backup).with_context(|| {
            format!("{wanted:?} is not a complete backup of the cluster {host:?}; see `holdfast backup list`")
        })
    }
}
