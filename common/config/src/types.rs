//! Compares a parsed file with the schema. It reports and removes unknown keys and values of the wrong type, and
//! converts strings such as `"3s"` to numbers. What remains always fits the types in `raw`.

use toml::{Table, Value};

use crate::document::{Document, shorten};
use crate::key;
use crate::quantity::Quantity;
use crate::schema::{self, Shape};

pub(crate) fn conform(document: &Document, table: Table) -> Value {
    value(document, "", &schema::FILE, Value::Table(table)).unwrap_or_else(|| Table::new().into())
}

fn value(document: &Document, key: &str, shape: &Shape, found: Value) -> Option<Value> {
    match (shape, found) {
        (Shape::Table(fields), Value::Table(table)) => Some(known_fields(document, key, fields, table).into()),
        (Shape::Map(entry), Value::Table(table)) => {
            let each = table.into_iter().filter_map(|(name, found)| {
                let found = value(document, &key::join(key, &name), entry, found)?;
                Some((name, found))
            });
            Some(Value::Table(each.collect()))
        }
        (Shape::List(element), Value::Array(list)) if matches!(**element, Shape::Table(_)) => {
            // A wrong element becomes an empty table, so that the elements after it keep their numbers.
            let each = list.into_iter().enumerate().map(|(index, found)| {
                value(document, &format!("{key}[{index}]"), element, found).unwrap_or_else(|| Table::new().into())
            });
            Some(Value::Array(each.collect()))
        }
        (_, found) if fits(shape, &found) => Some(found),
        (_, found) => {
            let number = found.as_str().filter(|_| matches!(shape, Shape::Number));
            let number = number.and_then(|text| i64::try_from(Quantity::of(key).parse(text)?).ok());
            if number.is_none() {
                document.wrong_type(key, &describe_shape(key, shape), &describe(&found));
            }
            number.map(Value::Integer)
        }
    }
}

fn fits(shape: &Shape, found: &Value) -> bool {
    match (shape, found) {
        (Shape::Any, _) | (Shape::Boolean, Value::Boolean(_)) | (Shape::String, Value::String(_)) => true,
        (Shape::Number, Value::Integer(number)) => *number >= 0,
        (Shape::List(element), Value::Array(list)) => list.iter().all(|found| fits(element, found)),
        _ => false,
    }
}

fn known_fields(document: &Document, parent: &str, fields: &[(&str, Shape)], table: Table) -> Table {
    let mut known = Table::new();
    let is_present: Vec<bool> = fields.iter().map(|(name, _)| table.contains_key(*name)).collect();
    for (name, found) in table {
        let key = key::join(parent, &name);
        if let Some((_, shape)) = fields.iter().find(|(field, _)| *field == name) {
            known.extend(value(document, &key, shape, found).map(|found| (name, found)));
            continue;
        }
        if document.is_full() {
            continue;
        }
        let meant = most_similar(&name, fields);
        let expected = match meant {
            Some(index) => format!("`{}`", fields[index].0),
            None => {
                let names: Vec<String> = fields.iter().map(|(name, _)| format!("`{name}`")).collect();
                format!("one of {}{}", names.join(", "), other_table(&name))
            }
        };
        let message = format!("expected {expected}; got the unknown key `{}`", shorten(&name));
        document.syntax_error(document.line_of(&key), &key, &message);
        // A misspelled key is one mistake. It is not reported again as a missing key.
        if let Some(index) = meant.filter(|index| !is_present[*index]) {
            document.ignore(&key::join(parent, fields[index].0));
        }
    }
    known
}

fn most_similar(name: &str, fields: &[(&str, Shape)]) -> Option<usize> {
    let name = shorten(name).to_lowercase().replace('-', "_");
    let scores = fields.iter().map(|(field, _)| strsim::jaro_winkler(&name, field));
    let best = scores.enumerate().max_by(|one, other| one.1.total_cmp(&other.1));
    best.filter(|(_, score)| *score > 0.88).map(|(index, _)| index)
}

/// Returns a hint that names the table to which an unknown key belongs. A line that is appended to a file lands in its
/// last table, which is often not the intended one.
fn other_table(name: &str) -> String {
    let keys = schema::keys();
    let mut owners = keys.iter().filter_map(|key| match key.rsplit_once('.') {
        Some((table, field)) if field == name => Some(format!(" (`{name}` belongs in the table `{table}`)")),
        None if key == name => Some(format!(" (`{name}` belongs at the top level)")),
        _ => None,
    });
    owners.next().filter(|_| owners.next().is_none()).unwrap_or_default()
}

fn describe_shape(key: &str, shape: &Shape) -> String {
    match shape {
        Shape::Any | Shape::String => "a string in double quotes, such as \"text\"".to_owned(),
        Shape::Boolean => "true or false, without quotes".to_owned(),
        Shape::Number => Quantity::of(key).forms(1),
        Shape::List(element) if matches!(**element, Shape::Table(_)) => {
            format!("a list of tables, each with the header [[{key}]] in double brackets")
        }
        Shape::List(_) => "a list of strings, such as [\"one\", \"two\"]".to_owned(),
        Shape::Map(_) | Shape::Table(_) if key.contains('[') => "a table, such as { name = \"value\" }".to_owned(),
        Shape::Map(_) | Shape::Table(_) => format!("a table with the header [{key}]"),
    }
}

/// Describes a value for the "got" part of a message.
pub(crate) fn describe(found: &Value) -> String {
    match found {
        Value::String(text) => format!("the string {:?}", shorten(text)),
        Value::Table(_) => "a table".to_owned(),
        Value::Array(list) if list.iter().any(Value::is_table) => "a list of tables".to_owned(),
        other => shorten(&other.to_string()),
    }
}
