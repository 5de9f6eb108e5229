//! Opens the store of a resync's receiver, before anything is transferred.

use crate::NodeId;
use crate::integrity::Trust;
use crate::node::lineage_files::recorded_history;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{Target, history};
use holdfast_storage::store::identity::Identity;

/// Begins or continues the resync of the store of the node `own`.
///
/// `has_valid_checksums` is true if the store's checksums are known to match its files. Otherwise they are recomputed,
/// and `report_progress` receives the number of files read so far and their total.
///
/// With a `reserve`, the store keeps its last consistent state. A divergent store keeps nothing, because its state is
/// known to be wrong.
pub fn begin_receiving<D: Disk, M: Meta>(
    (disk, meta): (D, M),
    identity: &Identity,
    own: NodeId,
    reserve: Option<u64>,
    has_valid_checksums: bool,
    report_progress: &mut dyn FnMut(u64, u64),
) -> Result<Target<D, M>, StoreError> {
    let recorded = recorded_history(&disk)?;
    let history = history(&meta).or_else(|error| meta.corruption().map(|_| recorded).ok_or(error))?;
    let is_divergent = Trust::load(&disk, history, own)?.divergent.node == Some(own);
    Target::begin(
        disk,
        meta,
        identity,
        has_valid_checksums,
        reserve.filter(|_| !is_divergent),
        recorded,
        report_progress,
    )
}
