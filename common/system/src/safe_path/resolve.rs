//! Resolves a path that the operator or the configuration has given.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

/// This is the kernel's own limit.
const LINKS_MAX: u32 = 40;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// Returns the absolute path without links. Its last parts need not exist.
///
/// It fails at a link that another user owns, or could have put into its directory. Another user can still change the
/// result afterwards, so open it with [`crate::safe_path::RootedPath`].
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    let (mut resolved, mut links) = (PathBuf::from("/"), 0);
    append(&mut resolved, &std::path::absolute(path)?, &mut links)?;
    Ok(resolved)
}

fn append(resolved: &mut PathBuf, path: &Path, links: &mut u32) -> io::Result<()> {
    for part in path.components() {
        match part {
            Component::RootDir => *resolved = "/".into(),
            Component::ParentDir => {
                fs::metadata(&resolved)?;
                resolved.pop();
            }
            Component::Normal(name) => match trusted_target(resolved, Path::new(name))? {
                None => resolved.push(name),
                Some(_) if *links == LINKS_MAX => return Err(Errno::LOOP.into()),
                Some(target) => {
                    *links += 1;
                    append(resolved, &target, links)?;
                }
            },
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Ok(())
}

/// Returns `None` unless the name is that of a link.
fn trusted_target(directory: &Path, name: &Path) -> io::Result<Option<PathBuf>> {
    match fs::symlink_metadata(directory.join(name)) {
        Ok(found) if found.is_symlink() => {}
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Err(error),
        _ => return Ok(None),
    }
    // The descriptors make sure that the owners and the target belong to the same link.
    let parent = crate::safe_path::open::open_resolved(directory)?;
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let link = fs::File::from(rustix::fs::openat(&parent, name, flags, Mode::empty())?);
    let is_trusted = |it: &Metadata| [0, rustix::process::geteuid().as_raw()].contains(&it.uid());
    let above = parent.metadata()?;
    let is_closed = above.mode() & WRITABLE_BY_OTHERS == 0 || above.mode() & STICKY != 0;
    if !(is_trusted(&link.metadata()?) && is_trusted(&above) && is_closed) {
        let why = format!(
            "{:?} is a symbolic link that another user controls; give the real path instead",
            directory.join(name)
        );
        return Err(io::Error::new(ErrorKind::InvalidInput, why));
    }
    let target = rustix::fs::readlinkat(&link, "", Vec::new())?;
    Ok(Some(std::ffi::OsString::from_vec(target.into_bytes()).into()))
}
