//! Writes the keys of a configuration in two forms at once: as the text of a file, and as a flat list for comparisons.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use toml::Value;

use crate::key;
use crate::quantity::to_ms;

#[derive(Default)]
pub(crate) struct Writer {
    pub(crate) text: String,
    /// The value of each key in TOML notation, by the key's full name.
    pub(crate) settings: BTreeMap<String, String>,
    /// The full name of the table that gets the next key.
    table: String,
    /// The names of the tables in each list of tables.
    lists: BTreeMap<&'static str, Vec<String>>,
}

impl Writer {
    pub(crate) fn line(&mut self, line: &str) {
        self.text.extend([line, "\n"]);
    }

    pub(crate) fn comment(&mut self, line: &str) {
        self.line(&format!("# {line}"));
    }

    /// Begins a paragraph with these lines of comment.
    pub(crate) fn paragraph(&mut self, comment: &[&str]) {
        self.line("");
        comment.iter().for_each(|line| self.comment(line));
    }

    pub(crate) fn table(&mut self, name: &str) {
        self.line(&format!("[{name}]"));
        name.clone_into(&mut self.table);
    }

    /// Begins a table of a list, such as `[[unit]]`. The full names of its keys have its name, as in `unit.pbx.start`.
    pub(crate) fn element(&mut self, list: &'static str, name: &str) {
        self.line(&format!("[[{list}]]\nname = {}", Value::from(name)));
        self.table = key::join(list, name);
        // The key of the list itself gets the names of its elements, so that their order is compared too.
        let names = self.lists.entry(list).or_default();
        names.push(name.to_owned());
        self.settings
            .insert(list.to_owned(), Value::from(names.clone()).to_string());
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.set_nested(&[name], value);
    }

    /// Writes a dotted key, such as `parameters.pgdata`.
    pub(crate) fn set_nested(&mut self, names: &[&str], value: impl Into<Value>) {
        let value = value.into();
        let written = Vec::from_iter(names.iter().map(|name| toml_edit::Key::new(*name).to_string()));
        self.line(&format!("{} = {value}", written.join(".")));
        let key = names.iter().fold(self.table.clone(), |key, name| key::join(&key, name));
        self.flatten(key, &value);
    }

    pub(crate) fn optional(&mut self, name: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.set(name, value);
        }
    }

    /// Writes a key unless it is false.
    pub(crate) fn flag(&mut self, name: &str, is_set: bool) {
        self.optional(name, is_set.then_some(true));
    }

    /// Writes a list unless it is empty.
    pub(crate) fn list(&mut self, name: &str, values: impl IntoIterator<Item = impl Into<Value>>) {
        let values: Vec<Value> = values.into_iter().map(Into::into).collect();
        self.optional(name, (!values.is_empty()).then_some(values));
    }

    fn flatten(&mut self, key: String, value: &Value) {
        match value {
            Value::Table(table) => {
                for (name, value) in table {
                    self.flatten(key::join(&key, name), value);
                }
            }
            // These are probes of services. 0.5.0 gives all of them the empty name, so that it compares only the last.
            // Those keys stay for an upgrade, and the earlier probes get further ones.
            Value::Array(list) if list.first().is_some_and(Value::is_table) => {
                for (position, element) in list.iter().enumerate() {
                    self.flatten(key::join(&key, ""), element);
                    if position + 1 < list.len() {
                        self.flatten(format!("{key}[{position}]"), element);
                    }
                }
                self.settings.insert(key, Value::from(vec![""; list.len()]).to_string());
            }
            value => drop(self.settings.insert(key, value.to_string())),
        }
    }
}

pub(crate) fn number(number: u64) -> Value {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}

pub(crate) fn millis(duration: Duration) -> Value {
    number(to_ms(duration))
}

pub(crate) fn seconds(duration: Duration) -> Value {
    number(duration.as_secs())
}

pub(crate) fn path(path: impl AsRef<Path>) -> Value {
    path.as_ref().to_string_lossy().as_ref().into()
}

/// Returns the path of `file`, which is relative if it is below the directory of the file `config_file`.
pub(crate) fn path_near(config_file: &Path, file: &Path) -> Value {
    let near = file.strip_prefix(config_file.parent().unwrap_or(Path::new("/"))).ok();
    path(near.filter(|near| !near.as_os_str().is_empty()).unwrap_or(file))
}
