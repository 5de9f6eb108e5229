//! Runs the benchmark: sets up the systems to compare, runs each workload on them in turn, and collects the report.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use super::figures::Figure;
use super::gluster::{self, Gluster};
use super::report::{
    FLOOR, FUSE, GLUSTER, HOLDFAST, JOURNALLED, LOCAL, OTHER, POSTGRESQL, REPLICATED_FLOOR, Report, THREE_COPIES,
};
use super::{
    applications, budget, commands, database, files, floor, grown, growth, paced, usage, variants, write_behind,
};
use crate::lab::{Lab, LabOptions, Node, delay};

const LOG_MIB: u64 = 1024;
const LIMIT: Duration = Duration::from_secs(60);
/// The one-way delay between nodes. With the latency of the thread that forwards the delayed frames, this gives a round
/// trip of about 1 ms.
const LINK_DELAY: Duration = Duration::from_micros(450);
const IDLE_FOR: Duration = Duration::from_secs(20);
pub(super) const AMPLIFICATION_ROW: &str = "stream: disk bytes per byte, three nodes";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Load {
    Append,
    Together,
    Overwrite,
    Stream,
    Files,
    /// 200 recordings in the class `recordings`.
    #[value(alias = "old-kernel")]
    Record,
    /// 200 recordings in the class `default`.
    RecordDefault,
    /// 200 recordings with `write_behind = true`.
    WriteBehind,
    Postgresql,
    /// PostgreSQL's start after a crash, with cold caches.
    Recovery,
    /// `ls -lR` of recordings.
    Listing,
    /// The files that a PHP application includes.
    Includes,
    /// Commits of Asterisk's SQLite database.
    Astdb,
    /// Processor time and context switches per write, by thread and by node.
    Budget,
    /// Synced appends, recordings and PostgreSQL with a round trip of about 1 ms between the nodes.
    Delay,
    /// The acknowledged audio that a failover loses, with and without write-behind.
    Loss,
    /// Processor time without any workload.
    Idle,
    /// The same workload as `Record`. The name remains for compatibility.
    #[value(skip)]
    OldKernel,
    /// The gain of io_uring over plain system calls.
    IoUring,
    /// The cost of an operation from 1 to 10 GiB, and from 100,000 to a million files.
    Growth,
    /// The operator's commands, with 1,500 and with 15,000 recordings.
    Commands,
    /// `chown -R` and `chmod -R` of unchanged recordings, as at the start of FreePBX, with `keep_ctime = true`.
    Permissions,
    /// Recordings that are written in real time.
    Paced,
    /// Recordings that are written in real time, with `write_behind = true`.
    PacedWriteBehind,
    /// Recordings and PostgreSQL with one standby 30 ms away, against the same standby nearby.
    Remote,
    /// How much of their pace recorders keep while every write takes 30 or 80 ms, with and without write-behind.
    Distant,
}

/// A system that Holdfast is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Place {
    Local,
    Gluster,
    /// The least that a replicated write can cost, with and without FUSE.
    Floor,
    /// This build and that of `--against`. They are always measured.
    Holdfast,
    /// PostgreSQL's own quorum replication, on the local disk.
    Postgresql,
}

pub struct Settings {
    pub loads: Vec<Load>,
    pub rounds: u32,
    /// The duration of each timed workload.
    pub length: Duration,
    pub with_gluster: bool,
    pub places: Vec<Place>,
    /// The directory of another build's binaries.
    pub against: Option<PathBuf>,
    /// The length of the stream and the number of small files are divided by this.
    pub divisor: usize,
}

