//! Edits a configuration file as an operator would. Everything else in the file, including the comments, stays as it
//! is.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Value};

use crate::document::Document;
use crate::editable::{node_at, parse, set};
use crate::error::ConfigError;
pub use crate::merge::with_shared;
pub use crate::replacement::{Replacement, safe_mode};
use crate::{Cluster, Config, atomic_file, check, defaults};

/// Returns the text of `file` with the nodes' addresses, ports and `removed` flags and the revision taken from
/// `cluster`.
pub fn with_addresses(file: &Path, cluster: &Cluster) -> Result<String, ConfigError> {
    let document = Document::read(file)?;
    let mut text = parse(&document)?;
    for (index, node) in cluster.nodes.iter().enumerate() {
        let missing = || document.expected("cluster.nodes", "three [[cluster.nodes]] tables", index);
        let table = node_at(&mut text, index).ok_or_else(missing)?;
        set(table, "address", node.address.to_string().into(), None);
        let port = |port: u16| Value::from(i64::from(port));
        for (key, value, default) in [
            ("replication_port", node.replication_port, defaults::REPLICATION_PORT),
            ("control_port", node.control_port, defaults::CONTROL_PORT),
        ] {
            set(table, key, port(value), Some(port(default)));
        }
        set(table, "removed", node.removed.into(), Some(false.into()));
    }
    let revision = Value::from(i64::try_from(cluster.revision).unwrap_or(i64::MAX));
    if let Some(table) = text.get_mut("cluster").and_then(Item::as_table_like_mut) {
        set(table, "revision", revision, Some(0.into()));
    }
    checked(&document.file, &text).map(|(text, _)| text)
}

/// The paths that differ on this node from those in a configuration that was copied from another node.
#[derive(Debug, Clone, Default)]
pub struct Elsewhere {
    pub store: Option<String>,
    pub mount: Option<String>,
    pub socket: Option<String>,
}

/// Adapts another node's configuration for `node`, by changing the node's name, the TLS paths and `paths`. `file` is
/// where the result will be saved. The certificates and the key are expected in the same directory, under the names
/// that `holdfast init` gives them.
pub fn for_node(text: &str, node: &str, file: &Path, paths: &Elsewhere) -> Result<(String, Config), ConfigError> {
    let document = Document::of(file, text);
    let mut changed = parse(&document)?;
    let root = changed.as_table_mut();
    set(root, "node", node.into(), None);
    if let Some(socket) = &paths.socket {
        set(root, "socket", socket.into(), None);
    }
    for (table, path) in [("store", &paths.store), ("mount", &paths.mount)] {
        if let Some(path) = path {
            set_in(&mut changed, table, "path", path.into());
        }
    }
    if let Some(tls) = changed.get_mut("tls").and_then(Item::as_table_like_mut) {
        for (key, name) in [("ca", "ca.pem"), ("cert", "node.pem"), ("key", "node.key")] {
            set(tls, key, name.into(), None);
        }
    }
    // If the web server listens on the other node's static address, it is changed to this node's address.
    let (_, config) = checked(&document.file, &changed)?;
    if let Some(web) = changed.get_mut("web").and_then(Item::as_table_like_mut)
        && let Some(Ok(listen)) = web.get("listen").and_then(Item::as_str).map(str::parse::<SocketAddr>)
        && config.cluster.nodes.iter().any(|node| node.address == listen.ip())
    {
        let own = SocketAddr::new(config.cluster.nodes[config.this].address, listen.port());
        set(web, "listen", own.to_string().into(), None);
    }
    checked(&document.file, &changed)
}

/// Returns the text with these values set, each given as table, key and value.
pub fn with_values(
    file: &Path,
    text: &str,
    values: &[(&str, &str, impl Into<Value> + Copy)],
) -> Result<(String, Config), ConfigError> {
    let mut changed = parse(&Document::of(file, text))?;
    for &(table, key, value) in values {
        set_in(&mut changed, table, key, value.into());
    }
    checked(file, &changed)
}

