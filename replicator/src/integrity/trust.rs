//! Records which replicas do not count as independent evidence when replicas differ: one that is known to be divergent,
//! and one that was resynced and so only repeats its source.
//!
//! Every node keeps this record in its store and merges it with what its peers report, so it survives restarts and
//! failovers. Each finding carries the log index at which it was made, and the later one wins.

use crate::NodeId;
use crate::node::Shared;
use crate::node::view::View;
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::state_file::{self, Contents};
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;

const FILE: &str = "trust";

/// The replicas whose data alone does not show what is correct.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Distrust {
    /// This replica is known to differ from both others.
    pub divergent: Option<NodeId>,
    /// This replica was resynced and has not yet been found equal to both others. It agrees with its source even if
    /// the source is wrong.
    pub resynced: Option<NodeId>,
}

/// Names the replica that was found to be divergent or resynced at a log index, or records that there was none. Of two
/// findings the greater one wins: the later one, or at the same index the one that names a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub as_of: LogIndex,
    pub node: Option<NodeId>,
}

impl Finding {
    /// Takes the result of a comparison, unless a later finding is known.
    fn update(&mut self, node: Option<NodeId>, as_of: LogIndex) {
        if self.node != node && as_of > self.as_of {
            *self = Self { as_of, node };
        }
    }

    fn decode(line: &str, name: &str) -> Option<Self> {
        let (node, as_of) = line.strip_prefix(name)?.trim_start().split_once(' ')?;
        Some(Self {
            as_of: LogIndex(as_of.parse().ok()?),
            node: Some(NodeId(node.parse().ok()?)).filter(|node| node.0 != 0),
        })
    }
}

/// What this node knows about the trustworthiness of all three replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    pub divergent: Finding,
    /// The replica that was resynced last. An earlier one needs no record: a replica and its source cannot outvote the
    /// third as long as either of them is untrusted.
    pub resynced: Finding,
    /// The last index at which the digests of all members agreed. It is not stored.
    pub agreed: LogIndex,
}

impl Trust {
    pub fn distrust(&self) -> Distrust {
        Distrust {
            divergent: self.divergent.node,
            resynced: self.resynced.node,
        }
    }

    /// Records a resync of `node` that ends at the index `joined`. Every resync counts, because the source may differ
    /// from the third replica without anybody knowing it yet.
    pub fn note_resync(&mut self, node: NodeId, joined: LogIndex) {
        // The new finding must win over the previous one, even if the resync ends at an earlier index.
        self.resynced = Finding {
            as_of: joined.max(LogIndex(self.resynced.as_of.0.saturating_add(1))),
            node: Some(node),
        };
    }

    /// Records that a comparison at this index has identified the divergent replica, or has shown that there is none.
    pub fn note_divergent(&mut self, node: Option<NodeId>, at: LogIndex) {
        self.divergent.update(node, at);
    }

    /// Records that the digests of all members agreed at this index, which clears both findings.
    pub fn note_agreement(&mut self, at: LogIndex) {
        self.divergent.update(None, at);
        self.resynced.update(None, at);
        self.agreed = self.agreed.max(at);
    }

    /// Merges what a peer with the same file system reports.
    pub fn merge(&mut self, peer: &Self) {
        self.divergent = self.divergent.max(peer.divergent);
        self.resynced = self.resynced.max(peer.resynced);
        self.agreed = self.agreed.max(peer.agreed);
    }

    /// Reads what the store of node `own` has recorded. A record of another `history` is void, because a forced
    /// recovery declares one replica correct.
    pub fn load<D: Disk>(disk: &D, history: u64, own: NodeId) -> Result<Self, StoreError> {
        let decoded = match state_file::read(disk, FILE)? {
            Contents::Absent => return Ok(Self::default()),
            Contents::Corrupt => None,
            Contents::Text(text) => Self::decode(&text),
        };
        let mut trust = Self::default();
        match decoded {
            Some((stored_history, stored)) if stored_history == history => trust = stored,
            Some(_) => {}
            None => {
                tracing::error!(
                    file = FILE,
                    "a file in the store directory is corrupt; this replica is untrusted until a peer reports what the file held or all replicas agree"
                );
                trust.resynced.node = Some(own);
            }
        }
        Ok(trust)
    }