impl Load {
    pub(super) fn run(self, dir: &Path, length: Duration, divisor: usize) -> Result<Vec<Figure>> {
        match self {
            Self::Append => files::append_and_sync(dir, length),
            Self::Together => files::append_together(dir, length),
            Self::Overwrite => files::overwrite_and_sync(dir, length),
            Self::Stream => files::stream_of(dir, files::STREAM_MIB / divisor),
            Self::Files => files::small_files_of(dir, files::SMALL_FILES / divisor),
            Self::Record | Self::OldKernel => files::record(dir, length),
            Self::RecordDefault => files::record_as(files::RECORD_DEFAULT_ROW, dir, length),
            Self::WriteBehind => files::record_as(files::WRITE_BEHIND_ROW, dir, length),
            Self::Permissions => grown::permissions(dir, grown::BENCH_FILES / divisor),
            Self::Paced => paced::record("", dir, length),
            Self::PacedWriteBehind => paced::record("write-behind, ", dir, length),
            Self::Postgresql => database::postgresql(dir, length),
            Self::Recovery => grown::recoveries(dir),
            Self::Listing => applications::listing(dir, applications::LISTED_FILES / divisor),
            Self::Includes => applications::includes(dir, applications::INCLUDES / divisor),
            Self::Astdb => applications::astdb(dir),
            Self::Budget
            | Self::Delay
            | Self::Remote
            | Self::Distant
            | Self::Loss
            | Self::Idle
            | Self::IoUring
            | Self::Commands
            | Self::Growth => {
                bail!("{self:?} is measured on Holdfast alone")
            }
        }
    }

    /// Returns true if the workload runs on each build in turn.
    fn is_compared(self) -> bool {
        !matches!(
            self,
            Self::Loss | Self::Idle | Self::IoUring | Self::Growth | Self::Commands
        )
    }

    /// Returns true if a compared workload also runs on the local disk and on GlusterFS.
    fn runs_anywhere(self) -> bool {
        !matches!(
            self,
            Self::RecordDefault
                | Self::WriteBehind
                | Self::PacedWriteBehind
                | Self::Budget
                | Self::Delay
                | Self::Remote
                | Self::Distant
        )
    }

    /// Returns the class that a PBX's directory has for this workload on Holdfast, or `None` for the default class.
    fn class(self) -> Option<&'static str> {
        match self {
            Self::Record
            | Self::OldKernel
            | Self::WriteBehind
            | Self::Permissions
            | Self::Paced
            | Self::PacedWriteBehind
            | Self::Listing
            | Self::Distant => Some("recordings"),
            Self::Postgresql | Self::Recovery => Some("database"),
            _ => None,
        }
    }

    /// Returns the record size and the number of records in flight for `floor::measure`, or `None` if the workload has
    /// no equivalent there.
    fn floor(self) -> Option<(usize, usize)> {
        match self {
            Self::Append => Some((files::APPEND, 1)),
            Self::Together => Some((files::APPEND, files::TOGETHER)),
            Self::Overwrite => Some((files::PAGE, 1)),
            _ => None,
        }
    }

    /// Returns the bytes per sync if the workload can run on the FUSE file system in `floor`, which stores no contents.
    fn synced(self) -> Option<usize> {
        match self {
            Self::Append | Self::Together | Self::Files => Some(files::APPEND),
            Self::Overwrite => Some(files::PAGE),
            _ => None,
        }
    }
}

