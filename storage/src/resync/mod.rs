//! Resync: brings a replica up to date from another node's running store, by transferring the differences. A node needs
//! it if it has a new disk, or if the log no longer has the entries that it missed.
//!
//! The source keeps running normally. The target's store is not open until `finish`: the node has no role, does not
//! vote and serves no reads. The two sides compare hashes of the metadata, including the block checksums, one range of
//! keys (a *piece*) at a time. Where a piece differs, the target fetches the source's keys, and the blocks whose
//! checksums differ.
//!
//! Each key and each block therefore dates from *some* moment between the source's checkpoint at the start and the end
//! of the resync, but not all from the same moment. A crash leaves the same kind of state, and redo repairs it. Entries
//! hold absolute values and exact bytes, so everything that changed in the meantime is written again in order, and
//! everything else is already correct. The replica serves nothing until redo has passed the end of the resync
//! (`Identity::joined`).
//!
//! From `Target::begin` to the end of `finish`, a marker file ensures that only a resync can open the store. If the
//! target crashes during that time, its data files and checksums may no longer match. The next `begin` then recomputes
//! the checksums from the files, and the resync continues with the remaining differences.
//!
//! Until the new state is consistent, the target can keep its previous one; see `store::kept`.

mod corrupt;
mod finish;
pub(crate) mod keep;
pub(crate) mod mark;
mod rebuild;
mod source;
mod target;

use crate::meta::key::is_replicated as is_copied;
pub use finish::Joint;
pub use mark::{GivenUp, Origin, is_copying};
pub use source::{Blocks, Source};
pub use target::{Counts, Target, Wanted};

use crate::error::StoreError;
use crate::meta::Meta;
use crate::meta::digest::hash_pair;
use crate::meta::key;
use crate::meta::record::Inode;
use crate::types::Ino;
use bytes::Bytes;
use std::ops::ControlFlow;

/// A piece ends when it has `PIECE_KEYS` keys or `PIECE_BYTES` bytes of keys and values.
pub const PIECE_KEYS: usize = 2048;
pub const PIECE_BYTES: usize = 128 << 10;
/// The most blocks in one response.
pub const BLOCKS_MAX: u64 = 256;

/// A range of metadata keys, with the number and the hash of the source's keys in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The start of the range (inclusive).
    pub from: Bytes,
    /// The end of the range (exclusive). It is empty if the range extends to the last key.
    pub to: Bytes,
    pub keys: u64,
    pub hash: [u8; 32],
}

/// Returns the history, the number that identifies the file system, or 0 if nothing was ever applied to this store.
///
/// The history is the creation time of the root directory in nanoseconds since 1970. It is the same on all replicas of
/// a file system, however much of the log they have. A forced recovery changes it to a number that no older store has.
pub fn history(meta: &impl Meta) -> Result<u64, StoreError> {
    let Some(root) = meta.get(&key::inode(Ino::ROOT))? else {
        return Ok(0);
    };
    let epoch = meta.get(&key::own(key::EPOCH))?.unwrap_or_default();
    let epoch = epoch.as_ref().try_into().map_or(0, u64::from_le_bytes);
    Ok(history_of_root(&Inode::decode(&root)?, epoch))
}

/// `epoch` is 0 unless the file system was recovered by force.
pub fn history_of_root(root: &Inode, epoch: u64) -> u64 {
    let nanos = (root.btime.secs as u64)
        .wrapping_mul(1_000_000_000)
        .wrapping_add(root.btime.nanos.into());
    (nanos ^ epoch).max(1)
}

/// Returns true if a store with the history `own` may start a resync from one with the history `source`. The source
/// must have a file system, and the store must have the same one or none.
pub fn may_copy_over(own: u64, source: u64) -> bool {
    source != 0 && (own == 0 || own == source)
}

/// Returns the histories that forced recoveries have replaced with the current one. Stores with such a history are
/// obsolete.
pub fn succeeds(meta: &impl Meta) -> Result<Vec<u64>, StoreError> {
    let told = meta.get(&key::own(key::SUCCEEDS))?.unwrap_or_default();
    Ok(told.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
}

/// Calls `each` for every replicated key from `from` (inclusive) to `to` (exclusive; empty means no limit). If `each`
/// breaks, returns the key at which it did.
fn walk(
    meta: &impl Meta,
    from: &[u8],
    to: &[u8],
    mut each: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<Option<Bytes>, StoreError> {
    let mut stopped = None;
    // The keys that hold the hashes of log entries belong to no piece. Only a walk that begins at one of those keys
    // visits them, and it visits nothing else.
    let is_hashes = |key: &[u8]| key.starts_with(crate::store::entry_hashes::PREFIX);
    meta.scan(b"", from, &mut |key, value| {
        let is_wanted = if is_hashes(from) {
            is_hashes(key)
        } else {
            is_copied(key)
        };
        if !is_wanted || (!to.is_empty() && key >= to) {
            return false;
        }
        if each(key, value).is_break() {
            stopped = Some(Bytes::copy_from_slice(key));
        }
        stopped.is_none()
    })?;
    Ok(stopped)
}
