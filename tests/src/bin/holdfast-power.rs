//! `holdfast-power`, the program behind `make soak STEPS=power`. It creates its own lab and removes it afterwards, also
//! after an error or an interrupt.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use holdfast_tests::lab::program::{exit_code, in_temporary_directory, own_program};
use holdfast_tests::power::{course::Course, look};
use holdfast_tests::workload::{self, sampler, service::Service};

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
    /// Internal. The commands that vip-agent runs for the units of the workload.
    #[command(subcommand, hide = true)]
    Unit(Service),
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

fn main() -> ExitCode {
    let cli = Cli::parse();
    let outcome = match cli.part {
        Some(Part::Unit(service)) => service.run(),
        Some(Part::Watch { dir }) => sampler::watch(&dir).map(|()| true),
        Some(Part::Look { root }) => look::look(&root).map(|()| true),
        Some(Part::Remove { root }) => look::remove(&root).map(|()| true),
        None => cut_power(cli.cuts, cli.seed, cli.binaries),
    };
    exit_code("holdfast-power", outcome)
}

fn cut_power(cuts: u32, seed: Option<u64>, binaries: Option<PathBuf>) -> Result<bool> {
    workload::preflight()?;
    let course = Course {
        cuts,
        seed: seed.unwrap_or_else(|| rand::random_range(0..1_000_000)),
        program: own_program()?,
        binaries,
    };
    in_temporary_directory(|dir| course.run(dir))
}
