//! Owner, mode, extended attributes with ACLs, and times: compared, and set where they differ.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use holdfast_beneath::{Node, RootedPath};
use rustix::fs::{Timespec, Timestamps};

use super::{MARK, VOLUME};

/// Names and values; none where the file system has none.
pub(crate) type Attributes = BTreeMap<OsString, Vec<u8>>;

/// What a Holdfast file system refuses, or what belongs to the source's file system alone.
pub(super) fn is_kept(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let kept = [&b"user."[..], b"trusted.", b"security."];
    let acl = [&b"system.posix_acl_access"[..], b"system.posix_acl_default"];
    (kept.iter().any(|space| name.starts_with(space)) || acl.contains(&name))
        && name != b"security.capability"
        // Its labels are the policy's of the machine.
        && name != b"security.selinux"
        // ACLs once more, as XFS shows them to root.
        && !name.starts_with(b"trusted.SGI_")
        && name != MARK.as_bytes()
        && name != VOLUME.as_bytes()
        && name != holdfast_host::RESTORE_MARKER.as_bytes()
}

pub(crate) fn all(node: &Node) -> io::Result<Attributes> {
    let mut found = Attributes::new();
    for name in node.attribute_names()? {
        // It may have been removed meanwhile.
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

/// Everything but the times. `wanted` are the source's.
pub(crate) fn set(node: &Node, source: &Metadata, wanted: &Attributes) -> io::Result<()> {
    let meta = node.metadata()?;
    if (meta.uid(), meta.gid()) != (source.uid(), source.gid()) {
        node.set_owner(source.uid(), source.gid())?;
    }
    let have = all(node)?;
    for (name, value) in wanted.iter().filter(|(name, _)| is_kept(name)) {
        if have.get(name) != Some(value) {
            node.set_attribute(name, value)?;
        }
    }
    for name in have.keys().filter(|name| is_kept(name) && !wanted.contains_key(*name)) {
        node.remove_attribute(name)?;
    }
    // After the owner, whose change takes set-id bits away, and after the ACL, which the mode's group bits are a part of.
    if !source.is_symlink() && node.metadata()?.mode() != source.mode() {
        node.set_mode(source.mode())?;
    }
    Ok(())
}

pub(crate) fn times(node: &Node, source: &Metadata) -> io::Result<()> {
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
