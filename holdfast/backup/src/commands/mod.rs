//! `holdfast backup`: the commands that set up, make, check, list and restore backups with restic.
//!
//! In restic, each backup has a *host*, for which Holdfast uses the cluster's name. A file system is identified by its
//! creation time, which tells this cluster's backups from those of another one with the same name.

mod discard;
mod get;
mod password;
mod restore;
mod run;
mod setup;
pub mod snapshot;

use std::process::ExitCode;

use clap::Subcommand;
use holdfast_cluster::client;
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::words;
use holdfast_proto::snapshot::FinishedCommand;
use holdfast_proto::snapshot::record_request::Fact;

use crate::restic::choice::{describe, host_and_file_system};
use crate::restic::{self, Housekeeping, Listed, Repository, check_releasable, settings_file};

#[derive(Subcommand)]
pub enum Backup {
    Setup(setup::Setup),
    /// Show that you have a copy of the password that `backup setup` has generated
    ///
    /// It reads the password from standard input. If that is right, the problem backup-password-unsaved ends.
    #[command(after_help = "Example:\n  holdfast backup confirm-password")]
    ConfirmPassword(Target),
    /// Make a backup on this node now, check the repository if that is due, and remove the expired backups. Calls are not affected
    ///
    /// It waits while another node makes one. Only backups of this file system are removed, and none of the last two
    /// days. It exits with 0 only if it has found the new backup in the repository, and no check or removal has failed.
    /// A failure gives restic's exit code, 125 if the snapshot has failed, or 1.
    #[command(after_help = "Examples:\n  holdfast backup run\n  holdfast backup run --keep before-upgrade")]
    Run(run::Run),
    /// Back up the snapshot in which this command runs. `holdfast backup run` does this
    #[command(hide = true, after_help = "Example:\n  holdfast backup save")]
    Save(run::Save),
    /// Check the repository now, as the job does once a day. Calls and backups are not affected
    ///
    /// It checks the structure and reads the next share of the data, or the share that has failed. If it passes, the
    /// problem from an earlier check ends. It waits while another node checks or prunes.
    #[command(after_help = "Example:\n  holdfast backup check --read-all")]
    Check {
        /// Download and verify all data
        #[arg(long)]
        read_all: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Let a backup that was made with --keep expire like the others
    #[command(after_help = "Example:\n  holdfast backup release before-upgrade")]
    Release {
        /// The name that was given to --keep
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Show this cluster's complete backups, oldest first
    #[command(after_help = "Example:\n  holdfast backup list")]
    List {
        /// Show the backups of the cluster with this name instead
        #[arg(long, value_name = "CLUSTER")]
        host: Option<String>,
        /// Print a JSON array instead of text
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Restore a backup into the cluster, and keep what is newer. This interrupts all calls
    ///
    /// Run it on the active node. It downloads the backup, shows what will change and asks. It then stops the PBX,
    /// restores the files, and starts the PBX unless that was stopped before.
    ///
    /// Newer recordings and voicemail stay in place. Every other file that must go is moved to .holdfast-before-restore in
    /// the mount, until `holdfast backup discard`.
    ///
    /// No node starts the PBX until the restore is complete. Once confirmed, it goes on without its terminal. If
    /// another node becomes active, that node completes it.
    #[command(
        after_help = "Examples:\n  holdfast backup restore --dry-run\n  holdfast backup restore 4f2a91c0\n  holdfast backup restore --only postgresql\n  holdfast backup restore --to /var/lib/portsip --repository /mnt/pbx --password-file /root/password"
    )]
    Restore(crate::restore::Options),
    Get(get::Get),
    /// Delete the files that restores have set aside. This cannot be undone
    ///
    /// Run it on the active node. It shows what there is, and asks.
    #[command(after_help = "Example:\n  holdfast backup discard")]
    Discard(discard::Discard),
    /// Set how old the last backup may be before health degrades. `backup setup` chooses four intervals, from 1h to 36h
    #[command(after_help = "Examples:\n  holdfast backup expect 8d\n  holdfast backup expect never")]
    Expect {
        /// A duration, or `never` if this cluster makes no backups any more. It applies to all nodes
        #[arg(value_name = "AGE", value_parser = parse_age)]
        max_age_s: u64,
        #[command(flatten)]
        target: Target,
    },
    /// Tell the daemon that the backup job has started or failed. The shipped job does this
    #[command(hide = true, after_help = "Example:\n  holdfast backup report")]
    Report {
        /// The job cannot start on this node
        #[arg(long, value_name = "REASON", conflicts_with = "failed")]
        cannot_start: Option<String>,
        /// A step of the job has failed
        #[arg(long, value_name = "REASON")]
        failed: Option<String>,
        #[command(flatten)]
        target: Target,
    },
}

fn parse_age(text: &str) -> std::result::Result<u64, &'static str> {
    match humantime::parse_duration(text).map(|age| age.as_secs()) {
        Ok(seconds @ 1..) => Ok(seconds),
        _ if text == "never" => Ok(0),
        _ => Err("expected a duration such as 36h or 8d, or `never`"),
    }
}

