//! The command line of `vip-agent`. It is in this crate so that `holdfast generate` can document it without the agent.

use std::path::PathBuf;

const HELP: &str = "\
Stopping the agent on the active node causes a switchover, which interrupts calls. `systemctl restart vip-agent` does
not affect calls, because the new agent adopts the running PBX and the VIP.

SIGHUP reloads the [[unit]] sections. That interrupts calls only if it removes a unit or changes what a unit starts.

Examples:
  vip-agent --config /etc/holdfast/holdfast.toml
  systemctl reload vip-agent";

/// Hold the virtual IP address and run the PBX while this node is active
#[derive(clap::Parser)]
#[command(name = "vip-agent", version = crate::version::full(), after_help = HELP)]
pub struct Arguments {
    /// This node's configuration, the same file that `holdfast serve` reads
    #[arg(long, value_name = "FILE", default_value = crate::defaults::CONFIG_FILE)]
    pub config: PathBuf,
    /// Only run the critical units' probes once, and exit with 1 if one fails
    #[arg(long)]
    pub probe: bool,
    /// Run the probes of this unit only
    #[arg(long, value_name = "NAME", requires = "probe", hide = true)]
    pub unit: Option<String>,
    /// Have the running agent decide whether this service may start. systemd does this before each start
    #[arg(long, value_name = "SERVICE", hide = true)]
    pub before_start: Option<String>,
}
