//! `holdfast backup setup`: its arguments, the offer of a restore, and what the operator must keep.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use holdfast_cluster::procedure::{Context, Ended, Flags};
use holdfast_cluster::server::SETTINGS_FILE;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::backups::{State as _, UnsavedPassword};
use holdfast_health::status::view::Cluster;
use holdfast_system::escape;

use crate::install::PASSWORD_FILE;
use crate::procedures::backups::{Job, NAME, calendar, installed_interval_s};
use crate::restic::choice::host_and_file_system;
use crate::restic::{Origin, Repository};
use crate::restore::{Options, WORK_DIR};

/// The default interval between two backups.
const EVERY_S: u64 = 15 * 60;

/// Set up backups on all nodes, test each node, and make the first backup. Calls are not affected
///
/// The repository is created unless it exists. If it has only another cluster's backups, the command offers to restore one.
/// Credentials such as AWS_ACCESS_KEY_ID are taken from the environment. Repeat the command to change the settings.
#[derive(Args)]
#[command(after_help = "Example:\n  holdfast backup setup sftp:backup@backup.example.com:/srv/restic/pbx --every 15m")]
pub struct Setup {
    /// The repository, as restic names it. It should be at another site
    repository: String,
    /// The interval: 10m, 12m, 15m, 20m, 30m, 1h, 2h, 3h, 4h, 6h, 8h, 12h or 1d [default: as before, or 15m]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    every: Option<u64>,
    /// The file with the repository's password [default: restic's variables, this node's password, or a new one]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// In the offered restore, do not ask the archive which recordings were deleted since the backup
    #[arg(long)]
    without_archive: bool,
    /// Only check whether the setup can begin, and show its steps
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

fn parse_interval(text: &str) -> Result<u64, &'static str> {
    let seconds = humantime::parse_duration(text).ok().map(|interval| interval.as_secs());
    seconds
        .filter(|seconds| calendar(*seconds).is_some())
        .ok_or("expected 10m, 12m, 15m, 20m, 30m, 1h, 2h, 3h, 4h, 6h, 8h, 12h or 1d")
}

impl Setup {
    pub(super) fn run(self) -> Result<()> {
        let config = self.target.load_config()?;
        let every_s = self.every.or_else(installed_interval_s).unwrap_or(EVERY_S);
        let mut job = Job::new(&config, &self.repository, self.password_file.as_deref(), every_s)?;
        // Without --every the interval stays, and so does a limit that `holdfast backup expect` has set.
        job.keeps_limit = self.every.is_none();
        say("Looking for backups in the repository. This takes up to a minute if it does not answer.")?;
        // An error is ignored here. If the repository cannot be opened, the procedure creates it or reports why it
        // cannot.
        if let Ok(repository) = job.existing() {
            self.offer_restore(&repository)?;
        }
        let flags = Flags {
            dry_run: self.dry_run,
            yes: false,
        };
        if job.run(&Context::of(&self.target, flags)?.undo_on_interrupt(NAME))? == Ended::Unchanged {
            return Ok(());
        }
        let [settings, password] =
            [SETTINGS_FILE, PASSWORD_FILE].map(|name| escape::path(config.file.with_file_name(name)));
        say(&format!(
            "\nKeep these outside the cluster, and outside this site:\n  \
             {password}, without which nobody can read the backups\n  \
             {settings}, and any key that the repository or the archive needs\n  \
             the Holdfast package, and the PBX's software in its present version\n\
             If the site is lost, run `holdfast backup restore --to DIR` on any server; see docs/backup.md."
        ))?;
        // A script's input is not meant for this question.
        let is_unsaved = UnsavedPassword::of(&Cluster::of(&self.target.status()?).orders).0;
        if is_unsaved && !(question::is_at_terminal() && super::password::ask(&self.target)?) {
            say(
                "The setup is unfinished until you give your copy of the password to `holdfast backup confirm-password`.",
            )?;
        }
        Ok(())
    }

    /// If the repository has no backup of this file system, offers to restore the latest one of each other cluster in
    /// it.
    fn offer_restore(&self, repository: &Repository) -> Result<()> {
        let cluster = self.target.status()?;
        let mut latest = Vec::new();
        for host in repository.hosts()? {
            // A file system is identified by its creation time. The value is 0 for the host of another cluster.
            let (host, file_system) = host_and_file_system(&cluster, Some(host));
            let mut listed = repository.complete(&host, file_system)?;
            if listed.iter().any(|entry| entry.origin == Origin::Own) {
                return Ok(());
            }
            if let Some(newest) = listed.pop() {
                latest.push((host, newest.backup));
            }
        }
        for (host, backup) in latest {
            say(&format!(
                "The repository has backups of another cluster, which this one never removes. The latest is {backup}."
            ))?;
            if !self.dry_run && question::confirm("Restore it into this cluster first?")? {
                let options = Options {
                    host: Some(host),
                    without_archive: self.without_archive,
                    work_dir: WORK_DIR.into(),
                    target: self.target.clone(),
                    ..Options::default()
                };
                return super::restore::restore_cluster(&options, repository);
            }
        }
        Ok(())
    }
}
