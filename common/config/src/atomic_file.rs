//! Replaces a small file so that a power cut leaves either the old or the new contents.
//!
//! The temporary file is `PATH.new`, so crashes leave at most one behind. A path must have one writer at a time.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;

/// Creates or replaces `path` durably. The new file is created with `mode`, less the umask.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_all(&[(path, bytes, mode)])
}

/// Writes several files that belong together, as `write` does. None is replaced until all have been written.
pub fn write_all(files: &[(&Path, &[u8], u32)]) -> io::Result<()> {
    let stage = |&(path, bytes, mode): &(&Path, &[u8], u32)| fill(&create(&temporary(path), mode)?, bytes);
    let paths = Vec::from_iter(files.iter().map(|(path, ..)| *path));
    install(files.iter().try_for_each(stage), &paths)
}

/// Replaces the contents of an existing file. It keeps its owner and mode, and a link to it stays a link.
pub fn rewrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    install(write_like(&path, &temporary(&path), bytes, |mode| mode), &[&path])
}

/// Writes and syncs a new file that has the owner and the ACL of `model`. Its mode is `restrict` applied to the mode of
/// `model`.
pub(crate) fn write_like(model: &Path, path: &Path, bytes: &[u8], restrict: impl Fn(u32) -> u32) -> io::Result<()> {
    let metadata = fs::metadata(model)?;
    let file = create(path, 0o600)?;
    fchown(&file, Some(metadata.uid()), Some(metadata.gid()))?;
    let mode = restrict(metadata.mode());
    // Setting an ACL also sets the mode, so it would let other users access a private file for a moment.
    if mode & 0o077 != 0 {
        copy_acl(model, &file)?;
    }
    file.set_permissions(Permissions::from_mode(mode & 0o7777))?;
    fill(&file, bytes)
}

/// Gives `file` the ACL of `model`. With another ACL, such as one inherited from the directory, the same mode would
/// admit other users.
fn copy_acl(model: &Path, file: &File) -> io::Result<()> {
    const NAME: &str = "system.posix_acl_access";
    let mut acl = vec![0; 1 << 16];
    let copied = match getxattr(model, NAME, &mut acl[..]) {
        Err(Errno::NODATA) => fremovexattr(file, NAME),
        length => length.and_then(|length| fsetxattr(file, NAME, &acl[..length], XattrFlags::empty())),
    };
    match copied {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        other => Ok(other?),
    }
}

pub(crate) fn sync_directory(file: &Path) -> io::Result<()> {
    File::open(file.with_file_name("."))?.sync_all()
}

pub(crate) fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn temporary(path: &Path) -> PathBuf {
    with_suffix(path, ".new")
}

fn create(path: &Path, mode: u32) -> io::Result<File> {
    // A leftover file would keep its mode. If it cannot be removed, the creation fails.
    let _ = fs::remove_file(path);
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

fn fill(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()
}

/// Renames the temporary files to `paths` if `staged` is `Ok`. After any failure, it removes the temporary files.
fn install(staged: io::Result<()>, paths: &[&Path]) -> io::Result<()> {
    staged
        .and_then(|()| paths.iter().try_for_each(|path| fs::rename(temporary(path), path)))
        .and_then(|()| paths.iter().try_for_each(|path| sync_directory(path)))
        .inspect_err(|_| paths.iter().for_each(|path| drop(fs::remove_file(temporary(path)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_old_file_nor_a_leftover_decides_the_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        write(&path, b"old", 0o644).unwrap();
        fs::copy(&path, temporary(&path)).unwrap();
        write(&path, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(!temporary(&path).exists());
    }

    #[test]
    fn no_file_changes_unless_all_can_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let [key, certificate] = ["key", "missing/certificate"].map(|name| directory.path().join(name));
        write(&key, b"old", 0o600).unwrap();
        write_all(&[(&key, b"new", 0o600), (&certificate, b"new", 0o644)]).unwrap_err();
        assert_eq!(fs::read(&key).unwrap(), b"old");
        assert!(!temporary(&key).exists());
    }
}
