//! Checks whether the mount path still leads to Holdfast's file system. The check uses only the kernel's mount table,
//! because an access to the path could hang in whatever is mounted there.

use std::path::{Path, PathBuf};

use crate::lifecycle::mount_table::Entry;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// The mount was detached or moved, or another mount covers it.
    Lost,
    /// The path leads to the mount. Other file systems are mounted on these directories below it.
    Reached { foreign: Vec<PathBuf> },
}

pub(crate) fn of(table: &[Entry], connection: u32, path: &Path) -> Reach {
    let is_ours = |entry: &&Entry| entry.device() == connection && entry.point == path && entry.is_whole();
    let Some(ours) = table.iter().filter(is_ours).find(|ours| !is_covered(table, ours)) else {
        return Reach::Lost;
    };
    let below = table
        .iter()
        .filter(|entry| entry.parent == ours.id && entry.device() != connection);
    Reach::Reached {
        foreign: below.map(|entry| entry.point.clone()).collect(),
    }
}

/// Follows the mounts from ours up to the root, and looks for another mount that diverts the path at any level.
fn is_covered(table: &[Entry], ours: &Entry) -> bool {
    let (mut mount, mut child) = (ours, ours);
    for _ in table {
        // A mount on `/` does not change the root directory of running processes.
        let diverts = |other: &Entry| {
            let is_on_the_way = child.point.starts_with(&other.point) && other.point != Path::new("/");
            other.parent == mount.id && other.id != child.id && is_on_the_way
        };
        if table.iter().any(diverts) {
            return true;
        }
        match table
            .iter()
            .find(|entry| entry.id == mount.parent && entry.id != mount.id)
        {
            Some(parent) => (mount, child) = (parent, mount),
            None => break,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is a mount's id, its parent's id, its device, the directory that it shows, and its mount point.
    fn reach(rows: &[&str]) -> Reach {
        let base = ["1 1 8:1 / /", "2 1 8:2 / /var/lib", "3 1 8:3 / /var"];
        let lines = base.iter().chain(rows).map(|row| format!("{row} rw - kind source rw"));
        let table: Vec<Entry> = lines.map(|line| Entry::parse(line.as_bytes()).unwrap()).collect();
        of(&table, 58, Path::new("/var/lib/pbx"))
    }

    const OURS: &str = "4 3 0:58 / /var/lib/pbx";

    #[test]
    fn unrelated_and_hidden_mounts_change_nothing() {
        let reached = Reach::Reached { foreign: Vec::new() };
        assert_eq!(reach(&[OURS]), reached);
        assert_eq!(
            reach(&[OURS, "5 3 0:9 / /var/lib/pbx2", "6 3 0:58 /db /var/lib/docker/db"]),
            reached
        );
        assert_eq!(reach(&[OURS, "5 4 0:58 / /var/lib/pbx"]), reached);
    }

    #[test]
    fn a_detached_moved_or_covered_mount_is_lost() {
        assert_eq!(reach(&[]), Reach::Lost);
        assert_eq!(reach(&["4 3 0:58 / /var/old/pbx"]), Reach::Lost);
        for cover in [
            "5 4 0:9 / /var/lib/pbx",
            "5 3 0:9 / /var/lib",
            "5 3 0:9 / /var",
            "5 4 0:58 /db /var/lib/pbx",
        ] {
            assert_eq!(reach(&[OURS, cover]), Reach::Lost, "{cover}");
        }
    }

    #[test]
    fn another_file_system_below_the_mount_is_named() {
        let foreign = vec![PathBuf::from("/var/lib/pbx/db")];
        assert_eq!(reach(&[OURS, "5 4 0:9 / /var/lib/pbx/db"]), Reach::Reached { foreign });
    }
}
