//! Handles the passing of time, and the reports of the workers that do the disk I/O.
//!
//! A *withdrawn* node has left the cluster until its next start (see `Node::withdraw`). The *gate* tells the FUSE
//! threads whether they may answer requests (see `write::gate`).

use super::disk::disk_health::{DiskTrouble, Fault};
use super::worker::{Probe, Report};
use super::{Action, Node};
use crate::id::NodeId;
use crate::raft::memory_log::Unread;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::chain;
use holdfast_storage::meta::Meta;

/// A disk is trusted again after this long without a fault.
const DISTRUST_MS: u64 = 30_000;
/// The ticks between two log lines about an unreadable log.
const LOG_EVERY_TICKS: u64 = 100;
/// The ticks between two measurements of the free space while nothing is written.
const IDLE_PROBE_TICKS: u64 = 10;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Does the periodic work. `slew_ppm` is as in `Event::Tick`.
    pub(super) fn tick(&mut self, slew_ppm: i64) {
        let now_ms = self.now.boot_ms;
        self.ticks += 1;

        // The history comes first, because a node whose store is obsolete must withdraw and do none of the rest.
        self.update_store_state();
        self.stand_down_if_obsolete();
        if self.withdrawn {
            return self.publish();
        }

        // Measure the free space at each tick while entries are written. Far less than the reserve can be sequenced
        // between two ticks. On an idle node only other programs change the free space.
        let is_idle = self.probe.applied.0 == self.core.last() && self.room >= self.shared.log_bytes;
        if !is_idle || self.ticks.is_multiple_of(IDLE_PROBE_TICKS) {
            self.actions.push(Action::Probe);
        }

        // Update what this node knows about itself. `update_log_bypass` depends on the room, and `update_stall` can
        // clear a fault before `update_disk_trouble` reads it.
        self.return_to_quorum();
        self.update_bootstrap();
        self.update_room();
        self.update_log_bypass();
        self.update_stall();
        self.update_disk_trouble();
        // The findings are derived from the room and the disk's state, so they follow those updates.
        self.observe_nodes();
        self.trim_hashes();
        self.checks.forget_abandoned();
        // A check waits until the followers apply its entry, so they must learn of each commit at once.
        self.core.tell_commits(self.checks.are_running());

        // Pass on the applied index before the core's tick, which may start a campaign. A campaign scans the entries
        // that raft-rs takes for unapplied, and the applied ones may have left memory.
        self.note_applied();
        self.core.clocks_run(slew_ppm);
        self.core.tick(now_ms);

        // Fail the requests that are overdue. Their clock stands still during a hold (see `active::hold`).
        let deadline_clock_ms = self.shared.gate.deadline_clock_ms(now_ms);
        self.sequencer.expire(deadline_clock_ms);
        self.parked.expire(deadline_clock_ms);

        // Decide last where the PBX should run, so that the decision sees the facts of this tick.
        self.keep_or_move_role();
    }

    /// Handles the result of a worker's disk I/O.
    pub(super) fn on_report(&mut self, report: Report) {
        match report {
            // A withdrawn node confirms nothing, not even what was written before its disk failed.
            Report::Persisted(_) | Report::CheckResult(_) | Report::Probed(_) if self.withdrawn => {}
            Report::Persisted(proof) => {
                let released = self.core.on_persisted(proof);
                self.send(released);
            }
            Report::CheckResult(part) => self.on_own_check_result(part),
            Report::Probed(probe) => self.on_probe(probe),
            // The round that follows reads the applied index from the store.
            Report::Applied => {}
            Report::ApplyFailed(error) => {
                let why = format!("applying a log entry failed: {}", chain(&error));
                tracing::error!(why, "this node cannot serve; it still keeps the log");
                self.halted.get_or_insert(why);
            }
            Report::LogFailed(error) => self.withdraw(format!("writing the log failed: {}", chain(&error))),
            Report::CheckpointFailed(error) => self.withdraw(format!("a checkpoint failed: {}", chain(&error))),
            Report::EntriesRead(wanted, read) => {
                if let Err(Unread::Failed(why)) = &read
                    && self.ticks >= self.unreadable_logged_at_tick + LOG_EVERY_TICKS
                {
                    self.unreadable_logged_at_tick = self.ticks;
                    let from = wanted.low;
                    tracing::error!(
                        from,
                        why,
                        "cannot read the log entries that a peer lacks; it will be resynced"
                    );
                }
                self.core.fetched(wanted, read);
            }
            Report::KeysRead(request, read) => self.on_keys_read(request, read),
        }
    }

    /// Takes a measurement of the free space. The probe also reports when an empty store has got its file system.
    fn on_probe(&mut self, probe: Probe) {
        if let Some(history) = probe.history {
            self.shared.lineage.record_history(history);
            self.own_store.history = history;
            self.advertise();
            // This node may know the peers' stores from another file system, whose log indexes mean nothing in this
            // one.
            self.store_ids.discount_both();
            // Check again whether a peer supersedes this history. Its handshake came before this node had a history.
            for (peer, view) in &self.peers {
                self.shared.lineage.hear(&self.name(NodeId(*peer)), &view.succeeds);
            }
        }
        if probe.space.is_some() {
            self.probe = probe;
            self.update_room();
        }
    }

    /// Updates `disk_trouble` with the disk's current fault, or with `Fault::Recovering` for a while after the last
    /// one.
    fn update_disk_trouble(&mut self) {
        // The disk's clock counts ticks, so that a paused machine does not blame its disk.
        self.shared.health.tick(self.ticks * self.config.tick_ms);
        if let Some(why) = self.shared.store.meta.corruption() {
            self.shared.health.corrupt_metadata(why);
        }
        let current = self.shared.health.trouble(self.config.disk_stall_ms);
        let previous = self.disk_trouble.as_ref().map(|trouble| &trouble.fault);
        // A fault is logged only when its kind changes.
        if let Some(trouble) = &current
            && previous.map(std::mem::discriminant) != Some(std::mem::discriminant(&trouble.fault))
        {
            tracing::warn!("{}", trouble.fault);
        }
        let now_ms = self.now.boot_ms;
        if current.is_some() {
            self.disk_distrusted_until_ms = now_ms + DISTRUST_MS;
        }
        let recovering = (now_ms < self.disk_distrusted_until_ms).then(|| DiskTrouble {
            for_ms: now_ms + DISTRUST_MS - self.disk_distrusted_until_ms,
            fault: Fault::Recovering,
        });
        self.disk_trouble = current.or(recovering);
    }
}
