//! A short form of the `[[unit]]` sections, for comparing them between the processes of one node.

use std::collections::BTreeMap;

use crate::Unit;

/// Returns a hash of every setting of every unit. Comments and layout do not affect it.
///
/// The daemon compares it with that of its own `vip-agent`, to learn whether the agent has the units that are in the
/// file. It is neither stored nor compared between nodes. If only one of the two programs has been restarted since a
/// package update, they are of different releases, and another hash would raise a false `config-pending`.
pub fn units_fingerprint(units: &[Unit]) -> String {
    let texts = Vec::from_iter(units.iter().map(released_text));
    blake3::hash(format!("[{}]", texts.join(", ")).as_bytes()).to_hex()[..16].to_owned()
}

/// Returns the `Debug` text that the unit has in 0.5.0. Remove a new field from it while that has its default.
fn released_text(unit: &Unit) -> String {
    let mut healths = unit.probes.iter().map(|probe| &probe.health);
    let first = healths.next();
    let more = Vec::from_iter(healths);
    let numbered = unit.probes.iter().enumerate();
    let services = BTreeMap::from_iter(numbered.filter_map(|(at, probe)| Some((at, probe.service.as_ref()?))));
    format!("{:?}", unit.as_written())
        .replace(", user: None }", " }")
        .replace(
            &format!(", probes: {:?}, health_every", unit.probes),
            &format!(", health: {first:?}, more_health: {more:?}, probe_services: {services:?}, health_every"),
        )
}
