//! Lists the directories that have their own class in this node's replica.

pub(crate) mod call_records;

use bytes::Bytes;
use holdfast_cluster::node::live::class_rules;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::server::paths::path;
use holdfast_proto::control::{Classes, ConfiguredClass, GivenClass};
use holdfast_storage::RealStore;
use holdfast_storage::meta::class::Class;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{Ino, Time};

pub(crate) fn list(local: &LocalNode) -> Result<Classes, ReadError> {
    let store = local.handle.store();
    let mut given = Vec::new();
    for (ino, root) in store.class_roots()? {
        match path(store, ino) {
            Ok(path) => given.push(GivenClass {
                path,
                class: root.class.name().to_owned(),
                by_hand: root.by_hand,
                since_unix_ms: unix_ms(root.since),
                inode: ino.0,
            }),
            // The directory was removed after it was listed.
            Err(ReadError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    given.sort_by(|one, other| one.path.cmp(&other.path));
    let mut configured = Vec::new();
    let current = local.live.current();
    for (rule, found) in current.config.classes.iter().zip(class_rules(&current.config).iter()) {
        let actual_class = match class_at(store, &found.path) {
            Ok(class) => class.name().to_owned(),
            Err(ReadError::Refused(_)) => String::new(),
            Err(error) => return Err(error),
        };
        configured.push(ConfiguredClass {
            path: holdfast_system::escape::path(&rule.path),
            class: rule.class.clone(),
            is: actual_class,
        });
    }
    Ok(Classes {
        mount_path: local.config.mount.path.display().to_string(),
        given,
        configured,
        active: local.active().unwrap_or_default(),
        asked: local.node().name.clone(),
        keep_newer: local.live.current().config.recordings.restore_keeps_newer.clone(),
        write_behind: local.live.current().config.recordings.write_behind,
    })
}

fn unix_ms(time: Time) -> u64 {
    u64::try_from(time.secs).unwrap_or(0) * 1000 + u64::from(time.nanos) / 1_000_000
}

fn class_at(store: &RealStore, path: &[Bytes]) -> Result<Class, ReadError> {
    let mut inode = store.inode(Ino::ROOT)?;
    let mut ino = Ino::ROOT;
    for name in path {
        (ino, inode) = store.lookup(ino, name)?;
    }
    Ok(inode.class)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_knows_the_same_classes_as_the_store() {
        assert_eq!(Class::ALL.map(Class::name), holdfast_config::CLASSES);
    }
}
