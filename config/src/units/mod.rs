//! Checks the `[[unit]]` tables: the parts of the PBX, their order and their restart policy.

mod control;
mod digest;
mod probes;

use std::path::PathBuf;

use crate::check::{Number, is_word, millis, need};
use crate::document::Document;
use crate::error::ConfigError;
use crate::{Unit, raw};

pub use digest::{units_fingerprint, units_summary};

const HOUR_MS: u64 = 3_600_000;

pub(crate) fn check(document: &Document, raw: Vec<raw::Unit>) -> Result<Vec<Unit>, ConfigError> {
    let mut units: Vec<Unit> = Vec::new();
    for (index, raw) in raw.into_iter().enumerate() {
        let entry = Entry { document, index };
        let unit = entry.unit(raw)?;
        if units.iter().any(|other| other.name == unit.name) {
            let problem = format!("{:?} is the name of two units", unit.name);
            return Err(entry.wrong("name", problem, "a name of its own for each unit"));
        }
        entry.order(&unit, &units)?;
        units.push(unit);
    }
    Ok(units)
}

/// One `[[unit]]` of the file.
struct Entry<'a> {
    document: &'a Document,
    index: usize,
}

impl Entry<'_> {
    fn key(&self, name: &str) -> String {
        format!("unit[{}].{name}", self.index)
    }

    fn wrong(&self, name: &str, problem: impl Into<String>, right: &str) -> ConfigError {
        self.document.wrong(&self.key(name), problem, right)
    }

    fn unit(&self, mut raw: raw::Unit) -> Result<Unit, ConfigError> {
        let right = "1 to 64 letters, digits, dots, dashes or underscores";
        let name = need(self.document, &self.key("name"), raw.name.take(), right)?;
        if !is_identifier(&name) {
            return Err(self.wrong("name", format!("{name:?} is no name of a unit"), right));
        }
        let control = self.control(&mut raw)?;
        let mut probes = self.probes(&mut raw)?.into_iter();
        let default = Unit::new(&name, control);
        let ms = |name: &str, value, default, range| millis(self.document, &self.key(name), value, default, range);
        let count = |name: &str, value, default: u32, range| {
            let number = Number {
                document: self.document,
                key: &self.key(name),
                unit: "",
            };
            let count = number.within(value, default.into(), range)?;
            Ok::<u32, ConfigError>(u32::try_from(count).expect("every range ends at 100"))
        };
        let compare = raw.compare.iter().flatten().map(|path| self.path("compare", path));
        Ok(Unit {
            health: probes.next(),
            more_health: probes.collect(),
            health_every: ms(
                "health_every_ms",
                raw.health_every_ms,
                default.health_every,
                100..=600_000,
            )?,
            health_timeout: ms(
                "health_timeout_ms",
                raw.health_timeout_ms,
                default.health_timeout,
                100..=600_000,
            )?,
            health_grace: ms(
                "health_grace_ms",
                raw.health_grace_ms,
                default.health_grace,
                0..=HOUR_MS,
            )?,
            health_failures: count("health_failures", raw.health_failures, default.health_failures, 1..=100)?,
            start_timeout: ms(
                "start_timeout_ms",
                raw.start_timeout_ms,
                default.start_timeout,
                100..=HOUR_MS,
            )?,
            stop_timeout: ms(
                "stop_timeout_ms",
                raw.stop_timeout_ms,
                default.stop_timeout,
                100..=HOUR_MS,
            )?,
            internal: raw.internal.unwrap_or(default.internal),
            critical: raw.critical.unwrap_or(default.critical),
            restarts: count("restarts", raw.restarts, default.restarts, 0..=100)?,
            restart_window: ms(
                "restart_window_ms",
                raw.restart_window_ms,
                default.restart_window,
                1000..=24 * HOUR_MS,
            )?,
            needs_vip: raw.needs_vip.unwrap_or(default.needs_vip),
            compare: compare.collect::<Result<_, _>>()?,
            after: raw.after,
            ..default
        })
    }

    /// A unit may name only units above it, so the order can have no cycle.
    fn order(&self, unit: &Unit, earlier: &[Unit]) -> Result<(), ConfigError> {
        for name in unit.after.iter().flatten() {
            match earlier.iter().find(|other| other.name == *name) {
                None => {
                    let problem = format!("no unit above this one is named {name:?}");
                    return Err(self.wrong("after", problem, "names of units that come earlier in this file"));
                }
                Some(other) if unit.critical && !other.critical => {
                    let problem = format!("a critical unit cannot wait for the non-critical unit {name:?}");
                    let right = "names of critical units; or make both units critical, or neither";
                    return Err(self.wrong("after", problem, right));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn command(&self, name: &str, command: Vec<String>) -> Result<Vec<String>, ConfigError> {
        let right = "a program's absolute path and its arguments, such as [\"/usr/bin/docker\", \"stop\", \"db\"]";
        match command.first() {
            None => Err(self.wrong(name, "is empty", right)),
            Some(program) if program.starts_with('/') && !command.iter().any(|word| word.contains('\0')) => Ok(command),
            Some(program) => Err(self.wrong(name, format!("{program:?} is no absolute path"), right)),
        }
    }

    fn path(&self, name: &str, path: &str) -> Result<PathBuf, ConfigError> {
        if path.starts_with('/') && !path.contains('\0') {
            return Ok(path.into());
        }
        Err(self.wrong(
            name,
            format!("{path:?} is not an absolute path"),
            "a path that begins with /",
        ))
    }
}

fn is_identifier(text: &str) -> bool {
    is_word(text, 64, |c| c.is_ascii_alphanumeric() || "._-".contains(c))
}
