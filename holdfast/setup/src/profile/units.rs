//! Combines the `[[unit]]` tables of a profile with those of the profile that it extends. Comments are kept.
//!
//! 1. A table with `optional = true` counts only if this server uses one of its services.
//! 2. A table with the name of a known unit changes that unit. It adds to the unit's lists of paths, and replaces its
//!    other values.
//! 3. A new unit goes before the next known unit that the same file names, and otherwise last.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::services;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::status::words;
use holdfast_system::systemctl;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table};

use crate::server::databases::{self, MYSQL_DATA};

/// The keys of a unit whose values are lists of paths. These are merged instead of replaced.
pub(super) const PATH_LISTS: [&str; 5] = ["binds", "compare", "keep_local", "local_data", "requires"];

/// Chooses the service of an optional unit from its names and patterns. `None` leaves the unit out.
pub(crate) type FindService<'a> = &'a dyn Fn(&[&str]) -> Result<Option<String>>;

/// A `FindService` that does not look at the server, and takes the first pattern as the service.
pub(super) fn assume_installed(patterns: &[&str]) -> Result<Option<String>> {
    Ok(patterns.first().map(|pattern| (*pattern).to_owned()))
}

/// Returns the first matching service that runs, or else the first that would start at boot. Fails if one pattern
/// matches several.
pub(crate) fn find_service(patterns: &[&str]) -> Result<Option<String>> {
    let runs = |name: &str| {
        Ok(systemctl::properties(name, "ActiveState")?
            .iter()
            .any(|state| ["active", "activating", "reloading", "refreshing"].contains(&state.as_str())))
    };
    let is_enabled = |name: &str| Ok(services::exists(name) && !systemctl::properties(name, "WantedBy")?.is_empty());
    for is_used in [&runs as &dyn Fn(&str) -> Result<bool>, &is_enabled] {
        for pattern in patterns {
            let listed = systemctl::run(&["list-units", "--all", "--plain", "--no-legend", "--", pattern])?;
            let mut used = Vec::new();
            for name in listed.lines().filter_map(|line| line.split_whitespace().next()) {
                if is_used(name)? {
                    used.push(name.to_owned());
                }
            }
            ensure!(
                used.len() < 2,
                "{} all match the profile's {pattern}. Stop those that the PBX does not use, or name the service in a profile of your own; see docs/units.md#write-a-profile",
                words::list(&used)
            );
            if let Some(name) = used.pop() {
                return Ok(Some(name));
            }
        }
    }
    Ok(None)
}

fn text_of<'a>(table: &'a Table, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

/// Applies rule 1: removes the key `optional`, and replaces an optional unit's patterns with the service that was
/// found. Returns false if there is none, so that the table does not count.
fn resolve(table: &mut Table, find: FindService<'_>) -> Result<bool> {
    let optional = table
        .remove("optional")
        .map(|item| item.as_bool().context("optional: expected true or false"));
    if optional.transpose()? != Some(true) {
        return Ok(true);
    }
    let patterns = match table.get("systemd").and_then(Item::as_array) {
        Some(list) => list.iter().map(|value| value.as_str()).collect(),
        None => text_of(table, "systemd").map(|pattern| vec![pattern]),
    };
    let service = find(&patterns.context("an optional unit needs a service or a list of services in `systemd`")?)?;
    let Some(service) = service else { return Ok(false) };
    table["systemd"] = toml_edit::value(service);
    Ok(true)
}

/// Applies rule 2: merges the keys of `changes` into a known unit.
fn change(unit: &mut Table, changes: &Table) {
    for (key, value) in changes.iter().filter_map(|(name, _)| changes.get_key_value(name)) {
        match (unit.get_mut(key).and_then(Item::as_array_mut), value.as_array()) {
            (Some(known), Some(added)) if PATH_LISTS.contains(&key.get()) => {
                known.extend(added.iter().cloned());
                known.fmt();
            }
            _ => drop(unit.insert_formatted(key, value.clone())),
        }
    }
}

/// Merges the texts of several units.toml into one. The profile that is extended comes first.
pub(crate) fn merge<'a>(files: impl IntoIterator<Item = &'a str>, find: FindService<'_>) -> Result<String> {
    let mut units = Vec::<Table>::new();
    let mut last_comments = String::new();
    for file in files {
        holdfast_config::nesting::check(file)?;
        let document = file.parse::<DocumentMut>()?;
        let mut new = Vec::new();
        last_comments += document.trailing().as_str().unwrap_or_default();
        for (key, item) in document.iter() {
            let tables = item.as_array_of_tables().filter(|_| key == "unit");
            for mut table in tables
                .with_context(|| format!("expected only [[unit]] tables; got {key:?}"))?
                .clone()
            {
                if !resolve(&mut table, find)? {
                    continue;
                }
                match units
                    .iter()
                    .position(|unit| text_of(unit, "name") == text_of(&table, "name"))
                {
                    Some(known) => {
                        change(&mut units[known], &table);
                        units.splice(known..known, new.drain(..));
                    }
                    None => new.push(table),
                }
            }
        }
        units.extend(new);
    }
    // Each table is rendered as its own document. One document would sort them by their positions in their own files.
    let render = |table| {
        let mut document = DocumentMut::new();
        document.insert("unit", ArrayOfTables::from_iter([table]).into());
        document.to_string().trim_start().to_owned()
    };
    Ok(units.into_iter().map(render).collect::<Vec<_>>().join("\n") + &last_comments)
}

/// Returns the service, the Compose file or the program that a unit runs.
pub(super) fn program_of(unit: &Unit) -> Option<String> {
    match &unit.control {
        UnitControl::Systemd { unit } => Some(unit.clone()),
        UnitControl::Compose(compose) => compose.file.to_str().map(str::to_owned),
        UnitControl::Command { start, .. } => start.first().cloned(),
        UnitControl::Ocf(_) => None,
    }
}

/// Returns what `program_of` does, for the last critical unit in the text of a profile's units.
pub(super) fn main_program(units: &str) -> Option<String> {
    let document = units.parse::<DocumentMut>().ok()?;
    let all = document.get("unit")?.as_array_of_tables()?.iter();
    let main = all
        .filter(|unit| unit.get("critical").and_then(Item::as_bool) != Some(false))
        .last()?;
    let program = || main.get("start")?.as_array()?.get(0)?.as_str();
    let found = text_of(main, "systemd").or(text_of(main, "compose")).or_else(program);
    found.map(str::to_owned)
}

/// Removes MySQL's default data directory from a unit's `binds`, if this server's database keeps its data elsewhere.
pub(super) fn without_unused_database(units: &str) -> Result<String> {
    let mut document = units.parse::<DocumentMut>()?;
    for unit in document
        .get_mut("unit")
        .and_then(Item::as_array_of_tables_mut)
        .into_iter()
        .flat_map(ArrayOfTables::iter_mut)
    {
        let service = text_of(unit, "systemd").unwrap_or_default().to_owned();
        let is_moved = || {
            databases::of_service(&service)
                .directories
                .first()
                .is_some_and(|used| used != Path::new(MYSQL_DATA))
        };
        if let Some(binds) = unit.get_mut("binds").and_then(Item::as_array_mut) {
            binds.retain(|bind| bind.as_str() != Some(MYSQL_DATA) || !is_moved());
        }
    }
    Ok(document.to_string())
}
