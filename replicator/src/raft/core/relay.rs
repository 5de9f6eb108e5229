//! Lets the winner of an election pass the leadership on before it serves (docs/internals/adr/0042-priorities.md). This
//! is called a *relay*. "Role" means the active role here, not the Raft role.
//!
//! A lease under which no node was active has no VIP behind it. The successor therefore waits only for what remains of
//! the winner's own wait for the previous VIP, and not for another lease as after other transfers.

use super::Core;
use crate::raft::memory_log::OldEntries;
use holdfast_proto::stream::Relay;

impl<O: OldEntries> Core<O> {
    /// Records that this node has an active role, in any state, during the current term.
    pub(crate) fn note_role(&mut self) {
        self.role_term = self.term();
    }

    /// Returns true if this node leads by an election, not by a transfer, and has had no role in this term.
    pub(crate) fn may_relay(&self) -> bool {
        self.is_leader() && self.role_term != self.term() && self.asked_to_lead_term != self.term()
    }

    /// Returns true if this node leads because the previous leader asked it to, and has had no role since.
    pub(crate) fn was_chosen(&self) -> bool {
        self.asked_to_lead_term == self.term() && self.role_term != self.term()
    }

    /// Returns what a successor must know, if this node may relay. `after_lease_ms` is as in `address_wait_ms`.
    pub(crate) fn relay(&self, now_ms: u64, after_lease_ms: u64) -> Option<Relay> {
        let until_ms = self.elected_ms.saturating_add(self.address_wait_ms(after_lease_ms));
        self.may_relay().then(|| Relay {
            vip_wait_ms: until_ms.saturating_sub(now_ms),
            after_exit: self.succeeds_exited_leader(),
        })
    }

    /// Returns true for the leader that this node's election has replaced, while this node may relay.
    pub(crate) fn has_replaced(&self, id: u64) -> bool {
        self.may_relay() && self.followed.is_some_and(|followed| followed.id == id)
    }

    /// Returns true if the peer has reported that it follows this node. A node that has just died still seems present.
    pub(crate) fn is_followed_by(&self, id: u64) -> bool {
        self.peer(id)
            .and_then(|peer| peer.state)
            .is_some_and(|state| state.leader == self.config.id)
    }
}
