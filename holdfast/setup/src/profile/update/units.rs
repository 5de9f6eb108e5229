//! Merges a new version of the profile's `[[unit]]` tables into the configuration of the site, which is the operator's
//! cluster. The parent module has the rules. The rest of the configuration and its comments stay.
//!
//! Each unit has up to three versions: the site's own, `earlier` as the profile had it when the site last took it, and
//! `wanted` as the new profile has it. `earlier` comes from the site's *record*, which it may lack.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use holdfast_cluster::server::profiles::Record;
use toml_edit::{ArrayOfTables, DocumentMut, Item, RawString, Table};

use super::{Decide, Difference, Site, Update, diff_lines};
use crate::profile::units::PATH_LISTS;

/// A unit can have only one of these keys, so they are one setting.
const CRITICAL_SERVICES: [&str; 2] = ["critical_services", "non_critical"];
/// An update never changes these keys. The site keeps its unit's name, and a migration decides about the replicated
/// directories.
const KEPT: [&str; 3] = ["name", "binds", "links"];

fn tables(document: &DocumentMut) -> Vec<Table> {
    let units = document.get("unit").cloned().map(Item::into_array_of_tables);
    units.into_iter().flatten().flatten().collect()
}

fn name_of(unit: &Table) -> &str {
    unit.get("name").and_then(Item::as_str).unwrap_or_default()
}

fn paths<'a>(unit: &'a Table, key: &str) -> Vec<&'a str> {
    let list = unit.get(key).and_then(Item::as_array).into_iter().flatten();
    list.filter_map(toml_edit::Value::as_str).collect()
}

/// Returns these keys of a unit as TOML, in a form that does not depend on comments, quotes and line breaks.
fn setting(unit: &Table, keys: &[&str]) -> Result<String> {
    let mut document = DocumentMut::new();
    for key in keys {
        if let Some(item) = unit.get(key) {
            document.insert(key, item.clone());
        }
    }
    Ok(document.to_string().parse::<toml::Table>()?.to_string())
}

/// Finds the site's unit by its name, or else by what it runs, because the site may have renamed it.
fn position_of(units: &[Table], wanted: &Table) -> Option<usize> {
    let program = |unit: &Table| setting(unit, &["systemd", "compose", "start"]).ok();
    let wanted_program = program(wanted).filter(|program| !program.is_empty());
    let by_name = units.iter().position(|unit| name_of(unit) == name_of(wanted));
    by_name.or_else(|| {
        let runs_it = |unit: &Table| wanted_program.is_some() && program(unit) == wanted_program;
        units.iter().position(runs_it)
    })
}

/// Writes the merged configuration to `update`, with the changes that needed no decision and the binds that are new.
pub(super) fn merge(site: &Site, profile: &Record, decide: Decide<'_>, update: &mut Update) -> Result<()> {
    let mut document: DocumentMut = site.config.parse().context("reading the configuration")?;
    let recorded = match &site.record {
        Some(record) => Some(tables(&record.units.parse().context("reading the site's record")?)),
        None => None,
    };
    let mut units = tables(&document);
    let first_position = units.first().and_then(Table::position);
    let mut has_added = false;
    // A new unit follows the one that precedes it in the profile.
    let mut next_index = 0;
    for wanted in tables(&profile.units.parse()?) {
        let name = name_of(&wanted).to_owned();
        let earlier = recorded.iter().flatten().find(|unit| name_of(unit) == name);
        if let Some(index) = position_of(&units, &wanted) {
            merge_unit(&mut units[index], earlier, &wanted, decide, update)?;
            next_index = next_index.max(index + 1);
        } else if earlier.is_some() {
            // The record has this unit and the site lacks it, so the operator has removed it.
            continue;
        } else {
            let mut shown = wanted.clone();
            shown.remove("binds");
            let difference = Difference {
                subject: format!("unit {name} is new"),
                lines: diff_lines("", &shown.to_string()),
            };
            if recorded.is_some() {
                update.taken.push(difference);
            } else if !decide(&difference)? {
                continue;
            }
            shown.decor_mut().set_prefix("\n");
            units.insert(next_index, shown);
            next_index += 1;
            has_added = true;
        }
        // A bind that the record has and the site lacks was removed on purpose.
        let known = earlier.map(|earlier| paths(earlier, "binds")).unwrap_or_default();
        let added = paths(&wanted, "binds").into_iter().filter(|path| !known.contains(path));
        update.binds.extend(added.map(Into::into));
    }
    if has_added {
        // toml_edit writes tables in the order of their positions. Giving all units the same position makes it write
        // them in the order of the list.
        for unit in &mut units {
            unit.set_position(first_position.or(Some(isize::MAX)));
            unit.iter_mut().for_each(|(_, item)| item.make_value());
        }
    }
    document["unit"] = Item::ArrayOfTables(ArrayOfTables::from_iter(units));
    update.config = document.to_string();
    Ok(())
}

