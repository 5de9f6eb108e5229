//! Carries owners and modes from one node to another, so that no copy is more open than its original.

use std::io;
use std::os::unix::fs::MetadataExt as _;

use holdfast_proto::software::Access;
use holdfast_system::safe_path::RootedPath;

pub const ACL: &str = "system.posix_acl_access";
/// The tag of the ACL's entry for the file's own group.
const ACL_GROUP: u8 = 4;

/// With an ACL, the mode's bits for the group are only a mask. They are replaced by what the group really may do.
pub fn of(file: &RootedPath) -> io::Result<Access> {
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

fn ancestors(file: &RootedPath) -> impl Iterator<Item = RootedPath> {
    std::iter::successors(file.parent(), RootedPath::parent)
}

/// Describes the directories between a file and its root, the nearest first.
pub fn of_parents(file: &RootedPath) -> io::Result<Vec<Access>> {
    ancestors(file).map(|it| of(&it)).collect()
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
        Some((open, _)) if is_public(&of_parents(copy)?) => Err(io::Error::other(format!(
            "every user may enter {}, unlike on the node with the original. Close it with `chmod o-rx`",
            holdfast_system::escape::path(open.path())
        ))),
        _ => Ok(()),
    }
}
