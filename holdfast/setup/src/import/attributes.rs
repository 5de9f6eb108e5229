//! Copies a file's owner, mode, extended attributes (including ACLs) and times from the source to its copy.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use holdfast_system::safe_path::{Node, RootedPath};
use rustix::fs::{Timespec, Timestamps};

use super::{MARK, VOLUME};

/// A file's extended attributes, by name. The map is empty on a file system that has none.
pub type Attributes = BTreeMap<OsString, Vec<u8>>;

/// Returns true if an extended attribute is copied. It is not if Holdfast's file system refuses it, if it belongs to
/// the source's machine or file system, or if it is one of Holdfast's own markers.
pub(super) fn is_copied(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let namespaces = [&b"user."[..], b"trusted.", b"security."];
    let acl = [&b"system.posix_acl_access"[..], b"system.posix_acl_default"];
    (namespaces.iter().any(|space| name.starts_with(space)) || acl.contains(&name))
        && name != b"security.capability"
        // SELinux labels belong to each machine's policy.
        && name != b"security.selinux"
        // XFS shows the ACLs to root a second time under these names.
        && !name.starts_with(b"trusted.SGI_")
        && name != MARK.as_bytes()
        && name != VOLUME.as_bytes()
        && name != holdfast_cluster::server::RESTORE_MARKER.as_bytes()
}

/// Reads all extended attributes.
pub fn all(node: &Node) -> io::Result<Attributes> {
    let mut found = Attributes::new();
    for name in node.attribute_names()? {
        // An attribute that was removed after the listing is skipped.
        found.extend(node.attribute(&name)?.map(|value| (name, value)));
    }
    Ok(found)
}

/// Closes an existing copy to other users before it gets new content, unless it has the source's owner and mode.
pub(super) fn restrict(path: &RootedPath, source: &Metadata) -> io::Result<()> {
    let node = path.node()?;
    let access = |meta: &Metadata| (meta.uid(), meta.gid(), meta.mode());
    let there = node.metadata()?;
    if access(&there) != access(source) && there.file_type() == source.file_type() {
        node.set_mode(source.mode() & 0o700)?;
        node.set_owner(source.uid(), source.gid())?;
    }
    Ok(())
}

/// Gives `node` the source's owner, mode and extended attributes, where they differ. `wanted` are the source's extended
/// attributes. The times are left to [`times`].
pub fn set(node: &Node, source: &Metadata, wanted: &Attributes) -> io::Result<()> {
    let meta = node.metadata()?;
    if (meta.uid(), meta.gid()) != (source.uid(), source.gid()) {
        node.set_owner(source.uid(), source.gid())?;
    }
    let have = all(node)?;
    for (name, value) in wanted.iter().filter(|(name, _)| is_copied(name)) {
        if have.get(name) != Some(value) {
            node.set_attribute(name, value)?;
        }
    }
    for name in have
        .keys()
        .filter(|name| is_copied(name) && !wanted.contains_key(*name))
    {
        node.remove_attribute(name)?;
    }
    // The mode comes last. Changing the owner clears the set-id bits, and setting an ACL changes the group bits.
    if !source.is_symlink() && node.metadata()?.mode() != source.mode() {
        node.set_mode(source.mode())?;
    }
    Ok(())
}

/// Gives `node` the source's access and modification times.
pub fn times(node: &Node, source: &Metadata) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: source.atime(),
            tv_nsec: source.atime_nsec(),
        },
        last_modification: Timespec {
            tv_sec: source.mtime(),
            tv_nsec: source.mtime_nsec(),
        },
    };
    node.set_times(&times)
}