/// Sets a key of a table, which is added if the text lacks it.
fn set_in(text: &mut DocumentMut, table: &str, key: &str, value: Value) {
    if let Some(table) = text.entry(table).or_insert_with(toml_edit::table).as_table_like_mut() {
        set(table, key, value, None);
    }
}

/// Returns the text without PortSIP's classes, which `setup` writes when it has no profile. This is for a site whose
/// units bind their directories, and so have another layout. A class stays if its directory may exist in the mount.
pub fn without_default_classes(config: &Config, text: &str) -> Result<(String, Config), ConfigError> {
    let mut changed = parse(&Document::of(&config.file, text))?;
    if let Some(classes) = changed.get_mut("classes").and_then(Item::as_table_like_mut) {
        for rule in defaults::classes() {
            if matches!(config.mount.path.join(&rule.path).try_exists(), Ok(false)) {
                classes.remove(&rule.path.to_string_lossy());
            }
        }
    }
    checked(&config.file, &changed)
}

/// Returns the text with these paths added to the `binds` of the first critical unit, unless a unit binds them. Each
/// unit's `links` move to its `binds`.
pub fn with_binds(file: &Path, text: &str, paths: &[PathBuf]) -> Result<(String, Config), ConfigError> {
    let mut changed = parse(&Document::of(file, text))?;
    let units = checked(file, &changed)?.1.units;
    let is_new = |path: &&PathBuf| units.iter().all(|unit| !unit.binds.contains(path));
    // Every unit waits for the directories of a critical one.
    let first = units.iter().position(|unit| unit.critical).unwrap_or(0);
    for (index, unit) in units.iter().enumerate() {
        let added = Vec::from_iter(paths.iter().filter(|path| index == first && is_new(path)));
        let table = &mut changed["unit"][index];
        let had_links = table.as_table_like_mut().and_then(|it| it.remove("links")).is_some();
        if had_links || !added.is_empty() {
            table["binds"] = path_list(unit.binds.iter().chain(added));
        }
    }
    checked(file, &changed)
}

/// Returns the text with these paths added to a list of the unit at this position.
pub fn with_paths(
    file: &Path,
    text: &str,
    (unit, key): (usize, &str),
    paths: &[PathBuf],
) -> Result<String, ConfigError> {
    let mut changed = parse(&Document::of(file, text))?;
    for path in paths.iter().map(|path| path.to_string_lossy()) {
        let list = changed["unit"][unit][key]
            .or_insert(path_list([].iter()))
            .as_array_mut();
        if let Some(list) = list.filter(|list| list.iter().all(|it| it.as_str() != Some(&path))) {
            list.push(&*path);
        }
    }
    Ok(checked(file, &changed)?.0)
}

fn path_list<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Item {
    Item::Value(paths.map(|path| path.to_string_lossy().into_owned()).collect())
}

/// Returns the text with the two timers that `Timers::with_election_timeout` changes.
pub fn with_timers(file: &Path, text: &str, timers: &crate::Timers) -> Result<String, ConfigError> {
    let disk_stall_ms = i64::try_from(timers.disk_stall.as_millis()).unwrap_or(i64::MAX);
    let values = [
        ("timers", "election_ticks", i64::from(timers.election_ticks)),
        ("timers", "disk_stall_ms", disk_stall_ms),
    ];
    Ok(with_values(file, text, &values)?.0)
}

/// Replaces the file's contents atomically. The file keeps its owner and mode, and a symbolic link to it stays a link.
pub fn replace(file: &Path, text: &str) -> io::Result<()> {
    atomic_file::rewrite(file, text.as_bytes())
}

