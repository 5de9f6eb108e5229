//! Sequences a write on the FUSE thread that received it, between two rounds of the node
//! (docs/internals/adr/0040-sequence-on-the-fuse-thread.md).
//!
//! The write takes the same step as any other request. The order, the lease check, the rules for full disks and the
//! limit on changes that no standby has therefore apply unchanged. Only the round after the write is left out, if that
//! round would do nothing.

use crate::node::{Action, Actions, Command, Event, Node};
use crate::write::epoch::RoleEpoch;
use crate::write::request::{Done, Request};
use crate::write::sequencer::Now;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

/// What the caller must do after it has released the node.
#[must_use]
pub struct DirectWrite {
    /// The actions for the driver. Unless `needs_round` is set, they are only observations.
    pub actions: Actions,
    /// False if the driver's timer is already set for the round that sends this write.
    pub needs_round: bool,
    /// Call this with `Ok` to acknowledge the write. The woken program often takes the caller's processor, so replying
    /// earlier would keep the node locked. It is `None` if the write was refused or must wait.
    pub reply: Option<Done<()>>,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Submits a request as `Command::Submit` does, and reports whether a round must follow.
    pub fn write_directly(&mut self, now: Now, request: Request, epoch: RoleEpoch) -> DirectWrite {
        // A change *lingers* while it is delayed in order to be sent with later ones. If one already does, the round
        // after it has set the driver's timer.
        let was_lingering = self.may_linger(now.boot_ms);
        self.sequencer.defers_reply = true;
        let actions = self.step(now, Event::Command(Command::Submit(request, epoch)));
        self.sequencer.defers_reply = false;
        let reply = self.sequencer.deferred_reply.take();

        // No round is needed if the write is acknowledged, and either made no entry or lingers under the same timer.
        let has_work = actions.iter().any(|action| !matches!(action, Action::Observe(_)));
        let has_no_entry = self.sequencer.linger.left_ms(now.boot_ms).is_none();
        let can_wait = reply.is_some() && (has_no_entry || (was_lingering && self.may_linger(now.boot_ms)));
        DirectWrite {
            actions,
            needs_round: has_work || !can_wait,
            reply,
        }
    }
}
