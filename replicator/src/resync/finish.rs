//! Completes the receiver's store after the last pass.

use crate::node::store_ids::StoreIds;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{Joint, Target};
use holdfast_storage::store::identity::Identity;

/// Calls `Target::finish`, and first adapts the peers' store ids to the new data.
///
/// Log indexes order the stores of a peer, but only within one history. A node that takes on a history may have met its
/// peers in another one, and would otherwise ignore even its source as an outdated store.
pub fn finish<D: Disk, M: Meta>(
    target: Target<D, M>,
    mut store_ids: StoreIds,
    identity: &Identity,
    store: [u8; 16],
    joint: Joint,
) -> Result<Identity, StoreError> {
    if target.has_new_history()? {
        store_ids.discount_all();
    }
    // This waits for the file. After a crash before that, the resync ends once more.
    drop(store_ids);
    target.finish(identity, store, joint)
}
