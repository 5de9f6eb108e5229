//! Reads a file on one node, and installs it with its owner and mode on another. No symbolic link is followed.
//!
//! Files travel in four kinds of message: a `SharedFile` goes with the configuration (`files`), a `Tree` is a path
//! with everything below it (`tree`), a `Change` is a file whose contents are fetched in parts (`local_changes`), and
//! a `UsedCopy` is one path that the PBX uses.
//! Each comes down to a path, an `Access` and contents. The *contents* of a link are its target.

pub mod tree;

use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Cursor, Read, Seek as _, SeekFrom};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use holdfast_config::{Config, link_target};
use holdfast_proto::software::Access;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use rustix::fs::{FileType, OFlags, RenameFlags};

/// The record of the files that the PBX uses fits into a message of this size, and so does each file that is copied.
pub const USED_MESSAGE_BYTES_MAX: usize = 48 << 20;
pub const ACL: &str = "system.posix_acl_access";
/// The tag of the ACL's entry for the file's own group.
const ACL_GROUP: u8 = 4;

/// Returns the owner, type and mode that a copy must get, so that it is no more open than this file.
///
/// With an ACL, the mode's bits for the group are only a mask. They are replaced by what the group really may do.
pub(crate) fn access_of(file: &RootedPath) -> io::Result<Access> {
    let node = file.node()?;
    let (found, acl) = (node.metadata()?, node.attribute(ACL).ok().flatten().unwrap_or_default());
    let entries = acl.get(4..).unwrap_or_default().as_chunks::<8>().0;
    let group = entries
        .iter()
        .find(|entry| entry[0] == ACL_GROUP)
        .map_or(7, |entry| u32::from(entry[2]));
    Ok(Access {
        mode: found.mode() & (!0o070 | group << 3),
        uid: found.uid(),
        gid: found.gid(),
    })
}

/// Returns this mode with the owner of this process.
pub fn own_access(mode: u32) -> Access {
    Access {
        mode,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
    }
}

fn ancestors(file: &RootedPath) -> impl Iterator<Item = RootedPath> {
    std::iter::successors(file.parent(), RootedPath::parent)
}

/// Describes the directories between a file and its root, the nearest first.
pub(crate) fn access_of_parents(file: &RootedPath) -> io::Result<Vec<Access>> {
    ancestors(file).map(|it| access_of(&it)).collect()
}

/// Returns true if every user may pass through all of these directories.
pub(crate) fn is_public(directories: &[Access]) -> bool {
    directories.iter().all(|it| it.mode & 1 != 0)
}

/// Creates the missing directories above a copy like the `parents` of its original. It fails if every user could reach
/// the copy, but not the original.
pub fn prepare_parents(copy: &RootedPath, parents: &[Access]) -> io::Result<()> {
    let depth = |path: &RootedPath| path.relative().components().count();
    let Some(parent) = copy.parent() else { return Ok(()) };
    parent.create_directories(&mut |new| match parents.get(depth(&parent) - depth(new)) {
        Some(like) => new.set_directory_access((like.uid, like.gid), like.mode),
        None => new.node()?.set_mode(0o755),
    })?;
    match ancestors(copy)
        .zip(parents)
        .find(|(_, original)| original.mode & 1 == 0)
    {
        Some((open, _)) if is_public(&access_of_parents(copy)?) => Err(io::Error::other(format!(
            "every user may enter {}, unlike on the node with the original. Close it with `chmod o-rx`",
            escape::path(open.path())
        ))),
        _ => Ok(()),
    }
}

/// Opens the contents of a file or link at this offset. It fails if the path no longer has the type in `mode`.
pub fn open(file: &RootedPath, mode: u32, offset: u64) -> io::Result<Box<dyn Read>> {
    if FileType::from_raw_mode(mode).is_symlink() {
        let mut target = Cursor::new(file.read_link()?.into_os_string().into_vec());
        target.set_position(offset);
        return Ok(Box::new(target));
    }
    let mut data = file.open_file(OFlags::RDONLY)?;
    data.seek(SeekFrom::Start(offset))?;
    Ok(Box::new(data))
}

/// Creates or replaces one file, link or directory, by the type in `access`. Missing parent directories are private.
pub fn put(file: &RootedPath, access: Access, mut contents: impl Read) -> io::Result<()> {
    if let Some(parent) = file.parent() {
        parent.create_directories(&mut RootedPath::sync_parent)?;
    }
    if FileType::from_raw_mode(access.mode).is_dir() {
        file.create_directory()?;
        return file.set_directory_access((access.uid, access.gid), access.mode & 0o777);
    }
    let mut new = Replacement::begin(file)?;
    io::copy(&mut contents, &mut new.contents)?;
    new.finish(access)
}

/// The next version of a file or link. It is private and has a temporary name until `finish`, and is removed if
/// dropped.
pub struct Replacement {
    pub contents: File,
    temporary: RootedPath,
    target: RootedPath,
}

impl Replacement {
    pub fn begin(target: &RootedPath) -> io::Result<Self> {
        let temporary = target.with_suffix(".holdfast-new");
        unless_missing(temporary.remove_file())?;
        Ok(Self {
            contents: temporary.open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?,
            temporary,
            target: target.clone(),
        })
    }

    /// Gives it its type, owner and mode, and then puts it in the target's place, atomically and durably.
    pub fn finish(mut self, access: Access) -> io::Result<()> {
        if FileType::from_raw_mode(access.mode).is_symlink() {
            let mut leads_to = Vec::new();
            self.contents.rewind()?;
            self.contents.read_to_end(&mut leads_to)?;
            self.temporary.remove_file()?;
            self.temporary.create_symlink(OsString::from_vec(leads_to).as_ref())?;
            let link = self.temporary.node()?;
            if !link.metadata()?.is_symlink() {
                return Err(io::Error::other("something has replaced the new link"));
            }
            link.set_owner(access.uid, access.gid)?;
        } else {
            fchown(&self.contents, Some(access.uid), Some(access.gid))?;
            self.contents
                .set_permissions(Permissions::from_mode(access.mode & 0o777))?;
            self.contents.sync_all()?;
        }
        self.temporary.rename(&self.target, RenameFlags::empty())?;
        self.target.sync_parent()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // The temporary name is already gone after `finish`.
        let _ = self.temporary.remove_file();
    }
}

/// The directory `replaced/NUMBER` next to the configuration, which keeps the files that one command replaces. It is
/// created with the first of them.
pub struct Replaced(RootedPath);

impl Replaced {
    pub fn new(config: &Config) -> io::Result<Self> {
        let all = RootedPath::open_root(&config.file.with_file_name(""))?.join("replaced");
        let mut numbered = (1..).map(|number: u32| all.join(number.to_string()));
        let free = numbered.find(|directory| !matches!(directory.find(), Ok(Some(_))));
        free.map(Self).ok_or(io::Error::other("no name is free"))
    }

    /// Returns where the previous version of this absolute path is kept.
    pub fn place(&self, path: &Path) -> RootedPath {
        self.0.join(link_target("".as_ref(), path))
    }

    /// Returns the directory's escaped path, if it keeps anything.
    pub fn shown(&self) -> io::Result<Option<String>> {
        Ok(self.0.find()?.map(|_| escape::path(self.0.path())))
    }
}
