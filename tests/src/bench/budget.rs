//! Measures the cost of one small write from a single writer: its latency, and each thread's processor time and context
//! switches.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::figures::{Figure, Laps};
use super::files::{PAGE, PIECE, noise, set_class};
use super::floor;
use super::usage::with_idle_share;
use crate::clock::Deadline;
use crate::lab::{Lab, Node, usage};

/// Commits overwrite a file of this size page by page, as PostgreSQL does with a WAL segment.
const SEGMENT: usize = 16 << 20;
const RECEIVED: &str = "received write";
pub(super) const RECEIVED_MEDIAN_ROW: &str = "received write: median latency";

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Sequenced,
    Received,
    Commit,
}

/// Each operation with its name and its class.
const OPERATIONS: [(Operation, &str, &str); 3] = [
    (Operation::Sequenced, "sequenced write", "database"),
    (Operation::Received, RECEIVED, "recordings"),
    (Operation::Commit, "commit", "database"),
];

pub(super) fn of_cluster(lab: &Lab, active: &Node, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let nodes = [active].into_iter().chain(lab.others(active.name()));
    let processes = nodes
        .map(|node| usage::proc(node, "holdfast"))
        .collect::<Result<Vec<_>>>()?;
    let settle = || lab.wait_up_to_date_with(active.name(), Duration::from_secs(60));
    let mut figures = Vec::new();
    for (operation, name, class) in OPERATIONS {
        let dir = dir.join(name);
        fs::create_dir(&dir)?;
        set_class(&dir, class)?;
        let file = operation.create(&dir.join("file"))?;
        figures.extend(operation.measure(name, &file, &processes, length, settle)?);
        // The file is removed while it is open, because closing a recording would make the daemon hash (seal) it during
        // the next measurement.
        fs::remove_dir_all(&dir)?;
    }
    Ok(figures)
}

/// Measures the same operations on the minimal file system in `floor`. It answers a write immediately, and a sync when
/// two hosts have one page on disk.
pub(super) fn of_floor(lab: &Lab, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    floor::behind_fuse_with_processes(lab, dir, PAGE, |mount, processes| {
        let mut figures = Vec::new();
        for (operation, name, _) in OPERATIONS {
            let file = operation.create(&mount.join(name))?;
            figures.extend(operation.measure(name, &file, processes, length, || Ok(()))?);
        }
        Ok(figures)
    })
}

/// Measures a received write on the replicated floor, which has Holdfast's threads and sockets and nothing else.
pub(super) fn of_replicated_floor(lab: &Lab, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    floor::with_replicated_writes(lab, dir, |mount, processes| {
        let file = Operation::Received.create(&mount.join("file"))?;
        Operation::Received.measure(RECEIVED, &file, processes, length, || Ok(()))
    })
}

impl Operation {
    fn create(self, path: &Path) -> Result<File> {
        let mut options = File::options();
        options.create_new(true).write(true);
        options.append(self == Self::Received).read(self != Self::Received);
        let file = options
            .open(path)
            .with_context(|| format!("creating {}", path.display()))?;
        if self == Self::Commit {
            file.write_all_at(&noise(SEGMENT), 0)?;
        }
        file.sync_all()?;
        Ok(file)
    }

    /// Returns the number of operations and their latencies.
    fn repeat(self, file: &File, length: Duration) -> Result<(usize, Laps)> {
        let data = noise(if self == Self::Received { PIECE } else { PAGE });
        let (deadline, mut laps, mut count) = (Deadline::after(length), Laps::default(), 0);
        laps.begin();
        while !deadline.passed() {
            if self == Self::Commit {
                file.write_all_at(&data, (count * data.len() % SEGMENT) as u64)?;
                file.sync_data()?;
            } else {
                file.write_all_at(&data, (count * data.len()) as u64)?;
            }
            laps.lap();
            count += 1;
        }
        file.sync_data()?;
        Ok((count, laps))
    }

    /// Measures this operation. `processes` lists directories in `/proc`, with the active node's first. Their work is
    /// counted until `settle` returns, which waits for all writes to be applied.
    fn measure(
        self,
        name: &str,
        file: &File,
        processes: &[String],
        length: Duration,
        settle: impl Fn() -> Result<()>,
    ) -> Result<Vec<Figure>> {
        let program = || counters(Path::new("/proc/thread-self")).context("reading /proc/thread-self/schedstat");
        settle()?;
        let (before, program_before) = (threads(processes)?, program()?);
        let ((count, laps), idle) = with_idle_share(name, || self.repeat(file, length))?;
        let mut costs: BTreeMap<String, Counters> = BTreeMap::new();
        let mut charge = |group: String, before: Counters, after: Counters| {
            let cost = costs.entry(group).or_default();
            *cost = [0, 1].map(|at| cost[at] + (after[at] - before[at]) / count as f64);
        };
        charge("the program".to_owned(), program_before, program()?);
        settle()?;
        for (key @ (node, thread), after) in &threads(processes)? {
            let before = before.get(key).copied().unwrap_or_default();
            let role = if *node == 0 { "active" } else { "both standbys" };
            charge(format!("{role}, {}", group(thread)), before, *after);
            charge(
                format!("total of {}", ["active", "standby 1", "standby 2"][*node]),
                before,
                *after,
            );
        }
        let figure = |what: &str, unit, value| Figure::less(format!("{name}: {what}").leak(), unit, value);
        let mut figures = vec![
            figure("mean latency", "µs", laps.mean()),
            figure("median latency", "µs", laps.quantile(0.5)),
            idle,
        ];
        for (at, what, unit) in [(0, "processor time", "µs"), (1, "switches", "per operation")] {
            figures.extend(
                costs
                    .iter()
                    .map(|(group, cost)| figure(&format!("{what}, {group}"), unit, cost[at])),
            );
        }
        Ok(figures)
    }
}

/// Microseconds on a processor, and the number of context switches to the thread.
type Counters = [f64; 2];

/// Returns `None` if the thread has ended.
fn counters(thread: &Path) -> Option<Counters> {
    let text = fs::read_to_string(thread.join("schedstat")).ok()?;
    let mut numbers = text.split_whitespace().flat_map(str::parse::<f64>);
    Some([numbers.next()? / 1000.0, numbers.nth(1)?])
}

/// Returns the counters of all threads, keyed by the index in `processes` and the thread's directory in `/proc`.
fn threads(processes: &[String]) -> Result<BTreeMap<(usize, PathBuf), Counters>> {
    let mut all = BTreeMap::new();
    for (node, process) in processes.iter().enumerate() {
        for thread in fs::read_dir(format!("{process}/task"))? {
            let thread = thread?.path();
            all.extend(counters(&thread).map(|counters| ((node, thread), counters)));
        }
    }
    Ok(all)
}

fn group(thread: &Path) -> String {
    match fs::read_to_string(thread.join("comm")).unwrap_or_default().trim() {
        name @ ("hf-loop" | "hf-log" | "hf-apply") => name,
        name if name.starts_with("fuser-") => "FUSE threads",
        _ => "others",
    }
    .to_owned()
}
