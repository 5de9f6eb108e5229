//! `holdfast-sim` simulates a whole cluster in one thread with a virtual clock, once per seed, and checks the
//! invariants (called promises) during each run.

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};
use holdfast_simulation::{
    Figures, Options, Outcome, SCENARIOS, run, run_actions, run_history, run_scenario, shrink_with,
};
use holdfast_tests::clock::now;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The number of seeds between progress messages, which is about twenty seconds on two cores.
const PROGRESS_EVERY: u64 = 200;

/// Simulates one cluster per seed, until one breaks a promise or all have passed. The last line is a summary.
#[derive(Parser)]
#[command(name = "holdfast-sim", version, after_help = "Example:\n  holdfast-sim --seeds 100")]
struct Cli {
    /// The number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this seed, and print the hash of its trace.
    #[arg(long)]
    seed: Option<u64>,
    /// The numbers of the faults to skip.
    #[arg(long, value_delimiter = ',')]
    skip: Vec<u32>,
    /// Play the scripted scenarios in turn, one per seed, instead of random faults.
    #[arg(long)]
    scenarios: bool,
    /// Play an operator's actions on a calm network instead of random faults. The first seeds enumerate all short sequences.
    #[arg(long, conflicts_with = "scenarios")]
    histories: bool,
    /// Play these actions with --seed, such as "rehearse 3, restart-all, revert 3". A failure report shows them.
    #[arg(long, requires = "seed", conflicts_with = "scenarios")]
    actions: Option<String>,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// The number of threads. The default is one per core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Report the failing seed and promise without minimizing the faults. Used for mutations.
    #[arg(long)]
    mutant_friendly: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    // Do not print panics here. The simulator catches a panic and reports it with the run's other events.
    std::panic::set_hook(Box::new(|_| {}));
    match cli.seed {
        Some(seed) => one(seed, &cli),
        None => many(&cli),
    }
}

impl Cli {
    fn run(&self, options: &Options) -> Outcome {
        if self.scenarios {
            run_scenario(options, &SCENARIOS[options.seed as usize % SCENARIOS.len()])
        } else {
            self.driver()(options)
        }
    }

    fn driver(&self) -> fn(&Options) -> Outcome {
        if self.histories { run_history } else { run }
    }
}

fn one(seed: u64, cli: &Cli) -> ExitCode {
    let options = Options {
        seed,
        skip: cli.skip.iter().copied().collect(),
        shown: cli.trace,
        ..Options::default()
    };
    let outcome = match cli.actions.as_ref().map(|actions| run_actions(&options, actions)) {
        Some(Err(why)) => Cli::command().error(ErrorKind::InvalidValue, why).exit(),
        Some(Ok(outcome)) => outcome,
        None => cli.run(&options),
    };
    println!("seed {seed}: trace {}; {}", outcome.trace, outcome.figures);
    if outcome.broken.is_none() {
        return ExitCode::SUCCESS;
    }
    tell(&outcome, &options.skip, cli);
    ExitCode::FAILURE
}

fn tell(outcome: &Outcome, skip: &BTreeSet<u32>, cli: &Cli) {
    let Some(broken) = &outcome.broken else { return };
    for line in &outcome.story {
        println!("{line}");
    }
    println!(
        "broken after {:.6} s: {}: {}",
        broken.at_us as f64 / 1e6,
        broken.promise,
        broken.facts
    );
    let skip: Vec<String> = skip.iter().map(ToString::to_string).collect();
    let skip = if skip.is_empty() {
        String::new()
    } else {
        format!(" --skip {}", skip.join(","))
    };
    let mode = match &cli.actions {
        Some(actions) => format!(" --actions {actions:?}"),
        None if cli.scenarios => " --scenarios".into(),
        None if cli.histories => " --histories".into(),
        None => String::new(),
    };
    println!("repeat it with: holdfast-sim{mode} --seed {}{skip}", outcome.seed);
}

fn show_progress(done: u64, all: u64, took: Duration) {
    if done.is_multiple_of(PROGRESS_EVERY) && done < all {
        let left = took.as_secs_f64() / done as f64 * (all - done) as f64;
        eprintln!("{done} of {all} seeds, about {left:.0} s left");
    }
}

fn many(cli: &Cli) -> ExitCode {
    let watch = now();
    let jobs = cli
        .jobs
        .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let (next, stop) = (AtomicU64::new(cli.from), AtomicBool::new(false));
    let (figures, failed) = (Mutex::new(Figures::default()), Mutex::new(None::<Outcome>));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= cli.from + cli.seeds {
                        return;
                    }
                    let outcome = cli.run(&Options {
                        seed,
                        ..Options::default()
                    });
                    let mut figures = figures.lock();
                    figures.add(&outcome.figures);
                    if !cli.mutant_friendly {
                        show_progress(figures.runs, cli.seeds, watch.elapsed());
                    }
                    drop(figures);
                    if outcome.broken.is_some() {
                        stop.store(true, Ordering::Relaxed);
                        let mut failed = failed.lock();
                        // If several seeds fail at the same time, keep the lowest, so that the result is reproducible.
                        if failed.as_ref().is_none_or(|other| seed < other.seed) {
                            *failed = Some(outcome);
                        }
                    }
                }
            });
        }
    });
    let (figures, failed) = (figures.into_inner(), failed.into_inner());
    let seconds = watch.elapsed().as_secs_f64().max(0.001);
    if let Some(outcome) = failed {
        let seed = outcome.seed;
        if cli.mutant_friendly {
            let broken = outcome
                .broken
                .as_ref()
                .map(|broken| format!("{}: {}", broken.promise, broken.facts));
            println!(
                "found: seed {seed}, {} seeds, {seconds:.1} s, {}",
                figures.runs,
                broken.unwrap_or_default()
            );
            return ExitCode::FAILURE;
        }
        println!("seed {seed} breaks a promise; searching for the smallest set of faults that reproduces it");
        let options = Options {
            seed,
            ..Options::default()
        };
        let (outcome, skip) = if cli.scenarios {
            (outcome, BTreeSet::new())
        } else {
            shrink_with(cli.driver(), &options, outcome)
        };
        tell(&outcome, &skip, cli);
        return ExitCode::FAILURE;
    }
    let simulated = figures.simulated_us as f64 / 1e6;
    println!(
        "{} seeds, {simulated:.0} s simulated in {seconds:.0} s ({:.0} times as fast as they happen), {} events, {figures}",
        figures.runs,
        simulated / seconds,
        figures.events
    );
    ExitCode::SUCCESS
}
