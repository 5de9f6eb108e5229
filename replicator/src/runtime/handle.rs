//! The daemon's and the file system's access to the running node.

use super::clock::{boottime_ms, unix_ms};
use super::driver::Control;
use super::watch::Watch;
use super::{RealShared, channel};
use crate::id::NodeId;
use crate::node::dropped::Dropped;
use crate::node::lineage::Lineage;
use crate::node::worker::RepairWork;
use crate::node::{AgentFacts, CheckError, Command, ReplyTo, SwitchoverError};
use crate::write::epoch::RoleEpoch;
use crate::write::gate::Gate;
use crate::write::request::{Done, Failure, Request, Scope};
use holdfast_storage::RealStore;
use holdfast_storage::check::Part;
use holdfast_storage::digest::Mismatch;
use holdfast_storage::effects::CheckPart;
use holdfast_storage::error::StoreError;
use holdfast_storage::mend::{self, Mended, State};
use holdfast_storage::recover;
use holdfast_storage::types::{Ino, LogIndex, Term};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::mpsc;

/// A read met blocks that don't fit their checksums; it goes on when somebody has tried to mend them.
pub struct Rotten {
    pub ino: Ino,
    pub offset: u64,
    pub len: usize,
    /// Called in a thread that may block.
    pub then: Box<dyn FnOnce() + Send>,
}

/// Reads that wait for mending.
const ROTTEN_MAX: usize = 256;

#[derive(Clone)]
pub struct Handle {
    control: mpsc::UnboundedSender<Control>,
    /// The role whose requests come through this handle. A thread that a slow disk held up may outlive its mount, and
    /// what it asks for must not be done in a later role.
    epoch: RoleEpoch,
    pub(crate) shared: Arc<RealShared>,
    pub(crate) view: Watch,
    repairer: Arc<OnceLock<mpsc::Sender<Rotten>>>,
}

impl Handle {
    pub(super) fn new(control: mpsc::UnboundedSender<Control>, shared: Arc<RealShared>, view: Watch) -> Self {
        Self {
            control,
            epoch: RoleEpoch::default(),
            shared,
            view,
            repairer: Arc::default(),
        }
    }

    /// Returns a handle for the mount of this role.
    #[must_use]
    pub fn of(&self, epoch: RoleEpoch) -> Self {
        Self { epoch, ..self.clone() }
    }

    pub fn shared(&self) -> &Arc<RealShared> {
        &self.shared
    }

    fn send(&self, command: Command) {
        // This fails only if the node has stopped, which drops the command's recipients.
        let _ = self.control.send(Control::Command(command));
    }

    /// Counts files that are closed and wait for their seal.
    pub fn unsealed(&self) -> &Arc<AtomicUsize> {
        &self.shared.gate.unsealed
    }

    /// Hands in a change. Never blocks: the kernel bounds how many are under way.
    pub fn submit(&self, request: Request) {
        let sent = self
            .control
            .send(Control::Command(Command::Submit(request, self.epoch)));
        if let Err(mpsc::error::SendError(Control::Command(Command::Submit(request, _)))) = sent {
            (request.done)(Err(Failure::NotActive));
        }
    }

    /// `done` when all that the scope covers, as of now, is durable on a majority.
    pub fn sync(&self, scope: Scope, deadline_ms: u64, done: Done<()>) {
        if self.shared.is_synced(scope, self.epoch, boottime_ms()) {
            return done(Ok(()));
        }
        self.send(Command::Sync {
            epoch: self.epoch,
            scope,
            deadline_ms,
            done,
        });
    }

    /// `done` at once if the lease runs; else when it runs again.
    pub fn answer(&self, deadline_ms: u64, done: Done<()>) {
        if self.shared.gate.may_answer(boottime_ms()) {
            done(Ok(()));
        } else {
            self.send(Command::AwaitLease {
                epoch: self.epoch,
                deadline_ms,
                done,
            });
        }
    }

