//! Short forms of the `[[unit]]` sections, for comparing them between processes and between nodes.

use crate::{Unit, UnitControl};

/// Returns a hash of every setting of every unit. Comments and layout do not affect it.
///
/// The daemon uses it to check that `vip-agent` has loaded the units that are now in this node's file. During an
/// upgrade, the two may be of different releases, so a change to the fields of `Unit` raises a false `config-pending`.
pub fn units_fingerprint(units: &[Unit]) -> String {
    let units = Vec::from_iter(units.iter().map(Unit::as_written));
    blake3::hash(format!("{units:?}").as_bytes()).to_hex()[..16].to_owned()
}

/// Returns the names and kinds of the units, which must be equal on all nodes. Commands and paths are left out.
pub fn units_summary(units: &[Unit]) -> String {
    if units.is_empty() {
        return "none".to_owned();
    }
    units.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn describe(unit: &Unit) -> String {
    match &unit.control {
        UnitControl::Systemd { unit: file } if *file == unit.name => unit.name.clone(),
        UnitControl::Systemd { unit: file } => format!("{} ({file})", unit.name),
        UnitControl::Command { .. } => format!("{} (commands)", unit.name),
        UnitControl::Compose(_) => format!("{} (compose)", unit.name),
        UnitControl::Ocf(ocf) => format!("{} (ocf:{}:{})", unit.name, ocf.provider, ocf.agent),
    }
}
