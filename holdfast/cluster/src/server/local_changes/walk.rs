//! Visits the files of a local directory, also while a bind covers it.

use std::collections::VecDeque;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::path::Path;

use holdfast_config::Config;
use holdfast_config::binds::resolve_parent;
use holdfast_system::safe_path::{RootedPath, TooDeep, is_too_deep};
use holdfast_system::{mounts, transient};
use rustix::fs::OFlags;
use rustix::mount::{OpenTreeFlags, open_tree};

/// A directory with one of these is a database's. Its package creates one on a standby, and no file of it is of use alone.
const DATABASE_FILES: [&str; 4] = ["aria_log_control", "auto.cnf", "ibdata1", "PG_VERSION"];

/// Returns false for logs, recordings, databases, temporary files and what the configuration leaves local.
pub fn is_watched(config: &Config, path: &Path) -> bool {
    let in_mount = path.strip_prefix("/").unwrap_or(path);
    let rules = config.classes.iter().filter(|rule| in_mount.starts_with(&rule.path));
    let class = rules.max_by_key(|rule| rule.path.as_os_str().len());
    !(class.is_some_and(|rule| ["database", "logs", "recordings"].contains(&rule.class.as_str()))
        || path.starts_with("/var/log")
        || transient::is_name(path)
        || config.units.iter().any(|unit| unit.accepts_local(path)))
}

/// Opens the local directory through a private copy of its mount, which has neither the bind nor any other mount in it.
///
/// A volume that is mounted at the directory itself cannot be reached under a bind. That gives `ErrorKind::ResourceBusy`.
pub(super) fn open(directory: &Path) -> io::Result<RootedPath> {
    let point = resolve_parent(directory);
    let stack = || {
        io::Result::Ok(Vec::from_iter(
            mounts::own()?.into_iter().filter(|it| it.point == point),
        ))
    };
    let (before, name) = (stack()?, directory.file_name().unwrap_or_default());
    let is_volume = before.iter().any(|it| !it.is_holdfast());
    if is_volume && before.iter().any(mounts::Mount::is_holdfast) {
        return Err(ErrorKind::ResourceBusy.into());
    }
    let (top, below) = if is_volume {
        (point.clone(), "".as_ref())
    } else {
        (point.with_file_name(""), name)
    };
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    let copy = open_tree(RootedPath::open_root(&top)?.open(OFlags::PATH)?, "", flags)?;
    if is_volume && stack()? != before {
        return Err(ErrorKind::ResourceBusy.into());
    }
    let local = RootedPath::new(copy.into(), top)
        .join(below)
        .open(OFlags::PATH | OFlags::DIRECTORY)?;
    Ok(RootedPath::new(local, directory.to_owned()))
}

/// Calls `visit` for each file and link, those near the top first. Returns the number of entries that it has seen.
pub(super) fn files(
    directory: &Path,
    is_watched: &dyn Fn(&Path) -> bool,
    visit: &mut dyn FnMut(&RootedPath, &Metadata) -> io::Result<()>,
) -> io::Result<u32> {
    let (mut pending, mut count) = (VecDeque::from_iter(if_present(open(directory))?), 0);
    while let Some(directory) = pending.pop_front() {
        if DATABASE_FILES.iter().any(|name| directory.join(name).node().is_ok()) {
            continue;
        }
        for entry in if_present(directory.entries())?.into_iter().flatten() {
            let Some((name, kind)) = if_present(entry)? else { break };
            let file = directory.join(name);
            count += 1;
            if !is_watched(&file.path()) {
                continue;
            }
            if is_too_deep(file.relative()) {
                return Err(io::Error::other(TooDeep::at(&file.path())));
            }
            if kind.is_dir() {
                pending.push_back(file);
            } else if kind.is_file() || kind.is_symlink() {
                if_present(file.metadata().and_then(|found| visit(&file, &found)))?;
            }
        }
    }
    Ok(count)
}

/// Anything may be removed or replaced during the walk.
fn if_present<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidInput
            ) =>
        {
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
