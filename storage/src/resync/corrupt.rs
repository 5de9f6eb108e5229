//! Replaces a corrupt metadata database at the start of a resync.
//!
//! The resync then recomputes the checksums from the data files, so it fetches the other keys and almost no data.

use super::keep::{record_committed, unless_corrupt};
use crate::disk::Disk;
use crate::error::{StoreError, chain};
use crate::log::{Extent, Log};
use crate::meta::Meta;
use crate::store::ancestry::Ancestry;
use crate::store::checkpoint;
use crate::store::identity::Identity;
use crate::types::LogIndex;

/// Returns an empty database that knows which entries were committed here, so that a source that lacks them is still
/// refused. The store must be marked as being resynced.
pub(super) fn replace<D: Disk, M: Meta>(disk: &D, meta: M, identity: &Identity) -> Result<M, StoreError> {
    tracing::warn!(why = meta.corruption(), "replacing the corrupt metadata database");
    let stored = unless_corrupt(&meta, Ancestry::load(&meta))?;
    let committed = committed_in_log(disk, identity, stored);
    let meta = meta.reset()?;
    match committed {
        Ok((ancestry, committed)) => record_committed(&meta, ancestry, committed)?,
        // Without an ancestry, only the leader of a quorum is accepted as the source.
        Err(error) => tracing::warn!(why = chain(&error), "cannot read which entries were committed here"),
    }
    Ok(meta)
}

/// Completes the stored ancestry from the log, and returns it with the last committed entry.
fn committed_in_log<D: Disk>(
    disk: &D,
    identity: &Identity,
    mut ancestry: Ancestry,
) -> Result<(Ancestry, LogIndex), StoreError> {
    let published = checkpoint::published(disk)?;
    let (log, recovered) = Log::open_to(disk.clone(), identity.store, published, Extent::Recent)?;
    let committed = recovered.hard_state.commit.min(recovered.last).max(published);
    ancestry.begin_if_empty(&log.reader(), published);
    Ok((ancestry.with_committed(&log.reader(), committed)?, committed))
}