/// Runs the workloads in `dir` and prints each result. All measured systems share that disk.
pub fn run(dir: &Path, settings: &Settings) -> Result<Report> {
    println!("three nodes in network namespaces of this machine");
    let mut report = Report::default();
    let wants = |load| settings.loads.contains(&load);
    if wants(Load::Idle) || settings.loads.iter().any(|load| load.is_compared()) {
        with_lab(dir, LabOptions::default(), |lab, _| {
            compare(dir, lab, settings, &mut report)
        })?;
    }
    if wants(Load::Loss) {
        with_lab(dir, LabOptions::default(), |lab, _| {
            for round in 1..=settings.rounds {
                println!("Loss, round {round} of {}", settings.rounds);
                add_all(HOLDFAST, write_behind::lost_audio(lab)?, &mut report);
            }
            Ok(())
        })?;
    }
    for _ in 0..settings.rounds {
        if wants(Load::IoUring) {
            variants::io_uring_gain(dir)?
                .into_iter()
                .for_each(|figure| add(HOLDFAST, figure, &mut report));
        }
    }
    for count in commands::SIZES.into_iter().filter(|_| wants(Load::Commands)) {
        let figures = with_lab(dir, LabOptions::default(), |lab, active| {
            commands::time(lab, active, count)
        })?;
        add_all(HOLDFAST, figures, &mut report);
    }
    if wants(Load::Growth) {
        let grow = |lab: &Lab, active: &Node| {
            Ok([
                growth::data(lab, &active.mnt())?,
                growth::file_count(lab, &active.mnt())?,
            ])
        };
        let figures = with_lab(dir, LabOptions::default(), grow)?;
        figures
            .into_iter()
            .flatten()
            .for_each(|figure| add(HOLDFAST, figure, &mut report));
    }
    Ok(report)
}

/// Runs `work` with a new lab and its active node.
pub(super) fn with_lab<T>(dir: &Path, options: LabOptions, work: impl FnOnce(&Lab, &Node) -> Result<T>) -> Result<T> {
    let lab = up(dir.join("lab"), options)?;
    let outcome = work(&lab, active(&lab)?)?;
    lab.down(false)?;
    Ok(outcome)
}

fn up(dir: PathBuf, options: LabOptions) -> Result<Lab> {
    let lab = Lab::up(LabOptions {
        dir: Some(dir),
        log_mib: LOG_MIB,
        ..options
    })?;
    lab.wait_all_up_to_date(LIMIT)?;
    Ok(lab)
}

fn active(lab: &Lab) -> Result<&Node> {
    Ok(lab.node(&lab.wait_active(LIMIT)?))
}

