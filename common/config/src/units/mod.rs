//! Checks the `[[unit]]` tables: the parts of the PBX, their order and their restart policy.

mod control;
mod digest;
mod probes;

use std::path::PathBuf;

use crate::check::is_word;
use crate::document::{Document, shorten};
use crate::limits::{DIRECTORIES_MAX, UNITS_MAX};
use crate::{Unit, raw};

pub use digest::{units_fingerprint, units_summary};
pub(crate) use probes::sip_target;

const HOUR_MS: u64 = 3_600_000;

const COMMAND: &str =
    "a list of a program's absolute path and its arguments, such as [\"/usr/bin/docker\", \"stop\", \"db\"]";

/// Checks the units. The result has one unit for each table, even after an error, so that a unit's index identifies its
/// keys.
pub(crate) fn check(document: &Document, raw: Vec<raw::Unit>) -> Vec<Unit> {
    if raw.len() > UNITS_MAX {
        let what = format!("at most {UNITS_MAX} units, which is the limit");
        document.report(document.expected(&format!("unit[{UNITS_MAX}]"), what, raw.len()));
        return Vec::new();
    }
    let mut directories = 0;
    for (index, unit) in raw.iter().enumerate() {
        for (key, paths) in [
            ("links", &unit.links),
            ("binds", &unit.binds),
            ("keep_local", &unit.keep_local),
        ] {
            directories += paths.as_ref().map_or(0, Vec::len);
            if directories > DIRECTORIES_MAX {
                let what = format!(
                    "at most {DIRECTORIES_MAX} directories in the binds and keep_local of all units, which is the limit"
                );
                document.report(document.expected(&format!("unit[{index}].{key}"), what, directories));
                return Vec::new();
            }
        }
    }
    let mut units: Vec<Unit> = Vec::new();
    for (index, raw) in raw.into_iter().enumerate() {
        let entry = Entry { document, index };
        let unit = entry.unit(raw);
        if !unit.name.is_empty() && units.iter().any(|other| other.name == unit.name) {
            entry.reject(
                "name",
                "a different name for each unit",
                format!("{:?} twice", unit.name),
            );
        }
        entry.order(&unit, &units);
        if unit.cluster_only && !matches!(unit.control, crate::UnitControl::Command { .. }) {
            entry.reject(
                "cluster_only",
                "this key only in a unit that has `start`",
                "another kind of unit",
            );
        }
        units.push(unit);
    }
    units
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

    /// Reports `expected WHAT; got GOT` for one of this unit's keys.
    fn reject(&self, name: &str, what: &str, got: impl std::fmt::Display) {
        self.document.report(self.document.expected(&self.key(name), what, got));
    }

    /// Checks a string. `parse` returns `None` if it is not `what`.
    fn string<T>(
        &self,
        name: &str,
        text: Option<String>,
        what: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        self.document.optional(&self.key(name), text, what, parse)
    }

    fn unit(&self, mut raw: raw::Unit) -> Unit {
        let what = "1 to 64 letters, digits, dots, dashes or underscores, such as \"pbx\"";
        let parse = |name: &str| is_identifier(name).then(|| name.to_owned());
        let name = self.document.required(&self.key("name"), raw.name.take(), what, parse);
        let default = Unit::new(&name.unwrap_or_default(), self.control(&mut raw));
        let probes = self.probes(&mut raw, matches!(default.control, crate::UnitControl::Compose(_)));
        let probe_services = probes
            .iter()
            .enumerate()
            .filter_map(|(position, (_, service))| Some((position, service.clone()?)))
            .collect();
        let mut probes = probes.into_iter().map(|(probe, _)| probe);
        let ms = |name: &str, value, default, range| self.document.millis(&self.key(name), value, default, range);
        let count = |name: &str, value, default, range| self.document.number(&self.key(name), value, default, range);
        let compare = raw.compare.into_iter().flatten();
        let links = self.directories("links", raw.links);
        let mut binds = self.directories("binds", raw.binds);
        binds.retain(|path| !links.contains(path));
        binds.extend_from_slice(&links);
        Unit {
            health: probes.next(),
            more_health: probes.collect(),
            probe_services,
            health_every: ms(
                "health_every_ms",
                raw.health_every_ms,
                default.health_every,
                100..=600_000,
            ),
            health_timeout: ms(
                "health_timeout_ms",
                raw.health_timeout_ms,
                default.health_timeout,
                100..=600_000,
            ),
            health_grace: ms(
                "health_grace_ms",
                raw.health_grace_ms,
                default.health_grace,
                0..=HOUR_MS,
            ),
            health_failures: count("health_failures", raw.health_failures, default.health_failures, 1..=100),
            start_timeout: ms(
                "start_timeout_ms",
                raw.start_timeout_ms,
                default.start_timeout,
                100..=HOUR_MS,
            ),
            stop_timeout: ms(
                "stop_timeout_ms",
                raw.stop_timeout_ms,
                default.stop_timeout,
                100..=HOUR_MS,
            ),
            internal: raw.internal.unwrap_or(default.internal),
            critical: raw.critical.unwrap_or(default.critical),
            restarts: count("restarts", raw.restarts, default.restarts, 0..=100),
            restart_window: ms(
                "restart_window_ms",
                raw.restart_window_ms,
                default.restart_window,
                1000..=24 * HOUR_MS,
            ),
            needs_vip: raw.needs_vip.unwrap_or(default.needs_vip),
            compare: compare
                .filter_map(|path| self.path("compare", Some(path), "/etc/pbx"))
                .collect(),
            requires: (raw.requires.into_iter().flatten())
                .filter_map(|path| self.path("requires", Some(path), "/usr/bin/php"))
                .collect(),
            links,
            binds,
            keep_local: self.directories("keep_local", raw.keep_local),
            local_data: raw.local_data.unwrap_or_default(),
            version_command: self.command("version_command", raw.version_command),
            manual_stop_limit: raw.manual_stop_limit_ms.map(|value| {
                ms(
                    "manual_stop_limit_ms",
                    Some(value),
                    default.stop_timeout,
                    1000..=7 * 24 * HOUR_MS,
                )
            }),
            health_overload: raw.health_overload_ms.map(|value| {
                ms(
                    "health_overload_ms",
                    Some(value),
                    default.start_timeout,
                    1000..=24 * HOUR_MS,
                )
            }),
            after: raw.after,
            restores_calls: raw.restores_calls.unwrap_or_default(),
            check_command: self.command("check_command", raw.check_command),
            drop_in: self.drop_in(raw.drop_in, &default.control),
            cluster_only: raw.cluster_only.unwrap_or_default(),
            calls_command: self.command("calls_command", raw.calls_command),
            ..default
        }
    }

    fn drop_in(&self, text: Option<String>, control: &crate::UnitControl) -> String {
        let what = "settings that begin with a section such as [Service], in a unit that has `systemd`";
        let parse = |text: &str| {
            let is_valid = text.trim_start().starts_with('[') && !text.contains('\0');
            (is_valid && matches!(control, crate::UnitControl::Systemd { .. })).then(|| text.to_owned())
        };
        self.string("drop_in", text, what, parse).unwrap_or_default()
    }

    /// Checks `after`. A unit may name only units above it, so the order can have no cycle.
    fn order(&self, unit: &Unit, earlier: &[Unit]) {
        for name in unit.after.iter().flatten() {
            let what = match earlier.iter().find(|other| other.name == *name) {
                None => "the name of a unit that comes earlier in this file",
                Some(other) if unit.critical && !other.critical => {
                    "a critical unit, because a critical unit cannot wait for the non-critical units"
                }
                Some(_) => continue,
            };
            self.reject("after", what, format!("{:?}", shorten(name)));
        }
    }

    /// Checks a command. The result is empty if the key is absent or invalid.
    fn command(&self, name: &str, command: Option<Vec<String>>) -> Vec<String> {
        self.document.describe(&self.key(name), COMMAND);
        let Some(command) = command else { return Vec::new() };
        let is_absolute = command.first().is_some_and(|program| program.starts_with('/'));
        if is_absolute && !command.iter().any(|word| word.contains('\0')) {
            return command;
        }
        self.reject(name, COMMAND, shorten(&format!("{command:?}")));
        Vec::new()
    }

    fn directories(&self, name: &str, paths: Option<Vec<String>>) -> Vec<PathBuf> {
        let check = |path| crate::paths::absolute(self.document, &self.key(name), Some(path), "/etc/pbx".into());
        paths.into_iter().flatten().map(check).collect()
    }

    fn path(&self, name: &str, path: Option<String>, example: &str) -> Option<PathBuf> {
        let what = format!("an absolute path, such as {example:?}");
        self.string(name, path, &what, |path| {
            (path.starts_with('/') && !path.contains('\0')).then(|| path.into())
        })
    }
}

fn is_identifier(text: &str) -> bool {
    is_word(text, 64, |c| c.is_ascii_alphanumeric() || "._-".contains(c))
}
