//! Finds the files that were changed in the local directory under a bind, where the PBX does not see them.
//!
//! 1. The *baseline* lists what the directory held when this node first had the bind.
//! 2. A file or link is changed if its contents are neither those of the baseline nor those of the replicated file.
//!    Owners, modes, times and deletions do not count, except for a file that exceeds the baseline's limits. The
//!    baseline has no digest of such a file, so its times decide whether it differs from the baseline.
//! 3. A file enters the baseline when it equals the replicated one, or when the operator dismisses its change.
//!
//! A *bind* is a local directory over which the active node mounts the replicated one.

mod replicated;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_config::{Config, atomic_file};
use holdfast_proto::local_files::change::Replicated;
use holdfast_proto::local_files::{Change, Changes};
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use serde::{Deserialize, Serialize};

use crate::server::file_copy::{self, access_of, access_of_parents};

pub use self::replicated::{ReplicatedDigests, ReplicatedSettings, read_replicated};
pub use self::walk::is_watched;

/// This directory, next to the configuration, has the baselines.
const BASELINES: &str = "baselines";
/// The most files that a baseline lists. The directory may hold all the old data of a PBX.
const LISTED_MAX: usize = 20_000;
/// The most bytes that are hashed when a baseline is taken. A file that does not fit is listed without a digest.
const HASHED_BYTES_MAX: u64 = 512 << 20;
/// The most changes that are listed for one directory. Any others are only counted.
const CHANGES_MAX: usize = 2000;
const CHUNK_BYTES: usize = 1 << 20;

/// A file as it was when it was last examined.
#[derive(Clone, Serialize, Deserialize)]
struct Known {
    size: u64,
    /// The mtime, in seconds and nanoseconds.
    modified: (i64, i64),
    /// The ctime, in seconds and nanoseconds.
    changed: (i64, i64),
    /// The hash of the contents, or an empty string if the file was not read.
    digest: String,
}

impl Known {
    fn new(metadata: &Metadata, digest: String) -> Self {
        Self {
            size: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            digest,
        }
    }