fn compare(dir: &Path, lab: &Lab, settings: &Settings, report: &mut Report) -> Result<()> {
    let start_other = |binaries| {
        up(
            dir.join("other"),
            LabOptions {
                binaries: Some(binaries),
                ..LabOptions::default()
            },
        )
    };
    let other = settings.against.clone().map(start_other).transpose()?;
    let mut builds = vec![(HOLDFAST, lab)];
    builds.extend(other.iter().map(|other| (OTHER, other)));
    if settings.loads.contains(&Load::Idle) {
        for (place, lab) in &builds {
            add(place, usage::idle(active(lab)?, IDLE_FOR)?, report);
        }
    }
    let wants = |place| settings.places.contains(&place);
    let gluster = match settings.with_gluster && wants(Place::Gluster) {
        true if gluster::is_installed() => {
            println!("starting GlusterFS for comparison");
            Some(Gluster::up(lab, &dir.join("gluster")).context("creating the GlusterFS volume")?)
        }
        true => {
            println!("GlusterFS is not installed; install the package `glusterfs-server` to measure it too");
            None
        }
        false => None,
    };
    let local = dir.join("local");
    fs::create_dir(&local)?;
    let mut places = Vec::from_iter(wants(Place::Local).then(|| (LOCAL, local.clone())));
    places.extend(gluster.iter().map(|gluster| (GLUSTER, gluster.mnt().to_owned())));
    for load in settings.loads.iter().filter(|load| load.is_compared()) {
        for round in 1..=settings.rounds {
            println!("{load:?}, round {round} of {}", settings.rounds);
            if *load == Load::Postgresql && wants(Place::Postgresql) {
                let figures = in_directory(*load, &local, false, |dir| {
                    database::with_own_replication(dir, settings.length)
                });
                add_all(
                    POSTGRESQL,
                    figures.context("measuring PostgreSQL's own replication")?,
                    report,
                );
            }
            if *load == Load::Astdb && wants(Place::Local) {
                let journalled = |dir: &Path| applications::with_journal(dir, applications::astdb);
                add_all(JOURNALLED, in_directory(*load, &local, false, journalled)?, report);
            }
            if *load == Load::Stream && wants(Place::Local) {
                let copies = |dir: &Path| files::three_streams(dir, files::STREAM_MIB / settings.divisor);
                add(THREE_COPIES, in_directory(*load, &local, false, copies)?, report);
            }
            // GlusterFS needs minutes just to create the files of these workloads.
            let is_skipped =
                |place| place == GLUSTER && matches!(load, Load::Permissions | Load::Paced | Load::Recovery);
            for (place, root) in places.iter().filter(|it| load.runs_anywhere() && !is_skipped(it.0)) {
                let figures = in_directory(*load, root, false, |dir| {
                    load.run(dir, settings.length, settings.divisor)
                });
                add_all(place, figures.with_context(|| format!("{load:?} on {place}"))?, report);
            }
            for (place, lab) in &builds {
                let figures = on_build(*load, place, lab, settings);
                add_all(place, figures.with_context(|| format!("{load:?} on {place}"))?, report);
            }
            // The builds take turns at running first, because a workload may leave the disk busy.
            builds.reverse();
            if !wants(Place::Floor) {
                continue;
            }
            if *load == Load::Budget {
                add_all(FUSE, budget::of_floor(lab, &local, settings.length)?, report);
                let figures = budget::of_replicated_floor(lab, &local, settings.length)?;
                add_all(REPLICATED_FLOOR, figures, report);
            }
            if let Some((size, at_once)) = load.floor() {
                let mean =
                    floor::measure(lab, &local, size, at_once, settings.length).context("measuring the floor")?;
                let figure = match load {
                    Load::Together => Figure::more(files::TOGETHER_ROW, "/s", 1e6 / mean),
                    Load::Overwrite => Figure::less(files::OVERWRITE_ROW, "µs", mean),
                    _ => Figure::less(files::APPEND_ROW, "µs", mean),
                };
                add(FLOOR, figure, report);
            }
            if let Some(size) = load.synced() {
                let figures = floor::behind_fuse(lab, &local, size, |dir| {
                    load.run(dir, settings.length, settings.divisor)
                });
                for figure in figures.context("measuring the floor behind FUSE")? {
                    add(FUSE, figure, report);
                }
            }
        }
    }
    for (place, lab) in builds {
        add_all(place, usage::peak_memory(lab, active(lab)?)?, report);
    }
    other.map_or(Ok(()), |other| other.down(false))
}

/// Creates a directory for the workload below `root`. On Holdfast (`is_ours`), also sets the workload's class.
pub(super) fn prepared(load: Load, root: &Path, is_ours: bool) -> Result<PathBuf> {
    let dir = root.join(format!("bench-{load:?}").to_lowercase());
    fs::create_dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
    if let Some(class) = load.class().filter(|_| is_ours) {
        files::set_class(&dir, class)?;
    }
    Ok(dir)
}

/// Runs `work` in a new directory for the workload, and removes that directory.
fn in_directory<T>(load: Load, root: &Path, is_ours: bool, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let dir = prepared(load, root, is_ours)?;
    let outcome = work(&dir)?;
    fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
    Ok(outcome)
}

