//! `holdfast backup get`: its arguments.

use std::path::PathBuf;

use crate::procedures::restore;
use anyhow::{Result, ensure};
use clap::Args;
use holdfast_system::escape;

use super::restore::Restore;
use holdfast_cluster::commands::screen::{Flags, Screen, config_file};
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::target::Target;

/// Copy one file or directory out of a backup. Calls are not affected, and nothing is overwritten
///
/// Run it on the active node. It fails if the backup does not have the path. The copy has its original owner and mode. A
/// database comes only as a whole.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast backup get /etc/asterisk/extensions.conf
  holdfast backup get /var/spool/asterisk/voicemail/office/101 --from 4f2a91c0 --to /var/spool/asterisk/voicemail/office")]
pub struct Get {
    /// The path at which the PBX has or had it
    path: PathBuf,
    /// An id from `holdfast backup list`, or a kept backup's name
    #[arg(long, value_name = "BACKUP", default_value = "latest")]
    from: String,
    /// The directory that gets the copy
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    /// Do not ask the archive which recordings were deleted since the backup
    #[arg(long)]
    without_archive: bool,
    #[command(flatten)]
    target: Target,
}

impl Get {
    pub(super) fn run(self) -> Result<()> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "run this command as root, so that the files get their owners"
        );
        let repository = &super::repository(&self.target)?;
        let (host, file_system) = super::host_and_file_system(&super::cluster(&self.target)?, None);
        let backup = &Restore::default().choose(repository.complete(&host, file_system)?, &self.from, &host)?;
        let get = restore::Get {
            repository,
            backup,
            file_system,
            path: &std::path::absolute(&self.path)?,
            to: &std::path::absolute(&self.to)?,
            without_archive: self.without_archive,
        };
        let screen = Screen::default();
        let socket = self.target.resolve()?;
        let copy = get.run(&screen.bare_context(config_file(&self.target, &socket), socket, Flags::default())?)?;
        Ok(say(&format!(
            "{} is a copy from the backup {backup}.",
            escape::path(copy)
        ))?)
    }
}
