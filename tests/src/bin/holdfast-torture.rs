//! `holdfast-torture` runs random file operations on its own cluster under random faults, and compares the results with
//! a model. It removes the cluster afterwards, also after an error or an interrupt.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use holdfast_tests::lab::LabOptions;
use holdfast_tests::lab::program::{exit_code, in_temporary_directory, own_program, with_lab};
use holdfast_tests::torture::course::{CLASSES, Course, Figures};
use holdfast_tests::torture::place::Place;
use holdfast_tests::torture::work::{self, Kind};

/// Runs random data and name operations, like fsx and fsstress, while nodes and links fail, and compares the results
/// with a model. Needs root.
#[derive(Parser)]
#[command(
    name = "holdfast-torture",
    version,
    after_help = "Example:\n  holdfast-torture --minutes 5",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(subcommand)]
    part: Option<Part>,
    /// The duration of the run.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Repeats the operations and faults of an earlier run. Their effects still depend on timing.
    #[arg(long)]
    seed: Option<u64>,
    /// The number of workers, at most 64. Of every six, two work on private data, one on private names and three on
    /// shared files. In classes whose unsynced changes a failover may undo, all work on private files.
    #[arg(long, default_value_t = 6)]
    workers: u64,
    /// The class of the directory. The default is a random one.
    #[arg(long, value_parser = CLASSES)]
    class: Option<String>,
    /// Run in this existing directory, on any file system, without a cluster or faults.
    #[arg(long)]
    on: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Part {
    /// Internal. Runs one worker.
    #[command(hide = true)]
    Work {
        kind: Kind,
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        place: Place,
    },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let outcome = match &cli.part {
        Some(Part::Work { kind, seed, place }) => work::run(*kind, *seed, place),
        None => torture(&cli),
    };
    exit_code("holdfast-torture", outcome.map(|()| true))
}

fn torture(cli: &Cli) -> Result<()> {
    let seed = cli.seed.unwrap_or_else(|| rand::random_range(0..1_000_000));
    let drawn = CLASSES[(seed % CLASSES.len() as u64) as usize];
    let course = Course {
        program: own_program()?,
        seed,
        class: CLASSES
            .into_iter()
            .find(|class| cli.class.as_deref() == Some(class))
            .unwrap_or(drawn),
        workers: cli.workers,
        length: Duration::from_secs(cli.minutes * 60),
    };
    println!(
        "{} workers for {} min, in class {}, with seed {seed}",
        cli.workers, cli.minutes, course.class
    );
    let figures = match &cli.on {
        Some(directory) => course.on_directory(directory),
        None => in_temporary_directory(|dir| in_a_lab(dir, &course)),
    }?;
    let Figures {
        operations,
        open,
        faults,
    } = figures;
    println!(
        "{operations} operations, {faults} faults, {open} operations with an unknown outcome: all results match the \
         model",
    );
    Ok(())
}

fn in_a_lab(dir: &Path, course: &Course) -> Result<Figures> {
    let options = LabOptions {
        // This holds minutes of the workload. No node may fall behind the log in this test.
        log_mib: 1024,
        ..LabOptions::default()
    };
    let mut figures = Figures::default();
    with_lab(dir, options, |lab| {
        figures = course.on_lab(lab, |what| println!("  {what}"))?;
        Ok(true)
    })?;
    Ok(figures)
}
