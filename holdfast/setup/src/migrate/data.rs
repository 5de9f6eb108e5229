//! The directories in which the PBX keeps its data, and how the PBX finds that data after a migration.
//!
//! A migration copies each directory into Holdfast's mount, and then *sets it aside* by renaming it to
//! `DIR.before-holdfast`. The PBX then finds the copy at the old path, through the mount itself or a bind mount.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::old_data::{aside, is_occupied};
use holdfast_config::preflight::files::is_linked;
use holdfast_config::{Config, service_files};
use holdfast_system::directories::create_like;
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{escape, mounts};
use serde::{Deserialize, Serialize};

use super::Facts;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Data {
    /// The one directory becomes the mount point.
    Mounted(PathBuf),
    /// Each directory is copied into the present mount, and then bound. They are sorted.
    #[serde(rename = "Linked")]
    Bound(Vec<PathBuf>),
}

impl Data {
    pub fn directories(&self) -> &[PathBuf] {
        match self {
            Self::Mounted(directory) => std::slice::from_ref(directory),
            Self::Bound(directories) => directories,
        }
    }

    /// Returns this data with those of `more` that overlap no other directory. `Mounted` data cannot have more
    /// directories, and is returned unchanged.
    pub fn with(&self, more: Vec<PathBuf>) -> Self {
        let Self::Bound(present) = self else {
            return self.clone();
        };
        let mut all = present.clone();
        for directory in more.into_iter().collect::<BTreeSet<_>>() {
            if !all
                .iter()
                .any(|known| known.starts_with(&directory) || directory.starts_with(known))
            {
                all.push(directory);
            }
        }
        all.sort();
        Self::Bound(all)
    }

    /// Returns the mount path after the migration.
    pub fn mount<'a>(&'a self, config: &'a Config) -> &'a Path {
        match self {
            Self::Mounted(directory) => directory,
            Self::Bound(_) => &config.mount.path,
        }
    }

    /// Returns the path of a directory's copy, relative to the mount.
    pub(crate) fn path_in_mount<'a>(&self, directory: &'a Path) -> &'a Path {
        match self {
            Self::Mounted(_) => Path::new(""),
            Self::Bound(_) => directory.strip_prefix("/").unwrap_or(directory),
        }
    }

    /// Returns the directories that are not among the `known` ones.
    pub(crate) fn besides(&self, known: &[PathBuf]) -> Vec<PathBuf> {
        let all = self.directories().iter();
        all.filter(|directory| !known.contains(directory)).cloned().collect()
    }

    /// Reads the facts that decide where a migration begins. The first directory stands for all of them.
    pub(crate) fn facts(&self, config: &Config) -> Facts {
        let first = &self.directories()[0];
        let (has_old_data, is_mount) = match self {
            Self::Mounted(_) => (is_occupied(first), config.mount.path == *first),
            Self::Bound(all) => {
                let bound = binds(&config.units);
                let is_mount = all.iter().all(|directory| bound.contains(directory));
                // At the path of a bound directory there is a new local one, which is not the old data.
                (
                    !bound.contains(first) && !is_linked(first, &config.mount.path) && first.is_dir(),
                    is_mount,
                )
            }
        };
        Facts {
            has_old_data,
            has_units: !config.units.is_empty(),
            is_mount,
        }
    }

    /// Creates the directories above the copies. Each gets the owner and mode of its original, so the same users can
    /// pass through it.
    pub(crate) fn create_parents(&self, mount: &Path) -> Result<()> {
        let Self::Bound(directories) = self else { return Ok(()) };
        directories.iter().try_for_each(|directory| {
            let what = || format!("creating the directories above the copy of {}", escape::path(directory));
            let original = directory.parent().unwrap_or(directory);
            let copy = RootedPath::open_root(mount)
                .with_context(what)?
                .join(self.path_in_mount(original));
            create_like(&copy, original).with_context(what)
        })
    }

    /// Tells the operator how to go back by hand after the point of no return.
    pub(crate) fn way_back(&self) -> String {
        let moved = self.directories().iter().filter(|directory| aside(directory).exists());
        let restore = moved
            .map(|directory| self.restore_command(directory))
            .collect::<Vec<_>>()
            .join("; ");
        // The PBX's services can start on the local directories only without these drop-ins.
        let drop_ins = service_files::agent_drop_in_pattern();
        format!(
            "To go back to the data as it was when the PBX stopped:\n  \
             1. On each node, this one first: systemctl disable --now vip-agent holdfast\n  \
             2. On this node: holdfast procedure abort --force; {restore}; \
             rm -f {drop_ins}; systemctl daemon-reload\n  \
             3. Give this server the PBX's address again, then enable and start the PBX.\n  \
             4. Let this server's guarded jobs run again: echo pbx >/etc/holdfast/left\n\
             See \"Rollback\" in docs/migrate.md."
        )
    }

    /// Returns the shell commands that put one set-aside directory back in its place.
    fn restore_command(&self, directory: &Path) -> String {
        let quoted = |path: &Path| holdfast_cluster::server::shell_line(&[escape::path(path)]);
        let name = quoted(directory);
        let kept = quoted(&aside(directory));
        let release = match self {
            Self::Bound(_) => format!(
                "mv -T {name} {}",
                quoted(Path::new(&format!("{}.unused", directory.display())))
            ),
            Self::Mounted(_) => format!("chattr -i {name}"),
        };
        if mounts::is_point(&aside(directory)) {
            format!("{release}; mkdir -p {name}; mount --rbind {kept} {name}")
        } else {
            format!("{release}; mv -T {kept} {name}")
        }
    }
}
