//! Corrects the leader's replication progress for a peer when raft-rs's record of it is out of date.

use super::Core;
use crate::raft::memory_log::OldEntries;

impl<O: OldEntries> Core<O> {
    /// Lowers the progress of a peer that has restarted. raft-rs would continue from what it knew, but the end of the
    /// peer's log may have been torn although it was acknowledged.
    pub(super) fn go_on_from(&mut self, peer: u64, last: u64) {
        if !self.is_leader() {
            return;
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.matched > last
        {
            let lacks = progress.matched - last;
            progress.matched = last;
            progress.become_probe();
            // After a resync the peer's log starts again, and may be shorter than that of its previous store.
            if let Some(known) = self.peers.get_mut(&peer).filter(|known| last > known.joined) {
                known.forgot = Some((lacks, self.now_ms));
            }
        }
    }

    /// Skips entries that this leader no longer has or cannot read, if the peer already has them. That happens after a
    /// resync, or when the peer's acknowledgements were lost.
    pub(super) fn go_on_within_log(&mut self, peer: u64, last: u64) {
        if !self.is_leader() {
            return;
        }
        let (mut first, own_last) = (self.first(), self.last());
        let its_term = self.peers.get(&peer).and_then(|peer| Some(peer.state?.last_term));
        if its_term.is_some() && self.node.raft.raft_log.term(last).ok() == its_term {
            first = first.max(self.unreadable_at + 1);
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.next_idx < first
            && last.saturating_add(1) >= first
        {
            progress.become_probe();
            progress.next_idx = last.min(own_last) + 1;
        }
    }
}
