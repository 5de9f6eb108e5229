//! Measures how fast a returning node catches up or resyncs, how much data it receives, and how that affects the write
//! latency of recordings. Also measures `holdfast check`.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_storage::disk::aligned::AlignedBuf;
use holdfast_storage::disk::huge::HugePage;
use rustix::fs::{Mode, OFlags, XattrFlags, setxattr};
use rustix::process::Signal;

use super::aside::{self, Aside};
use super::figures::{Figure, Laps, megabytes};
use super::files::Recorders;
use super::report::{HOLDFAST, Report};
use super::run::say;
use crate::clock::{now, pause, wait_for};
use crate::lab::{CheckVerdict, Lab, LabOptions, Node};
use crate::workload::pattern::noise;

const MIB: usize = 1 << 20;
const CHANGED_MIB: usize = 64;
/// The log size of the second lab. It is small so that an absent node soon falls behind the log and needs a resync.
const SHORT_LOG_MIB: u64 = 64;
/// The log size of the first lab, which is the product's default.
const LOG_MIB: usize = 1024;
/// The data that a killed standby misses during recordings. It fits in a log of `LOG_MIB`.
const MISSED_MIB: usize = 256;
const LIMIT: Duration = Duration::from_secs(300);
/// The size of one plain read. It equals the amount that a check reads in one step.
const READ_AT_ONCE: usize = 4 * MIB;
/// The largest share of the store that a resync may transfer after 1 % of the store has changed.
const CROSSES_AT_MOST_PERCENT: f64 = 5.0;
/// How long recordings run without a resync or a check, to measure their undisturbed latency.
const QUIET: Duration = Duration::from_secs(12);

#[derive(Debug, Args)]
pub struct CatchUp {
    /// The size of the store that is resynced.
    #[arg(long, default_value_t = 1024)]
    mib: usize,
    /// The number of runs of each measurement. The table shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Run only the measurements with recordings.
    #[arg(long)]
    recordings: bool,
    /// Run only the measurements without recordings.
    #[arg(long, conflicts_with = "recordings")]
    no_recordings: bool,
    /// Let the returning node compete equally with the recordings for this machine's processors. By default it runs at
    /// idle priority, because in production it has its own machine.
    #[arg(long)]
    equal_share: bool,
}

/// The activity that runs at the same time as the recordings.
enum Phase {
    Alone,
    /// A node catches up or resyncs.
    Return,
    Check,
    /// A node is taken down, and the data that it will miss is written. Counting this time as `Alone` would raise the
    /// baseline latency and make every ratio look better.
    Preparing,
}

struct Measured(Report);

impl Measured {
    fn add(&mut self, figure: Figure) {
        say(HOLDFAST, &figure);
        self.0.add(HOLDFAST, figure);
    }

    /// Adds the write latencies of recordings with and without the activity `what`, and the ratio of their p99.
    fn beside(&mut self, what: &str, with: &Laps, without: &Laps) {
        for (name, part) in [("median", 0.5), ("p99", 0.99)] {
            for (how, laps) in [("without", without), ("during", with)] {
                let row = format!("recording write latency {how} {what}, {name}");
                self.add(Figure::less(row.leak(), "µs", laps.quantile(part)));
            }
        }
        let ratio = with.quantile(0.99) / without.quantile(0.99);
        let row = format!("p99 during {what}, relative to p99 without");
        self.add(Figure::less(row.leak(), "×", ratio));
    }
}

fn write(path: &Path, mib: usize, seed: u64) -> Result<()> {
    let mut file = File::create(path).with_context(|| format!("creating {}", path.display()))?;
    for number in 0..mib {
        file.write_all(&noise(seed << 32 | number as u64, MIB))?;
    }
    file.sync_all().with_context(|| format!("syncing {}", path.display()))
}

/// Returns the number of bytes that the node has received on all network interfaces except loopback.
fn received(lab: &Lab, node: &Node) -> Result<u64> {
    let said = lab.exec(node.name(), &["cat", "/proc/net/dev"])?;
    let text = String::from_utf8_lossy(&said.stdout).into_owned();
    let bytes = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .filter(|(name, _)| name.trim() != "lo")
        .filter_map(|(_, counts)| counts.split_whitespace().next()?.parse::<u64>().ok())
        .sum();
    ensure!(bytes > 0, "{} has no network interface that received data", node.name());
    Ok(bytes)
}

/// Stops the daemon gracefully. A killed node would first replay its log from the last checkpoint, however few changes
/// it has missed.
fn stop(node: &Node) -> Result<()> {
    node.signal_daemon("holdfast", Signal::TERM)?;
    wait_for("the daemon to exit", LIMIT, || {
        Ok(node.daemon("holdfast").is_none().then_some(()))
    })
}

