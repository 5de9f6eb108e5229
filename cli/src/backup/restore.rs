//! `holdfast backup restore`: its arguments, and the choice of the backup.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_admin::backup::{Backup, Listed};
use holdfast_admin::procedures::restore;

use crate::local::Target;
use crate::procedure::{Flags, Screen};
use crate::question;

#[derive(Args)]
pub struct Restore {
    /// An id from `holdfast backup list`, a kept backup's name, or `latest` [default: that of an unfinished restore, or else the latest]
    backup: Option<String>,
    /// Restore a backup of the cluster with this name [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    host: Option<String>,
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
    #[arg(long, value_name = "DIR", default_value = "/var/cache")]
    work_dir: PathBuf,
    #[command(flatten)]
    target: Target,
}

impl Restore {
    pub(super) fn run(self) -> Result<()> {
        let (repository, screen) = (super::repository(&self.target)?, Screen::default());
        let restore = restore::Restore {
            repository: &repository,
            backup: self.backup.as_deref(),
            host: self.host.as_deref(),
            choose: &|cluster, host, wanted| {
                let (host, own) = super::whose(cluster, host);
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
        restore
            .run(&screen.context(restore::NAME, &self.target, flags)?)
            .map(drop)
    }

    fn choose(&self, mut listed: Vec<Listed>, wanted: &str, host: &str) -> Result<Backup> {
        if wanted == "latest" {
            let newest = BTreeMap::from_iter(listed.iter().map(|it| (it.origin, it)));
            if newest.len() > 1 {
                let choices = format!(
                    "the repository has backups of several file systems named {host:?}. The latest of each is:\n{}\n",
                    super::describe(newest.values().copied())
                );
                ensure!(
                    !self.yes && std::io::stdin().is_terminal(),
                    "{choices}Repeat the command with the id of one. Nothing was changed"
                );
                let id = question::require(&format!("Note: {choices}Which id do you want to restore?"), "BACKUP")?;
                return self.choose(listed, &id, host);
            }
        } else if listed.iter().any(|it| it.backup.kept_as() == Some(wanted)) {
            listed.retain(|it| it.backup.kept_as() == Some(wanted));
        } else {
            listed.retain(|it| !wanted.is_empty() && it.backup.id.starts_with(wanted));
            ensure!(
                listed.len() < 2,
                "several backups begin with {wanted:?}; give more of the id"
            );
        }
        listed.pop().map(|it| it.backup).with_context(|| {
            format!("{wanted:?} is not a complete backup of the cluster {host:?}; see `holdfast backup list`")
        })
    }
}
