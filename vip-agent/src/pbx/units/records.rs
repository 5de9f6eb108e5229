//! A snapshot of the cluster's records, which is cheap to clone. The records are the values that the nodes share
//! through the register (`docs/internals/adr/0039-the-register.md`). `Record` lists their keys.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_health::status::Record;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Records(Arc<HashMap<String, String>>);

impl From<HashMap<String, String>> for Records {
    fn from(all: HashMap<String, String>) -> Self {
        Self(all.into())
    }
}

impl Records {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// Returns an empty text if there is no such record.
    pub(super) fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// Sets a record, and returns true if its value has changed.
    pub(super) fn set(&mut self, key: &str, value: &str) -> bool {
        let is_change = self.get(key) != value;
        if is_change {
            Arc::make_mut(&mut self.0).insert(key.to_owned(), value.to_owned());
        }
        is_change
    }

    /// Returns true if an upgrade of the unit is unfinished, so that the version of its data is not known.
    pub(super) fn is_upgrading(&self, unit: &str) -> bool {
        !self.get(&Record::Upgrade(unit).to_string()).is_empty()
    }

    /// Returns the changes that end an unfinished upgrade. They also remove the stops that the upgrade's script has
    /// left.
    pub(super) fn end_of_upgrade(&self, unit: &str) -> HashMap<String, String> {
        if !self.is_upgrading(unit) {
            return HashMap::new();
        }
        let belongs_to_upgrade = |key: &&String| match Record::parse(key) {
            Some(Record::Stopped(path) | Record::Upgrade(path)) => path.split('/').next() == Some(unit),
            _ => false,
        };
        let keys = self.0.keys().filter(belongs_to_upgrade);
        keys.map(|key| (key.clone(), String::new())).collect()
    }
}
