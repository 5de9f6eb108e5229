//! What the daemons of a lab use: processor time, memory and disk writes.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use super::figures::Figure;
use crate::clock::{now, pause};
use crate::lab::{Lab, Node};

pub(super) const IDLE_ROW: &str = "idle: daemon and agent of the active node";
pub(super) const MEMORY_ROWS: [&str; 3] = [
    "peak memory: active daemon",
    "peak memory: standby",
    "peak memory: vip-agent",
];

fn proc(node: &Node, daemon: &str) -> Result<String> {
    let daemon = node
        .daemon(daemon)
        .with_context(|| format!("{daemon} is not running on {}", node.name()))?;
    Ok(format!("/proc/{}", daemon.id.pid))
}

/// Returns the number after `label` in a file of the daemon's directory in `/proc`.
fn number(node: &Node, daemon: &str, file: &str, label: &str) -> Result<f64> {
    let path = format!("{}/{file}", proc(node, daemon)?);
    let text = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let word = text
        .lines()
        .find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    Ok(word.with_context(|| format!("{path} has no {label}"))?.parse()?)
}

/// Returns the processor time of a daemon so far, in seconds.
pub(super) fn processor_seconds(node: &Node, daemon: &str) -> Result<f64> {
    let path = format!("{}/stat", proc(node, daemon)?);
    let stat = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    // The program's name may contain anything. User and system time are the 12th and 13th field after it.
    let fields = stat.rsplit_once(')').context("the program's name is missing")?.1;
    let ticks = fields.split_ascii_whitespace().skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / rustix::param::clock_ticks_per_second() as f64)
}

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
