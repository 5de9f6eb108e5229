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
    store_ids: StoreIds,
    identity: &Identity,
    store: [u8; 16],
    joint: Joint,
) -> Result<Identity, StoreError> {
    // After a failure or a crash here the store is still marked, so the next start repeats this.
    if target.has_new_history()? && !store_ids.discount_all() {
        return Err(StoreError::Disk {
            what: "writing",
            path: "peers".into(),
            source: std::io::Error::other("the previous warning in the log has the cause"),
        });
    }
    target.finish(identity, store, joint)
}