fn on_build(load: Load, place: &str, lab: &Lab, settings: &Settings) -> Result<Vec<Figure>> {
    if load == Load::Remote {
        return with_remote_node(place, lab, settings);
    }
    if load == Load::Distant {
        return with_distant_standbys(lab, settings);
    }
    if load == Load::Delay {
        return with_delay(place, lab, settings);
    }
    let active = active(lab)?;
    let mut key = match load {
        Load::WriteBehind | Load::PacedWriteBehind => Some("write_behind"),
        Load::Permissions => Some("keep_ctime"),
        _ => None,
    };
    if let Some(name) = key {
        match write_behind::set(active, name, true) {
            Err(_) if place == OTHER && load == Load::Permissions => key = None,
            Err(error) if place == OTHER => {
                println!("  write-behind is not measured on the other build: {error:#}");
                return Ok(Vec::new());
            }
            outcome => outcome?,
        }
    }
    let written = usage::written_bytes(lab)?;
    let mut figures = in_directory(load, &active.mnt(), true, |dir| match load {
        Load::Budget => budget::of_cluster(lab, active, dir, settings.length),
        _ => load.run(dir, settings.length, settings.divisor),
    })?;
    if load == Load::Stream {
        let per_byte = (usage::written_bytes(lab)? - written) / ((files::STREAM_MIB / settings.divisor) << 20) as f64;
        figures.push(Figure::less(AMPLIFICATION_ROW, "×", per_byte));
    }
    if let Some(name) = key {
        write_behind::set(active, name, false)?;
    }
    // The next measurement must not pay for this one's backlog.
    lab.wait_all_up_to_date(LIMIT)?;
    Ok(figures)
}

fn with_delay(place: &str, lab: &Lab, settings: &Settings) -> Result<Vec<Figure>> {
    let mut all = Vec::new();
    for load in [
        Load::Append,
        Load::Record,
        Load::RecordDefault,
        Load::WriteBehind,
        Load::Postgresql,
    ] {
        let (mut figures, round_trip) =
            delay::during(lab.id(), [LINK_DELAY; 3], || on_build(load, place, lab, settings))?;
        if !figures.is_empty() {
            let row = format!("round trip during {load:?}").leak();
            figures.push(Figure::less(row, "ms", round_trip.as_secs_f64() * 1000.0));
        }
        all.extend(figures.into_iter().map(|figure| Figure {
            row: format!("1 ms link: {}", figure.row).leak(),
            ..figure
        }));
    }
    Ok(all)
}

/// The frames pass through the relay in both cases, so that its cost cancels out.
fn with_remote_node(place: &str, lab: &Lab, settings: &Settings) -> Result<Vec<Figure>> {
    let (remote, mut all) = (lab.others(active(lab)?.name())[1].name().to_owned(), Vec::new());
    for load in [Load::Record, Load::Postgresql] {
        let [near, far] = [0, 15].map(|ms| {
            let delays = crate::lab::names::NODES.map(|it| Duration::from_millis(if it == remote { ms } else { 0 }));
            delay::during(lab.id(), delays, || on_build(load, place, lab, settings))
        });
        all.extend(near?.0.into_iter().zip(far?.0).map(|(near, far)| Figure {
            row: format!("remote against local: {}", near.row).leak(),
            unit: "×",
            value: far.value / near.value,
            ..near
        }));
    }
    Ok(all)
}

fn with_distant_standbys(lab: &Lab, settings: &Settings) -> Result<Vec<Figure>> {
    let (active, mut all) = (active(lab)?, Vec::new());
    for (is_on, mode) in [(true, ", write-behind"), (false, "")] {
        write_behind::set(active, "write_behind", is_on)?;
        for round_trip_ms in [30, 80] {
            let prefix = format!("{round_trip_ms} ms away{mode}");
            let record = |dir: &Path| paced::share_of_pace(&prefix, dir, settings.length);
            let delays = [Duration::from_millis(round_trip_ms / 2); 3];
            let (figures, _) = delay::during(lab.id(), delays, || {
                in_directory(Load::Distant, &active.mnt(), true, record)
            })?;
            all.extend(figures);
        }
    }
    Ok(all)
}

fn add_all(place: &'static str, figures: Vec<Figure>, report: &mut Report) {
    figures.into_iter().for_each(|figure| add(place, figure, report));
}

fn add(place: &'static str, figure: Figure, report: &mut Report) {
    say(place, &figure);
    report.add(place, figure);
}

pub(super) fn say(place: &str, figure: &Figure) {
    println!(
        "  {place:<16} {:<64} {:>12.2} {}",
        figure.row, figure.value, figure.unit
    );
}
