//! Batches the leader's entries on their way to the standbys. A transmission costs a wake-up and several system calls
//! on both ends, whether it has one entry or a hundred.
//!
//! A caller waits for only one standby, so the leader *prefers* one:
//!
//! - The preferred standby gets new entries as soon as it has confirmed the previous ones, and sync requests at once.
//! - The other standby gets a transmission at most every [`INTERVAL_MS`], unless the preferred one leaves something
//!   unconfirmed for [`STALL_MS`].
//! - If the other standby is ahead despite this delay, it becomes the preferred one.
//!
//! Changes that are far apart therefore go to both standbys without delay. To Raft, all of this is network latency. See
//! docs/internals/adr/0029-one-standby-first.md.

use crate::id::NodeId;
use crate::raft::core::merge_appends;
use crate::raft::fingerprints;
use crate::raft::wire::PeerMessage;
use holdfast_proto::stream::SyncNow;
use raft::eraftpb::MessageType;
use std::collections::{BTreeMap, VecDeque};

/// The longest delay of an entry that nobody waits for.
const INTERVAL_MS: u64 = 25;
/// The most that a stalled standby or disk can add to a caller's wait.
const STALL_MS: u64 = 4;
/// This many bytes gain nothing from further batching.
const BATCH_BYTES: usize = 128 << 10;
/// A standby stays the preferred one for at least this long, because just after a switch the previous one is still
/// ahead.
const KEEP_PREFERRED_MS: u64 = 100;

/// How far a standby has confirmed the leader's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Confirmed {
    pub received: u64,
    pub durable: u64,
}

/// The log indexes that a lane holds back while the other nodes are expected to receive or commit them, each with the
/// time at which it began to wait. The oldest comes first.
#[derive(Default)]
struct Waits {
    pending: VecDeque<IndexWait>,
}

struct IndexWait {
    since_ms: u64,
    index: u64,
}

impl Waits {
    /// Begins a wait for the index `wanted`, if it is new, and ends the waits for the indexes up to `reached`.
    fn update(&mut self, now_ms: u64, wanted: u64, reached: u64) {
        if self.pending.back().is_none_or(|newest| newest.index < wanted) {
            self.pending.push_back(IndexWait {
                since_ms: now_ms,
                index: wanted,
            });
        }
        while self.pending.front().is_some_and(|oldest| oldest.index <= reached) {
            self.pending.pop_front();
        }
    }

    /// Returns the time at which the oldest wait has lasted for `STALL_MS`, or `u64::MAX` if nothing waits.
    fn overdue_ms(&self) -> u64 {
        self.pending
            .front()
            .map_or(u64::MAX, |oldest| oldest.since_ms + STALL_MS)
    }
}

/// The messages that are held back for one standby.
#[derive(Default)]
struct Lane {
    /// The waits for the preferred standby to receive the entries that this lane holds back.
    receipt_waits: Waits,
    /// The waits for the commit of the entries for which this lane holds back a sync request.
    commit_waits: Waits,
    /// The last index that the held sync request covers, or 0.
    sync_index: u64,
    appends: Vec<PeerMessage>,
    /// The total size of `appends`.
    bytes: usize,
    sync: Option<SyncNow>,
    /// The highest index that was ever pushed to this lane.
    last_pushed: u64,
    /// The last index that was sent. The preferred standby gets more entries once it has received this one. It is 0
    /// after a sync request.
    last_awaited: u64,
    /// When entries were last sent.
    sent_ms: u64,
}

impl Lane {
    fn is_empty(&self) -> bool {
        self.appends.is_empty() && self.sync.is_none()
    }

    /// Returns when the lane is sent at the latest.
    fn due_ms(&self, is_preferred: bool) -> u64 {
        let interval_ms = if is_preferred { STALL_MS } else { INTERVAL_MS };
        (self.sent_ms + interval_ms)
            .min(self.receipt_waits.overdue_ms())
            .min(self.commit_waits.overdue_ms())
    }

    fn is_due(&self, now_ms: u64, is_preferred: bool, confirmed: Confirmed) -> bool {
        let is_wanted = is_preferred && (self.sync.is_some() || confirmed.received >= self.last_awaited);
        // A lane without appends holds only a sync request for entries that were already sent, which is not delayed.
        is_wanted || self.appends.is_empty() || self.bytes >= BATCH_BYTES || now_ms >= self.due_ms(is_preferred)
    }
}

/// The messages that the leader holds back, in one lane for each standby.
#[derive(Default)]
pub struct Fanout {
    lanes: BTreeMap<NodeId, Lane>,
    /// The preferred standby, and the time at which it was chosen.
    preferred: Option<(NodeId, u64)>,
    /// The leader's commit index.
    pub(crate) committed: u64,
}

