//! Handles the passing of time and the reports of the workers.

use super::disk_health::{DiskTrouble, Fault};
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
    pub(super) fn tick(&mut self, slew_ppm: i64) {
        let now_ms = self.now.boot_ms;
        self.ticks += 1;
        self.update_standing();
        self.stand_down_if_obsolete();
        if self.withdrawn {
            return self.publish();
        }
        // Far less than the reserve can be sequenced between two ticks. On an idle node only other programs change the
        // free space.
        let is_idle = self.probe.applied.0 == self.core.last() && self.room >= self.shared.log_bytes;
        if !is_idle || self.ticks.is_multiple_of(IDLE_PROBE_TICKS) {
            self.actions.push(Action::Probe);
        }
        self.return_to_quorum();
        self.update_founding();
        self.update_room();
        self.update_log_bypass();
        self.update_stall();
        self.update_disk_trouble();
        self.observe_nodes();
        self.trim_hashes();
        self.checks.forget_abandoned();
        self.core.tell_commits(self.checks.are_running());
        // A campaign scans the entries that are not applied yet, and memory no longer has those that are.
        self.note_applied();
        self.core.clocks_run(slew_ppm);
        self.core.tick(now_ms);
        let deadline_clock_ms = self.shared.gate.deadline_clock_ms(now_ms);
        self.sequencer.expire(deadline_clock_ms);
        self.parked.expire(deadline_clock_ms);
        self.keep_or_move_role();
    }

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
                    && self.ticks >= self.unreadable_logged_at + LOG_EVERY_TICKS
                {
                    self.unreadable_logged_at = self.ticks;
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

    fn on_probe(&mut self, probe: Probe) {
        if let Some(history) = probe.history {
            self.shared.lineage.begins(history);
            self.core.history = history;
            // The peers' stores may have been met in another file system, whose log indexes mean nothing in this one.
            self.store_ids.discount_both();
            // The peers' handshakes came before this node could tell whether they concern its file system.
            for (peer, view) in &self.peers {
                self.shared.lineage.hear(&self.name(NodeId(*peer)), &view.succeeds);
            }
        }
        if probe.space.is_some() {
            self.probe = probe;
            self.update_room();
        }
    }

    fn update_disk_trouble(&mut self) {
        self.shared.health.tick(self.ticks * self.config.tick_ms);
        let found = self.shared.health.trouble(self.config.disk_stall_ms);
        let known = self.disk_trouble.as_ref().map(|trouble| &trouble.fault);
        if let Some(trouble) = &found
            && known.map(std::mem::discriminant) != Some(std::mem::discriminant(&trouble.fault))
        {
            tracing::warn!("{}", trouble.fault);
        }
        let now_ms = self.now.boot_ms;
        if found.is_some() {
            self.disk_trusted_ms = now_ms + DISTRUST_MS;
        }
        let recovering = (now_ms < self.disk_trusted_ms).then(|| DiskTrouble {
            for_ms: now_ms + DISTRUST_MS - self.disk_trusted_ms,
            fault: Fault::Mending,
        });
        self.disk_trouble = found.or(recovering);
    }
}
