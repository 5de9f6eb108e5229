//! `holdfast status`: the cluster as this machine's daemon knows it.

mod brief;
mod page;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod watch;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use holdfast_cluster::client::{self, ANSWER_WITHIN, block_on};
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::output;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{json, json_without_daemon};
use holdfast_proto::control::ClusterStatus;
use holdfast_system::clock::Clock;
pub use text::text;

const HELP: &str = "\
Exit codes:
  0  a node is active and reachable, even if the PBX has failed; monitors should use `holdfast health`
  1  no active node is reachable
  2  this node's daemon did not answer

Members of the group holdfast may run this without root. Set NO_COLOR=1 to turn colour off.

Examples:
  holdfast status --watch
  holdfast status --json | jq .problems";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Status {
    /// Print JSON instead of text; with --watch, one document per line
    #[arg(long)]
    json: bool,
    /// Show all details, as output into a pipe or a file always does
    #[arg(long, short)]
    verbose: bool,
    /// Refresh every second until Ctrl-C
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    target: Target,
}

impl Status {
    pub fn run(self) -> Result<ExitCode> {
        if self.watch {
            return block_on(watch::run(&self.target.resolve()?, self.json, self.verbose));
        }
        let answer = fetch(&self.target);
        output::print(&match (&answer, self.json) {
            (Ok(status), true) => format!("{:#}\n", json(status)),
            (Ok(status), false) => for_stdout(status, self.verbose),
            (Err(error), true) => format!("{:#}\n", json_without_daemon(&error.to_string())),
            (Err(_), false) => String::new(),
        })?;
        Ok(exit_code(&answer?))
    }
}

/// Asks the daemon once.
pub fn fetch(target: &Target) -> Result<ClusterStatus> {
    block_on(ask(target.resolve()?))
}

/// Formats the status for standard output. A terminal gets the short form unless `is_verbose` is set, and colour unless
/// `NO_COLOR` or `TERM=dumb` turns it off.
fn for_stdout(status: &ClusterStatus, is_verbose: bool) -> String {
    let is_declined = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    let render = if output::is_terminal() && !is_verbose {
        brief::render
    } else {
        text::render
    };
    render(status, &Clock::read(), output::is_terminal() && !is_declined)
}

async fn ask(socket: PathBuf) -> Result<ClusterStatus> {
    let ask = client::status(&socket);
    // The time limit covers connecting and answering together.
    let silent = holdfast_cluster::error::Error::Silent {
        socket: socket.clone(),
        after: ANSWER_WITHIN,
    };
    tokio::time::timeout(ANSWER_WITHIN, ask).await.unwrap_or(Err(silent))
}

/// Returns 0 if a node is active and reachable, and 1 otherwise.
fn exit_code(status: &ClusterStatus) -> ExitCode {
    ExitCode::from(u8::from(Cluster::of(status).active().is_none()))
}