impl Backup {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Setup(setup) => setup.run()?,
            Self::ConfirmPassword(target) => password::confirm(&target)?,
            Self::Run(run) => return run.run(),
            Self::Save(save) => return save.run(),
            Self::Check { read_all, target } => {
                let repository = repository(&target)?;
                let checked = housekeeping(&repository, &target).and_then(|housekeeping| housekeeping.check(read_all));
                record_command(&target, "backup check".into(), &checked);
                checked?;
            }
            Self::Release { name, target } => {
                let repository = repository(&target)?;
                let host = target.status()?.cluster;
                check_releasable(&repository, &name, &target)?;
                let released = restic::release(&repository, &host, &name);
                record_command(&target, format!("backup release {name}"), &released);
                say(&format!("Backup {} expires like the others now.", released?))?;
            }
            Self::List { host, json, target } => {
                // Another cluster's backups can be listed without a daemon.
                let (host, own) = match (host, target.status()) {
                    (Some(host), Err(_)) => (host, 0),
                    (host, cluster) => cluster.map(|cluster| host_and_file_system(&cluster, host))?,
                };
                let listed = repository(&target)?.complete(&host, own)?;
                say(&match json {
                    true => format!("{:#}", listed.iter().map(Listed::json).collect::<serde_json::Value>()),
                    false => describe(&listed),
                })?;
            }
            Self::Restore(options) => restore::run(&options)?,
            Self::Get(get) => get.run()?,
            Self::Discard(discard) => discard.run()?,
            Self::Expect { max_age_s, target } => {
                record(&target, Fact::MaxAgeS(max_age_s))?;
                say(&match max_age_s {
                    0 => "No backups are expected.".into(),
                    _ => format!("A backup is overdue after {}.", words::duration(max_age_s)),
                })?;
            }
            Self::Report {
                cannot_start,
                failed,
                target,
            } => {
                let failure = cannot_start.map(Fact::CannotStart).or(failed.map(Fact::Failed));
                record(&target, failure.unwrap_or(Fact::Started(true)))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn repository(target: &Target) -> anyhow::Result<Repository> {
    Repository::open(&settings_file(target))
}

fn housekeeping<'a>(repository: &'a Repository, target: &Target) -> anyhow::Result<Housekeeping<'a>> {
    Housekeeping::new(repository, target.status()?, target)
}

fn ensure_root() -> anyhow::Result<()> {
    anyhow::ensure!(
        rustix::process::geteuid().is_root(),
        "run this command as root, so that the files get their owners"
    );
    Ok(())
}

/// Adds a command to the event history. A refusal must not fail the command.
fn record_command<T>(target: &Target, command: String, outcome: &anyhow::Result<T>) {
    let error = outcome
        .as_ref()
        .err()
        .map(|error| format!("{error:#}"))
        .unwrap_or_default();
    let finished = FinishedCommand {
        command,
        error,
        has_only_begun: false,
    };
    let _ = record(target, Fact::Finished(finished));
}

/// Reports a fact about the backups to the daemon.
fn record(target: &Target, fact: Fact) -> Result<()> {
    client::record(&target.resolve()?, fact)
}
