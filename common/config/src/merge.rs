//! Copies the shared sections of one node's file into another's. The target keeps its own keys, comments and layout.
//!
//! A setting is *shared* if `holdfast config apply` distributes it; see `settings::is_shared`. In `toml_edit`, the
//! *decor* of an item is the whitespace and comments around it, and a table's *position* decides where it is written.

use std::mem::take;
use std::path::Path;

use toml_edit::{ArrayOfTables, Decor, DocumentMut, Item, Key, RawString, Table, TableLike};

use crate::document::Document;
use crate::error::ConfigError;
use crate::settings::{self, OWN_KEY, SHARED_TABLES, Settings};
use crate::{check, editable};

/// Returns the text of `file` with the shared sections of `source`. `text` is that file's present text.
///
/// The result is valid TOML, but may have other errors, which the caller finds by checking it.
pub fn with_shared(file: &Path, text: &str, source: &str) -> Result<String, ConfigError> {
    let (own, theirs) = (Document::of(file, text), Document::of(file, source));
    let wanted = shared_settings(&theirs)?;
    let (mut target, mut source) = (editable::parse_any(&own)?, editable::parse_any(&theirs)?);
    // If the target's own settings are invalid, every section counts as different.
    let present = shared_settings(&own).ok();
    let differs = |section: &str| {
        let differs = |present| settings::differing(present, &wanted).any(|key| settings::section(key) == section);
        present.as_ref().is_none_or(differs)
    };
    let mut merge = Merge {
        trailing: text_of(Some(target.trailing())),
        own_text: text,
        orphaned_comments: String::new(),
        // This lies after every existing table, and leaves room for the appended ones.
        end: isize::MAX / 2,
    };
    copy_priorities(&mut target, &mut source);
    let root = target.as_table_mut();
    if let Some((cluster, name)) = root
        .get_mut("cluster")
        .and_then(table_mut)
        .zip(source["cluster"].get("name"))
    {
        set(cluster, &Key::new("name"), name);
    }
    for section in SHARED_TABLES.into_iter().filter(|section| differs(section)) {
        merge.section(
            root,
            section,
            source.get(section).cloned().and_then(|item| item.into_table().ok()),
        );
    }
    if differs("unit") {
        merge.units(root, &tables(source.get("unit").cloned()));
    }
    target.set_trailing(merge.trailing + &merge.orphaned_comments);
    let merged = target.to_string();
    // Read the result again, to make sure that the edits have produced the wanted settings.
    if let Ok(found) = shared_settings(&Document::of(file, &merged))
        && let Some(key) = settings::differing(&found, &wanted).next()
    {
        return Err(own.wrong(key, "cannot be changed automatically", "edit it in this file"));
    }
    // If no shared setting had to change, the text stays exactly as it was.
    Ok(if present == Some(wanted) {
        text.to_owned()
    } else {
        merged
    })
}

/// Copies the keys of `[cluster]` that concern priorities: each node's priority, the failback and the rate limit.
fn copy_priorities(target: &mut DocumentMut, source: &mut DocumentMut) {
    let copy = |target: &mut dyn TableLike, source: &dyn TableLike, key| match source.get(key).and_then(Item::as_value)
    {
        Some(value) => editable::set(target, key, value.clone().decorated(" ", ""), None),
        None => drop(target.remove(key)),
    };
    for index in 0..3 {
        if let Some((target, source)) = editable::node_at(target, index).zip(editable::node_at(source, index)) {
            copy(target, source, "priority");
        }
    }
    if let Some((target, source)) = target
        .get_mut("cluster")
        .and_then(Item::as_table_like_mut)
        .zip(source["cluster"].as_table_like())
    {
        copy(target, source, "remote_mbit_s");
        copy(target, source, "failback");
        copy(target, source, "failback_after_s");
    }
}

fn shared_settings(document: &Document) -> Result<Settings, ConfigError> {
    let (config, monitoring) = check::complete(document)?;
    let mut settings = settings::of(&config, &monitoring);
    settings.retain(|key, _| settings::is_shared(key));
    Ok(settings)
}

struct Merge<'a> {
    own_text: &'a str,
    /// The comments after the target's last key.
    trailing: String,
    /// The comments of removed tables and keys. They move to the end of the file.
    orphaned_comments: String,
    /// The position of the table that was appended last.
    end: isize,
}

