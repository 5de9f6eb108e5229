//! The file `orders.json` in the store's directory. It holds this node's copy of the register, the state that the nodes
//! share outside the log (`crate::register`).

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use holdfast_config::atomic_file;
use holdfast_proto::control::{Order, Orders};
use serde::{Deserialize, Serialize};

use crate::register::keys;

const NAME: &str = "orders.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    orders: BTreeMap<String, StoredOrder>,
    #[serde(skip_serializing_if = "Option::is_none")]
    configuration: Option<StoredOrder>,
    /// A file of an early release has neither this field nor the checksum. The checksum leaves the history out, because
    /// it is older than this field.
    #[serde(default)]
    history: u64,
    checksum: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct StoredOrder(#[serde(with = "OrderFields")] Order);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Order")]
struct OrderFields {
    revision: u64,
    node: String,
    on: bool,
    unix_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    value: String,
}

impl Stored {
    fn checksum(&self) -> io::Result<String> {
        Ok(blake3::hash(&serde_json::to_vec(&(&self.orders, &self.configuration))?).to_string())
    }
}

/// Reads the copy and verifies its checksum. A store without the file has an empty copy.
pub fn read(store: &Path) -> io::Result<Orders> {
    let stored: Stored = match fs::read(store.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Orders::default()),
        // Report only the line, because the parser's own message may quote the configuration, which may hold secrets.
        bytes => serde_json::from_slice(&bytes?)
            .map_err(|error| io::Error::other(format!("{NAME} is corrupt in line {}", error.line())))?,
    };
    if stored.version != VERSION {
        return Err(io::Error::other(format!(
            "{NAME} has the unknown version {}",
            stored.version
        )));
    }
    if let Some(checksum) = &stored.checksum
        && *checksum != stored.checksum()?
    {
        return Err(io::Error::other(format!("{NAME} does not match its checksum")));
    }
    Ok(Orders {
        by_key: stored.orders.into_iter().map(|(key, order)| (key, order.0)).collect(),
        configuration: stored.configuration.map(|order| order.0),
        history: stored.history,
        ..Orders::default()
    })
}

/// Returns the replaced and retired TLS keys in the stored copy. If the file cannot be read it returns none, and the
/// peers' copies restore them later.
pub fn retired_keys(store: &Path) -> keys::FormerKeys {
    read(store).map(|copy| keys::former_keys(&copy)).unwrap_or_default()
}

/// Replaces the file atomically and durably. Only root may read it, because the configuration may hold secrets.
pub fn write(store: &Path, orders: &Orders) -> io::Result<()> {
    let stored_order = |(key, order): (&String, &Order)| (key.clone(), StoredOrder(order.clone()));
    let mut stored = Stored {
        version: VERSION,
        orders: orders.by_key.iter().map(stored_order).collect(),
        configuration: orders.configuration.clone().map(StoredOrder),
        history: orders.history,
        checksum: None,
    };
    stored.checksum = Some(stored.checksum()?);
    atomic_file::write(&store.join(NAME), &serde_json::to_vec_pretty(&stored)?, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_health::status::parity;

    #[test]
    fn the_register_of_release_0_5_0_is_read_with_its_ports() {
        let orders = read(Path::new("../tests/fixtures/records/d983fd46")).unwrap();
        assert_ne!(orders.history, 0);
        assert!(orders.by_key["server/n2"].value.contains("runs_certbot"));
        // A record that cannot be read would make every node wait for its ports.
        let recorders = ["n1", "n2", "n3"]
            .into_iter()
            .filter(|node| !parity::awaits_ports(&orders, node));
        assert_eq!(recorders.count(), 1);
    }

    #[test]
    fn version_1_is_read_and_written_back_and_a_damaged_file_is_an_error() {
        let store = tempfile::tempdir().unwrap();
        assert_eq!(read(store.path()).unwrap(), Orders::default());
        let text = r#"{"version":1,"orders":{"drain/n2":{"revision":3,"node":"n1","on":true,"unix_ms":7}}}"#;
        fs::write(store.path().join(NAME), text).unwrap();
        let mut orders = read(store.path()).unwrap();
        let order = &orders.by_key["drain/n2"];
        assert_eq!(
            (order.revision, order.node.as_str(), order.on, order.unix_ms),
            (3, "n1", true, 7)
        );
        orders.configuration = Some(Order {
            value: "7\nnode = 'n1'".into(),
            ..order.clone()
        });
        orders.history = 77;
        write(store.path(), &orders).unwrap();
        assert_eq!(read(store.path()).unwrap(), orders);
        let written = fs::read_to_string(store.path().join(NAME)).unwrap();
        for damaged in [
            &text[..40],
            &written.replace("drain/n2", "drain/n3"),
            &written.replace("'n1'", "'n3'"),
        ] {
            fs::write(store.path().join(NAME), damaged).unwrap();
            assert!(read(store.path()).is_err(), "{damaged}");
        }
    }
}
