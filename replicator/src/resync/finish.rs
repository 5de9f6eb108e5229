//! Completes the store of a resync's receiver, after everything is transferred.

use crate::node::store_ids::StoreIds;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{Joint, Target};
use holdfast_storage::store::identity::Identity;

/// Completes the store with `Target::finish`, and returns its new identity. `store` is its new id.
///
/// Of two stores of one peer, a node normally accepts the one whose resync ended at the higher log index. Those indexes
/// can be compared only within one history (one file system). If this resync has changed the history, the recorded
/// indexes are therefore discounted first. Otherwise the node could ignore even its source as an outdated store.
pub fn finish<D: Disk, M: Meta>(
    target: Target<D, M>,
    store_ids: StoreIds,
    identity: &Identity,
    store: [u8; 16],
    joint: Joint,
) -> Result<Identity, StoreError> {
    // This comes first. After a failure or a crash here the store is still marked as being resynced, so the next start
    // repeats it.
    if target.has_new_history()? && !store_ids.discount_both_and_wait_for_save() {
        return Err(StoreError::Disk {
            what: "writing",
            path: "peers".into(),
            source: std::io::Error::other("the previous warning in the log has the cause"),
        });
    }
    target.finish(identity, store, joint)
}