impl Merge<'_> {
    /// Makes the table `name` like `source`: updates it, adds it, or removes it if there is no source.
    fn section(&mut self, root: &mut Table, name: &str, source: Option<Table>) {
        match (root.get_mut(name).and_then(table_mut), source) {
            (Some(target), Some(source)) => self.update(target, &source, name),
            (None, Some(source)) => {
                let mut table = self.copy(&source);
                self.append(&mut table);
                root.insert(name, Item::Table(table));
            }
            (_, None) => {
                if let Some(Item::Table(table)) = root.remove(name) {
                    self.discard(table);
                }
            }
        }
    }

    /// Merges the units. They are matched by name, so that each keeps its comments when others are added, removed or
    /// reordered.
    fn units(&mut self, root: &mut Table, source: &[Table]) {
        let name = |unit: &Table| unit.get("name").and_then(Item::as_str).map(str::to_owned);
        let mut old = tables(root.remove("unit"));
        let keeps_order = old.iter().map(name).eq(source.iter().map(name));
        let mut position = old.first().and_then(Table::position);
        let mut units = ArrayOfTables::new();
        for wanted in source {
            let mut unit = match old.iter().position(|unit| name(unit) == name(wanted)) {
                Some(index) => old.remove(index),
                None => self.copy(wanted),
            };
            self.update(&mut unit, wanted, "unit");
            if position.is_none() {
                self.append(&mut unit);
                position = unit.position();
            }
            if !keeps_order || unit.position().is_none() {
                // Tables with the same position are written in the order of their list. Subtables become inline values,
                // so that they move with their unit.
                unit.set_position(position);
                unit.iter_mut().for_each(|(_, item)| item.make_value());
            }
            units.push(unit);
        }
        old.into_iter().for_each(|unit| self.discard(unit));
        if !units.is_empty() {
            root.insert("unit", Item::ArrayOfTables(units));
        }
    }

    /// Gives `target` the keys and values of `source`, except for `OWN_KEY`, which may differ between the nodes.
    fn update(&mut self, target: &mut Table, source: &Table, section: &str) {
        let is_own = |name: &str| format!("{section}.{name}") == OWN_KEY;
        // Remove the keys that the source lacks. Their comments move to the next key that stays, or else to the end of
        // the file.
        let mut comments = String::new();
        for name in target.iter().map(|(name, _)| name.to_owned()).collect::<Vec<_>>() {
            let is_kept = source.contains_key(&name) || is_own(&name);
            let is_value = target[name.as_str()].is_value();
            let Some(mut key) = target.key_mut(&name) else { continue };
            let above = text_of(key.leaf_decor().prefix());
            if !is_kept {
                comments += &comment_lines(&above);
                target.remove(&name);
            } else if is_value && !comments.is_empty() {
                key.leaf_decor_mut().set_prefix(take(&mut comments) + &above);
            }
        }
        self.orphaned_comments += &comments;
        for (key, item) in source.iter().filter_map(|(name, _)| source.get_key_value(name)) {
            if !is_own(key.get()) {
                set(target, &self.copy_key(key), item);
            }
        }
    }

    /// Returns a copy of the table, with those of its comments that the target does not have yet.
    fn copy(&self, source: &Table) -> Table {
        let mut table = Table::new();
        table
            .decor_mut()
            .set_prefix(format!("\n{}", self.new_comments(source.decor())));
        for (key, item) in source.iter().filter_map(|(name, _)| source.get_key_value(name)) {
            set(&mut table, &self.copy_key(key), item);
        }
        table
    }

    fn copy_key(&self, key: &Key) -> Key {
        Key::new(key.get()).with_leaf_decor(Decor::new(self.new_comments(key.leaf_decor()), " "))
    }

    /// Returns the last paragraph of comments above an item, without the lines that the target already has.
    fn new_comments(&self, decor: &Decor) -> String {
        let above = text_of(decor.prefix()).replace('\r', "");
        let lines = above.rsplit("\n\n").next().unwrap_or_default().lines();
        let lines: Vec<&str> = lines.filter(|line| !self.own_text.contains(line.trim())).collect();
        comment_lines(&lines.join("\n"))
    }

    /// Moves a table to the end of the file, after any trailing comments.
    fn append(&mut self, table: &mut Table) {
        self.end += 1;
        table.set_position(Some(self.end));
        let above = text_of(table.decor().prefix());
        table.decor_mut().set_prefix(format!(
            "{}\n{}",
            take(&mut self.trailing),
            above.trim_start_matches('\n')
        ));
    }

    /// Drops a removed table, but keeps its comments for the end of the file.
    fn discard(&mut self, mut table: Table) {
        let above = comment_lines(&text_of(table.decor().prefix()));
        if !above.is_empty() {
            self.orphaned_comments += &format!("\n{above}");
        }
        for (key, _) in table.iter_mut() {
            self.orphaned_comments += &comment_lines(&text_of(key.leaf_decor().prefix()));
        }
    }
}

/// Sets a key unless it already has that value. A comment on the same line stays.
fn set(table: &mut Table, key: &Key, item: &Item) {
    let Ok(mut value) = item.clone().into_value() else {
        return;
    };
    // Values are compared after parsing, so that another spelling of the same value is left alone.
    let meaning = |item: &Item| {
        format!("v = {}", item.clone().into_value().ok()?)
            .parse::<toml::Table>()
            .ok()
    };
    match table.get_mut(key.get()) {
        Some(present) if meaning(present).is_some_and(|present| Some(present) == meaning(item)) => {}
        Some(Item::Value(present)) => {
            *value.decor_mut() = present.decor().clone();
            *present = value;
        }
        _ => {
            table.remove(key.get());
            table.insert_formatted(key, Item::Value(value.decorated(" ", "")));
        }
    }
}

/// Returns the item as a table. An inline table is converted to a table with a header, because only that form can hold
/// comments.
fn table_mut(item: &mut Item) -> Option<&mut Table> {
    if item.is_inline_table() {
        *item = take(item).into_table().map_or_else(|item| item, Item::Table);
    }
    item.as_table_mut()
}

fn tables(item: Option<Item>) -> Vec<Table> {
    let tables = item.and_then(|item| item.into_array_of_tables().ok());
    tables.into_iter().flatten().collect()
}

fn text_of(raw: Option<&RawString>) -> String {
    raw.and_then(RawString::as_str).unwrap_or_default().to_owned()
}

fn comment_lines(text: &str) -> String {
    let comments = text.lines().filter(|line| line.trim_start().starts_with('#'));
    comments.flat_map(|line| [line, "\n"]).collect()
}
