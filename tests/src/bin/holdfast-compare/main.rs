//! `holdfast-compare`, the program behind `make compare`. docs/benchmarks.md describes its method.

mod contender;
mod fault;
mod flushes;
mod guests;
mod hang;
mod image;
mod ledger;
mod observer;
mod play;
mod report;
mod results;
mod site;
mod speed;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand, ValueEnum as _};
use holdfast_tests::lab::netns::Netns;
use holdfast_tests::lab::program::exit_code;
use holdfast_tests::signals;

use contender::Contender;
use fault::Fault;
use guests::Guests;
use image::Image;
use results::{Measured, Results, Row};
use site::Site;

#[derive(Parser)]
#[command(name = "holdfast-compare", version)]
struct Cli {
    #[command(subcommand)]
    part: Part,
}

#[derive(Subcommand)]
enum Part {
    /// Takes Holdfast, and DRBD with Pacemaker, through the same faults in user-mode Linux guests. Exits with 1 if Holdfast
    /// has lost a call or a write, served twice or needed an operator. Start it through `make compare`.
    Run(Options),
    /// Internal. Writes the ledger in a guest.
    #[command(hide = true)]
    WriteLedger,
    /// Internal. Prints the damage to a file of the ledger.
    #[command(hide = true)]
    VerifyLedger { file: String, count: u64 },
    /// Internal. Prints the writes to recordings per second.
    #[command(hide = true)]
    Record {
        directory: PathBuf,
        seconds: u64,
        /// Opens the recordings with `O_DSYNC`.
        #[arg(long)]
        synced: bool,
    },
    /// Internal. Prints the synced appends per second.
    #[command(hide = true)]
    Append { directory: PathBuf, seconds: u64 },
    /// Internal. Prints the voicemails per second.
    #[command(hide = true)]
    StoreVoicemails { directory: PathBuf, seconds: u64 },
    /// Internal. Prints how many milliseconds a flush of this block device takes.
    #[command(hide = true)]
    TimeFlush { device: PathBuf },
    /// Internal. Hangs these processes until it is killed.
    #[command(hide = true)]
    Hang {
        #[arg(required = true)]
        processes: Vec<libc::pid_t>,
    },
}

#[derive(Args)]
struct Options {
    /// The kernel, as scripts/guest-kernel.sh provides it.
    #[arg(long)]
    kernel: PathBuf,
    /// The file of the results. Rows that it has are not measured again.
    #[arg(long)]
    results: PathBuf,
    /// The commit of this program and of Holdfast. Rows of another commit are refused.
    #[arg(long, default_value = "unknown")]
    commit: String,
    /// The contenders to measure [default: all].
    #[arg(long, value_delimiter = ',')]
    contenders: Vec<Contender>,
    /// Causes only these faults, once each, and measures no speed.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Fault>,
    /// Causes no faults, and measures one round of speed with shorter workloads.
    #[arg(long, conflicts_with = "only")]
    short_speed: bool,
    /// Lengthens the timers of Holdfast and of the tuned rival by this factor, for guests that are too slow.
    #[arg(long, default_value_t = 1, overrides_with = "slowdown", value_parser = clap::value_parser!(u32).range(1..=6))]
    slowdown: u32,
    /// Writes the chart to this file.
    #[arg(long)]
    svg: Option<PathBuf>,
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().part {
        Part::Run(options) => run(&options),
        Part::WriteLedger => ledger::write(),
        Part::VerifyLedger { file, count } => {
            (serde_json::to_string(&ledger::verify(&file, count)).map(|it| println!("{it}"))).map_err(Into::into)
        }
        Part::Record {
            directory,
            seconds,
            synced,
        } => ledger::measure_recordings(&directory, Duration::from_secs(seconds), synced).map(print_figure),
        Part::Append { directory, seconds } => {
            flushes::measure_appends(&directory, Duration::from_secs(seconds)).map(print_figure)
        }
        Part::StoreVoicemails { directory, seconds } => {
            flushes::measure_voicemails(&directory, Duration::from_secs(seconds)).map(print_figure)
        }
        Part::TimeFlush { device } => flushes::measure_flush_ms(&device).map(print_figure),
        Part::Hang { processes } => hang::hang(&processes),
    };
    exit_code("holdfast-compare", outcome.map(|()| true))
}

fn print_figure(figure: f64) {
    println!("{figure}");
}

