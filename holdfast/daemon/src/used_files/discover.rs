//! Finds the paths that belong in the active node's record.
//!
//! vip-agent lists what the units have opened. That list lacks the links on the way, and the files that no call has
//! needed yet. So the record also gets:
//!
//! 1. the paths that the units' `requires`, the replicated settings and the site's own recorded files name;
//! 2. the site's files in a directory that the PBX has listed, and the programs in a named one;
//! 3. the site's links in a recorded directory that lead to a recorded path;
//! 4. the sources of the generated files that nearly every program reads.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::local_changes::ReplicatedSettings;
use holdfast_config::Unit;
use holdfast_config::used_files::{Need, Scope};
use holdfast_proto::software::Sighting;
use holdfast_proto::software::used_file::Purpose;
use holdfast_storage::RealStore;
use holdfast_system::directories::{entries, is_in_system, is_shared};
use holdfast_system::processes::Use;
use holdfast_system::{links, mounts, named_paths, transient};

use super::disk::{Disk, FILE_BYTES_MAX};
use super::record::{Record, path_from};
use super::state::Compared as _;

/// A directory with more entries holds data, so only the files that the PBX opens there are recorded.
const LISTED_MAX: usize = 1000;
/// The limit on the named paths that are examined in one search.
const NAMED_MAX: usize = 20_000;

/// The directories from which a program generates the list of libraries and that of certificate authorities.
pub(super) const SOURCES: [(&str, &str); 2] = [
    ("/etc/ld.so.conf.d", "ldconfig"),
    ("/usr/local/share/ca-certificates", "update-ca-certificates"),
];

/// What the searches remember.
#[derive(Default)]
pub(super) struct Memory {
    settings: ReplicatedSettings,
    /// The paths in each recorded text, by its digest.
    texts: HashMap<Vec<u8>, BTreeSet<PathBuf>>,
    /// The files that the PBX writes.
    written: BTreeSet<PathBuf>,
}

pub(super) struct Search<'a> {
    record: &'a mut Record,
    disk: &'a mut Disk,
    memory: &'a mut Memory,
    scope: &'a Scope,
    /// Nothing in these directories is touched, because it may hang.
    opaque: Vec<PathBuf>,
}

/// Returns the entries of a directory, or none if it has too many.
fn listing(directory: &Path) -> Vec<PathBuf> {
    let found: Vec<PathBuf> = entries(directory).take(LISTED_MAX + 1).collect();
    if found.len() > LISTED_MAX { Vec::new() } else { found }
}

impl<'a> Search<'a> {
    pub(super) fn new(record: &'a mut Record, disk: &'a mut Disk, memory: &'a mut Memory, scope: &'a Scope) -> Self {
        let table = mounts::own().unwrap_or_default();
        let remote = table
            .into_iter()
            .filter(|mount| !mount.is_local())
            .map(|mount| mount.point);
        Self {
            opaque: remote.chain(scope.replicated.iter().cloned()).collect(),
            record,
            disk,
            memory,
            scope,
        }
    }

    /// Adds vip-agent's list.
    pub(super) fn add_sightings(&mut self, sightings: Vec<Sighting>) {
        self.memory.written.clear();
        for sighting in sightings {
            let path = path_from(sighting.path);
            let is_directory = match self.record.entries.get(&path) {
                Some(known) => known.wanted.is_directory(),
                None => self.scope.contains(&path) && path.symlink_metadata().is_ok_and(|found| found.is_dir()),
            };
            match (is_directory, sighting.is_written) {
                (true, true) => self.add(&path, Purpose::Written),
                (true, false) => self.add(&path, Purpose::Listed),
                (false, false) => self.add(&path, Purpose::Needed),
                (false, true) => {
                    self.record.entries.remove(&path);
                    self.memory.written.insert(path);
                }
            }
        }
    }