fn back(lab: &Lab, node: &Node) -> Result<f64> {
    let began = now();
    node.start()?;
    lab.wait_all_up_to_date(LIMIT)?;
    Ok(began.elapsed().as_secs_f64())
}

impl CatchUp {
    /// Runs the selected measurements in labs below `dir`.
    ///
    /// # Errors
    /// Fails if a node does not catch up, a resync transfers much more than what changed, or the replicas differ.
    pub fn run(&self, dir: &Path) -> Result<Report> {
        println!("three nodes in network namespaces of this machine");
        let mut measured = Measured(Report::default());
        self.by_log(dir, &mut measured)?;

        println!("a log of {SHORT_LOG_MIB} MiB, a store of {} MiB", self.mib);
        let lab = Lab::up(LabOptions {
            dir: Some(dir.join("lab")),
            log_mib: SHORT_LOG_MIB,
            ..LabOptions::default()
        })?;
        let active = lab.wait_ready(LIMIT)?;
        write(&lab.node(&active).mnt().join("large"), self.mib, 1 << 20)?;
        lab.wait_all_up_to_date(LIMIT)?;
        if !self.recordings {
            for round in 0..u64::from(self.rounds) {
                self.by_differences(&lab, &active, round, &mut measured)?;
            }
        }
        if !self.no_recordings {
            self.under_load(&lab, &active, &mut measured)?;
        }
        if !self.recordings {
            self.compared(&lab, &mut measured)?;
        }
        lab.down(false)?;
        Ok(measured.0)
    }

    fn by_log(&self, dir: &Path, measured: &mut Measured) -> Result<()> {
        let lab = Lab::up(LabOptions {
            dir: Some(dir.join("lab")),
            log_mib: LOG_MIB as u64,
            ..LabOptions::default()
        })?;
        // Create the state after a day in use: fill the log, then restart each node so that it is checkpointed.
        let active = lab.wait_ready(LIMIT)?;
        write(&lab.node(&active).mnt().join("before"), LOG_MIB, 1 << 21)?;
        for node in lab.nodes() {
            lab.wait_all_up_to_date(LIMIT)?;
            stop(node)?;
            node.start()?;
        }
        if !self.recordings {
            for round in 0..u64::from(self.rounds) {
                by_the_log(&lab, round, measured)?;
            }
        }
        if !self.no_recordings {
            self.by_log_under_load(&lab, measured)?;
        }
        same(&lab)?;
        lab.down(false)
    }

    /// Compares the rate of `holdfast check` with the rate at which three parallel readers read the same data files,
    /// just before and just after the check. Also measures readers that read into huge pages, as a check does and `dd`
    /// does not.
    fn compared(&self, lab: &Lab, measured: &mut Measured) -> Result<()> {
        println!("comparing the replicas on an idle cluster");
        let stores = lab.nodes().iter().map(|node| files(&node.dir().join("store/data")));
        let stores = stores.collect::<Result<Vec<_>>>()?;
        // Discard the first pass: cloud disks are faster for the first seconds after an idle period.
        read_together(&stores, Pages::Ordinary)?;
        let mut before = read_together(&stores, Pages::Ordinary)?;
        for _ in 0..self.rounds {
            let (began, busy_before) = (now(), busy(lab.dir()));
            same(lab)?;
            let took = began.elapsed();
            let busy_after = busy(lab.dir());
            let after = read_together(&stores, Pages::Ordinary)?;
            let at_best = read_together(&stores, Pages::Huge)?.rate;
            let (read, checked) = (before.rate.midpoint(after.rate), megabytes(after.bytes, took));
            measured.add(Figure::more("three replicas read, no check", "MB/s", read));
            measured.add(Figure::more("three replicas checked", "MB/s", checked));
            measured.add(Figure::more("check rate relative to plain reads", "×", checked / read));
            measured.add(Figure::more("three replicas read into huge pages", "MB/s", at_best));
            measured.add(Figure::more(
                "check rate relative to huge-page reads",
                "×",
                checked / at_best,
            ));
            if let (Some(before), Some(after)) = (busy_before, busy_after) {
                let share = (after - before).as_secs_f64() * 100.0 / took.as_secs_f64();
                measured.add(Figure::more("disk utilization", "% of the time", share));
            }
            before = after;
        }
        Ok(())
    }