fn run(options: &Options) -> Result<()> {
    let mut results = Results::open(&options.results)?;
    results.refuse(|row| (row.slowdown != options.slowdown).then(|| format!("SLOWDOWN={}", row.slowdown)))?;
    results.refuse(|row| (row.commit != options.commit).then(|| format!("commit {}", row.commit)))?;
    let work = tempfile::Builder::new()
        .prefix("holdfast-compare-")
        .tempdir_in("/var/tmp")?;
    let netns = Netns::named(format!("hf-compare-{}", std::process::id()));
    let (own_netns, directory) = (netns.clone(), work.path().to_owned());
    signals::clean_up_at_signals(move || {
        if let Err(error) = guests::remove(&own_netns, &directory) {
            eprintln!("holdfast-compare: {error:#}");
        }
    })?;
    let mut bench = Bench {
        options,
        directory: work.path(),
        netns,
        image: None,
    };
    let mut contenders = Contender::value_variants().to_vec();
    contenders.retain(|contender| options.contenders.is_empty() || options.contenders.contains(contender));
    if !options.short_speed {
        for &contender in &contenders {
            bench
                .measure_faults(contender, &mut results)
                .context(contender.title())?;
        }
    }
    let rounds = if options.short_speed {
        1
    } else if options.only.is_empty() {
        speed::ROUNDS
    } else {
        0
    };
    // The two rivals have the same DRBD and file system, and so the same speed.
    contenders.retain(|contender| *contender != Contender::Vendor);
    for round in 0..rounds {
        for &contender in &contenders {
            if results.speeds(contender).len() <= round {
                bench
                    .measure_speed(contender, &mut results)
                    .context(contender.title())?;
            }
        }
    }
    print!("\n{}", report::tables(&results));
    if let Some(svg) = &options.svg {
        fs::write(svg, report::chart(&results)?).with_context(|| format!("writing {}", svg.display()))?;
    }
    let is_harmless = |fault: &Fault| (results.outcomes(Contender::Holdfast, *fault).iter()).all(|it| it.is_harmless());
    let harmful = Vec::from_iter(
        Fault::value_variants()
            .iter()
            .filter(|it| !is_harmless(it))
            .map(|it| it.title()),
    );
    anyhow::ensure!(
        harmful.is_empty(),
        "Holdfast has failed in these rows: {}",
        harmful.join(", ")
    );
    Ok(())
}

struct Bench<'a> {
    options: &'a Options,
    directory: &'a Path,
    netns: Netns,
    /// It is built when the first row needs it.
    image: Option<Image>,
}

impl Bench<'_> {
    /// Lists the faults that the results lack, once for each missing run.
    fn missing_faults(&self, contender: Contender, results: &Results) -> Vec<Fault> {
        let only = &self.options.only;
        let mut missing = Vec::new();
        for &fault in Fault::value_variants() {
            let wanted = if only.is_empty() {
                fault.runs()
            } else {
                only.contains(&fault).into()
            };
            let measured = results.outcomes(contender, fault).len();
            missing.extend((measured..wanted as usize).map(|_| fault));
        }
        missing
    }

    fn new_site(&mut self, contender: Contender) -> Result<Site> {
        let image = match self.image.take() {
            Some(image) => image,
            None => Image::build(&self.options.kernel, self.directory).context("building the guests' image")?,
        };
        println!("{}: setting up three guests", contender.title());
        let guests = Guests::boot(self.image.insert(image), &self.directory.join("guests"), &self.netns)?;
        Site::set_up(guests, contender, self.options.slowdown)
    }

    fn measure_faults(&mut self, contender: Contender, results: &mut Results) -> Result<()> {
        let mut intact = None;
        for fault in self.missing_faults(contender, results) {
            let site = match intact.take() {
                Some(site) => site,
                None => self.new_site(contender)?,
            };
            let setup = describe_setup(&site, results)?;
            let outcome = play::play(&site, fault).context(fault.title())?;
            print!("{}", report::line(contender, fault, &[&outcome]));
            // A site is used again only if it has recovered without an operator.
            intact = outcome.operator.is_none().then_some(site);
            results.add(self.row(contender, setup, Measured::Fault(fault, outcome)))?;
        }
        Ok(())
    }

    /// Measures one round on a new site, while no other contender's guests run.
    fn measure_speed(&mut self, contender: Contender, results: &mut Results) -> Result<()> {
        let site = self.new_site(contender)?;
        let setup = describe_setup(&site, results)?;
        let seconds = if self.options.short_speed {
            speed::SHORT_SECONDS
        } else {
            speed::SECONDS
        };
        let speed = speed::measure(&site, seconds).context("measuring the speed")?;
        results.add(self.row(contender, setup, Measured::Speed(speed)))
    }

    fn row(&self, contender: Contender, setup: String, measured: Measured) -> Row {
        Row {
            contender,
            commit: self.options.commit.clone(),
            setup,
            slowdown: self.options.slowdown,
            measured,
        }
    }
}

/// Returns the versions of the site's programs. Fails if the contender's saved rows have others.
fn describe_setup(site: &Site, results: &Results) -> Result<String> {
    let versions = site.contender.step(&site.guests, 0, "versions")?;
    let setup = format!("{versions}, Linux {}", site.guests.run(0, "uname -r")?);
    results.refuse(|row| (row.contender == site.contender && row.setup != setup).then(|| row.setup.clone()))?;
    Ok(setup)
}