    /// Writes the findings to the store. They are durable on return.
    pub fn save<D: Disk>(&self, disk: &D, history: u64) -> Result<(), StoreError> {
        let line = |found: Finding| format!("{} {}", found.node.map_or(0, |node| node.0), found.as_of);
        let divergent = line(self.divergent);
        let resynced = line(self.resynced);
        let text = format!("history {history}\ndivergent {divergent}\nresynced {resynced}\n");
        state_file::write(disk, FILE, &text)
    }

    /// Brings a running replica's store up to date. It saves the findings unless they equal `saved`, the ones that were
    /// saved last. It also forgets the unverified blocks once the replicas have been found equal.
    pub fn persist<D: Disk, M: Meta>(
        &self,
        saved: &mut Self,
        shared: &Shared<D, M>,
        view: &View,
    ) -> Result<(), StoreError> {
        // Nothing more is written to a disk that has failed.
        if view.out {
            return Ok(());
        }
        let disk = shared.store.data.disk();
        let unverified = &shared.store.unverified;
        if (self.divergent, self.resynced) != (saved.divergent, saved.resynced) {
            self.save(disk, shared.lineage.history())?;
            *saved = *self;
        }
        // An agreement after the end of the log at this node's start verifies the blocks that redo could not verify.
        if self.agreed > shared.last_before && shared.is_redone() && !unverified.is_empty() {
            unverified.clear(disk)?;
        }
        Ok(())
    }

    fn decode(text: &str) -> Option<(u64, Self)> {
        let mut lines = text.lines();
        let history = lines.next()?.strip_prefix("history ")?.parse().ok()?;
        let trust = Self {
            divergent: Finding::decode(lines.next()?, "divergent")?,
            resynced: Finding::decode(lines.next()?, "resynced")?,
            agreed: LogIndex::ZERO,
        };
        Some((history, trust))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::disk::sim::SimDisk;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    fn after_resync() -> Trust {
        let mut trust = Trust::default();
        trust.note_divergent(Some(N2), LogIndex(40));
        trust.note_resync(N3, LogIndex(50));
        trust
    }

    #[test]
    fn findings_survive_a_power_failure_but_not_a_forced_recovery() {
        let disk = SimDisk::new();
        assert_eq!(Trust::load(&disk, 7, N1).unwrap(), Trust::default());
        after_resync().save(&disk, 7).unwrap();
        disk.crash(1);
        assert_eq!(Trust::load(&disk, 7, N1).unwrap(), after_resync());
        assert_eq!(Trust::load(&disk, 8, N1).unwrap(), Trust::default());
    }

    #[test]
    fn a_corrupt_file_makes_its_own_replica_untrusted_until_a_peer_knows_better() {
        let disk = SimDisk::new();
        after_resync().save(&disk, 7).unwrap();
        disk.corrupt(FILE, 12).unwrap();
        let mut trust = Trust::load(&disk, 7, N1).unwrap();
        trust.merge(&Trust::default());
        assert_eq!(trust.distrust().resynced, Some(N1));
        trust.merge(&after_resync());
        assert_eq!(trust, after_resync());
    }

    #[test]
    fn only_a_later_agreement_clears_a_resync() {
        let mut trust = after_resync();
        trust.merge(&Trust::default());
        trust.note_agreement(LogIndex(49));
        assert_eq!(trust.distrust().resynced, Some(N3));
        trust.note_agreement(LogIndex(60));
        trust.merge(&after_resync());
        assert_eq!(trust.distrust(), Distrust::default());
        trust.note_resync(N1, LogIndex(58));
        assert_eq!(trust.distrust().resynced, Some(N1), "a source without a lease may lag");
    }
}
