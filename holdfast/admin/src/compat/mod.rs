//! Released items that the product no longer calls.

pub mod profiles;
pub mod restart;

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_beneath::RootedPath;

use crate::Observer;
use crate::backup::job::Job;
use crate::backup::{Backup, Repository, Source};
use crate::import::{Exclusions, copy_tree};
use crate::restore::{Comparison, Kind, Plan, Rules};

/// Makes `into` a verified copy of `source`, except for the paths in `keep`.
pub fn mirror(source: &Path, into: &Path, keep: &HashSet<PathBuf>, observer: &dyn Observer) -> Result<()> {
    let exclusions = Exclusions {
        paths: keep
            .iter()
            .filter_map(|path| Some(path.strip_prefix(into).ok()?.to_owned()))
            .collect(),
        ..Exclusions::default()
    };
    copy_tree(
        &RootedPath::open_root(source)?,
        &RootedPath::open_root(into)?,
        &exclusions,
        observer,
    )
}

/// A [`Comparison`] of everything, by paths.
pub struct Trees<'a> {
    pub backup: &'a Path,
    pub mount: &'a Path,
    /// Whether a directory holds recordings, by escaped path. The others inherit that from their parent.
    pub recordings: &'a BTreeMap<String, bool>,
    pub is_copying: bool,
}

impl Trees<'_> {
    fn compare<T>(&self, work: impl FnOnce(&Comparison<'_>) -> Result<T>) -> Result<T> {
        let kind = |has_recordings| if has_recordings { Kind::Recordings } else { Kind::Plain };
        work(&Comparison {
            backup: &RootedPath::open_root(self.backup)?,
            mount: &RootedPath::open_root(self.mount)?,
            rules: &Rules {
                kinds: self
                    .recordings
                    .iter()
                    .map(|(path, has)| (path.clone(), kind(*has)))
                    .collect(),
                ..Rules::default()
            },
            is_copying: self.is_copying,
        })
    }

    pub fn plan(&self) -> Result<Plan> {
        self.compare(|comparison| comparison.plan())
    }

    /// Sets aside and renames what is in the way. Returns the paths that the copy must leave alone.
    pub fn clear_way(&self, plan: &Plan) -> Result<HashSet<PathBuf>> {
        let spared = self.compare(|comparison| comparison.clear_way(plan, "restore"))?;
        Ok(spared.iter().map(|path| self.mount.join(path)).collect())
    }
}

/// Names the processes that have a file in the directory open for writing, or whose container mounts a part of it.
pub fn users(directory: &Path) -> Vec<String> {
    let found = crate::migrate::users::of(directory).unwrap_or_default();
    found.iter().map(ToString::to_string).collect()
}

/// Backs the snapshot up, and returns the backup as the repository lists it. `options` go to `restic backup`.
pub fn save(
    repository: &Repository,
    source: &Source<'_>,
    keep: Option<&str>,
    options: &[std::ffi::OsString],
) -> Result<Backup> {
    let job = Job {
        repository,
        source,
        keep,
        options,
        observer: &crate::observer::Silent,
    };
    Ok(job.save(&[], None, 0)?.0)
}

/// Removes the expired backups of one file system, and returns their number.
pub fn prune(repository: &Repository, host: &str, own: u64, now: jiff::Timestamp) -> Result<usize> {
    let expired = crate::backup::prune::due(repository, &repository.classified(host, own)?, own, now)?;
    if !expired.is_empty() {
        crate::backup::prune::remove(repository, &expired)?;
    }
    Ok(expired.len())
}
