//! A summary of the settings in effect that must be the same on all three nodes. A node that has another VIP or lacks a
//! unit could take over the active role and then serve no clients.
//!
//! Every status carries this summary, and nodes of different releases compare its texts, so they must not change.

use std::collections::HashMap;
use std::time::Duration;

use crate::defaults::MIB;
use crate::{Config, Floors, Timers, Unit, UnitControl};

/// Returns the summary of each section by its name, in the terms of the configuration file. Paths and interfaces that
/// are specific to this machine are left out.
///
/// A name gets a new number after a slash when a default of its section changes. Nodes of two releases would otherwise
/// report a difference between equal files, and `differences` skips a name that only one of them has.
pub fn settings(config: &Config) -> HashMap<String, String> {
    let vip = config.vip.iter().map(|vip| format!("{}/{}", vip.address, vip.prefix));
    let classes = config
        .classes
        .iter()
        .map(|rule| format!("{} {}", rule.path.display(), rule.class));
    let all = [
        ("vip", list(vip)),
        ("vip.additional_addresses", list(additional_vips(config))),
        ("unit", units_summary(&config.units)),
        ("classes", list(classes)),
        ("cluster", priorities(config)),
        ("floors/2", floors(config.floors)),
        ("timers/2", timers(&config.timers)),
    ];
    all.map(|(name, value)| (name.to_owned(), value)).into()
}

/// Returns the names and kinds of the units. Commands and paths are left out.
pub fn units_summary(units: &[Unit]) -> String {
    list(units.iter().map(|unit| match &unit.control {
        UnitControl::Systemd { unit: file } if *file == unit.name => unit.name.clone(),
        UnitControl::Systemd { unit: file } => format!("{} ({file})", unit.name),
        UnitControl::Command { .. } => format!("{} (commands)", unit.name),
        UnitControl::Compose(_) => format!("{} (compose)", unit.name),
        UnitControl::Ocf(ocf) => format!("{} (ocf:{}:{})", unit.name, ocf.provider, ocf.agent),
    }))
}

/// Describes the nodes' priorities and the failback.
fn priorities(config: &Config) -> String {
    let nodes = config.cluster.nodes.iter().zip(config.priorities.of_nodes);
    let mut nodes = Vec::from_iter(nodes.map(|(node, priority)| format!("{}={priority}", node.name))).join(" ");
    if let Some(rate) = config.priorities.remote_mbit_s {
        nodes = format!("{nodes}, {rate} Mbit/s to priority 0");
    }
    match config.priorities.failback_after {
        Some(after) => format!("priorities {nodes}, failback after {} s", after.as_secs()),
        None => format!("priorities {nodes}, no failback"),
    }
}

/// Returns the VIPs after the first, each as `ADDRESS/PREFIX`.
pub fn additional_vips(config: &Config) -> Vec<String> {
    let additional = config.vip.iter().flat_map(|vip| &vip.additional);
    additional.map(ToString::to_string).collect()
}

/// Joins the words in their given order.
fn list(words: impl IntoIterator<Item = String>) -> String {
    let words = Vec::from_iter(words);
    if words.is_empty() {
        "none".to_owned()
    } else {
        words.join(", ")
    }
}

fn floors(floors: Floors) -> String {
    format!(
        "snapshots {} MiB, logs {} MiB, recordings {} MiB",
        floors.snapshots_bytes / MIB,
        floors.logs_bytes / MIB,
        floors.recordings_bytes / MIB
    )
}

fn timers(timers: &Timers) -> String {
    let ms = |duration: Duration| duration.as_millis();
    let Timers {
        tick,
        heartbeat_ticks,
        election_ticks,
        drift_permille,
        grace,
        hold,
        unclean_wait,
        disk_stall,
    } = timers;
    format!(
        "tick {} ms, heartbeat {heartbeat_ticks}, election {election_ticks}, drift {drift_permille}, grace {} ms, forgetful {} ms, disk stall {} ms, hold {} ms",
        ms(*tick),
        ms(*grace),
        ms(*unclean_wait),
        ms(*disk_stall),
        ms(*hold)
    )
}

/// Describes the sections in which a peer's summary differs from this node's. A section that only one of the two
/// reports is skipped, because the other may run a release without it.
pub fn differences(own: &HashMap<String, String>, theirs: &HashMap<String, String>) -> Vec<String> {
    let mut found: Vec<String> = theirs
        .iter()
        .filter_map(|(name, value)| {
            let here = own.get(name).filter(|here| *here != value)?;
            let section = name.split_once('/').map_or(name.as_str(), |(section, _)| section);
            Some(format!("[{section}] is {value} there and {here} here"))
        })
        .collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> HashMap<String, String> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect()
    }

    #[test]
    fn what_differs_is_said_and_what_one_does_not_know_is_not() {
        let own = of(&[("vip", "10.0.0.130/24"), ("unit", "a, b"), ("newer", "1")]);
        assert!(differences(&own, &HashMap::new()).is_empty());
        assert!(differences(&own, &of(&[("vip", "10.0.0.130/24"), ("other", "2")])).is_empty());
        assert_eq!(
            differences(&own, &of(&[("vip", "none"), ("unit", "a")])),
            [
                "[unit] is a there and a, b here",
                "[vip] is none there and 10.0.0.130/24 here"
            ]
        );
    }
}