    /// Reads the store, and lets the loop see how long that takes: a disk that doesn't answer readers isn't fit for an active node.
    pub fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.shared.health.reading(read)
    }

    /// As `reading`, for a read of much.
    pub fn scanning<T>(&self, scan: impl FnOnce() -> T) -> T {
        self.shared.health.scanning(scan)
    }

    /// A read of the store failed: if that is the disk's fault, this node isn't fit to be active.
    pub fn read_failed(&self, error: &StoreError) {
        self.shared.health.read_failed(error);
    }

    /// The only replica that was left, waiting for the first of its new peers.
    pub fn is_recovering(&self) -> bool {
        self.shared.is_recovering()
    }

    /// A majority works again.
    pub fn end_recovery(&self) -> Result<(), StoreError> {
        recover::end(self.shared.store.data.disk())?;
        self.shared.recovering.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub fn lineage(&self) -> &Lineage {
        &self.shared.lineage
    }

    /// For good: the next start must know it without hearing anybody.
    pub fn note_outlived(&self, by: &str) -> Result<(), StoreError> {
        recover::outlive(self.shared.store.data.disk(), by)
    }

    /// As `note_outlived`: two that come back with empty stores must not begin anew beside the one that has the data.
    pub fn note_elsewhere(&self, at: &str) -> Result<(), StoreError> {
        recover::note_elsewhere(self.shared.store.data.disk(), at)
    }

    pub fn store(&self) -> &Arc<RealStore> {
        &self.shared.store
    }

    /// Entries at the end of this node's log that no majority had, and that are gone.
    pub fn dropped(&self) -> Option<Dropped> {
        self.shared.drops.all()
    }

    /// What the log has behind what this node knows to be committed: it is given up when the store is copied from another.
    pub fn give_up_tail(&self) -> Option<Dropped> {
        let committed = self.view.latest().committed;
        self.shared
            .drops
            .note(&self.shared.log, LogIndex(committed).next(), true, unix_ms());
        self.shared.drops.all()
    }

    /// What the replica that ran here before its store was copied had dropped.
    pub fn inherit_dropped(&self, dropped: Dropped) {
        self.shared.drops.inherit(dropped);
    }

    /// After an unclean stop: the inodes that were changed last before it, newest first, as this node's log has it. Right after the start it may read that.
    pub fn last_changed(&self) -> &[Ino] {
        self.shared.before_crash.files()
    }

    /// Where this node's log ended when it started.
    pub fn last_before(&self) -> LogIndex {
        self.shared.last_before
    }

    /// Length of the log on disk, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.shared.log_bytes
    }

    pub fn gate(&self) -> &Arc<Gate> {
        &self.shared.gate
    }

    /// The loop's latest snapshot; changes at every tick.
    pub fn view(&self) -> Watch {
        self.view.clone()
    }

    /// The file system of this role, which is of this term, is up.
    pub fn mounted(&self, epoch: RoleEpoch, term: u64) {
        self.send(Command::Mounted { epoch, term });
    }

    /// The node that doesn't hold what the two others do, as far as the active node knows; it may be this one.
    pub fn odd_one_out(&self, id: Option<u64>) {
        self.send(Command::Divergent(id.map(NodeId)));
    }

    /// Somebody has unmounted or aborted the file system of the role of this term.
    pub fn mount_ended(&self, term: u64) {
        self.send(Command::MountEnded { term });
    }

    /// Nothing uses the lost role of this term any more.
    pub fn fenced(&self, term: u64) {
        self.send(Command::Fenced { term });
    }

    pub fn agent(&self, facts: AgentFacts) {
        self.send(Command::Agent(facts));
    }

    /// Gives the active role to the named standby, or to the most up-to-date one, and returns the new active node's name.
    pub async fn switch_over(&self, to: Option<String>) -> Result<String, SwitchoverError> {
        let (done, outcome) = channel::one();
        self.send(Command::Switchover { to, done });
        outcome.await.unwrap_or(Err(SwitchoverError::Stopping))
    }

    /// Sequences a check of one part and returns its index. The result of each replica arrives on the channel.
    pub async fn begin_check(
        &self,
        part: CheckPart,
    ) -> Result<(LogIndex, mpsc::UnboundedReceiver<(NodeId, Part)>), CheckError> {
        let (results, receiver) = channel::many();
        Ok((self.sequence_check(part, results).await?, receiver))
    }

    pub(crate) async fn sequence_check(
        &self,
        part: CheckPart,
        results: ReplyTo<(NodeId, Part)>,
    ) -> Result<LogIndex, CheckError> {
        let (sequenced, index) = channel::one();
        self.send(Command::Check {
            part,
            results,
            sequenced,
        });
        index.await.unwrap_or(Err(CheckError::Stopping))
    }

    /// Returns `None` if the work was dropped, because applying has stopped or because of `ordered_in`.
    async fn repair<T: Send + 'static>(
        &self,
        ordered_in: Option<Term>,
        work: impl FnOnce(ReplyTo<T>) -> RepairWork,
    ) -> Option<T> {
        let (done, outcome) = channel::one();
        let work = work(done);
        self.send(Command::Repair { work, ordered_in });
        outcome.await.ok()
    }

    /// Compares blocks on the disk with their checksums. Returns `None` if applying has stopped.
    pub async fn look(&self, blocks: Vec<(Ino, u64)>) -> Option<Vec<State>> {
        self.repair(None, |done| RepairWork::Inspect(blocks, done)).await
    }

    /// Repairs corrupt blocks, as `RepairWork::Blocks` describes. Returns `None` if applying has stopped.
    pub async fn mend_damaged(&self, as_of: Option<LogIndex>, blocks: Vec<mend::Block>) -> Option<Vec<Mended>> {
        self.repair(None, |done| RepairWork::Blocks(as_of, blocks, done)).await
    }

    /// Overwrites blocks in which this replica diverged at `as_of`, on the order of the leader of `term`. Returns `None`
    /// also if this node is no longer a standby in that term.
    pub async fn mend_blocks(&self, term: u64, as_of: LogIndex, blocks: Vec<mend::Block>) -> Option<Vec<Mended>> {
        let work = |done| RepairWork::Blocks(Some(as_of), blocks, done);
        self.repair(Some(Term(term)), work).await
    }

    /// Does for keys what `mend_blocks` does for blocks.
    pub async fn mend_keys(&self, term: u64, as_of: LogIndex, keys: Vec<mend::Key>) -> Option<Vec<Mended>> {
        let work = |done| RepairWork::Keys(as_of, keys, done);
        self.repair(Some(Term(term)), work).await
    }

    /// Calls `Applier::correct_digest`. Returns `None` if applying has stopped.
    pub async fn correct_digest(&self, mismatch: Mismatch) -> Option<()> {
        self.repair(None, |done| RepairWork::Digest(mismatch, done)).await
    }

    /// From now on reads that meet rot wait for whoever takes them from this channel.
    pub fn mend_reads(&self) -> mpsc::Receiver<Rotten> {
        let (rotten, reads) = mpsc::channel(ROTTEN_MAX);
        // A second caller would get a channel on which nothing comes; there is none.
        let _ = self.repairer.set(rotten);
        reads
    }

    /// Gives it back if nobody mends, or too many wait already.
    pub fn mend_read(&self, rotten: Rotten) -> Result<(), Rotten> {
        let Some(menders) = self.repairer.get() else {
            return Err(rotten);
        };
        menders.try_send(rotten).map_err(|full| match full {
            mpsc::error::TrySendError::Full(rotten) | mpsc::error::TrySendError::Closed(rotten) => rotten,
        })
    }

    /// Ends the loop; everything handed in is synced then.
    pub fn stop(&self) {
        let _ = self.control.send(Control::Stop);
    }
}
