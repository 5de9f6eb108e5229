//! The program of the unit that `holdfast config keep-calls on` adds.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use holdfast_calls::host::{self, Options};

/// Keep Asterisk's calls through a failover. vip-agent runs this program; see `holdfast config keep-calls`
#[derive(Parser)]
#[command(name = "holdfast-calls", version)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
    /// The directory of Asterisk's settings
    #[arg(long, value_name = "DIR", default_value = "/etc/asterisk", global = true)]
    settings: PathBuf,
    /// The daemon's socket
    #[arg(long, value_name = "PATH", default_value = host::SOCKET, global = true)]
    socket: PathBuf,
}

#[derive(Subcommand)]
enum Task {
    /// Follow the calls, and restore those of an Asterisk that has died
    Run(Options),
    /// Exit with 1 unless the running program answers
    Probe,
    /// Print why calls cannot be kept, if there is a reason
    Check,
    /// After the program has stopped, end the restored calls and remove the rules, the ledger and the manager's user
    Remove(Options),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { task, settings, socket } = Arguments::parse();
    let _log = holdfast_system::logging::init("info").context("starting the log")?;
    match task {
        Task::Run(options) => host::run(options, &settings, &socket).await,
        Task::Probe => host::ask_running(&socket).await.map(drop),
        Task::Check => {
            if let Some(problem) = host::check(&settings, &socket).await {
                println!("Calls would end in a failover, because {problem}");
            }
            Ok(())
        }
        Task::Remove(options) => host::remove(options, &settings, &socket).await,
    }
}