/// Merges each setting of one unit, and asks the operator where both sides have changed it.
fn merge_unit(
    unit: &mut Table,
    earlier: Option<&Table>,
    wanted: &Table,
    decide: Decide<'_>,
    update: &mut Update,
) -> Result<()> {
    // Collect the keys of both sides, one for each setting.
    let mut keys: Vec<String> = wanted.iter().chain(&*unit).map(|(key, _)| key.to_owned()).collect();
    let mut seen = BTreeSet::new();
    keys.retain(|key| {
        let setting = if CRITICAL_SERVICES.contains(&key.as_str()) {
            CRITICAL_SERVICES[0]
        } else {
            key
        };
        !KEPT.contains(&setting) && seen.insert(setting.to_owned())
    });
    for key in &keys {
        let alone = [key.as_str()];
        let group: &[&str] = if CRITICAL_SERVICES.contains(&key.as_str()) {
            &CRITICAL_SERVICES
        } else {
            &alone
        };
        let is_list = PATH_LISTS.contains(&key.as_str());
        let mut changed = unit.clone();
        if is_list {
            merge_list(&mut changed, earlier, wanted, key);
        } else {
            copy_keys(&mut changed, earlier, wanted, group);
        }
        let present = setting(unit, group)?;
        let new = setting(&changed, group)?;
        let recorded = earlier.map(|earlier| setting(earlier, group)).transpose()?;
        // There is nothing to do if the site has the new value already, or if the profile has not changed its value.
        if new == present || (!is_list && recorded.as_ref() == Some(&new)) {
            continue;
        }
        let difference = Difference {
            subject: format!("unit {}, {key}", name_of(unit)),
            lines: diff_lines(&present, &new),
        };
        // With a record, lists merge without a conflict, and a value that the site has not changed is simply taken.
        if recorded.is_some_and(|recorded| is_list || recorded == present) {
            update.taken.push(difference);
        } else if !decide(&difference)? {
            continue;
        }
        *unit = changed;
    }
    Ok(())
}

/// The comments of a setting, each with the whitespace around it.
#[derive(Default)]
struct Comments<'a> {
    above: Option<&'a str>,
    /// The comment at the end of the value's line.
    after: Option<&'a str>,
}

impl<'a> Comments<'a> {
    fn of(unit: &'a Table, keys: &[&str]) -> Self {
        let comment = |text: Option<&'a RawString>| text?.as_str().filter(|text| text.contains('#'));
        let setting = keys.iter().find_map(|key| unit.get_key_value(key));
        setting.map_or_else(Self::default, |(key, item)| Self {
            above: comment(key.leaf_decor().prefix()),
            after: comment(item.as_value().and_then(|value| value.decor().suffix())),
        })
    }
}

/// Copies the keys of one setting, and removes those that the profile lacks. The profile's comments replace only those
/// that the site is known to have from the profile.
fn copy_keys(unit: &mut Table, earlier: Option<&Table>, wanted: &Table, keys: &[&str]) {
    let present = Comments::of(unit, keys);
    let recorded = earlier.map_or_else(Comments::default, |earlier| Comments::of(earlier, keys));
    let own = |present: Option<&str>, recorded: Option<&str>| {
        let is_own = present.map(str::trim) != recorded.map(str::trim);
        present.filter(|_| is_own).map(str::to_owned)
    };
    let own_above = own(present.above, recorded.above);
    let own_after = own(present.after, recorded.after);
    for name in keys {
        let Some((key, item)) = wanted.get_key_value(name) else {
            unit.remove(name);
            continue;
        };
        let mut key = key.clone();
        if let Some(comment) = &own_above {
            key.leaf_decor_mut().set_prefix(comment);
        }
        let mut item = item.clone();
        if let Some((value, comment)) = item.as_value_mut().zip(own_after.as_ref()) {
            value.decor_mut().set_suffix(comment);
        }
        unit.insert_formatted(&key, item);
    }
}

/// Adds and removes the paths that the profile has added and removed. A migration adds paths of its own to these lists,
/// so without a record none is removed.
fn merge_list(unit: &mut Table, earlier: Option<&Table>, wanted: &Table, key: &str) {
    let earlier = earlier.map(|earlier| paths(earlier, key)).unwrap_or_default();
    let wanted = paths(wanted, key);
    let present = paths(unit, key);
    let mut added = wanted.clone();
    added.retain(|path| !present.contains(path) && !earlier.contains(path));
    // An existing list is edited in place, so that it keeps its comments.
    if let Some(list) = unit.get_mut(key).and_then(Item::as_array_mut) {
        let is_dropped = |path: &str| earlier.contains(&path) && !wanted.contains(&path);
        list.retain(|path| !path.as_str().is_some_and(is_dropped));
        list.extend(added);
    } else if !added.is_empty() {
        unit[key] = toml_edit::value(toml_edit::Array::from_iter(added));
    }
}
