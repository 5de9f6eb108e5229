//! Decides which of the directories in the PBX's settings a migration may replicate without asking the operator.
//!
//! The PBX's user can edit those settings, and must not be able to make root move another program's data.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path};

use holdfast_cluster::server::services;
use holdfast_config::Unit;
use holdfast_config::preflight::files::existing_ancestor;
use holdfast_system::accounts::Account;
use holdfast_system::processes::Process;
use holdfast_system::systemctl::properties;

/// Returns the ids of the users other than root as which the units' services run. `named` has the users that the
/// profile lists. If it lists any, the running processes do not count, because a PBX may choose its user by a setting
/// that this user can edit.
pub(crate) fn users(units: &[Unit], named: &[&str]) -> BTreeSet<u32> {
    let mut users = BTreeSet::new();
    for service in services::of(units) {
        let mut names = properties(service, "User").unwrap_or_default();
        names.extend(named.iter().map(|name| (*name).to_owned()));
        if named.is_empty() {
            users.extend(
                Process::all()
                    .filter(|process| process.cgroups().contains(service))
                    .filter_map(|process| Some(process.status()?.euid)),
            );
        }
        users.extend(names.iter().filter_map(|name| Account::User.id(name).ok()?));
    }
    users.remove(&0);
    users
}

/// Returns true if the directory, with its links resolved, lies in one of the profile's `places` or belongs to one of
/// `users`. For a directory that does not exist yet, the owner of its nearest existing ancestor counts. A path with
/// `..` is never accepted.
pub(crate) fn is_of_pbx(directory: &Path, places: &[&str], users: &BTreeSet<u32>) -> bool {
    let Ok(real) = holdfast_system::safe_path::resolve(directory) else {
        return false;
    };
    let is_owned = existing_ancestor(&real)
        .metadata()
        .is_ok_and(|metadata| users.contains(&metadata.uid()));
    directory
        .components()
        .all(|component| component != Component::ParentDir)
        && (is_owned || places.iter().any(|place| real.starts_with(place)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn neither_a_link_nor_dots_make_roots_directory_the_pbxs() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        for name in ["place", "own", "other"] {
            std::fs::create_dir(path(name)).unwrap();
        }
        symlink("../other", path("own/link")).unwrap();
        for name in ["own", "own/link"] {
            lchown(path(name), Some(60104), None).unwrap();
        }
        let judge = |name| is_of_pbx(&path(name), &[path("place").to_str().unwrap()], &[60104].into());
        assert_eq!(["place/sounds", "own", "own/new"].map(judge), [true; 3]);
        assert_eq!(
            ["other", "other/new", "own/link", "place/../other"].map(judge),
            [false; 4]
        );
    }
}
