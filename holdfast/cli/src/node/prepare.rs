//! `holdfast node prepare`: adapts this server's own settings to the cluster.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_admin::install;
use holdfast_admin::nodes::Nodes;
use holdfast_config::defaults;
use holdfast_daemon::host::{leaving, survey};

use crate::escape::printable;
use crate::output::say;
use crate::{local, question};

#[derive(Args)]
pub struct Prepare {
    /// Open Holdfast's ports to the other nodes in firewalld or ufw, without asking
    #[arg(long)]
    open_ports: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
}

impl Prepare {
    pub(super) fn run(self) -> Result<()> {
        let config = holdfast_config::load(&self.config)?;
        ensure!(
            leaving::state(&config.file).is_none(),
            "this server has left its cluster. Nothing was changed"
        );
        // The error is ignored, because the command must also work while the daemon is stopped.
        let status = local::run(Nodes(&config).status(config.this)).unwrap_or_default();
        let pbx_jails: Vec<_> = status
            .nodes
            .into_iter()
            .filter_map(|view| view.status)
            .flat_map(|node| node.pbx_jails)
            .collect();
        let mut lines = survey::prepare(&config, &pbx_jails)?;
        let has_opened = install::offer_ports(
            &config,
            |prompt| Ok(self.open_ports || question::confirm(prompt)?),
            &say,
        )?;
        lines.extend(install::equip(&config, false));
        lines.extend(
            survey::of_server(&config)
                .iter()
                .map(|notice| format!("WARNING: {}. {}", notice.what, notice.advice)),
        );
        if lines.is_empty() && !has_opened {
            lines.push("This server needs no change.".to_owned());
        }
        Ok(lines.iter().try_for_each(|line| say(&printable(line)))?)
    }
}
