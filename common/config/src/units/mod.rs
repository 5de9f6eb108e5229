//! Checks the `[[unit]]` tables: the parts of the PBX, their order and their restart policy.

mod control;
mod fingerprint;
mod probes;

use std::path::PathBuf;

use crate::check::is_word;
use crate::document::{Document, shorten};
use crate::limits::{DIRECTORIES_MAX, UNITS_MAX};
use crate::{Unit, UnitControl, raw};

pub use fingerprint::units_fingerprint;
pub(crate) use probes::sip_target;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

const COMMAND: &str =
    "a list of a program's absolute path and its arguments, such as [\"/usr/bin/docker\", \"stop\", \"db\"]";

/// Checks the units. The result has one unit for each table, even after an error, so that a unit's index identifies its
/// keys.
pub(crate) fn check(document: &Document, raw: Vec<raw::Unit>) -> Vec<Unit> {
    if raw.len() > UNITS_MAX {
        let what = format!("at most {UNITS_MAX} units, which is the limit");
        document.reject(&format!("unit[{UNITS_MAX}]"), what, raw.len());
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
                document.reject(&format!("unit[{index}].{key}"), what, directories);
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
        if unit.cluster_only && !matches!(unit.control, UnitControl::Command { .. }) {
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
        self.document.reject(&self.key(name), what, got);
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
        // Each key that the file has replaces its default.
        let mut unit = Unit::new(&name.unwrap_or_default(), self.control(&mut raw));
        unit.probes = self.probes(&mut raw, matches!(unit.control, UnitControl::Compose(_)));
        unit.links = self.directories("links", raw.links.take());
        unit.binds = self.directories("binds", raw.binds.take());
        unit.binds.retain(|path| !unit.links.contains(path));
        unit.binds.extend_from_slice(&unit.links);
        self.limits(&mut unit, &raw);
        unit.internal = raw.internal.unwrap_or(unit.internal);
        unit.critical = raw.critical.unwrap_or(unit.critical);
        unit.needs_vip = raw.needs_vip.unwrap_or(unit.needs_vip);
        unit.restores_calls = raw.restores_calls.unwrap_or(unit.restores_calls);
        unit.cluster_only = raw.cluster_only.unwrap_or(unit.cluster_only);
        unit.after = raw.after;
        unit.compare = self.paths("compare", raw.compare, "/etc/pbx");
        unit.requires = self.paths("requires", raw.requires, "/usr/bin/php");
        unit.keep_local = self.directories("keep_local", raw.keep_local);
        unit.local_data = raw.local_data.unwrap_or_default();
        unit.version_command = self.command("version_command", raw.version_command);
        unit.check_command = self.command("check_command", raw.check_command);
        unit.drop_in = self.drop_in(raw.drop_in, &unit.control);
        unit.user = self.user(raw.user, &unit.control);
        unit.calls_command = self.command("calls_command", raw.calls_command);
        unit
    }

    /// Checks the durations and the counts.
    fn limits(&self, unit: &mut Unit, raw: &raw::Unit) {
        let ms = |name: &str, value, default, range| self.document.millis(&self.key(name), value, default, range);
        let count = |name: &str, value, default, range| self.document.number(&self.key(name), value, default, range);
        // These two have no default, so their errors name another duration as an example.
        let limit = |name, value: Option<u64>, example, most| value.map(|_| ms(name, value, example, 1000..=most));
        unit.manual_stop_limit = limit(
            "manual_stop_limit_ms",
            raw.manual_stop_limit_ms,
            unit.stop_timeout,
            7 * DAY_MS,
        );
        unit.health_overload = limit("health_overload_ms", raw.health_overload_ms, unit.start_timeout, DAY_MS);
        unit.health_every = ms("health_every_ms", raw.health_every_ms, unit.health_every, 100..=600_000);
        unit.health_timeout = ms(
            "health_timeout_ms",
            raw.health_timeout_ms,
            unit.health_timeout,
            100..=600_000,
        );
        unit.health_grace = ms("health_grace_ms", raw.health_grace_ms, unit.health_grace, 0..=HOUR_MS);
        unit.health_failures = count("health_failures", raw.health_failures, unit.health_failures, 1..=100);
        unit.start_timeout = ms(
            "start_timeout_ms",
            raw.start_timeout_ms,
            unit.start_timeout,
            100..=HOUR_MS,
        );
        unit.stop_timeout = ms("stop_timeout_ms", raw.stop_timeout_ms, unit.stop_timeout, 100..=HOUR_MS);
        unit.restarts = count("restarts", raw.restarts, unit.restarts, 0..=100);
        unit.restart_window = ms(
            "restart_window_ms",
            raw.restart_window_ms,
            unit.restart_window,
            1000..=DAY_MS,
        );
    }

    fn drop_in(&self, text: Option<String>, control: &UnitControl) -> String {
        let what = "settings that begin with a section such as [Service], in a unit that has `systemd`";
        let parse = |text: &str| {
            let is_valid = text.trim_start().starts_with('[') && !text.contains('\0');
            (is_valid && matches!(control, UnitControl::Systemd { .. })).then(|| text.to_owned())
        };
        self.string("drop_in", text, what, parse).unwrap_or_default()
    }

    fn user(&self, name: Option<String>, control: &UnitControl) -> Option<String> {
        let what = "the name of a user other than root, in a unit that has `systemd`";
        let parse = |name: &str| {
            let is_valid = is_identifier(name) && name != "root";
            (is_valid && matches!(control, UnitControl::Systemd { .. })).then(|| name.to_owned())
        };
        self.string("user", name, what, parse)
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

    fn paths(&self, name: &str, paths: Option<Vec<String>>, example: &str) -> Vec<PathBuf> {
        let check = |path| self.path(name, Some(path), example);
        paths.into_iter().flatten().filter_map(check).collect()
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
