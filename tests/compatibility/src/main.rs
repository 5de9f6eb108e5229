//! Runs `holdfast serve` with a chosen version of the replication protocol, to imitate another release. The tests in
//! `tests/tests/versions/` use this program. It is not shipped to customers.

use std::path::PathBuf;

use clap::Parser;

#[derive(Parser)]
struct Arguments {
    /// The protocol version to announce to peers.
    #[arg(long)]
    protocol: u32,
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let Arguments { protocol, config } = Arguments::parse();
    holdfast_daemon::run_as(holdfast_config::load(&config)?, protocol)
}
