//! The local copy of the replicated data that `holdfast leave` makes, and later puts in the place of that data.
//!
//! Each directory in the units' `binds` has its own copy, and the rest of the mount has one more. A copy is
//! made next to its directory, or below the directory that the operator names with `--to`.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::terminal::output::note;
use holdfast_cluster::terminal::progress;
use holdfast_config::preflight::files::existing_ancestor;
use holdfast_config::{Config, link_target};
use holdfast_health::status::words;
use holdfast_system::escape;
use holdfast_system::mounts::{self, Mount};
use holdfast_system::safe_path::RootedPath;
use serde::{Deserialize, Serialize};

use crate::import::{self, DeepPaths, Exclusions};
use crate::server::leaving;

/// The space that must stay free on a volume, at most a tenth of it. The store may share the volume, and must not run
/// out of space during the copy.
const RESERVE_BYTES: u64 = 2 << 30;
/// The estimate adds this for each file and directory, because each may leave its last block almost empty.
const BLOCK_BYTES: u64 = 4096;
/// `--to` must not be below these directories. systemd hides them from many services, or empties them.
const UNSUITABLE: [&str; 5] = ["/home", "/root", "/run", "/tmp", "/var/tmp"];

#[derive(Default, Serialize, Deserialize)]
pub(super) struct LocalCopy {
    mount: PathBuf,
    /// The directories in the units' `binds`.
    directories: Vec<PathBuf>,
    /// The directories in the units' `keep_local` over which this node's own files are mounted. Those files are copied
    /// instead of the replicated ones.
    #[serde(default)]
    kept_local: Vec<PathBuf>,
    /// The directory of `--to`. The copies stay below it, and symbolic links lead to them.
    to: Option<PathBuf>,
    /// The rest of the mount has only the parents of `directories`, so it needs no copy.
    is_rest_empty: bool,
    /// The operator has agreed to leave without the paths that are too deep.
    #[serde(default)]
    accept: bool,
}

impl LocalCopy {
    pub(super) fn new(config: &Config, to: Option<&Path>, accept: bool) -> Result<Self> {
        let to = to
            .map(|path| {
                path.canonicalize()
                    .with_context(|| format!("--to: opening {}", escape::path(path)))
            })
            .transpose()?;
        let kept = config.units.iter().flat_map(|unit| unit.keep_local.clone());
        let this = Self {
            kept_local: kept.filter(|path| mounts::is_point(path)).collect(),
            mount: config.mount.path.clone(),
            directories: Self::directories_of(config),
            to,
            is_rest_empty: false,
            accept,
        };
        let own = [config.store.path.clone(), config.file.with_file_name("")];
        ensure!(
            !this
                .all()
                .chain(&own)
                .any(|directory| this.to.as_ref().is_some_and(|to| to.starts_with(directory))),
            "--to: expected a directory outside the replicated data and Holdfast's own directories"
        );
        Ok(this)
    }

    fn directories_of(config: &Config) -> Vec<PathBuf> {
        Vec::from_iter(binds(&config.units))
    }

    /// Returns true if the configuration still has the mount path and the directories for which the copy was planned.
    pub(super) fn matches(&self, config: &Config) -> bool {
        self.mount == config.mount.path && self.directories == Self::directories_of(config)
    }

