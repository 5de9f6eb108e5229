//! Finds the paths that belong in the active node's record.
//!
//! vip-agent lists what the units have opened. That list lacks the links on the way, and the files that no call has
//! needed yet. So the record also gets:
//!
//! 1. the paths that the units' `requires`, the replicated settings and the site's own recorded files name;
//! 2. the site's files in a directory that the PBX has listed, the programs in a named one, and the files that have the
//!    same extension as a recorded one beside them, such as the other prompts. A file of settings in /etc counts only
//!    once the PBX has worked with it;
//! 3. the site's links that lead to a recorded path;
//! 4. the sources of the generated files that nearly every program reads.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::local_changes::ReplicatedSettings;
use holdfast_config::Unit;
use holdfast_config::used_files::{Need, Scope, is_temporary};
use holdfast_proto::software::Sighting;
use holdfast_proto::software::used_file::Purpose;
use holdfast_storage::RealStore;
use holdfast_system::directories::{entries, is_in_system, is_shared};
use holdfast_system::processes::Use;
use holdfast_system::{links, mounts, named_paths, transient};

use super::disk::{Disk, FILE_BYTES_MAX};
use super::record::{Record, path_from};
use super::site_links;
use super::state::Compared as _;

/// A directory with more entries holds data, so only the files that the PBX opens there are recorded.
const LISTED_MAX: usize = 1000;
/// The limit on the named paths that are examined in one search.
const NAMED_MAX: usize = 20_000;
/// Asterisk allows ten levels of includes.
const DEPTH_MAX: usize = 12;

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
    pub(super) written: BTreeSet<PathBuf>,
    /// The site's links, and how many of the site's other paths the record had when they were searched for.
    links: Vec<PathBuf>,
    links_searched_with: Option<usize>,
}

impl Memory {
    /// Makes the next search look for the site's links again.
    pub(super) fn forget_links(&mut self) {
        self.links_searched_with = None;
    }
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
            .filter(|mount| !mount.is_local() && !mount.kind.ends_with("tmpfs"))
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

    /// Adds a path, and the directories above it.
    fn add(&mut self, path: &Path, purpose: Purpose) {
        if let Some(known) = self.record.entries.get_mut(path) {
            known.purpose = purpose.max(known.purpose);
            return;
        }
        let is_hidden = self.opaque.iter().any(|above| path.starts_with(above));
        if is_hidden || self.record.is_full() || self.memory.written.contains(path) || !self.scope.contains(path) {
            return;
        }
        // A directory on the way may have been moved, and replaced with a link.
        if path
            .parent()
            .is_some_and(|directory| links::trace(directory, &self.opaque).len() > 1)
        {
            self.add_named(path);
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
                _ if found.is_dir() && is_temporary(target) => self.add(target, Purpose::Written),
                _ if found.is_dir() => self.add(target, Purpose::Named),
                Need::Copy => self.add(target, Purpose::Needed),
                Need::Directory(directory) => self.add(directory, Purpose::Needed),
                Need::Nothing | Need::Data => {}
            }
        }
        // A package makes its own alternatives when it is installed.
        let is_alternative = steps.iter().any(|step| step.entry.starts_with("/etc/alternatives"));
        if !is_alternative || self.disk.packages.owner(target).is_none() {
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
        named.extend(
            self.record
                .deleted
                .iter()
                .filter(|path| path.symlink_metadata().is_ok())
                .cloned(),
        );
        named.extend(units.iter().flat_map(|unit| unit.requires.iter().cloned()));
        self.complete(named);
    }

