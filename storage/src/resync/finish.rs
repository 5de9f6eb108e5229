//! Finishes a resync. The store gets an empty log, which continues after the checkpoint that the source had when the
//! resync began.

use super::mark::{self, Voted};
use super::target::Target;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::log::{HardState, Log};
use crate::meta::{Change, Meta, key};
use crate::store::ancestry::{Ancestry, Span};
use crate::store::entry_hashes::EntryHashes;
use crate::store::identity::Identity;
use crate::store::{checkpoint, clean_stop};
use crate::types::{LogIndex, Term};
use bytes::Bytes;

/// The position in the log from which the resynced replica continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joint {
    /// The source's published checkpoint when the resync began. `checkpoint_term` is the term of that entry.
    pub checkpoint: LogIndex,
    pub checkpoint_term: Term,
    /// The entry that the source sequenced after everything had been read, so no later entry can have affected the
    /// transferred data. If the source was not the leader, this is the last entry that it had at that time.
    pub joined: LogIndex,
    /// The source's term, with its Raft id in `leader`. No other node can have been elected in that term. If the source
    /// was not the leader, `term` is the term of the checkpoint's entry and `leader` is 0.
    pub term: Term,
    pub leader: u64,
    /// The source's newest span of entries after everything had been read, if it has one.
    pub source_tip: Option<Span>,
    /// The span before `source_tip`. It holds the latest changes if `source_tip` only has the entry that ends the
    /// resync.
    pub before_tip: Option<Span>,
}

impl Joint {
    /// Returns Raft's hard state for the new log. This node keeps its own term and vote if its term is higher than the
    /// source's, or if it has already voted in the source's term.
    fn hard_state(&self, voted: &Voted) -> HardState {
        let own_counts = voted.term > self.term || (voted.term == self.term && voted.vote != 0);
        let (term, vote) = if own_counts {
            (voted.term, voted.vote)
        } else {
            (self.term, self.leader)
        };
        HardState {
            term,
            vote,
            commit: self.checkpoint,
        }
    }
}

impl<D: Disk, M: Meta> Target<D, M> {
    /// Completes the resync after the last piece. The store gets the new id `store`, because its old log is discarded.
    pub fn finish(self, identity: &Identity, store: [u8; 16], joint: Joint) -> Result<Identity, StoreError> {
        for ino in &self.emptied {
            if self.meta.get(&key::inode(*ino))?.is_none() {
                self.data.remove(*ino)?;
            }
        }
        EntryHashes::delete_stored(&self.meta)?;
        let applied = Bytes::copy_from_slice(&joint.checkpoint.0.to_le_bytes());
        let mut changes = vec![
            Change::Put(Bytes::from_static(key::APPLIED), applied),
            self.source_ancestry.clone().until(joint.checkpoint).change(),
            Ancestry::maintained_at(joint.checkpoint),
            Ancestry::source_tip(
                [joint.before_tip, joint.source_tip.or(self.source_ancestry.tip())],
                joint.joined,
            ),
        ];
        changes.extend(self.source_hashes.into_iter().map(|(key, page)| Change::Put(key, page)));
        self.meta.write(changes)?;
        // Sync the whole file system, not only the files that this process has changed. An earlier process may have
        // been killed before it synced its writes, and this resync has treated that data as present.
        self.disk
            .sync_all()
            .map_err(StoreError::disk("syncing", "the store's file system"))?;
        self.meta.flush()?;
        let state = joint.hard_state(&self.voted);
        Log::begin_after(
            self.disk.clone(),
            store,
            (joint.checkpoint, joint.checkpoint_term),
            state,
        )?;
        checkpoint::publish(&self.disk, joint.checkpoint)?;
        clean_stop::unmark_clean(&self.disk)?;
        let identity = Identity {
            store,
            // The index must grow, because peers accept the store with the higher `joined` index as a node's current
            // one.
            joined: joint.joined.max(identity.joined.next()),
            ..identity.clone()
        };
        identity.write(&self.disk)?;
        // After a crash here, the store is complete, but its `copying` file still marks the resync as unfinished. The
        // resync then runs again and has nothing to send.
        mark::remove(&self.disk)?;
        Ok(identity)
    }
}
