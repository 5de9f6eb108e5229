//! Changes the storage class of directories through the mount, as `setfattr` does. A class determines what writes and
//! `close` wait for, and is inherited from the directory (see docs/internals/semantics.md).

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use holdfast_beneath::{Node, RootedPath};

use crate::error::{Error, Result};
use crate::{Observer, escape};

/// The extended attribute that has the class.
pub const CLASS: &str = "holdfast.class";

/// Explains why the class of a path could not be read or changed.
pub fn explain(path: &Path, source: io::Error) -> Error {
    let what = match source.raw_os_error() {
        Some(libc::EAGAIN) => "this node is not active; run the command on the active node (see `holdfast status`):",
        Some(libc::EOPNOTSUPP | libc::ENODATA) => "not on a Holdfast file system:",
        Some(libc::EPERM | libc::EACCES) => "only root may change the class of",
        _ => "reading or changing the class of",
    };
    let path = path.to_owned();
    Error::File { what, path, source }
}

fn change(node: &Node, class: Option<&str>) -> io::Result<()> {
    match class {
        Some(class) => node.set_attribute(CLASS, class.as_bytes()),
        None => node.remove_attribute(CLASS),
    }
}

/// Gives a directory a class. With `None`, it inherits its class again.
pub fn set(directory: &Path, class: Option<&str>) -> Result<()> {
    let failed = |error| explain(directory, error);
    let node = RootedPath::anywhere(directory)
        .and_then(|path| path.node())
        .map_err(failed)?;
    if !node.metadata().map_err(failed)?.is_dir() {
        return Err(Error::Path {
            path: directory.to_owned(),
            problem: "expected a directory. A file inherits its directory's class; `setfattr -n holdfast.class` changes \
                 the class of one file",
        });
    }
    change(&node, class).map_err(failed)
}

/// Gives everything below `top` this class, and returns the number of changed inodes. `own` has the inode numbers of
/// the directories that keep a class of their own. They are left out, with all that is below them.
pub fn apply_below(top: &Path, class: &str, own: &HashSet<u64>, observer: &dyn Observer) -> Result<u64> {
    let mut directories = vec![RootedPath::open_root(top).map_err(|error| explain(top, error))?];
    let mut changed: u64 = 0;
    while let Some(directory) = directories.pop() {
        let failed = |error| explain(&directory.path(), error);
        let entries = match directory.entries() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let path = directory.join(entry.map_err(failed)?.0);
            let apply = |node: Node| match node.metadata()? {
                found if found.is_dir() && own.contains(&found.ino()) => Ok(0),
                found if found.is_dir() => {
                    change(&node, None)?;
                    directories.push(path.clone());
                    Ok(1)
                }
                // A file keeps the class of the directory in which it was created, which may be another one, so its
                // class is set explicitly.
                _ => change(&node, Some(class)).map(|()| 1),
            };
            match path.node().and_then(apply) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                count => changed += count.map_err(|error| explain(&path.path(), error))?,
            }
            if changed.is_multiple_of(1000) {
                observer.progress(0, 0, format!("{changed} done, in {}", escape::path(directory.path())));
            }
        }
    }
    observer.clear_progress();
    Ok(changed)
}
