//! A run: the places, the loads by turns, the report.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use rustix::fs::{XattrFlags, setxattr};

use super::figures::Figure;
use super::gluster::{self, Gluster};
use super::report::{FLOOR, FUSE, GLUSTER, HOLDFAST, LOCAL, Report};
use super::{database, files, floor, growth, usage, variants};
use crate::lab::{Lab, LabOptions, Node};

const LOG_MIB: u64 = 1024;
const IDLE_FOR: Duration = Duration::from_secs(20);
pub(super) const AMPLIFICATION_ROW: &str = "stream: disk bytes per byte, three nodes";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Load {
    Append,
    Together,
    Overwrite,
    Stream,
    Files,
    Record,
    Postgresql,
    /// Processor time without any workload.
    Idle,
    /// Recordings with the page cache handled as on Linux 6.8.
    OldKernel,
    /// The gain of io_uring over plain system calls.
    IoUring,
    /// The cost of an operation from 1 to 10 GiB, and from 100,000 to a million files.
    Growth,
}

pub struct Settings {
    pub loads: Vec<Load>,
    pub rounds: u32,
    /// Of each load that goes on for as long as one likes.
    pub length: Duration,
    pub with_gluster: bool,
}

impl Load {
    pub(super) fn run(self, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
        match self {
            Self::Append => files::append_and_sync(dir, length),
            Self::Together => files::append_together(dir, length),
            Self::Overwrite => files::overwrite_and_sync(dir, length),
            Self::Stream => files::stream(dir),
            Self::Files => files::small_files(dir),
            Self::Record => files::record(dir, length),
            Self::Postgresql => database::postgresql(dir, length),
            Self::Idle | Self::OldKernel | Self::IoUring | Self::Growth => {
                bail!("{self:?} is measured on Holdfast alone")
            }
        }
    }

    /// Returns true if the workload runs in each place by turns.
    fn is_compared(self) -> bool {
        !matches!(self, Self::Idle | Self::OldKernel | Self::IoUring | Self::Growth)
    }

    /// The class of the PBX's directory for such work, on our mount; the others have the default.
    fn class(self) -> Option<&'static str> {
        match self {
            Self::Record => Some("recordings"),
            Self::Postgresql => Some("database"),
            _ => None,
        }
    }

    /// The length of the records and how many are under way at once, if the floor has something to say about it.
    fn floor(self) -> Option<(usize, usize)> {
        match self {
            Self::Append => Some((files::APPEND, 1)),
            Self::Together => Some((files::APPEND, files::TOGETHER)),
            Self::Overwrite => Some((files::PAGE, 1)),
            _ => None,
        }
    }

    /// What is synced at a time, if a FUSE file system without content can take the load.
    fn synced(self) -> Option<usize> {
        match self {
            Self::Append | Self::Together | Self::Files => Some(files::APPEND),
            Self::Overwrite => Some(files::PAGE),
            _ => None,
        }
    }
}

/// Measures in `dir`, which lies on the disk that all of it shares; says as it goes what it sees.
pub fn run(dir: &Path, settings: &Settings) -> Result<Report> {
    println!("three nodes in network namespaces of this machine");
    let mut report = Report::default();
    let wants = |load| settings.loads.contains(&load);
    if wants(Load::Idle) || settings.loads.iter().any(|load| load.is_compared()) {
        with_lab(dir, LabOptions::default(), |lab, active| {
            compare(dir, lab, active, settings, &mut report)
        })?;
    }
    for _ in 0..settings.rounds {
        if wants(Load::OldKernel) {
            let figure = variants::recordings_on_old_kernel(dir, settings.length)?;
            // GlusterFS behaves the same on either kernel.
            if let Some(value) = report.median(files::RECORD_ROW, GLUSTER) {
                report.add(GLUSTER, Figure { value, ..figure });
            }
            add(HOLDFAST, figure, &mut report);
        }
        if wants(Load::IoUring) {
            variants::io_uring_gain(dir)?
                .into_iter()
                .for_each(|figure| add(HOLDFAST, figure, &mut report));
        }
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
    let lab = Lab::up(LabOptions {
        dir: Some(dir.join("lab")),
        log_mib: LOG_MIB,
        ..options
    })?;
    let active = lab.wait_active(Duration::from_secs(30))?;
    lab.wait_all_up_to_date(Duration::from_secs(30))?;
    let outcome = work(&lab, lab.node(&active))?;
    lab.down(false)?;
    Ok(outcome)
}

fn compare(dir: &Path, lab: &Lab, active: &Node, settings: &Settings, report: &mut Report) -> Result<()> {
    if settings.loads.contains(&Load::Idle) {
        add(HOLDFAST, usage::idle(active, IDLE_FOR)?, report);
    }
    let gluster = match settings.with_gluster {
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
    let mut places = vec![(LOCAL, local.clone())];
    places.extend(gluster.iter().map(|gluster| (GLUSTER, gluster.mnt().to_owned())));
    places.push((HOLDFAST, active.mnt()));
    for load in settings.loads.iter().filter(|load| load.is_compared()) {
        for round in 1..=settings.rounds {
            println!("{load:?}, round {round} of {}", settings.rounds);
            let written = usage::written_bytes(lab)?;
            measure(*load, &places, settings, report)?;
            if *load == Load::Stream {
                let per_byte = (usage::written_bytes(lab)? - written) / (files::STREAM_MIB << 20) as f64;
                add(HOLDFAST, Figure::less(AMPLIFICATION_ROW, "×", per_byte), report);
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
                let figures = floor::behind_fuse(lab, &local, size, |dir| load.run(dir, settings.length));
                for figure in figures.context("measuring the floor behind FUSE")? {
                    add(FUSE, figure, report);
                }
            }
        }
    }
    usage::peak_memory(lab, active)?
        .into_iter()
        .for_each(|figure| add(HOLDFAST, figure, report));
    Ok(())
}

/// A folder for the load in this place, with the class of the PBX's if it is ours.
pub(super) fn prepared(load: Load, root: &Path, is_ours: bool) -> Result<PathBuf> {
    let dir = root.join(format!("bench-{load:?}").to_lowercase());
    fs::create_dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
    if let Some(class) = load.class().filter(|_| is_ours) {
        setxattr(&dir, "holdfast.class", class.as_bytes(), XattrFlags::empty())
            .with_context(|| format!("setting the class of {} to {class}", dir.display()))?;
    }
    Ok(dir)
}

fn measure(load: Load, places: &[(&'static str, PathBuf)], settings: &Settings, report: &mut Report) -> Result<()> {
    for (place, root) in places {
        let dir = prepared(load, root, *place == HOLDFAST)?;
        let figures = load
            .run(&dir, settings.length)
            .with_context(|| format!("{load:?} on {place}"))?;
        fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
        for figure in figures {
            add(place, figure, report);
        }
    }
    Ok(())
}

fn add(place: &'static str, figure: Figure, report: &mut Report) {
    say(place, &figure);
    report.add(place, figure);
}

pub(super) fn say(place: &str, figure: &Figure) {
    println!(
        "  {place:<10} {:<34} {:>12.1} {}",
        figure.row, figure.value, figure.unit
    );
}