    /// Adds a path without links on the way, and the directories above it.
    fn add(&mut self, path: &Path, purpose: Purpose) {
        if let Some(known) = self.record.entries.get_mut(path) {
            known.purpose = purpose.max(known.purpose);
            return;
        }
        let is_hidden = self.opaque.iter().any(|above| path.starts_with(above));
        if is_hidden || self.record.is_full() || self.memory.written.contains(path) || !self.scope.contains(path) {
            return;
        }
        // The next search tries a file again that cannot be read.
        if let Some(directory) = path.parent()
            && let Ok(Some(state)) = self.disk.state(path)
        {
            self.add(directory, Purpose::Needed);
            self.record.add(path, state, purpose);
        }
    }

    /// Adds a path that exists, with the links that lead there.
    pub(super) fn add_named(&mut self, path: &Path) -> bool {
        let steps = links::trace(path, &self.opaque);
        let Some((last, on_the_way)) = steps.split_last() else {
            return false;
        };
        let target = &last.entry;
        if !self.opaque.contains(target) {
            let Ok(found) = target.symlink_metadata() else {
                return false;
            };
            match self.scope.need(target, Use::Read) {
                _ if found.is_dir() => self.add(target, Purpose::Named),
                Need::Copy => self.add(target, Purpose::Needed),
                Need::Directory(directory) => self.add(directory, Purpose::Needed),
                Need::Nothing | Need::Data => {}
            }
        }
        // update-alternatives makes such links when the package is installed.
        if !steps.iter().any(|step| step.entry.starts_with("/etc/alternatives")) {
            for link in on_the_way {
                self.add(&link.entry, Purpose::Needed);
            }
        }
        true
    }

    pub(super) fn run(&mut self, units: &[Unit], store: &RealStore) {
        let mut named = self
            .memory
            .settings
            .named_paths(store, units.iter().flat_map(|unit| &unit.binds));
        named.extend(units.iter().flat_map(|unit| unit.requires.iter().cloned()));
        self.complete(named);
    }

    /// Applies the rules above, with the paths that are named outside the record.
    fn complete(&mut self, mut named: BTreeSet<PathBuf>) {
        named.extend(self.named_in_record());
        let mut listings = BTreeMap::new();
        for path in named.iter().take(NAMED_MAX) {
            if !self.add_named(path) {
                self.add_similar(path, &mut listings);
            }
        }
        for (source, _) in SOURCES {
            self.add_children(source.as_ref(), Purpose::Listed);
        }
        let is_directory = |(_, entry): &(&PathBuf, &super::record::Entry)| entry.wanted.is_directory();
        let directories = self.record.entries.iter().filter(is_directory);
        for (directory, purpose) in Vec::from_iter(directories.map(|(path, entry)| (path.clone(), entry.purpose))) {
            let is_of_packages = is_in_system(&directory) && self.disk.packages.owner(&directory).is_some();
            if !is_of_packages && !transient::is_place(&directory) {
                self.add_children(
                    &directory,
                    if is_shared(&directory) {
                        Purpose::Needed
                    } else {
                        purpose
                    },
                );
            }
        }
    }

    /// Returns the recorded links, whose targets may have changed, and the paths in the site's own recorded texts.
    fn named_in_record(&mut self) -> BTreeSet<PathBuf> {
        let mut earlier = std::mem::take(&mut self.memory.texts);
        let mut named = BTreeSet::new();
        for (path, entry) in &self.record.entries {
            let Some(own) = entry.own.as_ref().filter(|own| !own.is_as_packaged) else {
                continue;
            };
            if own.is_link() {
                named.insert(path.clone());
            } else if (1..=named_paths::TEXT_BYTES_MAX).contains(&own.size) {
                let read = || named_paths::in_text(&self.disk.read(path).unwrap_or_default().contents);
                let paths = self.memory.texts.entry(own.digest.clone());
                named.extend(
                    paths
                        .or_insert_with(|| earlier.remove(&own.digest).unwrap_or_else(read))
                        .clone(),
                );
            }
        }
        named
    }

