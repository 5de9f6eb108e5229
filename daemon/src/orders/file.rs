//! The file `orders.json` in the store's directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use holdfast_proto::control::{Order, Orders};
use serde::{Deserialize, Serialize};

const NAME: &str = "orders.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    orders: BTreeMap<String, StoredOrder>,
}

#[derive(Serialize, Deserialize)]
struct StoredOrder {
    revision: u64,
    node: String,
    on: bool,
    unix_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    value: String,
}

/// A store without the file has no orders.
pub(super) fn read(store: &Path) -> io::Result<Orders> {
    let stored: Stored = match fs::read(store.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Orders::default()),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    if stored.version != VERSION {
        return Err(io::Error::other(format!(
            "{NAME} has the unknown version {}",
            stored.version
        )));
    }
    let order = |StoredOrder {
                     revision,
                     node,
                     on,
                     unix_ms,
                     value,
                 }| Order {
        revision,
        node,
        on,
        unix_ms,
        value,
    };
    Ok(Orders {
        by_key: stored.orders.into_iter().map(|(key, one)| (key, order(one))).collect(),
    })
}

/// Replaces the file atomically and durably.
pub(super) fn write(store: &Path, orders: &Orders) -> io::Result<()> {
    let order = |Order {
                     revision,
                     node,
                     on,
                     unix_ms,
                     value,
                 }| StoredOrder {
        revision,
        node,
        on,
        unix_ms,
        value,
    };
    let stored = Stored {
        version: VERSION,
        orders: orders
            .by_key
            .clone()
            .into_iter()
            .map(|(key, one)| (key, order(one)))
            .collect(),
    };
    let new = store.join(format!("{NAME}.new"));
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec_pretty(&stored)?)?;
    file.sync_all()?;
    fs::rename(new, store.join(NAME))?;
    File::open(store)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_back_and_a_damaged_file_is_an_error() {
        let store = tempfile::tempdir().unwrap();
        assert_eq!(read(store.path()).unwrap(), Orders::default());
        let text = r#"{"version":1,"orders":{"drain/n2":{"revision":3,"node":"n1","on":true,"unix_ms":7}}}"#;
        fs::write(store.path().join(NAME), text).unwrap();
        let orders = read(store.path()).unwrap();
        let order = &orders.by_key["drain/n2"];
        assert_eq!(
            (order.revision, order.node.as_str(), order.on, order.unix_ms),
            (3, "n1", true, 7)
        );
        write(store.path(), &orders).unwrap();
        assert_eq!(read(store.path()).unwrap(), orders);
        fs::write(store.path().join(NAME), &text[..40]).unwrap();
        assert!(read(store.path()).is_err());
    }
}
