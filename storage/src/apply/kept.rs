//! Protects the kept state (see `store::kept`) from a full disk during the redo after a resync.

use super::{Applier, Committed};
use crate::data::{Preserver as _, blocks};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::log::effects::Effect;
use crate::meta::Meta;
use crate::types::BLOCK;

impl<D: Disk, M: Meta> Applier<D, M> {
    /// Sets aside the blocks of the kept state that these entries will change. Returns false if there is no room for
    /// that. Call it before `apply`, which cannot wait for room in the middle of a batch.
    pub fn set_aside_for(&self, entries: &[Committed]) -> Result<bool, StoreError> {
        let Some((kept, _)) = self.store.kept.as_ref().filter(|(kept, _)| kept.record().is_some()) else {
            return Ok(true);
        };
        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            for effect in self.decode(entry)? {
                let preserved = match effect {
                    Effect::Write { ino, offset, data } => kept.preserve(ino, blocks(offset, data.len() as u64)),
                    Effect::Zero { ino, offset, len } => {
                        kept.preserve(ino, offset / BLOCK..offset.saturating_add(len).div_ceil(BLOCK))
                    }
                    Effect::Truncate { ino, size } => kept.preserve(ino, size / BLOCK..u64::MAX),
                    Effect::Purge { ino } => kept.prepare_removal(ino),
                    Effect::Put { .. } | Effect::Delete { .. } | Effect::Check { .. } => Ok(()),
                };
                match preserved {
                    Err(StoreError::NoRoom) => return Ok(false),
                    preserved => preserved?,
                }
            }
        }
        Ok(true)
    }

    /// Gives the kept state up if that leaves more than its reserve free. Redo can then finish, because it applies at
    /// most one log.
    pub fn give_up_kept_state_if_that_suffices(&self) -> Result<(), StoreError> {
        let Some((kept, _)) = &self.store.kept else {
            return Ok(());
        };
        let Some(record) = kept.record() else { return Ok(()) };
        if kept.size()?.freed_from(self.store.space()?).above(record.reserve) == 0 {
            return Ok(());
        }
        kept.give_up("the resync can finish only in its space")
    }
}
