//! Stops a node gracefully, and decides whether its store may be marked as cleanly stopped.
//!
//! The clean-stop mark tells the next start that the log has everything that this node has confirmed. Without the mark,
//! that start follows the election rules of `raft::unclean_start`.
//!
//! A *withdrawn* node has left the cluster until its next start (see `Node::withdraw`).

use super::worker::LogWork;
use super::{Action, Actions, Node, Shared, election_timeout};
use crate::error::ReplicaError;
use crate::write::sequencer::Now;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::chain;
use holdfast_storage::meta::Meta;
use holdfast_storage::open;
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;

/// What the driver must do after `Node::stop`.
pub enum Stopped<D: Disk, M: Meta> {
    /// The driver lets the workers finish their queues and then calls `Shutdown::finish`.
    Draining(Shutdown<D, M>),
    /// The disk has failed. Nothing more is written to it, and it is not marked clean.
    DiskFailed,
    /// A forced recovery elsewhere has superseded this store. It is left as it is; its log has everything.
    Superseded,
}

/// The last steps of a graceful stop, which run after the workers have ended.
pub struct Shutdown<D: Disk, M: Meta> {
    shared: Arc<Shared<D, M>>,
    /// The end of the log, unless this node may still lack entries that it confirmed before a crash.
    clean_end: Option<LogIndex>,
    election_ms: u64,
    started_ms: u64,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Ends the role and hands everything that is buffered to the workers. No step may follow.
    pub fn stop(&mut self, now: Now) -> (Actions, Stopped<D, M>) {
        self.now = now;
        if self.withdrawn {
            let stopped = match self.shared.lineage.outlived() {
                Some(_) => Stopped::Superseded,
                None => Stopped::DiskFailed,
            };
            return (Vec::new(), stopped);
        }

        // End the role first. That fails the waiting requests. It also stops new entries from staying in the Raft core
        // to be batched (see `write::linger`), so that `take_output` gets all of them.
        self.end_role();
        self.note_applied();
        self.take_output();
        let at_once = true;
        self.release_entries(at_once);
        self.publish_now();

        // Write every buffered entry before the log worker ends. The clean-stop mark may claim only what the log has.
        self.actions
            .push(Action::Log(LogWork::Persist(self.group_commit.rest())));
        self.actions.push(Action::Log(LogWork::End));
        self.hand_to_apply(at_once);
        let shutdown = Shutdown {
            shared: self.shared.clone(),
            clean_end: self.core.clean_end(),
            election_ms: self.config.election_ms(),
            started_ms: self.started_ms,
        };
        (std::mem::take(&mut self.actions), Stopped::Draining(shutdown))
    }
}

impl<D: Disk, M: Meta> Shutdown<D, M> {
    /// Writes the last checkpoint and the clean-stop mark. The workers must have ended.
    pub fn finish(self, now_ms: u64) -> Result<(), ReplicaError> {
        // A write may have failed while the workers finished. A later sync proves nothing, so only redo is safe.
        if self.shared.health.has_failed() {
            return Err(ReplicaError::DiskFailed);
        }
        let disk = self.shared.store.data.disk();
        checkpoint::run(&self.shared.store)?;
        // The mark follows the checkpoint. It is left out if the redo of an earlier crash is incomplete, as it may be
        // on a full disk, because the next start must know that.
        match self.clean_end.filter(|last| self.shared.has_redone_crash(*last)) {
            Some(last) => open::mark_clean(disk, last)?,
            None => tracing::warn!(
                "stopped without the clean-stop mark: this node has not yet caught up after an unclean shutdown"
            ),
        }
        // The store records the longest election timeout that a leader may rely on. If the configured one is shorter,
        // it can replace that record (see `election_timeout`). If this fails, the next start only stays out of
        // elections for longer than it must.
        if let Err(error) = election_timeout::on_stop(disk, self.election_ms, now_ms.saturating_sub(self.started_ms)) {
            tracing::warn!(error = chain(&error), "could not record the shorter election timeout");
        }
        Ok(())
    }
}
