//! Finds and sets values in a TOML document without disturbing its comments.

use toml_edit::{DocumentMut, Item, TableLike, Value};

use crate::document::Document;
use crate::error::ConfigError;

/// Returns the document in a form that can be edited, or the first error in its syntax, keys and types.
pub(crate) fn parse(document: &Document) -> Result<DocumentMut, ConfigError> {
    // The parser for loading runs before the one for editing, because its error messages are better.
    document.parse();
    parse_any(document)
}

/// Works like `parse`, but accepts any keys and types.
pub(crate) fn parse_any(document: &Document) -> Result<DocumentMut, ConfigError> {
    document.finish()?;
    let parsed = document.text.parse::<DocumentMut>();
    parsed.map_err(|error| document.expected("syntax", "a TOML file", error.message()))
}

/// Returns the table of the node at `index`. The nodes may be written as `[[cluster.nodes]]` or as a list of inline
/// tables.
pub(crate) fn node_at(text: &mut DocumentMut, index: usize) -> Option<&mut dyn TableLike> {
    match text.get_mut("cluster")?.as_table_like_mut()?.get_mut("nodes")? {
        Item::ArrayOfTables(tables) => tables.get_mut(index).map(|table| table as &mut dyn TableLike),
        Item::Value(Value::Array(list)) => list.get_mut(index)?.as_inline_table_mut().map(|table| table as _),
        _ => None,
    }
}

/// Sets a key and keeps its comments. A missing key is not added if `value` equals `default`.
pub(crate) fn set(table: &mut dyn TableLike, key: &str, mut value: Value, default: Option<Value>) {
    let same = |one: &Value, other: &Value| one.to_string().trim() == other.to_string().trim();
    match table.get_mut(key).and_then(Item::as_value_mut) {
        Some(had) if same(had, &value) => {}
        Some(had) => {
            *value.decor_mut() = had.decor().clone();
            *had = value;
        }
        None if default.is_some_and(|default| same(&default, &value)) => {}
        None => drop(table.insert(key, Item::Value(value))),
    }
}
