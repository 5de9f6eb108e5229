//! What the other crates of Holdfast need, without a promise to keep it.

pub use crate::open::kept::{Kept, last_change_of};
pub use crate::store::kept::KeptRecord;

use crate::disk::Disk;
use crate::error::StoreError;
use crate::meta::Meta;
use crate::meta::record::Inode;
use crate::open::recover;
use crate::resync::Target;
use crate::store::Store;
use crate::store::identity::Identity;
use crate::store::size::Size;

/// Works like `Target::begin`. With a `reserve`, the store keeps its current state. `recorded_history`
/// stands in for the history if the metadata database is corrupt.
pub fn begin_resync<D: Disk, M: Meta>(
    disk: D,
    meta: M,
    identity: &Identity,
    sound: bool,
    reserve: Option<u64>,
    recorded_history: u64,
    told: &mut dyn FnMut(u64, u64),
) -> Result<Target<D, M>, StoreError> {
    Target::begin_keeping(disk, meta, identity, sound, reserve, recorded_history, told)
}

/// Returns the record of the state that this resync keeps, if it keeps one.
pub fn kept_by<D: Disk, M: Meta>(target: &Target<D, M>) -> Option<KeptRecord> {
    target.kept.as_ref()?.record()
}

/// Returns true if a forced recovery has begun to change the store, so that no resync may continue on it.
pub fn is_recovery_begun<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    recover::was_begun(disk)
}

/// Returns the history of the file system that begins with this root directory.
pub fn history_of_new_root(root: &Inode) -> u64 {
    crate::resync::history_of_root(root, 0)
}

/// Returns the space that the state takes that is kept during the redo after a resync.
pub fn kept_size_during_redo<D: Disk, M: Meta>(store: &Store<D, M>) -> Result<Size, StoreError> {
    store.kept.as_ref().map_or(Ok(Size::default()), |(kept, _)| kept.size())
}

/// Returns the record of the state that is kept during the redo after a resync, if there is one.
pub fn kept_during_redo<D: Disk, M: Meta>(store: &Store<D, M>) -> Option<KeptRecord> {
    store.kept.as_ref()?.0.record()
}
