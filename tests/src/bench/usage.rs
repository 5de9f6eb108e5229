//! Measures the processor time, memory and disk writes of a lab's daemons.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use super::figures::Figure;
use crate::clock::{now, pause};
use crate::lab::usage::{number, processor_seconds};
use crate::lab::{Lab, Node};

pub(super) const IDLE_ROW: &str = "idle: daemon and agent of the active node";
pub(super) const IDLE_UNIT: &str = "% of all cores";
pub(super) const MEMORY_ROWS: [&str; 3] = [
    "peak memory: active daemon",
    "peak memory: standby",
    "peak memory: vip-agent",
];

/// Returns the processor time of the three storage daemons so far, in seconds.
pub(super) fn cluster_seconds(lab: &Lab) -> Result<f64> {
    lab.nodes().iter().map(|node| processor_seconds(node, "holdfast")).sum()
}

/// Returns the bytes that the three storage daemons have written to the disk.
pub(super) fn written_bytes(lab: &Lab) -> Result<f64> {
    lab.nodes()
        .iter()
        .map(|node| number(node, "holdfast", "io", "write_bytes:"))
        .sum()
}

pub(super) fn idle(active: &Node, length: Duration) -> Result<Figure> {
    let used = || anyhow::Ok(processor_seconds(active, "holdfast")? + processor_seconds(active, "vip-agent")?);
    let (before, began) = (used()?, now());
    pause(length);
    let share = (used()? - before) / began.elapsed().as_secs_f64();
    Ok(Figure::less(IDLE_ROW, "% of a core", 100.0 * share))
}

/// Runs `work` and also returns the machine's idle share during it. Waiting for the disk counts as idle.
pub(super) fn with_idle_share<T>(row: &str, work: impl FnOnce() -> Result<T>) -> Result<(T, Figure)> {
    let idle_seconds_per_core = || {
        let stat = fs::read_to_string("/proc/stat").context("reading /proc/stat")?;
        let cores = stat.matches("\ncpu").count() as f64;
        let ticks = stat.split_whitespace().skip(4).take(2).map(str::parse::<f64>);
        anyhow::Ok(ticks.sum::<Result<f64, _>>()? / rustix::param::clock_ticks_per_second() as f64 / cores)
    };
    let (before, began) = (idle_seconds_per_core()?, now());
    let outcome = work()?;
    let share = (idle_seconds_per_core()? - before) / began.elapsed().as_secs_f64();
    Ok((
        outcome,
        Figure::less(format!("{row}: idle").leak(), IDLE_UNIT, 100.0 * share),
    ))
}

pub(super) fn peak_memory(lab: &Lab, active: &Node) -> Result<Vec<Figure>> {
    let peak = |node: &Node, daemon| anyhow::Ok(number(node, daemon, "status", "VmHWM:")? / 1024.0);
    let mut standby = 0.0_f64;
    for node in lab.others(active.name()) {
        standby = standby.max(peak(node, "holdfast")?);
    }
    let peaks = [peak(active, "holdfast")?, standby, peak(active, "vip-agent")?];
    Ok(MEMORY_ROWS
        .into_iter()
        .zip(peaks)
        .map(|(row, mib)| Figure::less(row, "MiB", mib))
        .collect())
}