    /// Returns true if the metadata suggests that the file is still the same.
    ///
    /// The ctime counts only if there is a digest. A new ctime then merely causes the file to be hashed again. Without
    /// a digest, it would turn a `chmod` into a reported change.
    fn describes(&self, metadata: &Metadata) -> bool {
        let current = Self::new(metadata, String::new());
        (self.size, self.modified) == (current.size, current.modified)
            && (self.digest.is_empty() || self.changed == current.changed)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Baseline {
    /// The listed files. The key is the escaped path below the directory.
    files: BTreeMap<String, Known>,
    /// The latest ctime among the files that did not fit into `files`, or `None` if all have fitted.
    unlisted_until: Option<(i64, i64)>,
}

/// The local directory under one bind.
pub struct LocalDirectory {
    path: PathBuf,
    baseline_file: PathBuf,
    /// A cache of `baseline_file`; see `load`.
    baseline: Option<Baseline>,
    /// The changed files as they were last read, so that the next scan need not hash them again.
    pending: BTreeMap<String, Known>,
    /// The result of the last scan.
    pub changes: Changes,
}

impl LocalDirectory {
    pub fn new(config_file: &Path, path: &Path) -> Self {
        // The baseline is named after the first 16 hexadecimal digits of the hash of the directory's path.
        let name = format!("{:.16}.json", blake3::hash(path.as_os_str().as_bytes()).to_hex());
        Self {
            path: path.to_owned(),
            baseline_file: config_file.with_file_name(BASELINES).join(name),
            baseline: None,
            pending: BTreeMap::new(),
            changes: Changes::default(),
        }
    }

    /// Returns true if the baseline's file was deleted since it was last used. The next scan then takes a new baseline.
    pub fn is_reset(&self) -> bool {
        self.baseline.is_some() && !self.baseline_file.exists()
    }

    /// Brings `changes` up to date, and returns the number of entries that it has visited. The callbacks `is_watched`
    /// and `replicated` take a path as the PBX sees it. `replicated` returns the digest of the replicated file, if
    /// there is one.
    pub fn scan(
        &mut self,
        is_watched: &dyn Fn(&Path) -> bool,
        replicated: &mut dyn FnMut(&Path) -> io::Result<Option<String>>,
    ) -> io::Result<u32> {
        let Some(mut baseline) = self.load()? else {
            return self.take_baseline(is_watched);
        };
        let mut changes = Changes::default();
        let mut pending = BTreeMap::new();
        let mut is_extended = false;
        let visited = walk::files(&self.path, is_watched, &mut |file, metadata| {
            let name = escape::path(file.relative());
            // Skip a file whose metadata shows no change. One that the baseline does not list is presumed unchanged if
            // it is no newer than those that were left out. If none were, the comparison with `None` is false.
            let before = baseline.files.get(&name);
            let is_presumed_unchanged = baseline.unlisted_until >= Some((metadata.ctime(), metadata.ctime_nsec()));
            if before.map_or(is_presumed_unchanged, |known| known.describes(metadata)) {
                return Ok(());
            }
            if changes.changes.len() == CHANGES_MAX {
                changes.omitted += 1;
                return Ok(());
            }
            // Hash the file, unless the last scan has done so and it is still the same.
            let current = match self.pending.get(&name).filter(|known| known.describes(metadata)) {
                Some(known) => known.clone(),
                None => Known::new(metadata, digest(file, metadata)?),
            };
            let before = before.map(|known| known.digest.clone());
            let replicated_digest = replicated(&file.path())?;
            // Contents that equal the baseline's or the replicated file's are no change (rules 2 and 3).
            if before
                .iter()
                .chain(&replicated_digest)
                .any(|digest| *digest == current.digest)
            {
                baseline.files.insert(name, current);
                is_extended = true;
                return Ok(());
            }
            // The file is changed. Note whether the replicated file is missing, with no digest in the baseline either,
            // or still has the baseline's contents, or neither.
            let state = match (before, replicated_digest) {
                (None, None) => Replicated::Missing,
                (before, replicated_digest) if before == replicated_digest => Replicated::AsBefore,
                _ => Replicated::Other,
            };
            changes.changes.push(Change {
                directory: self.path.to_string_lossy().into_owned(),
                path: file.relative().as_os_str().as_bytes().to_vec(),
                access: Some(access_of(file)?),
                parents: access_of_parents(file)?,
                digest: current.digest.clone(),
                replicated: state.into(),
            });
            pending.insert(name, current);
            Ok(())
        })?;
        // Do not bring back a baseline that `reset` has deleted during the scan.
        if is_extended && self.baseline_file.exists() {
            self.save(&baseline)?;
        }
        changes.changes.sort_by(|one, other| one.path.cmp(&other.path));
        self.baseline = Some(baseline);
        self.changes = changes;
        self.pending = pending;
        Ok(visited)
    }

    fn take_baseline(&mut self, is_watched: &dyn Fn(&Path) -> bool) -> io::Result<u32> {
        let (mut baseline, mut room) = (Baseline::default(), HASHED_BYTES_MAX);
        let visited = walk::files(&self.path, is_watched, &mut |file, metadata| {
            let mut known = Known::new(metadata, String::new());
            if baseline.files.len() == LISTED_MAX {
                baseline.unlisted_until = baseline.unlisted_until.max(Some(known.changed));
                return Ok(());
            }
            if let Some(left) = room.checked_sub(known.size) {
                known.digest = digest(file, metadata)?;
                room = left;
            }
            baseline.files.insert(escape::path(file.relative()), known);
            Ok(())
        })?;
        self.save(&baseline)?;
        self.baseline = Some(baseline);
        self.changes = Changes::default();
        self.pending = BTreeMap::new();
        Ok(visited)
    }

    /// Accepts these changes into the baseline. A change is skipped if it belongs to another directory, or if the last
    /// scan has not found the file with the same contents.
    pub fn dismiss(&mut self, changes: &[Change]) -> io::Result<()> {
        let Some(mut baseline) = self.load()? else {
            return Ok(());
        };
        for change in changes.iter().filter(|it| self.path == Path::new(&it.directory)) {
            let name = escape::path(relative(change));
            if let Some(known) = self.pending.get(&name).filter(|known| known.digest == change.digest) {
                baseline.files.insert(name, known.clone());
            }
        }
        self.save(&baseline)
    }

    /// Returns a part of a local file, or of a link's target.
    pub fn read(&self, change: &Change, offset: u64) -> io::Result<Vec<u8>> {
        let file = walk::open(&self.path)?.join(relative(change));
        let mut bytes = Vec::new();
        let contents = file_copy::open(&file, file.metadata()?.mode(), offset)?;
        contents.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the baseline, or `None` if its file does not exist. This empties the cache, so the next call reads the
    /// file again unless the caller puts the baseline back.
    fn load(&mut self) -> io::Result<Option<Baseline>> {
        match self.baseline.take() {
            _ if !self.baseline_file.try_exists()? => Ok(None),
            Some(baseline) => Ok(Some(baseline)),
            None => serde_json::from_slice(&std::fs::read(&self.baseline_file)?).map_err(|error| {
                io::Error::other(format!(
                    "{} is damaged, so delete it: {error}",
                    escape::path(&self.baseline_file)
                ))
            }),
        }
    }

    fn save(&self, baseline: &Baseline) -> io::Result<()> {
        RootedPath::entry(&self.baseline_file.with_file_name(""))?.create_directory()?;
        atomic_file::write(&self.baseline_file, &serde_json::to_vec(baseline)?, 0o600)
    }
}

/// Makes the daemon take a new baseline. A migration calls this once it has stopped the programs that wrote to the
/// directory, so that their last writes do not count as changes.
pub fn reset(config: &Config, directory: &Path) -> io::Result<()> {
    let baseline = RootedPath::entry(&LocalDirectory::new(&config.file, directory).baseline_file)?;
    unless_missing(baseline.remove_file()).map(drop)
}

pub fn relative(change: &Change) -> &Path {
    Path::new(OsStr::from_bytes(&change.path))
}

/// Returns the path at which the PBX would see the changed file.
pub fn full_path(change: &Change) -> PathBuf {
    Path::new(&change.directory).join(relative(change))
}

fn digest(file: &RootedPath, metadata: &Metadata) -> io::Result<String> {
    let contents = file_copy::open(file, metadata.mode(), 0)?;
    Ok(blake3::Hasher::new().update_reader(contents)?.finalize().to_string())
}
