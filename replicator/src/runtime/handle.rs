//! The daemon's and the file system's access to the running node.

use super::clock;
use super::driver::{Control, NodeSlot};
use super::watch::Watch;
use super::{RealShared, channel};
use crate::id::NodeId;
use crate::integrity::Write;
use crate::node::dropped::Dropped;
use crate::node::lineage::Lineage;
use crate::node::view::View;
use crate::node::worker::RepairWork;
use crate::node::{AgentFacts, BootstrapError, CheckError, Command, DrillError, ReplyTo, SwitchoverError};
use crate::raft::core::Leadership;
use crate::write::epoch::RoleEpoch;
use crate::write::gate::Gate;
use crate::write::request::{Done, Failure, Request, Scope};
use holdfast_storage::RealStore;
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::check::Part;
use holdfast_storage::integrity::repair::{RepairOutcome, State};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::digest::Mismatch;
use holdfast_storage::snapshot::RealSnapshot;
use holdfast_storage::types::{Ino, LogIndex};
use holdfast_system::clock::{boottime_ms, unix_ms};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use tokio::sync::mpsc;

/// A read that found corrupt blocks. It continues after a repair has been attempted.
pub struct Corrupt {
    pub ino: Ino,
    pub offset: u64,
    pub len: usize,
    /// Continues the read. It is called in a thread that may block.
    pub then: Box<dyn FnOnce() + Send>,
}

/// The most reads that may wait for a repair.
const CORRUPT_MAX: usize = 256;

/// Sends commands to the node and reads its shared state. It can be cloned and used from any thread.
#[derive(Clone)]
pub struct Handle {
    control: mpsc::UnboundedSender<Control>,
    node: Arc<NodeSlot>,
    /// The role epoch of the mount that uses this handle. A thread delayed by a slow disk may outlive its mount, and
    /// its requests must not run in a later epoch.
    epoch: RoleEpoch,
    pub(crate) shared: Arc<RealShared>,
    pub(crate) view: Watch,
    /// The queue of the task that repairs blocks for waiting reads. `repair_reads` sets it.
    repairer: Arc<OnceLock<mpsc::Sender<Corrupt>>>,
}

impl Handle {
    /// Returns a count that grows by the space that each write takes in the log.
    pub fn log_bytes_written(&self) -> u64 {
        self.shared().log_written.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the value of `NodeStatus::kept_state_unix_s`. This may wait for the disk.
    ///
    /// It is set until this node's log has reached the end of its last resync. It holds the time at which the state
    /// from before that resync last changed, or 0 if no such state was kept.
    pub fn kept_state_unix_s(&self, view: &View) -> Option<u64> {
        let changed_unix_s = || self.store().kept_record().map_or(0, |record| record.changed_unix_s);
        (view.durable < self.shared().joined.0).then(changed_unix_s)
    }

    pub(super) fn new(
        control: mpsc::UnboundedSender<Control>,
        node: Arc<NodeSlot>,
        shared: Arc<RealShared>,
        view: Watch,
    ) -> Self {
        Self {
            control,
            node,
            epoch: RoleEpoch::default(),
            shared,
            view,
            repairer: Arc::default(),
        }
    }

    /// Returns a handle for the mount of this role epoch.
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

    /// Sends a command and waits for its reply. Returns `None` if the node drops the command.
    async fn ask<T: Send + 'static>(&self, command: impl FnOnce(ReplyTo<T>) -> Command) -> Option<T> {
        let (done, reply) = channel::one();
        self.send(command(done));
        reply.await.ok()
    }

    /// Returns the counter of closed files that wait to be sealed.
    pub fn unsealed(&self) -> &Arc<AtomicUsize> {
        &self.shared.gate.unsealed
    }

    /// Submits a change. It never blocks; the kernel limits how many are in progress.
    ///
    /// A write or a change of attributes is sequenced on this thread unless the node is busy, so its `done` may be
    /// called before this returns.
    pub fn submit(&self, request: Request) {
        if request.is_direct()
            && let Some(mut locked) = self.node.try_lock()
            && let Some(node) = locked.as_mut()
        {
            let write = node.write_directly(clock::now(), request, self.epoch);
            // Release the node before replying. The reply wakes the program, which often takes this thread's processor.
            drop(locked);
            if write.needs_round {
                // This fails only if the node has stopped, which has handed its entries to the log.
                let _ = self.control.send(Control::Round(write.actions));
            }
            if let Some(reply) = write.reply {
                reply(Ok(()));
            }
            return;
        }
        // Any other request, and a write that finds the node busy, goes to the consensus thread.
        let sent = self
            .control
            .send(Control::Command(Command::Submit(request, self.epoch)));
        if let Err(mpsc::error::SendError(Control::Command(Command::Submit(request, _)))) = sent {
            (request.done)(Err(Failure::NotActive));
        }
    }