impl Fanout {
    /// Holds back an append or a sync request until `release` sends it. Any other message is returned, because it may
    /// overtake them.
    pub fn push(&mut self, to: NodeId, message: PeerMessage) -> Option<PeerMessage> {
        let size = message.size();
        match message {
            PeerMessage::SyncNow(sync) => {
                let lane = self.lanes.entry(to).or_default();
                lane.sync = Some(sync);
                lane.sync_index = lane.last_pushed;
            }
            PeerMessage::Raft(mut raft) if raft.message.msg_type == MessageType::MsgAppend => {
                let lane = self.lanes.entry(to).or_default();
                lane.bytes += size;
                // The held sync request will be sent after these entries. A caller may wait for their receipt, so the
                // standby must not answer only after its sync.
                if let Some(sync) = &mut lane.sync {
                    sync.synced_only = false;
                }
                // Merge this append into the previous one if possible. A retransmission must stay separate, because the
                // standby drops a message that starts before its commit index.
                let is_new = raft.message.index >= lane.last_pushed;
                lane.last_pushed = lane
                    .last_pushed
                    .max(raft.message.index + raft.message.entries.len() as u64);
                if let Some(PeerMessage::Raft(previous)) = lane.appends.last_mut()
                    && is_new
                    && previous.message.index >= lane.last_awaited
                    && fingerprints::covers(&raft.message, &previous.message)
                    && merge_appends::extend(&mut previous.message, &mut raft.message)
                {
                    previous.last_index = raft.last_index;
                    previous.message.context = raft.message.context;
                } else {
                    lane.appends.push(PeerMessage::Raft(raft));
                }
            }
            other => return Some(other),
        }
        None
    }

    /// Sends what is due, or everything if `at_once` is set.
    pub fn release(
        &mut self,
        now_ms: u64,
        at_once: bool,
        confirmed: impl Fn(NodeId) -> Confirmed,
        mut send: impl FnMut(NodeId, PeerMessage),
    ) {
        if self.lanes.values().all(Lane::is_empty) {
            return;
        }
        // Update the waits before deciding what is due. They make a lane due if the preferred standby or a disk stalls.
        let preferred = self.choose_preferred(now_ms, &confirmed);
        let received = confirmed(preferred).received;
        for lane in self.lanes.values_mut().filter(|lane| !lane.is_empty()) {
            lane.receipt_waits.update(now_ms, lane.last_pushed, received);
            lane.commit_waits.update(now_ms, lane.sync_index, self.committed);
        }
        // The preferred standby comes first, so that it does not wait while the other one's copy is encrypted.
        for is_preferred in [true, false] {
            for (id, lane) in self
                .lanes
                .iter_mut()
                .filter(|(id, _)| (**id == preferred) == is_preferred)
            {
                if lane.is_empty() || !(at_once || lane.is_due(now_ms, is_preferred, confirmed(*id))) {
                    continue;
                }
                if !lane.appends.is_empty() {
                    lane.sent_ms = now_ms;
                    lane.last_awaited = lane.last_pushed;
                    lane.bytes = 0;
                }
                lane.receipt_waits.pending.clear();
                lane.commit_waits.pending.clear();
                lane.sync_index = 0;
                // The entries go before the sync request, because it covers only what the standby has received by then.
                for append in lane.appends.drain(..) {
                    send(*id, append);
                }
                if let Some(sync) = lane.sync.take() {
                    // The standby may answer only after its sync, and later entries must not wait for its disk.
                    lane.last_awaited = 0;
                    send(*id, PeerMessage::SyncNow(sync));
                }
            }
        }
    }

    /// Returns the preferred standby, after switching to the other one if that is ahead. There must be a lane.
    fn choose_preferred(&mut self, now_ms: u64, confirmed: impl Fn(NodeId) -> Confirmed) -> NodeId {
        let mut standbys = self.lanes.keys().copied();
        let (preferred, since_ms) = *self
            .preferred
            .get_or_insert_with(|| (standbys.next().expect("a lane has messages"), 0));
        let of_preferred = confirmed(preferred);
        let is_ahead =
            |other: Confirmed| other.received > of_preferred.received || other.durable > of_preferred.durable;
        match standbys.find(|id| is_ahead(confirmed(*id))) {
            Some(other) if now_ms >= since_ms + KEEP_PREFERRED_MS => {
                self.preferred = Some((other, now_ms));
                other
            }
            _ => preferred,
        }
    }

