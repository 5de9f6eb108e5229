//! Defines which extended attributes are supported, and how they are read.
//!
//! POSIX ACLs are supported, and the planner keeps them consistent with the mode. File capabilities are refused. They
//! would have to be removed whenever a file changes, or a writer could run its own code with them.

use bytes::Bytes;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::record::Xattrs;
use holdfast_storage::plan::acl;
use holdfast_storage::plan::op::Refusal;

pub(crate) fn supported(name: &[u8]) -> Result<(), Failure> {
    let spaces = [&b"user."[..], b"trusted.", b"security."];
    if spaces.contains(&name) {
        return Err(Refusal::Invalid.into());
    }
    let kept = spaces.iter().any(|space| name.starts_with(space)) || name == acl::ACCESS || name == acl::DEFAULT;
    if kept && name != b"security.capability" {
        Ok(())
    } else {
        Err(Refusal::NotSupported.into())
    }
}

/// Returns the value of an attribute.
///
/// A missing SELinux label is reported as unsupported. Otherwise `ls -l` asks every file for its label, which takes
/// half of its time on a file system where each request wakes a process. With SELinux enabled, the kernel answers that
/// request itself.
pub(crate) fn get(all: &Xattrs, name: &[u8]) -> Result<Bytes, Failure> {
    let missing = if name == b"security.selinux" {
        Refusal::NotSupported
    } else {
        Refusal::NoAttribute
    };
    all.0.get(name).cloned().ok_or(Failure::Refused(missing))
}

/// Returns the names, each terminated by a NUL. Only a privileged caller sees the `trusted.` names.
pub(crate) fn list(all: &Xattrs, privileged: bool) -> Bytes {
    let mut out = Vec::new();
    for name in all.0.keys().filter(|name| privileged || !name.starts_with(b"trusted.")) {
        out.extend_from_slice(name);
        out.push(0);
    }
    out.into()
}
