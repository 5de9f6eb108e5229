//! Runs the units' `check_command` on the active node. On a standby, the cluster's status has the last result.

use super::Node;
use super::finding::{Check, Finding};
use crate::unit_check;

pub(super) const UNITS: Check = Check("units");

pub(super) fn check(node: &Node) -> Vec<Finding> {
    let Some(config) = node.config().filter(|_| node.runs_unit_checks()) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for unit in config.units.iter().filter(|unit| !unit.check_command.is_empty()) {
        let name = &unit.name;
        match unit_check::run(config, unit, &[]) {
            Ok(found) if found.is_empty() => {
                findings.push(UNITS.ok(format!("Unit {name} passes its `check_command`.")));
            }
            Ok(found) => findings.extend(
                found
                    .into_iter()
                    .map(|line| UNITS.warning(format!("Unit {name} needs a change."), line)),
            ),
            Err(error) => findings.push(UNITS.warning(
                format!("The `check_command` of unit {name} fails: {error:#}"),
                "Start the unit, or correct that command.",
            )),
        }
    }
    findings
}