    /// Reads the clock of the requests' deadlines.
    pub fn deadline_clock_ms(&self) -> u64 {
        self.shared.gate.deadline_clock_ms(boottime_ms())
    }

    /// Calls `done` when all current changes in the scope are durable on a quorum.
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

    /// Calls `done` at once if the lease is valid, and otherwise when it is renewed.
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

    /// Runs a read of the store and tracks its duration. A node whose disk does not respond to reads must not stay
    /// active.
    pub fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.shared.health.reading(read)
    }

    /// Like `reading`, for a long scan.
    pub fn scanning<T>(&self, scan: impl FnOnce() -> T) -> T {
        self.shared.health.scanning(scan)
    }

    /// Reports a failed read of the store. If the disk is at fault, this node is not fit to be active.
    pub fn read_failed(&self, error: &StoreError) {
        self.shared.health.read_failed(error);
    }

    /// Returns true from a forced recovery until a second node has the data, whether or not this node serves alone.
    pub fn is_recovering(&self) -> bool {
        self.shared.is_recovering()
    }

    /// Ends a forced recovery once there is a quorum again.
    pub fn end_recovery(&self) -> Result<(), StoreError> {
        self.shared.end_recovery()
    }

    pub fn lineage(&self) -> &Lineage {
        &self.shared.lineage
    }

    pub fn store(&self) -> &Arc<RealStore> {
        &self.shared.store
    }

    /// Returns the entries that were discarded from the end of this node's log, for a new leader's or for a resync.
    pub fn dropped(&self) -> Option<Dropped> {
        self.shared.drops.all()
    }

    pub fn forget_dropped(&self) {
        self.shared.drops.forget();
    }

    /// Records the entries after this node's commit index as discarded, because a resync will replace the store.
    pub fn give_up_tail(&self) -> Option<Dropped> {
        let committed = self.view.latest().committed;
        self.shared
            .drops
            .record_discarded_tail(&self.shared.log, LogIndex(committed).next(), true, unix_ms());
        self.shared.drops.all()
    }

    /// Takes over the record of discarded entries from the replica that ran here before a resync.
    pub fn inherit_dropped(&self, dropped: Dropped) {
        self.shared.drops.inherit(dropped);
    }

    /// Returns the inodes that were changed last before an unclean shutdown, newest first. The first call may read the
    /// log.
    pub fn last_changed(&self) -> &[Ino] {
        self.shared.before_crash.files()
    }

    /// Returns the end of this node's log at its start, or the index at which its last resync ended if that is higher.
    pub fn last_before(&self) -> LogIndex {
        self.shared.last_before
    }

    /// Returns the size of the log on disk, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.shared.log_bytes
    }

    pub fn gate(&self) -> &Arc<Gate> {
        &self.shared.gate
    }

    /// Returns a watch on the node's latest view. A new one is published periodically and at each urgent change.
    pub fn view(&self) -> Watch {
        self.view.clone()
    }

    /// Reports that the file system of this role and term is mounted.
    pub fn mounted(&self, epoch: RoleEpoch, term: u64) {
        self.send(Command::Mounted { epoch, term });
    }

    /// Reports which node has a divergent replica, as far as the active node knows. It may be this node.
    pub fn set_divergent(&self, id: Option<u64>) {
        self.send(Command::Divergent(id.map(NodeId)));
    }

    /// Reports that another program unmounted or aborted the file system of this term's role.
    pub fn mount_ended(&self, term: u64) {
        self.send(Command::MountEnded { term });
    }

    /// Reports that the mount is aborted and the PBX is gone, after this node lost the active role in this term.
    pub fn fenced(&self, term: u64) {
        self.send(Command::Fenced { term });
    }

    /// Sets whether a `chmod` or `chown` that changes nothing keeps the ctime.
    pub fn set_keep_ctime(&self, is_on: bool) {
        self.send(Command::KeepCtime(is_on));
    }

    /// Sets whether writes to recordings return as soon as they are sequenced.
    pub fn set_write_behind(&self, is_on: bool) {
        self.send(Command::WriteBehind(is_on));
    }

    /// Passes on what vip-agent has reported, and the operator's orders.
    pub fn agent(&self, facts: AgentFacts) {
        self.send(Command::Agent(facts));
    }

    /// Gives the active role to the named standby, or to the one that `holdfast_health::placement::place` prefers, and
    /// returns the new active node's name. With `is_forced`, that standby may have a worse grade than this node.
    pub async fn switch_over(&self, to: Option<String>, is_forced: bool) -> Result<String, SwitchoverError> {
        let outcome = self.ask(|done| Command::Switchover { to, is_forced, done }).await;
        outcome.unwrap_or(Err(SwitchoverError::Stopping))
    }

    /// Passes on the report of a peer's vip-agent that its daemon has exited.
    pub fn peer_exited(&self, peer: NodeId, ended: Leadership) {
        self.send(Command::PeerExited(peer, ended));
    }

    /// Starts a failover drill, which isolates this active node until another one is elected. Returns the longest time
    /// that this can take, in milliseconds.
    pub async fn drill(&self, dry_run: bool) -> Result<u64, DrillError> {
        let outcome = self.ask(|done| Command::Drill { dry_run, done }).await;
        outcome.unwrap_or(Err(DrillError::Stopping))
    }

    /// Lets the empty nodes create a file system. With `dry_run`, it only checks that they could.
    pub async fn confirm_bootstrap(&self, dry_run: bool) -> Result<(), BootstrapError> {
        let outcome = self.ask(|done| Command::ConfirmBootstrap { dry_run, done }).await;
        outcome.unwrap_or(Err(BootstrapError::Stopping))
    }

    /// Sequences a check of one part and returns its index. The result of each replica arrives on the channel.
    pub async fn begin_check(
        &self,
        part: CheckPart,
    ) -> Result<(LogIndex, mpsc::UnboundedReceiver<(NodeId, Part)>), CheckError> {
        let (results, receiver) = channel::many();
        let command = |sequenced| Command::Check {
            part,
            results,
            sequenced,
        };
        let index = self.ask(command).await.unwrap_or(Err(CheckError::Stopping))?;
        Ok((index, receiver))
    }

    /// Runs work on the apply thread between two batches, and returns its result. Returns `None` if the work was
    /// dropped, because applying has stopped.
    async fn repair<T: Send + 'static>(&self, work: impl FnOnce(ReplyTo<T>) -> RepairWork) -> Option<T> {
        let command = |done| Command::Repair {
            work: work(done),
            ordered_in: None,
        };
        self.ask(command).await
    }

    /// Compares blocks on the disk with their checksums. Returns `None` if applying has stopped.
    pub async fn look(&self, blocks: Vec<(Ino, u64)>) -> Option<Vec<State>> {
        self.repair(|done| RepairWork::Inspect(blocks, done)).await
    }

    /// Repairs blocks or keys. Returns `None` if applying has stopped or the node refuses the write.
    pub async fn write_repair(&self, write: Write) -> Option<Vec<RepairOutcome>> {
        self.ask(|done| write.into_command(done)).await
    }

    /// Calls `Applier::correct_digest`. Returns `None` if applying has stopped.
    pub async fn correct_digest(&self, mismatch: Mismatch) -> Option<()> {
        self.repair(|done| RepairWork::Digest(mismatch, done)).await
    }

    /// Calls `Applier::snapshot` between two batches. Returns `None` during redo, or if applying has stopped.
    pub async fn snapshot(&self, directory: String) -> Option<Arc<RealSnapshot>> {
        let snapshot = self.repair(|done| RepairWork::Snapshot(directory, done)).await;
        snapshot.flatten()?.downcast().ok()
    }

    /// Returns a channel of reads that found corruption. From now on, such reads wait for the receiver to repair it.
    pub fn repair_reads(&self) -> mpsc::Receiver<Corrupt> {
        let (corrupt, reads) = mpsc::channel(CORRUPT_MAX);
        // There is only one caller. A second one would get a channel that stays empty.
        let _ = self.repairer.set(corrupt);
        reads
    }

    /// Queues a read for repair. Returns it if there is no repairer or the queue is full.
    pub fn repair_read(&self, corrupt: Corrupt) -> Result<(), Corrupt> {
        let Some(repairer) = self.repairer.get() else {
            return Err(corrupt);
        };
        repairer
            .try_send(corrupt)
            .map_err(mpsc::error::TrySendError::into_inner)
    }

    /// Stops the loop, which syncs everything that was submitted.
    pub fn stop(&self) {
        let _ = self.control.send(Control::Stop);
    }
}