    /// Applies the rules above, with the paths that are named outside the record. Each new file may name others, and a
    /// standby must not get a file of settings without those, so the rules are repeated until they add nothing.
    fn complete(&mut self, mut named: BTreeSet<PathBuf>) {
        let mut examined = BTreeSet::new();
        let mut listings = BTreeMap::new();
        for (source, _) in SOURCES {
            self.add_children(source.as_ref(), Purpose::Listed);
        }
        for _ in 0..DEPTH_MAX {
            let count_before = self.record.entries.len();
            named.extend(self.named_in_record());
            for path in std::mem::take(&mut named) {
                if examined.len() < NAMED_MAX && examined.insert(path.clone()) && !self.add_named(&path) {
                    self.add_similar(&path, &mut listings);
                }
            }
            let is_of_site = |path: &Path| !is_shared(path) && !transient::is_place(path) && !path.starts_with("/etc");
            let entries = self.record.entries.iter();
            let directories = entries.filter(|(path, entry)| entry.wanted.is_directory() && is_of_site(path));
            for (directory, purpose) in Vec::from_iter(directories.map(|(path, entry)| (path.clone(), entry.purpose))) {
                self.add_children(&directory, purpose);
            }
            self.add_links();
            if self.record.entries.len() == count_before {
                break;
            }
        }
    }

    /// Applies rule 3. The disk is searched again only when the record has grown, or after `forget_links`.
    fn add_links(&mut self) {
        let of_site = self
            .record
            .entries
            .values()
            .filter(|entry| entry.wanted.package.is_empty());
        let count = Some(of_site.filter(|entry| !entry.wanted.is_link()).count());
        if self.memory.links_searched_with < count {
            self.memory.links_searched_with = count;
            self.memory.links =
                site_links::below("/".as_ref(), self.record, &self.disk.packages, self.scope, &self.opaque);
        }
        for link in self.memory.links.clone() {
            if !self.record.entries.contains_key(&link) && site_links::is_used(&link, self.record, &self.opaque) {
                self.add_named(&link);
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
        if is_shared(directory)
            || transient::is_place(directory)
            || !real.is_some_and(|real| !self.opaque.contains(&real) && self.scope.contains(&real))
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

    /// Applies rule 2 to one directory.
    fn add_children(&mut self, directory: &Path, purpose: Purpose) {
        let is_packaged = self.disk.packages.owner(directory).is_some();
        if purpose == Purpose::Written || (is_packaged && (purpose == Purpose::Needed || is_in_system(directory))) {
            return;
        }
        let (recorded, others): (Vec<_>, Vec<_>) =
            (listing(directory).into_iter()).partition(|child| self.record.entries.contains_key(child));
        let extensions: BTreeSet<_> = recorded.iter().filter_map(|child| child.extension()).collect();
        for child in others {
            let is_hidden = child
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            if is_hidden
                || self.opaque.contains(&child)
                || self.disk.packages.owner(&child).is_some()
                || self.scope.need(&child, Use::Read) != Need::Copy
            {
                continue;
            }
            let Ok(found) = child.symlink_metadata() else { continue };
            let is_wanted = purpose == Purpose::Listed
                || (purpose == Purpose::Named && found.is_file() && found.mode() & 0o111 != 0)
                || (!is_packaged
                    && child
                        .extension()
                        .is_some_and(|extension| extensions.contains(extension)));
            if is_wanted && !found.is_dir() && found.size() <= FILE_BYTES_MAX {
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
        let script = r#"cd "$0"; mkdir archive live music prompts spool bin far scratch
            touch archive/key1 archive/key2 music/a music/b music/.hidden prompts/hello.wav prompts/other.wav prompts/notes.txt spool/fax
            touch bin/notes; install /dev/null bin/route; ln -s ../archive/key1 live/key; ln -s archive current
            ln -s nowhere dangling; ln -s ../music/a far/link; echo "tmpdir=$0/scratch" >music/b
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
        search.memory.links = site_links::below(top.path(), search.record, &search.disk.packages, search.scope, &[]);
        search.memory.links_searched_with = Some(usize::MAX);
        search.complete(BTreeSet::new());

        let below = record
            .entries
            .keys()
            .filter_map(|path| path.strip_prefix(top.path()).ok()?.to_str());
        let expected = " archive archive/key1 bin bin/route current far far/link live live/key music music/a music/b \
                        prompts prompts/hello.wav prompts/other.wav scratch site.conf spool";
        assert_eq!(Vec::from_iter(below).join(" "), expected);
    }
}
