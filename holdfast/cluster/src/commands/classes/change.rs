//! Changes the storage class of directories through the mount, as `setfattr` does. A class determines what writes and
//! `close` wait for, and is inherited from the directory (see docs/internals/semantics.md).

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use holdfast_storage::meta::class::{Class, is_call_record};
use holdfast_system::escape;
use holdfast_system::safe_path::{Node, RootedPath, TooDeep, Walk, is_too_deep};

use crate::error::{Error, Result};
use crate::terminal::progress;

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

/// The result of `apply_below`.
#[derive(Default)]
pub struct Applied {
    /// The number of changed inodes.
    pub changed: u64,
    /// The first directory whose deepest paths have kept their class.
    pub too_deep: Option<TooDeep>,
}

/// Gives everything below the directory `top` this class. `own` has the inode numbers of the directories that keep a
/// class of their own. They are left out, with all that is below them. So are call records, if the class is `logs`.
pub fn apply_below(top: &RootedPath, class: &str, own: &HashSet<u64>) -> Result<Applied> {
    let failed = |error| explain(&top.path(), error);
    let mut applied = Applied::default();
    let mut walk = Walk::default();
    walk.enter(top).map_err(failed)?;
    while let Some(entry) = walk.next() {
        let (path, _) = entry.map_err(failed)?;
        if is_too_deep(path.relative()) {
            applied.too_deep.get_or_insert_with(|| TooDeep::at(&path.path()));
            continue;
        }
        let name = path.relative().file_name().unwrap_or_default();
        if class == Class::Logs.name() && is_call_record(name.as_encoded_bytes()) {
            continue;
        }
        let apply = |node: Node| match node.metadata()? {
            found if found.is_dir() && own.contains(&found.ino()) => Ok(0),
            found if found.is_dir() => change(&node, None).and_then(|()| walk.enter(&path)).map(|()| 1),
            // This spares a repeated walk the replicated writes.
            _ if node
                .attribute(CLASS)
                .is_ok_and(|own| own.as_deref() == Some(class.as_bytes())) =>
            {
                Ok(1)
            }
            // A file keeps the class of the directory in which it was created, which may be another one, so its class
            // is set explicitly.
            _ => change(&node, Some(class)).map(|()| 1),
        };
        match path.node().and_then(apply) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            count => applied.changed += count.map_err(|error| explain(&path.path(), error))?,
        }
        if applied.changed.is_multiple_of(1000) {
            progress::show(
                0,
                0,
                format!("{} done, at {}", applied.changed, escape::path(path.path())),
            );
        }
    }
    progress::clear();
    Ok(applied)
}
