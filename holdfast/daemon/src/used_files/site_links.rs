//! Finds the symbolic links that the site has made. The kernel reports only where a link has led, so any link to a
//! recorded path may be the way by which the PBX opens it.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_config::used_files::Scope;
use holdfast_system::directories::{is_in_system, is_shared};
use holdfast_system::packages::Packages;
use holdfast_system::{links, transient};

use super::record::Record;
use super::state::Compared as _;

/// The search goes breadth first, and ends after this many entries.
const ENTRIES_MAX: usize = 50_000;
/// /usr/bin has fewer entries. A larger directory holds data.
const PER_DIRECTORY_MAX: usize = 5000;

/// Returns the links that no package has installed. The search leaves out the directories of packages that the PBX does
/// not use, and hidden ones.
pub(super) fn below(
    top: &Path,
    record: &Record,
    packages: &Packages,
    scope: &Scope,
    opaque: &[PathBuf],
) -> Vec<PathBuf> {
    let is_searched = |directory: &Path| {
        let is_hidden = directory
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let is_of_site = !is_hidden && (directory.iter().count() <= 2 || packages.owner(directory).is_none());
        (is_of_site || record.entries.contains_key(directory))
            && !transient::is_place(directory)
            && !opaque.iter().any(|other| other == directory)
            && scope.contains(directory)
    };
    let mut found = Vec::new();
    let mut room = ENTRIES_MAX;
    let mut pending = VecDeque::from([top.to_owned()]);
    while let Some(directory) = pending.pop_front().filter(|_| room > 0) {
        for entry in fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .take(room.min(PER_DIRECTORY_MAX))
        {
            room -= 1;
            match entry.file_type() {
                Ok(kind) if kind.is_dir() && is_searched(&entry.path()) => pending.push_back(entry.path()),
                Ok(kind) if kind.is_symlink() && packages.owner(&entry.path()).is_none() => found.push(entry.path()),
                _ => {}
            }
        }
    }
    found
}

/// Returns true if the link leads to a recorded path, and the PBX may have followed it.
pub(super) fn is_used(link: &Path, record: &Record, opaque: &[PathBuf]) -> bool {
    let (Some(directory), Some(target)) = (link.parent(), links::trace(link, opaque).pop()) else {
        return false;
    };
    let Some(entry) = record.entries.get(&target.entry) else {
        return false;
    };
    if entry.wanted.package.is_empty() {
        // update-ca-certificates makes the links to these.
        let is_authority = target.entry.starts_with("/usr/local/share/ca-certificates");
        return !is_authority && !(entry.wanted.is_directory() && is_shared(&target.entry));
    }
    // Other programs have many links to the files of packages, such as the interpreter of a virtual environment.
    let is_used_directory = record.entries.contains_key(directory) || directory.parent() == Some("/usr/local".as_ref());
    is_used_directory && !is_in_system(directory) && !directory.starts_with("/etc/ssl/certs")
}
