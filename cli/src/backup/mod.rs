//! `holdfast backup`: the commands around the shipped restic job.

mod restic;
mod restore;

use clap::Subcommand;
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::snapshot::RecordRequest;
use holdfast_proto::snapshot::backups_client::BackupsClient;
use holdfast_proto::snapshot::record_request::Fact;

use crate::error::Result;
use crate::local::{ANSWER_WITHIN, Daemon, Target, block_on};
use crate::output::say;
use crate::words;

#[derive(Subcommand)]
pub enum Backup {
    /// Show this cluster's complete backups, oldest first
    #[command(after_help = "Example:\n  holdfast backup list")]
    List {
        /// Show the backups of the cluster with this name instead
        #[arg(long, value_name = "CLUSTER")]
        host: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Restore a backup into the cluster, and keep the recordings made since. This interrupts all calls
    ///
    /// Run it on the active node. It downloads the backup, shows what will change and asks. It then stops the PBX,
    /// restores the files, and starts the PBX unless that was stopped before.
    ///
    /// No node starts the PBX until the restore is complete. After an interruption, repeat the command on the node that
    /// is active then.
    #[command(after_help = "Examples:\n  holdfast backup restore --dry-run\n  holdfast backup restore 4f2a91c0")]
    Restore(restore::Restore),
    /// Set how old the last backup may be before health degrades, for all nodes. The default is 36h
    #[command(after_help = "Examples:\n  holdfast backup expect 8d\n  holdfast backup expect never")]
    Expect {
        /// A duration, or `never` if this cluster makes no backups any more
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
    pub(crate) fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { host, target } => {
                let host = host.map_or_else(|| cluster(&target).map(|status| status.cluster), Ok)?;
                for backup in restic::Repository::of(&target)?.backups(&host)? {
                    say(&backup.to_string())?;
                }
            }
            Self::Restore(restore) => restore.run()?,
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
        Ok(())
    }
}

fn cluster(target: &Target) -> Result<ClusterStatus> {
    block_on(async { Daemon::connect(target.resolve()?).await?.cluster().await })
}

fn record(target: &Target, fact: Fact) -> Result<()> {
    block_on(async {
        let daemon = Daemon::connect(target.resolve()?).await?;
        let (mut client, request) = (BackupsClient::new(daemon.channel()), RecordRequest { fact: Some(fact) });
        daemon.answer(ANSWER_WITHIN, client.record(request)).await.map(drop)
    })
}