    /// Returns every directory that gets a copy. The mount comes last.
    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        self.directories.iter().chain([&self.mount])
    }

    /// Returns the path of a directory's data, relative to the mount.
    fn source(&self, directory: &Path) -> PathBuf {
        if directory == self.mount {
            PathBuf::new()
        } else {
            link_target(Path::new(""), directory)
        }
    }

    /// Returns the path of a directory's copy.
    fn target(&self, directory: &Path) -> PathBuf {
        match &self.to {
            Some(to) => link_target(to, directory),
            None => format!("{}.holdfast-copy", directory.display()).into(),
        }
    }

    /// Returns the reasons why the copy cannot be made, such as a lack of space. It must be called before the first
    /// pass, because an existing copy counts as an obstacle.
    pub(super) fn obstacles(&self) -> Result<Vec<String>> {
        let mut found = Vec::new();
        let mut volumes = BTreeMap::<u64, (PathBuf, u64)>::new();
        let mut counted = 0;
        let mut too_deep = None;
        found.extend(self.to.as_deref().and_then(why_unsuitable));
        let table = mounts::own().unwrap_or_default();
        let own = mounts::containing(&self.mount, &table).map(Mount::device);
        for directory in self.all() {
            let target = self.target(directory);
            if target.symlink_metadata().is_ok() {
                found.push(format!(
                    "{} exists already. Rename it, because the copy gets that name",
                    escape::path(&target)
                ));
            }
            for other in table.iter().filter(|mount| {
                mount.point.starts_with(directory)
                    && Some(mount.device()) != own
                    && !self.kept_local.contains(&mount.point)
            }) {
                found.push(format!(
                    "another volume is mounted on {}. Unmount it",
                    escape::path(&other.point)
                ));
            }
            // The first pass reports a directory that cannot be opened.
            let source = RootedPath::open_root(&self.mount.join(self.source(directory)));
            let size = source.map(|source| import::measure(&source)).unwrap_or_default();
            too_deep = too_deep.or(size.too_deep);
            let bytes = size.bytes + size.inodes * BLOCK_BYTES;
            // The mount comes last and contains the other directories, which have been counted already.
            let bytes = if *directory == self.mount {
                bytes.saturating_sub(counted)
            } else {
                bytes
            };
            let parent = existing_ancestor(&target);
            let (_, bytes_on_volume) = volumes
                .entry(parent.metadata()?.dev())
                .or_insert((parent.to_owned(), 0));
            *bytes_on_volume += bytes;
            counted += bytes;
        }
        progress::clear();
        match too_deep {
            Some(too_deep) if self.accept => note(&format!("The copy is incomplete: {too_deep}.")),
            Some(too_deep) => found.push(format!("{too_deep}, or leave without them with --accept")),
            None => {}
        }
        for (path, bytes) in volumes.into_values() {
            let space = rustix::fs::statvfs(&path)?;
            let free = space.f_bavail * space.f_frsize;
            let needed = bytes + RESERVE_BYTES.min(space.f_blocks * space.f_frsize / 10);
            if free < needed {
                found.push(format!(
                    "the copy needs {} in {}, but only {} is free. Make room, or name another volume with --to",
                    words::bytes(needed),
                    escape::path(path),
                    words::bytes(free)
                ));
            }
        }
        Ok(found)
    }

    /// Brings all copies up to date. `last` is true for the final pass, which is made while nothing writes.
    pub(super) fn pass(&mut self, last: bool) -> Result<()> {
        let mount = RootedPath::open_root(&self.mount)?;
        let too_deep = if self.accept {
            DeepPaths::Skipped
        } else {
            DeepPaths::Refused
        };
        let copy_out = |source: &RootedPath, target: &RootedPath, paths| {
            let into = target.to_root()?;
            let exclusions = Exclusions {
                paths,
                too_deep,
                ..Exclusions::default()
            };
            import::copy_tree(source, &into, &exclusions, last)?;
            anyhow::Ok(rustix::fs::syncfs(into.open_directory()?)?)
        };
        for directory in self.all() {
            let copy = || {
                let target = RootedPath::anywhere(&self.target(directory))?;
                holdfast_system::directories::create_like(&target, directory)?;
                let separate = self.directories.iter().filter(|_| *directory == self.mount);
                let kept = || {
                    self.kept_local
                        .iter()
                        .filter_map(|path| path.strip_prefix(directory).ok())
                };
                for inner in kept() {
                    let own = RootedPath::open_root(&directory.join(inner))?;
                    let copy = target.join(inner);
                    holdfast_system::directories::create_like(&copy, &own.path())?;
                    copy_out(&own, &copy, HashSet::new())?;
                }
                let excluded = separate
                    .map(|other| self.source(other))
                    .chain(kept().map(Path::to_owned));
                copy_out(
                    &mount.join(self.source(directory)).to_root()?,
                    &target,
                    excluded.collect(),
                )
            };
            copy().with_context(|| format!("copying {}", escape::path(directory)))?;
        }
        // The copy of the rest of the mount is dropped if it has nothing but the empty parents of the other
        // directories.
        if last && !self.directories.is_empty() {
            let rest = RootedPath::anywhere(&self.target(&self.mount))?;
            for source in self.directories.iter().map(|directory| self.source(directory)) {
                // This fails for each parent that has other contents.
                source
                    .ancestors()
                    .filter(|parent| parent.parent().is_some())
                    .for_each(|parent| drop(rest.join(parent).remove_directory()));
            }
            self.is_rest_empty = rest.remove_directory().is_ok();
        }
        Ok(())
    }

    pub(super) fn delete(&self) -> Result<()> {
        for target in self
            .all()
            .map(|directory| self.target(directory))
            .filter(|target| target.exists())
        {
            RootedPath::anywhere(&target)
                .and_then(|root| root.remove_tree())
                .with_context(|| format!("removing {}", escape::path(&target)))?;
        }
        Ok(())
    }

    /// Replaces each directory with its copy, or with a link to the copy if that is below `--to`.
    pub(super) fn install(&self) -> Result<()> {
        let mut all = self
            .all()
            .filter(|directory| !(self.is_rest_empty && **directory == self.mount));
        all.try_for_each(|directory| leaving::place(&self.target(directory), directory, self.to.is_some()))
    }
}

/// Returns why the PBX could not keep its data below this directory.
fn why_unsuitable(to: &Path) -> Option<String> {
    if let Some(top) = UNSUITABLE.iter().find(|top| to.starts_with(top)) {
        return Some(format!(
            "--to: many services cannot see {top}. Use another directory, such as one in /srv"
        ));
    }
    if rustix::fs::statfs(to).is_ok_and(|stats| stats.f_type == libc::TMPFS_MAGIC) {
        return Some("--to: a tmpfs loses its data at a reboot. Use a directory on a disk".to_owned());
    }
    let inaccessible = to
        .ancestors()
        .find(|ancestor| ancestor.metadata().is_ok_and(|found| found.mode() & 1 == 0))?;
    Some(format!(
        "--to: the PBX's users cannot enter {}. Allow that with `chmod o+x`",
        escape::path(inaccessible)
    ))
}
