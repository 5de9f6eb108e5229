//! `holdfast-power`, the program behind `make soak STEPS=power`. It creates its own lab and removes it afterwards, also
//! after an error or an interrupt.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use holdfast_tests::clock::pause;
use holdfast_tests::demo::{run, sampler, service::Service};
use holdfast_tests::lab::{take_down::take_down, temporary_directory};
use holdfast_tests::power::{course::Course, load::Load, look};
use holdfast_tests::signals::{Interrupt, clean_up_at_signals};

/// Cuts the power of one, two or three nodes on this machine at random moments under load, discarding their page cache
/// and disk cache. Verifies that all acknowledged data survives. Needs root and PostgreSQL.
#[derive(Parser)]
#[command(
    name = "holdfast-power",
    version,
    after_help = "Example:\n  holdfast-power --cuts 10",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(subcommand)]
    part: Option<Part>,
    /// The number of power cuts.
    #[arg(long, default_value_t = 50)]
    cuts: u32,
    /// Repeats the cuts of an earlier run. Their effects still depend on timing.
    #[arg(long)]
    seed: Option<u64>,
    /// A directory with other builds of the daemons, for example with a mutation.
    #[arg(long)]
    binaries: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Part {
    /// Internal. The commands that vip-agent runs for PostgreSQL and to stop a unit.
    #[command(subcommand, hide = true)]
    Unit(Service),
    /// Internal. The commands that vip-agent runs to start the workload.
    #[command(subcommand, hide = true)]
    Load(Load),
    /// Internal. Watches all nodes of a lab until its input ends.
    #[command(hide = true)]
    Watch { dir: PathBuf },
    /// Internal. Verifies the workload's files on a mount and prints the result as JSON.
    #[command(hide = true)]
    Look { root: PathBuf },
    /// Internal. Removes the files that are listed on standard input.
    #[command(hide = true)]
    Remove { root: PathBuf },
}

/// Set when a signal has interrupted the run. Errors that the interruption causes are not printed.
static INTERRUPT: Interrupt = Interrupt::new();

fn main() -> ExitCode {
    let cli = Cli::parse();
    let outcome = match cli.part {
        Some(Part::Unit(service)) => service.run(),
        Some(Part::Load(load)) => load.run().map(|()| true),
        Some(Part::Watch { dir }) => sampler::watch(&dir).map(|()| true),
        Some(Part::Look { root }) => look::look(&root).map(|()| true),
        Some(Part::Remove { root }) => look::remove(&root).map(|()| true),
        None => cut_power(cli.cuts, cli.seed, cli.binaries).map(|()| true),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            if INTERRUPT.is_set() {
                // The thread that received the signal is cleaning up and will end this process.
                pause(Duration::from_secs(60));
            }
            eprintln!("holdfast-power: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn cut_power(cuts: u32, seed: Option<u64>, binaries: Option<PathBuf>) -> Result<()> {
    run::preflight()?;
    let course = Course {
        cuts,
        seed: seed.unwrap_or_else(|| rand::random_range(0..1_000_000)),
        program: std::env::current_exe()?,
        binaries,
    };
    let dir = temporary_directory()?;
    let lab = dir.clone();
    clean_up_at_signals(move || {
        eprintln!("interrupted; taking the lab down");
        INTERRUPT.set();
        if lab.join("lab.json").exists()
            && let Err(error) = take_down(&lab, false)
        {
            eprintln!("holdfast-power: taking down {}: {error:#}", lab.display());
        }
        drop(std::fs::remove_dir(&lab));
    })?;
    let outcome = course.run(&dir, &INTERRUPT);
    if !INTERRUPT.is_set() {
        drop(std::fs::remove_dir(&dir));
    }
    outcome
}
