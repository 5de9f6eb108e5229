//! Reads a daemon's counters from `/proc`.

use std::fs;

use anyhow::{Context, Result};

use super::names::INTERFACE;
use super::node::Node;

pub(crate) fn proc(node: &Node, daemon: &str) -> Result<String> {
    let daemon = node
        .daemon(daemon)
        .with_context(|| format!("{daemon} is not running on {}", node.name()))?;
    Ok(format!("/proc/{}", daemon.id.pid))
}

/// Returns the number after `label` in a file of the daemon's directory in `/proc`.
pub(crate) fn number(node: &Node, daemon: &str, file: &str, label: &str) -> Result<f64> {
    let path = format!("{}/{file}", proc(node, daemon)?);
    let text = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let word = text
        .lines()
        .find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    Ok(word.with_context(|| format!("{path} has no {label}"))?.parse()?)
}

/// Returns the processor time of a daemon so far, in seconds.
pub(crate) fn processor_seconds(node: &Node, daemon: &str) -> Result<f64> {
    let path = format!("{}/stat", proc(node, daemon)?);
    let stat = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    // The program's name may contain anything. User and system time are the 12th and 13th field after it.
    let fields = stat.rsplit_once(')').context("the program's name is missing")?.1;
    let ticks = fields.split_ascii_whitespace().skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the bytes that the node has received and sent so far.
pub(crate) fn network_bytes(node: &Node) -> Result<[f64; 2]> {
    let path = format!("{}/net/dev", proc(node, "holdfast")?);
    let text = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let (_, counters) = text
        .split_once(&format!("{INTERFACE}:"))
        .with_context(|| format!("{path} has no {INTERFACE}"))?;
    let counters: Vec<&str> = counters.split_whitespace().collect();
    Ok([counters[0].parse()?, counters[8].parse()?])
}