    /// Measures a resync of differences. While a standby is down, the same 1 % of the store is overwritten until the
    /// log no longer holds the entries that the standby needs.
    fn by_differences(&self, lab: &Lab, active: &str, round: u64, measured: &mut Measured) -> Result<()> {
        let away = lab.others(active)[0];
        away.kill()?;
        let part = (self.mib / 100).max(1);
        let file = File::options().write(true).open(lab.node(active).mnt().join("large"))?;
        for time in 0..=(4 * SHORT_LOG_MIB as usize / part) {
            for at in 0..part {
                let seed = round << 40 | (time as u64) << 20 | at as u64;
                file.write_all_at(&noise(seed, MIB), (at * 100 * MIB) as u64)?;
            }
            file.sync_all()?;
        }
        let before = received(lab, away)?;
        let took = back(lab, away)?;
        let crossed = received(lab, away)? - before;
        measured.add(Figure::less("resync after 1 % of the store changed: time", "s", took));
        let share = crossed as f64 * 100.0 / (self.mib * MIB) as f64;
        measured.add(Figure::less(
            "resync after 1 % of the store changed: data sent",
            "% of the store",
            share,
        ));
        ensure!(
            share <= CROSSES_AT_MOST_PERCENT,
            "the resync of {} sent {share:.1} % of the store; after a change of 1 %, the limit is \
             {CROSSES_AT_MOST_PERCENT} %",
            away.name()
        );
        Ok(())
    }

    /// Starts `node` during recordings, and returns the seconds until it is up to date.
    fn back_beside(&self, lab: &Lab, active: &str, node: &Node) -> Result<f64> {
        let began = now();
        node.start()?;
        let aside = (!self.equal_share).then(|| Aside::new(node)).transpose()?;
        // Poll at idle priority: each poll starts a process, and the baseline is measured without polling.
        aside::run(|| lab.wait_up_to_date_with(active, LIMIT))?;
        drop(aside);
        Ok(began.elapsed().as_secs_f64())
    }

    /// Measures how a standby catches up from the log while 200 calls are recorded in real time.
    fn by_log_under_load(&self, lab: &Lab, measured: &mut Measured) -> Result<()> {
        println!("recording 200 calls in real time: undisturbed, then while a standby catches up on {MISSED_MIB} MiB");
        let active = &lab.wait_ready(LIMIT)?;
        let away = lab.others(active)[0];
        let [alone, by_the_log, ..] = recorded(lab, active, |enter| {
            for round in 0..u64::from(self.rounds) {
                pause(QUIET / 2);
                enter(Phase::Preparing);
                away.kill()?;
                write(&lab.node(active).mnt().join("missed"), MISSED_MIB, round << 8 | 2)?;
                pause(QUIET / 4);
                enter(Phase::Return);
                let took = self.back_beside(lab, active, away)?;
                enter(Phase::Alone);
                let row = "catch-up on 256 MiB during recordings";
                measured.add(Figure::less(row, "s", took));
            }
            // These catch-ups are too short to measure their effect on the recordings, so their latencies are ignored.
            enter(Phase::Preparing);
            for round in 0..u64::from(self.rounds) {
                stop(away)?;
                write(&lab.node(active).mnt().join("missed"), CHANGED_MIB, round << 8 | 3)?;
                let took = self.back_beside(lab, active, away)?;
                let row = "catch-up on 64 MiB after a graceful stop, during recordings";
                measured.add(Figure::less(row, "s", took));
            }
            Ok(())
        })?;
        measured.beside("a catch-up", &by_the_log, &alone);
        Ok(())
    }

    /// Measures resyncs to an empty disk, and then checks, while 200 calls are recorded in real time.
    fn under_load(&self, lab: &Lab, active: &str, measured: &mut Measured) -> Result<()> {
        println!("recording 200 calls in real time: undisturbed, during a resync and during a check");
        let lost = lab.others(active)[0];
        let [alone, copied, checked, _] = recorded(lab, active, |enter| {
            for _ in 0..self.rounds {
                pause(QUIET);
                enter(Phase::Preparing);
                lost.lose_store()?;
                enter(Phase::Return);
                let took = self.back_beside(lab, active, lost)?;
                enter(Phase::Alone);
                let speed = (self.mib * MIB) as f64 / 1e6 / took;
                measured.add(Figure::less(
                    "resync to an empty disk during recordings: time",
                    "s",
                    took,
                ));
                measured.add(Figure::more(
                    "resync to an empty disk during recordings: rate",
                    "MB/s",
                    speed,
                ));
            }
            pause(QUIET);
            for _ in 0..self.rounds {
                enter(Phase::Check);
                same(lab)?;
                enter(Phase::Alone);
                pause(QUIET / 4);
            }
            Ok(())
        })?;
        measured.beside("a resync", &copied, &alone);
        measured.beside("a check", &checked, &alone);
        Ok(())
    }
}

