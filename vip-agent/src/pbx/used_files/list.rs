//! The list of the local paths that the units have used, which vip-agent keeps in a file for the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use holdfast_config::atomic_file;
use holdfast_config::used_files::{Need, PATHS_MAX, Scope};
use holdfast_proto::software::{Sighting, Sightings};
use holdfast_system::processes::Use;
use prost::Message as _;

/// The list is longer than the daemon's record, so the daemon notices first that there are too many paths.
const LISTED_MAX: usize = 2 * PATHS_MAX;
/// Of each unit's data, this many files are kept as examples.
const DATA_MAX: usize = 1000;

pub(super) struct List {
    file: PathBuf,
    scope: Scope,
    paths: BTreeMap<PathBuf, Sighting>,
    /// The data that the last call of `review` has found.
    data: BTreeMap<String, BTreeSet<PathBuf>>,
    is_changed: bool,
}

impl List {
    /// Continues the list of the previous agent, without what the present configuration leaves out.
    pub(super) fn load(file: PathBuf, scope: Scope) -> Self {
        // The PBX's next opens fill a list that is missing or damaged.
        let stored = Sightings::decode(&*std::fs::read(&file).unwrap_or_default()).unwrap_or_default();
        let with_path = |sighting: Sighting| (OsString::from_vec(sighting.path.clone()).into(), sighting);
        let mut paths: BTreeMap<PathBuf, Sighting> = stored.paths.into_iter().map(with_path).collect();
        let count = paths.len();
        paths.retain(|path, _| scope.contains(path));
        Self {
            file,
            scope,
            is_changed: paths.len() < count,
            paths,
            data: BTreeMap::new(),
        }
    }

    /// Returns true if a file that the list lacks would be added as one that is only read.
    pub(super) fn is_new(&self, path: &Path, usage: Use) -> bool {
        !self.paths.contains_key(path) && self.scope.need(path, usage) == Need::Copy
    }

    pub(super) fn add(&mut self, unit: &str, path: &Path, usage: Use) {
        let need = self.scope.need(path, usage);
        let known = self.paths.get(path);
        if need == Need::Nothing || known.is_some_and(|known| need == Need::Copy || known.is_data) {
            return;
        }
        let is_known = known.is_some();
        let found = path.symlink_metadata();
        match (need, path.parent()) {
            // A file that has already gone was temporary.
            (Need::Copy | Need::Data, Some(directory)) if found.is_err() => self.insert(unit, directory, true, false),
            (Need::Copy, _) => self.insert(unit, path, false, false),
            (Need::Data, Some(directory)) => {
                self.insert(unit, directory, true, false);
                let has_room = self.data.get(unit).is_none_or(|files| files.len() < DATA_MAX);
                if is_known || has_room {
                    self.insert(unit, path, true, true);
                }
            }
            (Need::Directory(directory), _) => {
                self.insert(unit, directory, true, false);
                if is_known && found.is_ok_and(|found| found.is_file()) {
                    self.insert(unit, path, true, false);
                }
            }
            _ => {}
        }
    }

    fn insert(&mut self, unit: &str, path: &Path, is_written: bool, is_data: bool) {
        let is_news = match self.paths.get(path) {
            Some(known) => (known.is_written, known.is_data) < (is_written, is_data),
            None => self.paths.len() < LISTED_MAX,
        };
        if is_news {
            let sighting = Sighting {
                path: path.as_os_str().as_bytes().to_vec(),
                unit: unit.to_owned(),
                is_written,
                is_data,
            };
            self.paths.insert(path.to_owned(), sighting);
            self.is_changed = true;
        }
    }

    /// Removes the data that is gone, or in a full list all paths that are gone. Returns each unit's data that the
    /// previous call has found too, which leaves out a file that was only being saved.
    pub(super) fn review(&mut self) -> BTreeMap<String, BTreeSet<PathBuf>> {
        let count = self.paths.len();
        self.paths
            .retain(|path, known| !(known.is_data || count >= LISTED_MAX) || path.symlink_metadata().is_ok());
        self.is_changed |= self.paths.len() < count;
        let mut lasting = std::mem::take(&mut self.data);
        for (path, known) in self.paths.iter().filter(|(_, known)| known.is_data) {
            self.data.entry(known.unit.clone()).or_default().insert(path.clone());
        }
        for files in lasting.values_mut() {
            files.retain(|file| self.paths.contains_key(file));
        }
        lasting
    }

    pub(super) fn save(&mut self) -> io::Result<()> {
        if self.is_changed {
            let paths = self.paths.values().cloned().collect();
            atomic_file::write(&self.file, &Sightings { paths }.encode_to_vec(), 0o600)?;
            self.is_changed = false;
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the directory is the test's own")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn data_is_reported_while_it_exists_and_outlasts_the_agent() {
        let top = tempfile::Builder::new().prefix("list").tempdir_in("/var/lib").unwrap();
        let path = |name: &str| top.path().join(name);
        let mut list = List::load(path("list"), Scope::default());
        for name in ["prompt", "fax", "saved"] {
            fs::write(path(name), "").unwrap();
            list.add("pbx", &path(name), Use::Read);
        }
        for name in ["fax", "saved", "tmp/gone"] {
            list.add("pbx", &path(name), Use::Written);
        }
        assert!(list.review().is_empty());
        fs::remove_file(path("saved")).unwrap();
        assert_eq!(list.review()["pbx"], [path("fax")].into());
        list.save().unwrap();

        let next = List::load(path("list"), Scope::default());
        let is_written = |name| next.paths.get(&path(name)).map(|known| known.is_written);
        let expected = [Some(false), Some(true), None, Some(true)];
        assert_eq!(["prompt", "fax", "saved", "tmp"].map(is_written), expected);
    }
}
