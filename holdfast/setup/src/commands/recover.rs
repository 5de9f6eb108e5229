//! `holdfast recover`: its arguments.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::recover;

const HELP: &str = "\
Changes that only the two lost nodes had are lost permanently. Read \"Two nodes are lost\" in
docs/troubleshooting.md first.

Examples:
  holdfast recover
  holdfast recover --force
  holdfast recover --alone
  holdfast recover --empty";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Recover {
    /// The configuration of this node, whose daemon must be stopped, except with --empty
    #[arg(long, value_name = "FILE", default_value = holdfast_config::defaults::CONFIG_FILE)]
    config: PathBuf,
    /// Recover after a confirmation, and serve once a second node has the data. Without this flag or --alone, only show
    /// what would be lost
    #[arg(long)]
    force: bool,
    /// Recover after a confirmation, and serve at once from this one disk. Both other nodes must be off and stay off
    #[arg(long)]
    alone: bool,
    /// All three stores are lost: let the running nodes create an empty file system, after a confirmation
    #[arg(long, conflicts_with_all = ["force", "alone"])]
    empty: bool,
}

impl Recover {
    pub fn run(self) -> Result<()> {
        let config = holdfast_config::load_without_keys(&self.config)?;
        match self.empty {
            true => recover::start_empty(&config),
            false => recover::continue_from_here(&config, self.force, self.alone),
        }
    }
}