    /// Adds the files that a path stands for if it does not exist itself. It may have a wildcard, or name a prompt
    /// without the extension of its format.
    fn add_similar(&mut self, path: &Path, listings: &mut BTreeMap<PathBuf, Vec<PathBuf>>) {
        let (Some(directory), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
            return;
        };
        let real = links::trace(directory, &self.opaque).pop().map(|step| step.entry);
        if is_shared(directory) || !real.is_some_and(|real| !self.opaque.contains(&real) && self.scope.contains(&real))
        {
            return;
        }
        let is_meant = |file: &&PathBuf| {
            let other = file.file_name().unwrap_or_default().to_string_lossy();
            match name.split_once('*') {
                Some((beginning, end)) => other.starts_with(beginning) && other.ends_with(end),
                None => file.file_stem() == path.file_name(),
            }
        };
        let files = listings
            .entry(directory.to_owned())
            .or_insert_with(|| listing(directory));
        for file in files.iter().filter(is_meant) {
            self.add_named(file);
        }
    }

    /// Applies rules 2 and 3 to one directory.
    fn add_children(&mut self, directory: &Path, purpose: Purpose) {
        for child in listing(directory) {
            let is_hidden = child
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            if is_hidden
                || self.record.entries.contains_key(&child)
                || self.opaque.contains(&child)
                || self.disk.packages.owner(&child).is_some()
                || self.scope.need(&child, Use::Read) != Need::Copy
            {
                continue;
            }
            let Ok(found) = child.symlink_metadata() else { continue };
            let is_wanted = if found.is_symlink() {
                // update-ca-certificates makes the links in that directory.
                let target = links::trace(&child, &self.opaque).pop().map(|step| step.entry);
                !directory.starts_with("/etc/ssl/certs")
                    && target.is_some_and(|target| self.record.entries.contains_key(&target))
            } else {
                let is_program = found.mode() & 0o111 != 0;
                found.is_file()
                    && found.size() <= FILE_BYTES_MAX
                    && (purpose == Purpose::Listed || (purpose == Purpose::Named && is_program))
            };
            if is_wanted {
                self.add_named(&child);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::server::run;

    use super::super::record::bytes_of;
    use super::*;

    #[test]
    fn links_siblings_and_named_files_join_what_the_pbx_has_opened() {
        let top = tempfile::Builder::new().prefix("used").tempdir_in("/var/lib").unwrap();
        let script = r#"cd "$0"; mkdir archive live music prompts spool bin
            touch archive/key1 archive/key2 music/a music/b music/.hidden prompts/hello.wav prompts/other.wav spool/fax
            touch bin/notes; install /dev/null bin/route; ln -s ../archive/key1 live/key; ln -s archive current
            ln -s nowhere dangling
            printf 'key=%s/live/key\nPlayback(%s/prompts/hello)\nBIN=%s/bin\n' "$0" "$0" "$0" >site.conf"#;
        run(&["sh", "-ec", script, top.path().to_str().unwrap()]).unwrap();
        let sighting = |(name, is_written): (&str, bool)| Sighting {
            path: bytes_of(&top.path().join(name)),
            is_written,
            ..Sighting::default()
        };
        let opened = [
            ("site.conf", false),
            ("music", false),
            ("spool", true),
            ("spool/fax", true),
        ];
        let (mut record, mut disk, mut memory, scope) = Default::default();
        let mut search = Search::new(&mut record, &mut disk, &mut memory, &scope);
        search.add_sightings(opened.map(sighting).into());
        search.complete(BTreeSet::new());

        let below = record
            .entries
            .keys()
            .filter_map(|path| path.strip_prefix(top.path()).ok()?.to_str());
        let expected = " archive archive/key1 bin bin/route current live live/key music music/a music/b prompts \
                        prompts/hello.wav site.conf spool";
        assert_eq!(Vec::from_iter(below).join(" "), expected);
    }
}
