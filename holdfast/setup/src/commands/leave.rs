//! `holdfast leave`: ends the cluster, and turns the active node back into an ordinary server that runs the PBX.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use holdfast_cluster::procedure::{Context, Ended, Flags};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::services::ADDRESS;
use holdfast_cluster::terminal::background::ensure_session_survives;
use holdfast_cluster::terminal::output::say;
use holdfast_config::defaults;

use crate::paths::list_paths;
use crate::procedures::leave;
use crate::server::leaving::replaced_names;

/// End the cluster, and keep the PBX on this server with its current data and its address. This interrupts calls once
///
/// Run it on the active node. The command copies the data to the local disk while the PBX runs, and asks. It then stops the
/// PBX, copies the rest, stops Holdfast on all nodes, and enables and starts the PBX here. The other servers get their
/// local directories back, with the PBX disabled. No store is deleted.
#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast leave --dry-run\n  holdfast leave")]
pub struct Leave {
    /// Keep the data below this directory on another volume, and link to it from the PBX's directories
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// The shell command that starts the units that are neither systemd services nor Compose projects
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// Leave even if paths that are too deep cannot be copied; they stay only in the stores
    #[arg(long)]
    accept: bool,
    /// Take out this standby, which was down when the cluster ended
    #[arg(long, conflicts_with_all = ["to", "start", "accept", "dry_run"])]
    standby: bool,
    /// Only check whether leaving can begin, and show its steps
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Leave {
    pub fn run(self) -> Result<()> {
        anyhow::ensure!(rustix::process::geteuid().is_root(), "run `holdfast leave` as root");
        let config = holdfast_config::load_without_keys(defaults::CONFIG_FILE.as_ref())?;
        let flags = Flags {
            dry_run: self.dry_run,
            yes: self.yes,
        };
        let context = Context::new(&config.file, &config.socket, flags)?.undo_on_interrupt(leave::NAME);
        if self.standby {
            leave::standby(&context)?;
            return Ok(say(
                "This server has left the cluster. Its PBX is disabled, and its directories do not have the current data.",
            )?);
        }
        if let Some(vip) = &config.vip {
            ensure_session_survives(vip.address)?;
        }
        if leave::run(&context, self.to.as_deref(), self.start.as_deref(), self.accept)? == Ended::Done {
            say(
                "This server now has the PBX and its data, without Holdfast. Make a test call, and set up backups for it.",
            )?;
            let mut kept = Vec::new();
            for directory in binds(&config.units) {
                kept.extend(replaced_names(&directory).take_while(|path| path.exists()));
            }
            if !kept.is_empty() {
                say(&format!(
                    "This server's own directories, which were hidden under the replicated ones, have been renamed. The PBX \
                     does not use them. Once it works, delete {}.",
                    list_paths(&kept)
                ))?;
            }
            if let Some(vip) = &config.vip {
                say(&format!(
                    "{ADDRESS} keeps {}. Disable it once that is the first address in the network files.",
                    vip.address
                ))?;
            }
            say(
                "The cron jobs and timers now run here without Holdfast. Take `holdfast if-active` out of any script that they call.",
            )?;
        }
        Ok(())
    }
}
