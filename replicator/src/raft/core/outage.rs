//! Lets the same leader continue after an outage in which no node could be elected, so that its PBX keeps running.
//!
//! After an isolation, a standby gives its last leader a *head start*: for a short time it elects no other node. See
//! docs/internals/adr/0034-short-outages.md, and the header of `raft::core` for "promise" and "hold".

use super::{Core, STATE_EVERY_MS};
use crate::raft::memory_log::OldEntries;
use raft::eraftpb::Message;

/// A node that has heard neither peer for this long was isolated. If only the leader fails, the other standby's state
/// messages keep arriving, so an ordinary failover is not delayed.
const ISOLATED_MS: u64 = STATE_EVERY_MS + 300;
/// How long the leader has to make contact after the end of an isolation. After a longer outage, the ports of a switch
/// come up further apart. Half of the time that the leader's hold has lasted is therefore added, up to
/// `HEAD_START_MAX_MS`.
const HEAD_START_MS: u64 = 500;
const HEAD_START_MAX_MS: u64 = 5000;

/// The leader from which this node last accepted a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Followed {
    pub(super) id: u64,
    term: u64,
    /// The tick at which the promises to earlier leaders end. An earlier leader's agent may still rely on them.
    earlier_silence_tick: u64,
    /// The end of the head start, once it has begun. The leader gets only one until it is heard again, so that a bad
    /// network cannot prevent an election.
    head_start_until_ms: Option<u64>,
}

impl<O: OldEntries> Core<O> {
    /// Records that a leader's message was accepted. Call it before the promise to that leader is renewed.
    pub(super) fn follow(&mut self, id: u64) {
        let known = self.followed_in_this_term();
        self.followed = Some(Followed {
            id,
            term: self.term(),
            earlier_silence_tick: known.map_or(self.silent_until_tick, |known| known.earlier_silence_tick),
            head_start_until_ms: None,
        });
    }

    /// Records that a message has arrived from any peer. If that ends an isolation, the last leader's head start
    /// begins.
    pub(super) fn note_contact(&mut self) {
        let was_isolated = self.now_ms >= self.contact_ms + ISOLATED_MS;
        self.contact_ms = self.now_ms;
        // The leader's lease, grace period and hold follow each other. After them it has no PBX to resume.
        let held_from_ms = self.leader_heard_ms + self.config.lease_ms + self.grace_ms;
        let may_resume = self.now_ms < held_from_ms + self.hold_ms;
        let head_start_ms = (HEAD_START_MS + self.now_ms.saturating_sub(held_from_ms) / 2).min(HEAD_START_MAX_MS);
        if was_isolated
            && may_resume
            && let Some(followed) = &mut self.followed
        {
            followed.head_start_until_ms.get_or_insert(self.now_ms + head_start_ms);
        }
    }

    fn followed_in_this_term(&self) -> Option<Followed> {
        self.followed.filter(|followed| followed.term == self.term())
    }

    /// Returns true while this node elects nobody but its last leader. Links return one by one, and the two standbys
    /// would otherwise replace a healthy node just because they found each other first.
    pub(super) fn gives_head_start(&self) -> bool {
        let until_ms = self
            .followed_in_this_term()
            .and_then(|followed| followed.head_start_until_ms);
        until_ms.is_some_and(|until_ms| self.now_ms < until_ms) && !self.has_leader_exited()
    }

    /// Returns true if the leader of this term asks for a vote in a later term, and this node has no promise to an
    /// earlier leader left.
    ///
    /// That leader has stepped down, so the promise that protected its lease need not hold against the leader itself. A
    /// delayed request from before its election does not qualify, because it names no later term.
    pub(super) fn is_promised_only_to(&self, request: &Message) -> bool {
        let is_its_request = |followed: Followed| followed.id == request.from && request.term > followed.term;
        let has_no_other_promise = |followed: &Followed| self.ticks >= followed.earlier_silence_tick;
        let followed = self.followed_in_this_term().filter(has_no_other_promise);
        followed.is_some_and(is_its_request)
    }

    /// Returns true if this node's role is suspended, and it knows of no election since it stepped down.
    pub(super) fn wants_to_resume(&self) -> bool {
        self.suspended && self.led_term == self.term()
    }

    /// Uses a new connection at once, instead of waiting for the next heartbeat or campaign.
    pub(super) fn on_new_connection(&mut self) {
        self.end_section();
        self.node.ping();
        self.campaign_early();
    }
}
