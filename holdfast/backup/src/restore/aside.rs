//! The directory `SET_ASIDE`, into which a restore moves the files that it would otherwise delete or replace.
//!
//! It is in the mount, so a move copies nothing and the files stay replicated. Each restore has a subdirectory of its
//! own, with the files under their old paths. The arguments named `restore` are the name of that subdirectory.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use holdfast_cluster::commands::classes::change::CLASS;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, walk};
use rustix::fs::RenameFlags;

/// Opens the directory as a root, if it exists. It fails if another user than root could enter it.
pub(crate) fn open(mount: &RootedPath) -> io::Result<Option<RootedPath>> {
    let top = match mount.join(SET_ASIDE).to_root() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        top => top,
    };
    let is_private = |top: &RootedPath| {
        let own = rustix::process::geteuid().as_raw();
        top.metadata()
            .is_ok_and(|found| found.uid() == own && found.mode() & 0o077 == 0)
    };
    match top {
        Ok(top) if is_private(&top) => Ok(Some(top)),
        Err(error) if !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::NotADirectory) => Err(error),
        _ => Err(io::Error::other(format!(
            "{} must be a directory of root with the mode 700; correct that, or run `holdfast backup discard`",
            escape::path(mount.join(SET_ASIDE).path())
        ))),
    }
}

/// Creates an empty counterpart of a directory of the mount, and of its parents, in a restore's subdirectory. Each gets
/// the owner and mode of its original. Returns that subdirectory, opened as a root.
fn create_like(mount: &RootedPath, restore: &str, directory: &Path) -> io::Result<RootedPath> {
    let is_new = mount.join(SET_ASIDE).create_directory()?;
    let top = open(mount)?.ok_or(ErrorKind::NotFound)?;
    // The directory must not inherit the class `recordings`, or its files would be archived and then deleted.
    if is_new && matches!(top.node()?.attribute(CLASS), Ok(Some(class)) if class == b"recordings") {
        top.node()?.set_attribute(CLASS, b"default")?;
    }
    top.join(restore).create_directory()?;
    let root = top.join(restore).to_root()?;
    root.join(directory).create_directories(&mut |directory: &RootedPath| {
        let original = mount.join(directory.relative()).metadata()?;
        directory.set_directory_access((original.uid(), original.gid()), original.mode())
    })?;
    Ok(root)
}

/// Sets an empty directory aside, because a database may not start without it. If a file that was set aside earlier has
/// its name, that file stays.
pub(super) fn copy_directory(mount: &RootedPath, restore: &str, directory: &Path) -> io::Result<()> {
    match create_like(mount, restore, directory) {
        Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotADirectory) => Ok(()),
        created => created.map(drop),
    }
}

/// Moves a file of the mount into a restore's subdirectory. If its path is taken there, it goes into `RESTORE-2`,
/// `RESTORE-3` and so on, so that nothing is overwritten.
pub(super) fn move_file(mount: &RootedPath, restore: &str, file: &RootedPath) -> io::Result<()> {
    let move_to = |name: &str| {
        let root = create_like(mount, name, file.relative().parent().unwrap_or(Path::new("")))?;
        file.rename(&root.join(file.relative()), RenameFlags::NOREPLACE)
    };
    let mut outcome = move_to(restore);
    let mut number = 1;
    while matches!(&outcome, Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotADirectory))
        && file.find()?.is_some()
    {
        number += 1;
        outcome = move_to(&format!("{restore}-{number}"));
    }
    outcome
}

/// Returns the number of files at or below a path, and their size.
pub(crate) fn measure(path: &RootedPath) -> io::Result<(u64, u64)> {
    let found = path.metadata()?;
    if !found.is_dir() {
        return Ok((1, found.len()));
    }
    let mut files = 0;
    let mut bytes = 0;
    walk(path, |path, kind| {
        if !kind.is_dir() {
            files += 1;
            bytes += path.metadata()?.len();
        }
        io::Result::Ok(true)
    })?;
    Ok((files, bytes))
}