/// Returns the edited text with its configuration, or the first error in it.
fn checked(file: &Path, text: &DocumentMut) -> Result<(String, Config), ConfigError> {
    let text = text.to_string();
    let config = check::config(&Document::of(file, &text))?;
    Ok((text, config))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    const TEXT: &str = r#"# As made by hand.
version = 1
node = "n1" # here
[cluster]
name = "pbx"
id = "0123"
nodes = [
    { name = "n1", address = "10.0.0.131" },
    { name = "n2", address = "10.0.0.132", control_port = 7500 }, # in the cellar
    { name = "n3", address = "10.0.0.133" },
]
[tls]
ca = "/keys/ca.pem"
cert = "/keys/n1.pem"
key = "/keys/n1.key"
"#;

    fn written(text: &str) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("holdfast.toml");
        std::fs::write(&file, text).unwrap();
        (directory, file)
    }

    #[test]
    fn only_the_unused_default_classes_are_removed() {
        let classes = "[classes]\n'pbx/log' = 'logs'\npostgresql = 'database'\n'var/log/asterisk' = 'logs'\n";
        let text = format!("{TEXT}{classes}");
        let (mount, file) = written(&text);
        let mut config = crate::load_without_keys(&file).unwrap();
        config.mount.path = mount.path().to_owned();
        std::fs::create_dir(mount.path().join("postgresql")).unwrap();
        let left = without_default_classes(&config, &text).unwrap().1.classes;
        let paths = Vec::from_iter(left.iter().map(|rule| rule.path.to_str().unwrap()));
        assert_eq!(paths, ["postgresql", "var/log/asterisk"]);
    }

    #[test]
    fn only_what_changes_changes() {
        let (_directory, file) = written(TEXT);
        let mut cluster = crate::load_without_keys(&file).unwrap().cluster;
        assert_eq!(with_addresses(&file, &cluster).unwrap(), TEXT);
        cluster.revision = 7;
        cluster.nodes[1].address = "10.9.0.2".parse().unwrap();
        cluster.nodes[2].removed = true;
        let text = with_addresses(&file, &cluster).unwrap();
        let expected = TEXT
            .replace("10.0.0.132", "10.9.0.2")
            .replace("\"10.0.0.133\" }", "\"10.0.0.133\" , removed = true }");
        let without: Vec<&str> = text.lines().filter(|line| !line.contains("revision")).collect();
        assert_eq!(without, expected.lines().collect::<Vec<_>>(), "{text}");
        replace(&file, &text).unwrap();
        assert_eq!(crate::load_without_keys(&file).unwrap().cluster, cluster);
        cluster.nodes[2].removed = false;
        replace(&file, &with_addresses(&file, &cluster).unwrap()).unwrap();
        assert_eq!(crate::load_without_keys(&file).unwrap().cluster, cluster);
    }

    #[test]
    fn what_init_makes_can_be_edited() {
        let (_directory, file) = written(TEXT);
        let mut config = crate::load_without_keys(&file).unwrap();
        std::fs::write(&file, crate::render(&config)).unwrap();
        config.cluster.nodes[0].replication_port = 8000;
        config.cluster.nodes[0].control_port = 8001;
        config.cluster.revision = 1;
        replace(&file, &with_addresses(&file, &config.cluster).unwrap()).unwrap();
        assert_eq!(crate::load_without_keys(&file).unwrap(), config);
    }

    #[test]
    fn a_clash_of_addresses_is_refused() {
        let (_directory, file) = written(TEXT);
        let mut cluster = crate::load_without_keys(&file).unwrap().cluster;
        cluster.nodes[1].address = cluster.nodes[0].address;
        let said = with_addresses(&file, &cluster).unwrap_err().to_string();
        assert!(said.contains("for both n1 and n2"), "{said}");
    }

    #[test]
    fn one_nodes_file_is_made_anothers() {
        let file = Path::new("/etc/holdfast/holdfast.toml");
        let paths = Elsewhere {
            store: Some("/srv/store".into()),
            ..Elsewhere::default()
        };
        let (text, config) = for_node(TEXT, "n3", file, &paths).unwrap();
        assert_eq!(config.store.path, Path::new("/srv/store"));
        assert!(text.contains("node = \"n3\" # here"), "{text}");
        assert_eq!(config.this, 2);
        assert_eq!(config.tls.key, Path::new("/etc/holdfast/node.key"));
        let said = for_node(TEXT, "n4", file, &paths).unwrap_err().to_string();
        assert!(said.contains("one of n1, n2, n3; got \"n4\""), "{said}");
    }
}
