//! `holdfast-bench`, the program behind `make bench`. It creates its own lab and removes it afterwards, also after an
//! error or an interrupt.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, ValueEnum};
use holdfast_tests::bench::builds::Builds;
use holdfast_tests::bench::catch_up::CatchUp;
use holdfast_tests::bench::many::{HoldOpen, Many};
use holdfast_tests::bench::report::Report;
use holdfast_tests::bench::run::{Load, Place, Settings, run};
use holdfast_tests::bench::{chart, floor};
use holdfast_tests::lab::program::exit_code;
use holdfast_tests::lab::{mounts, options::find_binaries, take_down::take_down, temporary_directory};
use holdfast_tests::signals::{self, clean_up_at_signals};

/// Runs the same workloads on the local disk, on GlusterFS (if installed) and on Holdfast. Compare numbers only within
/// one run. Needs root, PostgreSQL and 8 GiB in /var/tmp, or 40 GiB for `growth`.
#[derive(Parser)]
#[command(
    name = "holdfast-bench",
    version,
    after_help = "Example:\n  holdfast-bench --rounds 1"
)]
struct Cli {
    #[command(subcommand)]
    part: Option<Part>,
    /// Run only these workloads.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Load>,
    /// Measure only these systems.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "local,gluster,postgresql,floor,holdfast"
    )]
    places: Vec<Place>,
    /// Also measure the build whose `holdfast` and `vip-agent` are in this directory.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// Use a third of the time, of the stream and of the small files. Run `idle`, `io-uring`, `growth` and `commands` only if
    /// --only names them.
    #[arg(long)]
    quick: bool,
    /// The number of runs of each workload. The table shows medians and ranges.
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// The duration of each timed workload.
    #[arg(long, default_value_t = 6, default_value_if("quick", "true", "2"))]
    seconds: u64,
    /// Skip GlusterFS, even if it is installed.
    #[arg(long)]
    without_gluster: bool,
    /// Also write all results to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Also draw the comparison with GlusterFS into this SVG file.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Part {
    /// Measures memory, tree walks and a failover with a very large number of files.
    Many(Many),
    /// Measures catch-up and resync, their network traffic and their effect on recordings.
    CatchUp(CatchUp),
    /// Compares this build with another one.
    Builds(Builds),
    #[command(hide = true)]
    HoldOpen(HoldOpen),
    #[command(subcommand, hide = true)]
    Floor(floor::Part),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let outcome = match &cli.part {
        Some(Part::Floor(part)) => part.run(),
        Some(Part::Many(many)) => measure(cli.json.as_deref(), |dir| many.run(dir)),
        Some(Part::CatchUp(part)) => measure(cli.json.as_deref(), |dir| part.run(dir)),
        Some(Part::Builds(part)) => in_own_directory(|dir| part.run(dir)),
        Some(Part::HoldOpen(part)) => part.run(),
        None => compare(&cli),
    };
    exit_code("holdfast-bench", outcome.map(|()| true))
}

fn compare(cli: &Cli) -> Result<()> {
    let loads = if cli.only.is_empty() {
        let is_slow = |load: &Load| matches!(load, Load::Idle | Load::IoUring | Load::Growth | Load::Commands);
        let all = Load::value_variants().iter().copied();
        all.filter(|load| !(cli.quick && is_slow(load))).collect()
    } else {
        cli.only.clone()
    };
    let locate = |dir| find_binaries(Some(&std::path::absolute(dir)?));
    let settings = Settings {
        loads,
        rounds: cli.rounds,
        length: Duration::from_secs(cli.seconds),
        with_gluster: !cli.without_gluster,
        places: cli.places.clone(),
        against: cli.against.as_ref().map(locate).transpose()?,
        divisor: if cli.quick { 3 } else { 1 },
    };
    measure(cli.json.as_deref(), |dir| {
        let report = run(dir, &settings)?;
        let bars = report.bars();
        if let Some(file) = cli.svg.as_ref().filter(|_| !bars.is_empty()) {
            std::fs::write(file, chart::svg(&bars)?).with_context(|| format!("writing {}", file.display()))?;
            println!("the chart is in {}", file.display());
        }
        Ok(report)
    })
}

fn measure(json: Option<&Path>, run: impl FnOnce(&Path) -> Result<Report>) -> Result<()> {
    in_own_directory(|dir| {
        let report = run(dir)?;
        if let Some(file) = json {
            std::fs::write(file, format!("{:#}\n", report.json()))
                .with_context(|| format!("writing {}", file.display()))?;
        }
        Ok(report.table())
    })
}

/// Calls `run` with a temporary directory, removes that directory, and prints the table that `run` returns.
fn in_own_directory(run: impl FnOnce(&Path) -> Result<String>) -> Result<()> {
    let dir = temporary_directory()?;
    let made = dir.clone();
    clean_up_at_signals(move || {
        eprintln!("interrupted; removing the lab");
        clean_up(&made);
    })?;
    let table = run(&dir);
    if signals::are_cleaning_up() {
        return table.map(drop);
    }
    clean_up(&dir);
    println!("\n{}", table?);
    println!("Three nodes and the load share this machine's processors and disk. Compare numbers only within one run.");
    Ok(())
}

fn clean_up(dir: &Path) {
    for lab in ["lab", "other"].map(|name| dir.join(name)) {
        if lab.join("lab.json").exists()
            && let Err(error) = take_down(&lab, false)
        {
            eprintln!("holdfast-bench: taking down {}: {error:#}", lab.display());
        }
    }
    let removed = mounts::remove_below(dir, Duration::from_secs(10)).and_then(|()| Ok(std::fs::remove_dir_all(dir)?));
    if let Err(error) = removed {
        eprintln!("holdfast-bench: removing {}: {error:#}", dir.display());
    }
}
