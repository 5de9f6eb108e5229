//! The keys of the metadata database. Scans return keys in byte order, so numbers in keys are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `i` ino | `record::Inode` |
//! | `d` parent name | `record::Dirent`: the directory entry with that name |
//! | `c` parent cookie | `record::Child`: the same entry in the order of `readdir` |
//! | `x` ino | `record::Xattrs`: all extended attributes of an inode |
//! | `o` ino | empty: an inode without names that may still be open |
//! | `p` root ino | `record::ClassRoot`: a directory with an assigned class. The shared prefix lets one scan list all |
//! | `b` ino group | checksums of 128 blocks of 4 KiB (`data::sums`); computed by the applier, never planned |
//! | `m` name | values of the store as a whole, such as `m` + `next-ino` |
//! | `z` name | values local to one replica, such as [`APPLIED`]; never planned, compared or replicated |

use crate::types::Ino;
use bytes::{BufMut, Bytes, BytesMut};

pub type Key = Bytes;

/// The first byte of each kind of key. The table at the top of this file describes them.
pub(crate) mod kind {
    pub(crate) const INODE: u8 = b'i';
    pub(crate) const DIRENT: u8 = b'd';
    pub(crate) const CHILD: u8 = b'c';
    pub(crate) const XATTRS: u8 = b'x';
    pub(crate) const ORPHAN: u8 = b'o';
    pub(crate) const CLASS_ROOT: u8 = b'p';
    pub(crate) const SUMS: u8 = b'b';
    pub(crate) const STORE_VALUE: u8 = b'm';
    pub(crate) const LOCAL: u8 = b'z';
}

/// The length of the kind and the inode number, with which all keys except the `m` and `z` keys start.
pub(crate) const HEAD_LEN: usize = 9;
/// The prefix of all `inode` keys.
pub(crate) const INODES: &[u8] = &[kind::INODE];
/// The keys of the checksums are those from `SUMS_START` up to, but not including, `SUMS_END`.
pub(crate) const SUMS_START: &[u8] = &[kind::SUMS];
pub(crate) const SUMS_END: &[u8] = &[kind::SUMS + 1];

/// The key of the index of the last entry that this replica has applied. It is never planned or compared.
pub const APPLIED: &[u8] = b"z applied";

/// True if the key is the same on all replicas, because it is in the log or is computed from the log's entries.
pub fn is_replicated(key: &[u8]) -> bool {
    key.first() != Some(&kind::LOCAL)
}

/// True if each replica writes the key itself and the planner never does: a local key or a group of checksums.
pub(crate) fn is_own(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(kind::LOCAL | kind::SUMS)))
}

/// The first bytes of the replicated keys, in sort order.
pub const KINDS: &[u8] = b"bcdimopx";

fn with(prefix: u8, ino: Ino, tail: &[u8]) -> Key {
    let mut key = BytesMut::with_capacity(HEAD_LEN + tail.len());
    key.put_u8(prefix);
    key.put_u64(ino.0);
    key.put_slice(tail);
    key.freeze()
}

pub fn inode(ino: Ino) -> Key {
    with(kind::INODE, ino, &[])
}
pub fn dirent(parent: Ino, name: &[u8]) -> Key {
    with(kind::DIRENT, parent, name)
}
pub fn child(parent: Ino, cookie: u64) -> Key {
    with(kind::CHILD, parent, &cookie.to_be_bytes())
}
/// Returns the prefix of all `child` keys of a directory.
pub fn children(parent: Ino) -> Key {
    with(kind::CHILD, parent, &[])
}
pub fn xattrs(ino: Ino) -> Key {
    with(kind::XATTRS, ino, &[])
}
pub fn orphan(ino: Ino) -> Key {
    with(kind::ORPHAN, ino, &[])
}
/// The prefix of all `orphan` keys.
pub const ORPHANS: &[u8] = b"o";
pub fn class_root(ino: Ino) -> Key {
    with(kind::CLASS_ROOT, Ino::ROOT, &ino.0.to_be_bytes())
}
/// Returns the prefix of all `class_root` keys.
pub fn class_roots() -> Key {
    with(kind::CLASS_ROOT, Ino::ROOT, &[])
}
pub fn sums(ino: Ino, group: u64) -> Key {
    with(kind::SUMS, ino, &group.to_be_bytes())
}
/// Returns an `m` key, which is replicated. `is_own` is about other keys, and is false for it.
pub fn own(name: &str) -> Key {
    let mut key = BytesMut::with_capacity(1 + name.len());
    key.put_u8(kind::STORE_VALUE);
    key.put_slice(name.as_bytes());
    key.freeze()
}

/// Returns the inode that a key belongs to, which for `d` and `c` is the directory. Returns `None` for an `m` key.
pub fn owner(key: &[u8]) -> Option<Ino> {
    if key.len() < HEAD_LEN || key[0] == kind::STORE_VALUE {
        return None;
    }
    Some(Ino(u64::from_be_bytes(
        key[1..HEAD_LEN].try_into().expect("eight bytes"),
    )))
}

/// The number at the end of a `c`, `p` or `b` key: cookie, inode or group.
pub fn tail_number(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(HEAD_LEN..HEAD_LEN + 8)?.try_into().ok()?))
}

/// Names the `m` key with a random number (u64, little-endian) that exists after a forced recovery.
pub const EPOCH: &str = "epoch";
/// Names the `m` key with the histories (u64 each, little-endian) that forced recoveries have replaced with the store's
/// current history.
pub const SUCCEEDS: &str = "succeeds";
/// Names the `m` key with the Raft id (u64, little-endian) of the node that may serve alone. The log entry that
/// restores the quorum deletes the key.
pub const SURVIVOR: &str = "survivor";
/// Names the `m` key with the next unused inode number (u64, little-endian).
pub const NEXT_INO: &str = "next-ino";