    /// Forgets the indexes of a leadership that has ended. The caller must have released all messages first.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the remaining delay, or `None` if nothing is held.
    pub fn left_ms(&self, now_ms: u64) -> Option<u64> {
        let waiting = self.lanes.iter().filter(|(_, lane)| !lane.is_empty());
        let is_preferred = |id| self.preferred.is_some_and(|(preferred, _)| preferred == id);
        waiting
            .map(|(id, lane)| lane.due_ms(is_preferred(*id)).saturating_sub(now_ms))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::wire::RaftMessage;
    use raft::eraftpb::{Entry, Message};

    #[derive(Default)]
    struct Leader {
        fanout: Fanout,
        last: u64,
        received: [u64; 4],
        context: bytes::Bytes,
    }

    impl Leader {
        fn write(&mut self, len: usize) {
            self.last += 1;
            for to in [2, 3] {
                let (mut message, mut entry) = (Message::default(), Entry::default());
                (entry.term, entry.index, entry.data) = (1, self.last, vec![1; len].into());
                (message.msg_type, message.to, message.term) = (MessageType::MsgAppend, to, 1);
                (message.log_term, message.index, message.commit) = (1, self.last - 1, self.last - 1);
                message.entries = vec![entry].into();
                message.context = self.context.clone();
                let raft = RaftMessage {
                    message,
                    last_index: self.last,
                    ..RaftMessage::default()
                };
                assert_eq!(self.fanout.push(NodeId(to), PeerMessage::Raft(raft)), None);
            }
        }

        fn sync(&mut self) {
            for to in [2, 3] {
                self.fanout.push(NodeId(to), PeerMessage::SyncNow(SyncNow::default()));
            }
        }

        /// Returns the recipient and the entries of each message. A sync request has none.
        fn sent(&mut self, now_ms: u64) -> Vec<(u64, Vec<u64>)> {
            let (mut sent, received) = (Vec::new(), self.received);
            let confirmed = |id: NodeId| Confirmed {
                received: received[id.0 as usize],
                durable: 0,
            };
            self.fanout
                .release(now_ms, false, confirmed, |to, message| match message {
                    PeerMessage::Raft(raft) => {
                        sent.push((to.0, raft.message.entries.iter().map(|e| e.index).collect()));
                    }
                    _ => sent.push((to.0, Vec::new())),
                });
            sent
        }
    }

    #[test]
    fn sparse_changes_and_large_ones_go_to_both_standbys_at_once() {
        let mut leader = Leader::default();
        leader.write(10);
        assert_eq!(leader.sent(1000), [(2, vec![1]), (3, vec![1])]);
        leader.sync();
        assert_eq!(leader.sent(1000), [(2, vec![]), (3, vec![])]);
        leader.write(BATCH_BYTES);
        assert_eq!(leader.sent(1000), [(2, vec![2]), (3, vec![2])]);
        assert_eq!(leader.fanout.left_ms(1000), None);
    }

    #[test]
    fn dense_changes_follow_the_answers_of_one_standby_and_reach_the_other_in_batches() {
        let mut leader = Leader::default();
        leader.write(10);
        leader.sent(1000);
        leader.write(10);
        leader.write(10);
        assert_eq!(leader.sent(1001), []);
        leader.received = [1; 4];
        assert_eq!(leader.sent(1001), [(2, vec![2, 3])]);
        leader.write(10);
        leader.sync();
        assert_eq!(
            leader.sent(1002),
            [(2, vec![4]), (2, vec![])],
            "a sync waits for no answer"
        );
        (leader.received[2], leader.fanout.committed) = (4, 4);
        assert_eq!(leader.sent(1010), []);
        assert_eq!(leader.fanout.left_ms(1010), Some(INTERVAL_MS - 10));
        assert_eq!(leader.sent(1000 + INTERVAL_MS), [(3, vec![2, 3, 4]), (3, vec![])]);
    }

    #[test]
    fn a_stalled_standby_or_disk_delays_a_caller_only_briefly() {
        for is_disk in [false, true] {
            let mut leader = Leader::default();
            leader.write(10);
            leader.sent(1000);
            leader.received = [1; 4];
            leader.write(10);
            if is_disk {
                leader.sync();
                leader.received[2] = 2;
            }
            leader.sent(1001);
            assert_eq!(leader.fanout.left_ms(1001), Some(STALL_MS));
            assert_eq!(leader.sent(1000 + STALL_MS), []);
            assert_eq!(leader.sent(1001 + STALL_MS)[0], (3, vec![2]));
        }
    }

    #[test]
    fn an_append_of_another_section_is_not_merged_into_an_older_one() {
        let mut leader = Leader::default();
        leader.write(10);
        leader.context = vec![1; 41].into();
        leader.write(10);
        leader.write(10);
        assert_eq!(leader.sent(1000)[..2], [(2, vec![1]), (2, vec![2, 3])]);
    }

    #[test]
    fn the_other_standby_is_preferred_once_it_is_ahead() {
        let mut leader = Leader::default();
        leader.write(10);
        leader.sent(1000);
        leader.received[3] = 1;
        leader.write(10);
        assert_eq!(leader.sent(1001), [(3, vec![2])]);
        assert_eq!(
            leader.sent(1000 + INTERVAL_MS),
            [(2, vec![2])],
            "a silent standby still gets everything"
        );
    }
}
