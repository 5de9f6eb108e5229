//! Keeps a password in one node's configuration from becoming readable to every user of another node.

use std::collections::BTreeSet;

use toml::Value;

/// Returns the mode for a file that has `mode` and whose text changes from `old` to `new`.
///
/// A file that every user can read is restricted to its owner when it gains a value that may be a secret.
pub fn safe_mode(mode: u32, old: &str, new: &str) -> u32 {
    let is_exposed = mode & 0o004 != 0 && !possible_secrets(new).is_subset(&possible_secrets(old));
    if is_exposed { mode & !0o077 } else { mode }
}

/// Returns the URLs, the arguments of commands and the parameters of resource agents.
fn possible_secrets(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut values = Vec::from_iter(text.parse().map(Value::Table));
    while let Some(value) = values.pop() {
        match value {
            Value::String(url) if url.contains("://") => found.extend([url]),
            Value::Array(list) => {
                found.extend(list.iter().skip(1).filter_map(Value::as_str).map(str::to_owned));
                values.extend(list);
            }
            Value::Table(table) => {
                found.extend(table.get("parameters").map(Value::to_string));
                values.extend(table.into_iter().map(|(_, value)| value));
            }
            _ => {}
        }
    }
    found
}
