//! The phases of a round, which hand entries to the workers, messages to the peers and answers to the callers.
//!
//! Events mostly just change the node's state. The driver runs a *round* after each group of events, so that one write,
//! one sync and one message per peer serve all of them. `Phase` describes the three phases.
//!
//! A *withdrawn* node has left the cluster until its next start (see `Node::withdraw`). The *gate* tells the FUSE
//! threads whether they may answer requests (see `write::gate`).

use super::role::Role;
use super::worker::{ApplyWork, LogWork, queued_bytes};
use super::{Action, Node, Observation, Phase};
use crate::id::NodeId;
use crate::raft::wire::PeerMessage;
use crate::write::fanout::Confirmed;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use std::sync::atomic::{Ordering, fence};

/// With fewer free inodes than this, entries are applied at once, so that the count of free inodes stays accurate.
const FEW_FREE_INODES: u64 = 16_384;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Returns in how many milliseconds the node needs a round, even if no event comes.
    pub fn round_due_in_ms(&self, now_ms: u64) -> Option<u64> {
        if self.withdrawn {
            return None;
        }
        // Each of these delays some work in order to batch it.
        let due = [
            self.has_more_output.then_some(0),
            self.fanout.left_ms(now_ms),
            self.group_commit.left_ms(now_ms),
            self.apply_buffer.left_ms(now_ms),
            self.sequencer.linger.left_ms(now_ms),
        ];
        due.into_iter().flatten().min()
    }

    /// Returns true if this phase may answer requests under the lease. The driver must read the clock just before it.
    pub(crate) fn may_answer_in(&self, phase: Phase) -> bool {
        phase != Phase::Output && self.role != Role::None
    }

    /// Runs one phase of a round, and asks the driver for the next one.
    pub(super) fn run_phase(&mut self, phase: Phase) {
        if self.withdrawn {
            return;
        }
        let next = match phase {
            Phase::Output => {
                // Pass on the workers' progress first, because the core and the role depend on it.
                self.update_log_room();
                self.note_applied();
                self.take_output();
                // `take_output` withdraws the node if the log cannot be read.
                if self.withdrawn {
                    return;
                }
                // The role is updated before the next two phases, because it sets the gate that `may_answer` reads.
                self.step_role();
                self.step_switchover();
                Some(Phase::Admit)
            }
            Phase::Admit => {
                if self.may_answer() {
                    self.admit_waiting();
                }
                // The entries that were just sequenced go to the log and to the peers in this same round.
                self.take_output();
                self.flush_group_commit();
                // This comes last, so that the fanout already has the sync requests that `flush_group_commit` adds.
                self.release_entries(self.switchover.is_some() || self.checks.are_running());
                Some(Phase::Reply)
            }
            Phase::Reply => {
                // The lease is checked again with a new reading of the clock. It may have expired since the last phase.
                if self.may_answer() {
                    self.acknowledge();
                }
                self.publish();
                self.dispatch_apply().then_some(Phase::Output)
            }
        };
        self.actions.extend(next.map(Action::Continue));
    }

    /// Answers the requests whose entries are received or committed. The caller has checked the lease.
    fn acknowledge(&mut self) {
        let before = self.sequencer.acknowledged;
        self.sequencer.progress(self.core.received(), self.core.committed());
        if before == 0 && self.sequencer.acknowledged > 0 {
            self.record_failover_time(|failover| &mut failover.first_write_ms);
        }
    }

    /// Tells the core how much room the log has, and asks for a checkpoint if the core has refused entries.
    fn update_log_room(&mut self) {
        let used = self.shared.log_used.load(Ordering::Relaxed);
        self.core.log_room = self.log_capacity.saturating_sub(used);
        if self.core.take_log_full() {
            self.actions.push(Action::RequestCheckpoint);
        }
    }

    /// Tells the core how far the apply worker has come.
    pub(super) fn note_applied(&mut self) {
        let applied = self.shared.store.applied();
        if applied.0 > self.core.applied {
            self.core.applied_to(applied);
        }
    }

    /// Returns true if there are new changes that may *linger*: no caller waits for them to leave this node, so they
    /// may be delayed for a moment and batched with later ones.
    pub(super) fn may_linger(&self, now_ms: u64) -> bool {
        self.sequencer.may_linger(now_ms) && !self.checks.are_running()
    }

    /// Distributes the core's output to the log, the peers, the apply worker and the reader, unless it may linger.
    pub(super) fn take_output(&mut self) {
        let now_ms = self.now.boot_ms;
        if self.may_linger(now_ms) {
            return;
        }
        self.sequencer.linger.handed_out();
        let output = self.core.output();
        self.has_more_output = output.more;
        for persist in output.persist {
            self.group_commit.push(persist, now_ms);
        }
        self.send(output.send);
        self.watch_for_root(&output.committed);
        if self.config.observe && !output.committed.is_empty() {
            let committed = Observation::Committed(output.committed.clone());
            self.actions.push(Action::Observe(committed));
        }
        self.apply_buffer.push(output.committed, now_ms);
        for wanted in output.fetch {
            let peers = self.core.who_needs(wanted.low).map(NodeId).collect();
            self.actions.push(Action::ReadEntries { wanted, peers });
        }
        if let Some(why) = output.broken {
            self.shared.health.fail();
            self.withdraw(why);
        }
    }

    /// Sends the entries that are due to the standbys, or all of them if `at_once` is set.
    pub(super) fn release_entries(&mut self, at_once: bool) {
        let core = &self.core;
        let actions = &mut self.actions;
        let confirmed = |peer: NodeId| {
            let (received, durable) = core.confirmed_by(peer.0);
            Confirmed { received, durable }
        };
        let send = |to, message| actions.push(Action::Send(to, message));
        // Only a leader batches entries. A node that has lost the leadership sends the rest, so that it can reset the
        // fanout.
        self.fanout.committed = core.committed();
        self.fanout
            .release(self.now.boot_ms, at_once || !core.is_leader(), confirmed, send);
        if !core.is_leader() {
            self.fanout.reset();
        }
    }

    /// Passes the pending writes to the log worker if they are due. If a caller waits for a commit, they are due at
    /// once, and the leader asks both peers to sync too. Otherwise the sync follows within milliseconds.
    fn flush_group_commit(&mut self) {
        // On a follower, the leader may have asked for the sync.
        let mut is_urgent = std::mem::take(&mut self.is_sync_requested);
        let is_awaited = self.sequencer.predictor.take() || self.switchover.is_some();
        if is_awaited && self.core.is_leader() && self.core.last() > self.sync_requested_up_to {
            is_urgent = true;
            self.sync_requested_up_to = self.core.last();
            let sync = self.sequencer.sync_now();
            let messages = self.config.peers().map(|peer| (peer.0, PeerMessage::SyncNow(sync)));
            self.send(messages.collect::<Vec<_>>());
        }
        if is_urgent {
            self.group_commit.hurry();
        }
        if let Some(persists) = self.group_commit.due(self.now.boot_ms) {
            self.actions.push(Action::Log(LogWork::Persist(persists)));
        }
    }

    /// Passes the committed entries that are due to the apply worker. Returns true if the round must be repeated,
    /// because entries that the node waits for were applied meanwhile.
    ///
    /// The apply worker reports a batch only while the node waits for it. A wake-up for every batch would cost more
    /// than applying it.
    fn dispatch_apply(&mut self) -> bool {
        // Requests wait for the memory that applying frees, and a new leader must apply its log before it serves.
        let is_awaited = self.sequencer.is_full() || (self.core.is_leader() && !self.core.has_applied_own_term());
        let has_few_inodes = self.probe.space.is_none_or(|space| space.free_files < FEW_FREE_INODES);
        self.hand_to_apply(is_awaited || has_few_inodes || self.room < self.shared.log_bytes);
        self.shared.apply_awaited.store(is_awaited, Ordering::Relaxed);
        // This pairs with the fence in the apply worker. Either the worker sees the flag and reports, or the line below
        // sees the worker's progress. No wake-up is lost.
        fence(Ordering::SeqCst);
        is_awaited && self.shared.store.applied().0 > self.core.applied
    }

    /// Passes the buffered entries to the apply worker if they are due, or if `at_once` is set.
    pub(super) fn hand_to_apply(&mut self, at_once: bool) {
        let Some(entries) = self.apply_buffer.due(self.now.boot_ms, at_once) else {
            return;
        };
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return;
        };
        let bytes = queued_bytes(&entries);
        let queued = &self.shared.apply_queued;
        // If the worker's queue is full, the entries are dropped from memory, and the worker reads them from the log.
        let work = if queued.load(Ordering::Acquire) + bytes > self.config.limits.apply_queue_bytes {
            ApplyWork::UpTo(last)
        } else {
            queued.fetch_add(bytes, Ordering::AcqRel);
            ApplyWork::Entries(entries)
        };
        self.actions.push(Action::Apply(work));
    }
}