/// Records calls while `work` runs, and returns the write latencies for each `Phase`. `work` gets a function that sets
/// the current phase.
fn recorded(lab: &Lab, active: &str, work: impl FnOnce(&dyn Fn(Phase)) -> Result<()>) -> Result<[Laps; 4]> {
    let calls = lab.node(active).mnt().join("calls");
    fs::create_dir(&calls)?;
    setxattr(&calls, "holdfast.class", b"recordings", XattrFlags::empty())?;
    let (phase, stop) = (AtomicUsize::new(Phase::Alone as usize), AtomicBool::new(false));
    let recorders = Recorders::new(&calls)?;
    std::thread::scope(|scope| {
        let recording = scope.spawn(|| recorders.run(&phase, &stop));
        let worked = work(&|next| phase.store(next as usize, Ordering::Relaxed));
        stop.store(true, Ordering::Relaxed);
        let laps = recording.join().expect("a recorder doesn't panic")?;
        worked.map(|()| laps)
    })
}

/// Measures the catch-up from the log, first of a killed standby and then of a killed active node.
fn by_the_log(lab: &Lab, round: u64, measured: &mut Measured) -> Result<()> {
    let active = lab.wait_ready(LIMIT)?;
    lab.wait_all_up_to_date(LIMIT)?;
    let away = lab.others(&active)[0];
    away.kill()?;
    write(&lab.node(&active).mnt().join("changed"), CHANGED_MIB, round << 8)?;
    measured.add(Figure::less(
        "catch-up on 64 MiB by a killed standby",
        "s",
        back(lab, away)?,
    ));
    let crashed = lab.node(&active);
    crashed.kill()?;
    let next = lab.wait_active_other_than(&active, LIMIT)?;
    lab.wait_writable(&next, LIMIT)?;
    write(&lab.node(&next).mnt().join("changed"), CHANGED_MIB, round << 8 | 1)?;
    measured.add(Figure::less(
        "catch-up on 64 MiB by the killed active node",
        "s",
        back(lab, crashed)?,
    ));
    Ok(())
}

fn same(lab: &Lab) -> Result<()> {
    let checked = lab.check()?;
    ensure!(
        checked.verdict == CheckVerdict::Same,
        "the replicas differ: {}",
        checked.said
    );
    Ok(())
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for directory in fs::read_dir(dir)? {
        for file in fs::read_dir(directory?.path())? {
            files.push(file?.path());
        }
    }
    Ok(files)
}

/// Returns how long the block device that holds `dir` has been busy since boot, or `None` if no single device holds it.
fn busy(dir: &Path) -> Option<Duration> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let counts = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    // `io_ticks` in the kernel's Documentation/block/stat.rst.
    let ticks = counts.split_whitespace().nth(9)?.parse().ok()?;
    Some(Duration::from_millis(ticks))
}

struct Read {
    bytes: u64,
    /// MB/s.
    rate: f64,
}

/// The kind of memory pages in the read buffer.
#[derive(Clone, Copy)]
enum Pages {
    Ordinary,
    Huge,
}

/// Reads the files of all stores in parallel, with one thread per store.
fn read_together(stores: &[Vec<PathBuf>], pages: Pages) -> Result<Read> {
    let began = now();
    let bytes = std::thread::scope(|scope| {
        let readers: Vec<_> = stores
            .iter()
            .map(|files| {
                scope.spawn(move || match pages {
                    Pages::Ordinary => read_directly(files, &mut AlignedBuf::zeroed(READ_AT_ONCE)),
                    Pages::Huge => read_directly(files, HugePage::default().bytes()),
                })
            })
            .collect();
        let read = readers
            .into_iter()
            .map(|reader| reader.join().expect("a reader doesn't panic"));
        read.sum::<Result<u64>>()
    })?;
    let rate = megabytes(bytes, began.elapsed());
    Ok(Read { bytes, rate })
}

/// Reads the files with `O_DIRECT`, and returns the number of bytes read.
fn read_directly(files: &[PathBuf], block: &mut [u8]) -> Result<u64> {
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let mut read = 0;
    for path in files {
        let file =
            rustix::fs::open(path, flags, Mode::empty()).with_context(|| format!("opening {}", path.display()))?;
        let mut at = 0;
        loop {
            let len = rustix::io::pread(&file, &mut block[..], at)?;
            at += len as u64;
            if len < block.len() {
                break;
            }
        }
        read += at;
    }
    Ok(read)
}
