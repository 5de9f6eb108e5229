//! Runs the checks of `holdfast config validate` on the units in effect, in the environment that would start them.

use std::path::PathBuf;

use holdfast_config::{Unit, Vip, preflight};
use holdfast_health::catalog::{Finding, Kind, Problem};

/// The keys of the commands without which the PBX can still serve calls.
const OPTIONAL: [&str; 5] = ["calls_command", "check", "check_command", "reach", "release"];

/// The parts of the configuration whose programs and files this node must have.
pub(crate) struct Needs {
    pub units: Vec<Unit>,
    pub vip: Option<Vip>,
    pub mount: PathBuf,
}

#[derive(Default)]
pub(crate) struct Found {
    pub faults: Vec<Problem>,
    /// A text that changes with the programs and with the machine. It is part of the software's fingerprint.
    pub stamp: String,
}

impl Needs {
    /// Returns at most one fault for each unit and for the VIP. This reads files and may block.
    pub(crate) fn check(&self) -> Found {
        let mut found = Found {
            stamp: std::fs::read_to_string("/etc/machine-id").unwrap_or_default(),
            ..Found::default()
        };
        let units = self.units.iter().map(|unit| {
            (
                format!("unit {}", unit.name),
                unit.name.as_str(),
                unit.critical,
                preflight::unit(unit, &self.units, &self.mount),
            )
        });
        let vip = self
            .vip
            .iter()
            .map(|vip| ("the VIP".to_owned(), "", true, preflight::vip(vip, &self.mount)));
        for (owner, subject, is_critical, checked) in units.chain(vip) {
            found.stamp += &checked.stamp(&self.mount);
            // A fault of a required command takes precedence over that of an optional one.
            let Some(fault) = checked.faults.iter().min_by_key(|fault| OPTIONAL.contains(&fault.key)) else {
                continue;
            };
            let what = format!("`{}` of {owner} cannot work here", fault.key);
            let why = if fault.quotes_arguments {
                "its program does not exist"
            } else {
                &fault.message
            };
            let is_needed = is_critical && !OPTIONAL.contains(&fault.key);
            found
                .faults
                .push(unavailable(subject, format!("{what}: {why}"), is_needed));
        }
        found
    }
}

/// Returns the fault for something that this node lacks. `is_needed` means that the PBX could not serve without it.
pub(crate) fn unavailable(subject: &str, what: String, is_needed: bool) -> Problem {
    let fault = Problem::new(Kind::UnitUnavailable, what).about(subject);
    fault.with_finding(is_needed.then_some(Finding::ProgramMissing))
}
