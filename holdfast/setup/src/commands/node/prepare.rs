//! `holdfast node prepare`: adapts this server's own settings to the cluster.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::server::left;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::{Config, Vip, defaults};
use holdfast_health::status::absence::Absence;
use holdfast_health::status::view::Cluster;
use holdfast_system::escape::printable;

use crate::install;
use crate::server::preflight::network::is_local;
use crate::server::survey;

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
            left::state(&config.file).is_none(),
            "this server has left its cluster. Nothing was changed"
        );
        // The error is ignored, because the command must also work while the daemon is stopped.
        let status = block_on(Nodes(&config).status(config.this)).unwrap_or_default();
        let may_interrupt = is_dispensable(&config, &Cluster::of(&status));
        let pbx_jails: Vec<_> = status
            .nodes
            .into_iter()
            .filter_map(|view| view.status)
            .flat_map(|node| node.pbx_jails)
            .collect();
        let mut lines = survey::prepare(&config, &pbx_jails, may_interrupt)?;
        let has_opened = install::offer_ports(
            &config,
            |prompt| Ok(self.open_ports || question::confirm(prompt)?),
            &say,
        )?;
        lines.extend(install::provision(&config, false));
        lines.extend(survey::warnings(&config));
        if lines.is_empty() && !has_opened {
            lines.push("This server needs no change.".to_owned());
        }
        Ok(lines.iter().try_for_each(|line| say(&printable(line)))?)
    }
}

/// Returns true if the PBX would go on without this server. A node whose daemon does not answer is absent already.
fn is_dispensable(config: &Config, cluster: &Cluster<'_>) -> bool {
    let mut vips = config.vip.iter().flat_map(Vip::addresses);
    let has_vip = vips.any(|vip| is_local(vip.address));
    let is_needed = cluster.asked().is_some_and(|own| {
        cluster.active().is_none_or(|active| active.name == own.name)
            || Absence::of(cluster, own.name).obstacle.is_some()
    });
    !has_vip && !is_needed
}
