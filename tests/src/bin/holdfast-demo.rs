//! `holdfast-demo`, the program behind `make demo`. It creates its own lab and removes it afterwards, also after an
//! error or an interrupt.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand, ValueEnum as _};
use holdfast_tests::bench::grown;
use holdfast_tests::demo;
use holdfast_tests::demo::failover_report::{Report, Row};
use holdfast_tests::lab::program::{exit_code, in_temporary_directory};
use holdfast_tests::soak::{evening, random, stalls};
use holdfast_tests::workload::{self, sampler, service::Service};

/// Runs Kamailio and rtpengine on a cluster on this machine, and takes recorded calls through a switch outage, an agent
/// restart, a crash, a link cut, a switchover and a hung media server. Exits with 0 only if every call and all
/// acknowledged data survived, and a control run without replicated state lost its calls. Needs root and the packages
/// that scripts/setup.sh installs.
#[derive(Parser)]
#[command(
    name = "holdfast-demo",
    version,
    after_help = "Example:\n  holdfast-demo --calls 20",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    /// The number of simultaneous calls.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=200))]
    calls: u16,
    #[command(subcommand)]
    part: Option<Part>,
}

#[derive(Subcommand)]
enum Part {
    /// Takes PostgreSQL, 50 synthetic recordings and a log through random crashes, link cuts, pauses and switchovers.
    #[command(after_help = "Example:\n  holdfast-demo soak --minutes 10")]
    Soak {
        /// How long to keep injecting faults.
        #[arg(long, default_value_t = 60)]
        minutes: u64,
        /// The duration in seconds instead.
        #[arg(long, conflicts_with = "minutes")]
        seconds: Option<u64>,
        /// Repeats the faults of an earlier run. Their effects still depend on timing.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Runs the load of `soak` with all cores saturated and 300 ms stalls of the daemons and agents. Fails if that
    /// causes an election.
    #[command(after_help = "Example:\n  holdfast-demo stalls --minutes 10")]
    Stalls {
        /// How long to keep injecting stalls.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
        /// The duration in seconds instead.
        #[arg(long, conflicts_with = "minutes")]
        seconds: Option<u64>,
    },
    /// Measures the time to the VIP and a synced write, and the silence in calls, after each kind of fault.
    #[command(after_help = "Example:\n  holdfast-demo failover-report --runs 3 --only crash,outage")]
    FailoverReport {
        /// The number of runs for each fault.
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        runs: u32,
        /// The faults to measure [default: all].
        #[arg(long, value_delimiter = ',')]
        only: Vec<Row>,
        /// The number of simultaneous calls. With 0, the silence is not measured.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(0..=200))]
        calls: u16,
    },
    /// Measures write latency with 1,000 recordings, PostgreSQL, NATS JetStream and a log, and crashes the active node
    /// halfway through.
    #[command(after_help = "Example:\n  holdfast-demo evening --calls 200")]
    Evening {
        /// The duration of the run.
        #[arg(long, default_value_t = 4)]
        minutes: u64,
        /// The duration in seconds instead.
        #[arg(long, conflicts_with = "minutes")]
        seconds: Option<u64>,
        #[command(flatten)]
        options: evening::Options,
        /// The number of simultaneous recordings.
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=5000))]
        calls: u32,
    },
    /// Internal. The commands that vip-agent runs for the units of the workload.
    #[command(subcommand, hide = true)]
    Unit(Service),
    /// Internal. Watches all nodes of a lab until its input ends.
    #[command(hide = true)]
    Watch { dir: PathBuf },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let outcome = match cli.part {
        Some(Part::Unit(service)) => service.run(),
        Some(Part::Watch { dir }) => sampler::watch(&dir).map(|()| true),
        Some(Part::Soak { minutes, seconds, seed }) => {
            let seed = seed.unwrap_or_else(|| rand::random_range(0..1_000_000));
            within_a_lab(|dir| random::run(dir, Duration::from_secs(seconds.unwrap_or(minutes * 60)), seed))
        }
        Some(Part::Stalls { minutes, seconds }) => {
            within_a_lab(|dir| stalls::run(dir, Duration::from_secs(seconds.unwrap_or(minutes * 60))))
        }
        Some(Part::FailoverReport { runs, only, calls }) => {
            let all = Row::value_variants().iter().copied();
            let rows: Vec<Row> = all.filter(|row| only.is_empty() || only.contains(row)).collect();
            let calls = calls.into();
            within_a_lab(|dir| {
                let report = Report { rows, runs, calls };
                let has_passed = report.run(dir)?;
                if has_passed && report.rows.contains(&Row::Grown) {
                    grown::report(dir, runs)?;
                }
                Ok(has_passed)
            })
        }
        Some(Part::Evening {
            minutes,
            seconds,
            options,
            calls,
        }) => {
            let length = Duration::from_secs(seconds.unwrap_or(minutes * 60));
            within_a_lab(|dir| evening::run(dir, length, calls, &options))
        }
        None => within_a_lab(|dir| demo::run(dir, cli.calls.into())),
    };
    exit_code("holdfast-demo", outcome)
}

fn within_a_lab(course: impl FnOnce(&Path) -> Result<bool>) -> Result<bool> {
    workload::preflight()?;
    in_temporary_directory(course)
}
