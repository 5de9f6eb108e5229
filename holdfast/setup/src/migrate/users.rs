//! Finds the processes that use a directory. What they wrote after a migration would never reach the cluster.
//!
//! A process is a *user* of a directory if it has a file there open for writing, or has a part of the directory
//! mounted, as a container does. A process that only sees the directory below a mount of one of its parents, as a snap
//! or a monitoring container does, is not a user.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context as _, Result};
use holdfast_system::escape;
use holdfast_system::mounts::{self, Location, Mount};
use holdfast_system::processes::{Cgroups, Process};

/// A process that uses a directory. It is not a user account.
pub(crate) struct User {
    pub program: String,
    pub process: Process,
    pub groups: Cgroups,
}

impl User {
    pub(crate) fn new(process: Process) -> Self {
        Self {
            program: process.program(),
            groups: process.cgroups(),
            process,
        }
    }
}

impl fmt::Display for User {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} (process {})",
            escape::printable(&self.program),
            self.process.id()
        )
    }
}

fn locate(path: &Path, table: &[Mount]) -> Option<Location> {
    mounts::containing(path, table)?.locate(path)
}

/// The locations that make up a directory tree, by which it can be recognized in any mount namespace.
struct Tree {
    /// The directory, and the volumes that are mounted in it.
    tops: Vec<Location>,
    /// The directories above the directory.
    parents: Vec<Location>,
}

impl Tree {
    fn new(directory: &Path, host: &[Mount]) -> Self {
        let volumes = host.iter().filter(|mount| mount.point.starts_with(directory));
        Self {
            tops: locate(directory, host)
                .into_iter()
                .chain(volumes.map(Mount::top))
                .collect(),
            parents: directory
                .ancestors()
                .skip(1)
                .filter_map(|parent| locate(parent, host))
                .collect(),
        }
    }

    fn contains(&self, location: &Location) -> bool {
        self.tops.iter().any(|top| top.contains(location))
    }

    /// Returns true if this mount table has a part of the tree mounted, other than below a mount of one of its parents.
    fn is_mounted_in(&self, table: &[Mount]) -> bool {
        let views: Vec<_> = table
            .iter()
            .filter(|mount| self.parents.contains(&mount.top()))
            .collect();
        let is_only_seen = |mount: &Mount| views.iter().any(|view| mount.point.starts_with(&view.point));
        table
            .iter()
            .any(|mount| self.contains(&mount.top()) && !is_only_seen(mount))
    }
}

/// Returns true if reading from /proc has failed because the process or its file descriptor has gone.
fn has_gone(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || matches!(error.raw_os_error(), Some(libc::ESRCH | libc::EINVAL))
}

/// Returns the process if it uses the tree. `host` is this server's mount table.
fn examine(process: &Process, tree: &Tree, host: &[Mount]) -> io::Result<Option<User>> {
    let table = mounts::of(&process.0)?;
    // If a process has only changed its root and shares our mount namespace, /proc shows its paths relative to our
    // root. They are then looked up in our mount table.
    let shares_mounts = process.shares_mounts()?;
    let mut is_user = !shares_mounts && tree.is_mounted_in(&table);
    for descriptor in fs::read_dir(process.0.join("fd"))? {
        let writes = |link: PathBuf| -> io::Result<bool> {
            let location = locate(&fs::read_link(&link)?, if shares_mounts { host } else { &table });
            // The link's own mode tells how the file was opened.
            Ok(location.is_some_and(|location| tree.contains(&location))
                && link.symlink_metadata()?.mode() & 0o200 != 0)
        };
        is_user |= writes(descriptor?.path()).or_else(|error| if has_gone(&error) { Ok(false) } else { Err(error) })?;
    }
    // A process that has just ended has no name.
    Ok(is_user
        .then(|| User::new(process.clone()))
        .filter(|user| !user.program.is_empty()))
}

/// Returns all processes that use the directory.
pub(crate) fn of(directory: &Path) -> Result<Vec<User>> {
    let reading = |path: &Path| format!("reading {}", escape::path(path));
    let directory = directory.canonicalize().with_context(|| reading(directory))?;
    let host = mounts::own().context("reading /proc/self/mountinfo")?;
    let tree = Tree::new(&directory, &host);
    let mut found = Vec::new();
    // The init process has no data open, and may have more privileges than root.
    for process in Process::all().filter(|process| process.id() != "1") {
        match examine(&process, &tree, &host) {
            Err(error) if has_gone(&error) => {}
            user => found.extend(user.with_context(|| reading(&process.0))?),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: u32 = 1;
    const VOLUME: u32 = 2;
    const IMAGE: u32 = 3;

    fn table(rows: &[(u32, &str, &str)]) -> Vec<Mount> {
        let mount = |&(minor, root, point): &(u32, &str, &str)| Mount {
            minor,
            root: root.into(),
            point: point.into(),
            ..Mount::default()
        };
        rows.iter().map(mount).collect()
    }

    #[test]
    fn only_a_mount_of_the_data_itself_is_a_use() {
        let host = table(&[(ROOT, "/", "/"), (VOLUME, "/", "/var/lib/pbx")]);
        let tree = Tree::new(Path::new("/var/lib/pbx"), &host);
        let image = (IMAGE, "/", "/");
        let whole = (ROOT, "/", "/host");
        for (rows, is_use) in [
            (vec![image, whole, (VOLUME, "/", "/host/var/lib/pbx")], false),
            (
                vec![image, (ROOT, "/var", "/var"), (VOLUME, "/", "/var/lib/pbx")],
                false,
            ),
            (vec![image, (VOLUME, "/", "/var/lib/pbx")], true),
            (vec![image, whole, (VOLUME, "/im", "/data")], true),
        ] {
            assert_eq!(tree.is_mounted_in(&table(&rows)), is_use, "{rows:?}");
        }
        // A container's own directory of the same name is another location.
        let own = table(&[image]);
        assert!(!tree.contains(&locate(Path::new("/var/lib/pbx/file"), &own).unwrap()));
    }

    #[test]
    fn a_file_counts_only_while_it_is_open_for_writing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let is_own = |user: &User| user.process.0.ends_with(std::process::id().to_string());
        let is_used = || of(directory.path()).unwrap().iter().any(is_own);
        let written = fs::File::create(&path).unwrap();
        assert!(is_used());
        drop(written);
        let _read = fs::File::open(&path).unwrap();
        assert!(!is_used());
    }
}
