//! Orders the changes. The sequencer plans each change on top of the earlier ones, proposes it, makes it visible and
//! answers the caller when its wait condition holds. The node owns it, and it does no I/O.
//!
//! A caller waits until its change is *sequenced* (it has a log index), *received* (a standby has it, at least in
//! memory) or *committed* (it is durable on a quorum). The request and the class of the file decide which. Until a
//! change is applied, it is visible in the store's *overlay*, on which the next change is planned.
//!
//! `Sequencer::admit` has the steps of one change, and `Sequencer::progress` answers the callers.

use crate::write::ctime::{CtimeChanges, unchanged_inode};
use crate::write::fsync_cache::FsyncCache;
use crate::write::fsync_predictor::FsyncPredictor;
use crate::write::linger::Linger;
use crate::write::queue::Queue;
use crate::write::request::{Failure, Request, Scope, Wait};
use crate::write::space::{Demand, Growth, Shortage, makes_room};
use crate::write::waiters::{Answer, Waiting};
use crate::write::write_behind::WriteBehindWindow;
use holdfast_proto::stream;
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::log::admission;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::class::{Behind, Class};
use holdfast_storage::meta::key::Key;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::plan::op::{Op, Refusal, Reply};
use holdfast_storage::plan::view::{Seen, View};
use holdfast_storage::plan::{Planned, plan};
use holdfast_storage::store::Store;
use holdfast_storage::types::{Ino, LogIndex, Term, Time};
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory limit for changes that are sequenced but not applied. Above it, new requests wait.
const PENDING_BYTES_MAX: u64 = 64 << 20;

/// Limits the changes that are acknowledged before a standby has received them. Beyond this size or age, a change waits
/// for a standby.
const UNRECEIVED_MAX: Behind = Behind {
    bytes: 4 << 20,
    ms: 100,
};

/// How long a request waits for space after a removal. The disks free the space a moment later, and the standbys report
/// it later still. A program that frees space and then writes should not get ENOSPC.
const SPACE_WAIT_MS: u64 = 2000;
/// The shortest interval between two removals that make requests wait for space. Such waits must be rare, because the
/// kernel keeps the directory of a waiting request locked, which blocks removals in it.
const SPACE_WAIT_INTERVAL_MS: u64 = 20_000;

/// The result of submitting a request.
pub enum Submitted {
    /// The sequencer has answered the request, or will answer it later.
    Done,
    /// The caller must load these keys into memory and submit the request again.
    Fetch(Request, Vec<Key>),
}

/// The clock readings for one iteration of the loop.
#[derive(Clone, Copy)]
pub struct Now {
    pub wall: Time,
    /// CLOCK_BOOTTIME in ms.
    pub boot_ms: u64,
}

/// The sequencer's access to the Raft log.
pub trait Propose {
    /// Appends `data`, the encoded entry for the operation `of`, and returns its index. Returns `None` if there is no
    /// room or this node does not lead.
    fn propose(&mut self, of: &Op, data: bytes::Bytes) -> Option<LogIndex>;
}

/// The requests of the active node, from their submission to their answer. The type is generic so that it runs on both
/// the real and the simulated store.
pub struct Sequencer<D: Disk = RealDisk, M: Meta = Rocks> {
    store: Arc<Store<D, M>>,
    /// The requests that wait for memory, or for the Raft core to accept entries again.
    queue: Queue,
    /// The requests that wait for disk space that may be freed shortly.
    awaiting_space: VecDeque<Request>,
    /// When the last removal was sequenced for whose space requests may wait (see `SPACE_WAIT_MS`).
    removal_ms: u64,
    /// The changes that are acknowledged but not received by a second node.
    unreceived: WriteBehindWindow,
    /// The changes that are acknowledged but not durable, for classes that limit them.
    uncommitted: WriteBehindWindow,
    ctime_changes: CtimeChanges,
    /// The callers that wait for a standby to receive their change.
    awaiting_receipt: Waiting,
    /// The callers that wait for a commit.
    awaiting_commit: Waiting,
    /// The callers that need only a receipt, but are answered on commit because their `fsync` is expected to follow.
    /// That takes one response from each standby instead of two.
    awaiting_predicted_commit: Waiting,
    /// The highest index in `awaiting_predicted_commit` at the last tick.
    predicted_at_last_tick: u64,
    /// Records which index an `fsync` of each file must wait for.
    pub synced: Arc<FsyncCache>,
    /// The timestamp that was used for planning last.
    last_timestamp: Time,
    /// Decides whether the new changes are synced at once.
    pub predictor: FsyncPredictor,
    /// The changes that were sequenced since the core's output was last handed out.
    pub linger: Linger,
    /// True when this node, or the standby with more space, has no room for more data.
    pub full: bool,
    /// True when there is no room even for overwrites, which `full` alone still allows.
    pub spent: bool,
    /// The lowest floor of free space that the disks have fallen below (see `space`).
    pub(crate) shortage: Shortage,
    /// Counts the appended bytes and the created files of each class.
    pub(crate) growth: Growth,
    /// True if writes to recordings return as soon as they are sequenced.
    pub(crate) write_behind: bool,
    /// True if a `chmod` or `chown` that changes nothing makes no entry.
    pub(crate) keeps_ctime: bool,
    /// While this is true, a change that is acknowledged on sequencing leaves its reply in `deferred_reply`. The
    /// caller's thread can then reply after it has released the node's lock.
    pub(crate) defers_reply: bool,
    pub(crate) deferred_reply: Option<Answer>,
    /// The number of waiting requests that `progress` has answered in this role. The first marks the end of a failover.
    pub acknowledged: u64,
}

impl<D: Disk, M: Meta> Sequencer<D, M> {
    pub fn new(store: Arc<Store<D, M>>, synced: Arc<FsyncCache>) -> Self {
        Self {
            store,
            queue: Queue::default(),
            awaiting_space: VecDeque::new(),
            removal_ms: 0,
            unreceived: WriteBehindWindow::default(),
            uncommitted: WriteBehindWindow::default(),
            ctime_changes: CtimeChanges::default(),
            awaiting_receipt: Waiting::default(),
            awaiting_commit: Waiting::default(),
            awaiting_predicted_commit: Waiting::default(),
            predicted_at_last_tick: 0,
            synced,
            last_timestamp: Time::default(),
            predictor: FsyncPredictor::default(),
            linger: Linger::default(),
            full: false,
            spent: false,
            shortage: Shortage::None,
            growth: Growth::default(),
            write_behind: false,
            keeps_ctime: false,
            defers_reply: false,
            deferred_reply: None,
            acknowledged: 0,
        }
    }

    /// Sequences a request, or queues it if the overlay uses too much memory. Call it only while the lease is valid.
    pub fn submit(&mut self, request: Request, core: &mut impl Propose, term: Term, now: Now) -> Submitted {
        // A new request must not overtake the queued ones, even if there is memory for it.
        if self.store.overlay.pending_bytes() > PENDING_BYTES_MAX || !self.queue.is_empty() {
            let is_low_priority = has_low_priority(&*self.store, &request.op);
            self.queue.push(request, is_low_priority, now.boot_ms);
            return Submitted::Done;
        }
        self.admit(request, core, term, now)
    }

    /// Admits queued requests while there is room. Those whose keys must first be read from disk are added to `fetch`.
    pub fn drain(&mut self, core: &mut impl Propose, term: Term, now: Now, fetch: &mut Vec<(Request, Vec<Key>)>) {
        // The wait for disk space ends when there is space or the time is over. `admit` then accepts or refuses each of
        // these requests.
        if !self.full || now.boot_ms >= self.removal_ms + SPACE_WAIT_MS {
            for request in std::mem::take(&mut self.awaiting_space) {
                let is_low_priority = has_low_priority(&*self.store, &request.op);
                self.queue.push(request, is_low_priority, now.boot_ms);
            }
        }
        for _ in 0..self.queue.len() {
            if self.store.overlay.pending_bytes() > PENDING_BYTES_MAX {
                break;
            }
            let Some(request) = self.queue.pop() else {
                break;
            };
            let queued_before = self.queue.len();
            if let Submitted::Fetch(request, keys) = self.admit(request, core, term, now) {
                fetch.push((request, keys));
            }
            // If `admit` has put the request back, the Raft core accepts no entry at present.
            if self.queue.len() > queued_before {
                break;
            }
        }
    }

    /// Plans one request, proposes its entry, makes the change visible and arranges the answer.
    fn admit(&mut self, request: Request, core: &mut impl Propose, term: Term, now: Now) -> Submitted {
        let demand = Demand::of(&*self.store, &request.op);
        // A floor of free space refuses at once. The shortage may last for days, and waiting would stall every thread
        // that writes a log line.
        if demand.is_below_floor(self.shortage) {
            (request.done)(Err(Failure::Refused(Refusal::NoSpace)));
            return Submitted::Done;
        }
        // When the disks are full, a request that needs space waits only if a recent removal may still free some.
        if self.full && !demand.fits_reserve(self.spent) {
            if now.boot_ms < self.removal_ms + SPACE_WAIT_MS {
                self.awaiting_space.push_back(request);
            } else {
                (request.done)(Err(Failure::Refused(Refusal::NoSpace)));
            }
            return Submitted::Done;
        }
        // Plan on top of all sequenced changes. Planning changes nothing in the store, so a request that stops before
        // it is proposed can be admitted again later.
        self.last_timestamp = next_timestamp(self.last_timestamp, now.wall);
        let time = self.last_timestamp;
        let (effects, reply, class) = match plan(&*self.store, time, &request.op) {
            Planned::Do { effects, reply, class } => (effects, reply, class),
            Planned::Refused(refusal) => {
                (request.done)(Err(refusal.into()));
                return Submitted::Done;
            }
            Planned::Need(keys) => return Submitted::Fetch(request, keys),
        };
        // An operation that changes nothing needs no entry.
        if effects.is_empty() {
            (request.done)(Ok(reply));
            return Submitted::Done;
        }
        if self.keeps_ctime
            && matches!(&request.op, Op::SetAttr { set, .. } if set.size.is_none())
            && let Some((ino, inode)) = unchanged_inode(&*self.store, &request.op, (&effects, &reply))
        {
            self.answer_unchanged(request, ino, inode);
            return Submitted::Done;
        }
        // Refuse an entry that a node could not log or apply. Once it is proposed, every node has to take it.
        let mut entry = Entry { term, effects };
        let encoded = match admission::admit(&entry) {
            Ok(encoded) => encoded,
            Err(why) => {
                (request.done)(Err(Failure::Refused(why.into())));
                return Submitted::Done;
            }
        };
        // The overlay shares the encoded entry with the log and the peers, so the request's own buffer is freed now.
        entry.share_data_with(&encoded);
        let bytes = encoded.len() as u64;
        // Propose the entry before the change becomes visible, because the overlay must show only what is in the log.
        let Some(index) = core.propose(&request.op, encoded) else {
            // Too much is uncommitted, or the leadership is ending. In that case `end` answers the request.
            self.queue.put_back(request);
            return Submitted::Done;
        };
        self.linger.push(bytes, now.boot_ms);
        // This compares the change with the state before it, so it must precede the update of the overlay.
        let is_only_ctime = self
            .ctime_changes
            .admit(&*self.store, index, &request.op, (&entry.effects, &reply));
        // Record the change before the caller is answered, so that its next read sees it and its next fsync waits for
        // it.
        self.store.overlay.sequence(index, &entry.effects);
        self.record_for_fsync(index, &request.op, &entry.effects);
        self.growth.add(demand);
        // A removal on full disks lets the following requests wait for its space instead of failing.
        if self.full && makes_room(&request.op) && now.boot_ms >= self.removal_ms + SPACE_WAIT_INTERVAL_MS {
            self.removal_ms = now.boot_ms;
        }
        // The answer comes last, because it may be given at once.
        let wait = self.required_wait(&request, class, is_only_ctime, (index, bytes), now.boot_ms);
        self.answer_when(index, wait, request, reply);
        Submitted::Done
    }

    /// Answers a `chmod` or `chown` to the values that the inode already has, without making an entry. The answer waits
    /// until the earlier change that set those values is as safe as the request and the inode's class require.
    fn answer_unchanged(&mut self, request: Request, ino: Ino, inode: Inode) {
        let required = request.wait.max(inode.class.profile().write);
        let (wait, index) = match (required, self.ctime_changes.unreceived) {
            (Wait::Committed, _) => (Wait::Committed, LogIndex(self.synced.needs(ino))),
            (wait, Some(index)) => (wait, index),
            // A standby already has every change of a mode or an owner.
            (_, None) => (Wait::Sequenced, LogIndex(0)),
        };
        self.answer_when(index, wait, request, Reply::Inode(ino, inode));
    }

    /// Returns what a change must wait for. That is at least what the caller asks for, and normally what its class
    /// requires. A change that does not wait is counted against the limits on such changes.
    fn required_wait(
        &mut self,
        request: &Request,
        class: Option<Class>,
        is_only_ctime: bool,
        (index, bytes): (LogIndex, u64),
        now_ms: u64,
    ) -> Wait {
        let Some(profile) = class.map(Class::profile) else {
            return request.wait;
        };
        // Two kinds of changes wait less than their class requires: writes to recordings if write-behind is on, and
        // changes of nothing but a ctime, unless the class commits every change.
        let is_recording_write = class == Some(Class::Recordings) && matches!(request.op, Op::Write { .. });
        let is_written_behind = is_recording_write && self.write_behind;
        let is_exempt_ctime_change = is_only_ctime && profile.write < Wait::Committed;
        let mut wait = if is_written_behind || is_exempt_ctime_change {
            request.wait
        } else {
            request.wait.max(profile.write)
        };
        // A class may limit how much is acknowledged before it is committed. Beyond that limit, the change waits.
        if wait < Wait::Committed
            && let Some(limit) = profile.behind
            && !self.uncommitted.admit(limit, index, bytes, now_ms)
        {
            wait = Wait::Committed;
        }
        // Without a limit, one writer could saturate the links and delay heartbeats and every fsync.
        if wait == Wait::Sequenced && !self.unreceived.admit(UNRECEIVED_MAX, index, bytes, now_ms) {
            wait = Wait::Received;
        }
        wait
    }

    /// Records what a later fsync must wait for, and reports the change to the fsync predictor.
    fn record_for_fsync(&mut self, index: LogIndex, op: &Op, effects: &[Effect]) {
        if changes_names(op) {
            self.synced.changed_names(index.0);
        }
        // A key that starts with `m` describes the store as a whole. Every other key belongs to an inode.
        for effect in effects {
            if let Effect::Put { key, .. } = effect
                && key.first() != Some(&b'm')
                && let Some(ino) = holdfast_storage::meta::key::owner(key)
            {
                self.synced.changed(ino, index.0);
            }
        }
        match op {
            Op::Write { ino, offset, .. } => {
                // An fsync that the cache has answered never reached the sequencer, so the predictor learns of it here.
                if self.synced.take_asked(*ino) {
                    self.predictor.was_synced(*ino);
                }
                self.predictor.changed(*ino, *offset == 0);
            }
            Op::SetAttr { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. } => self.predictor.changed(*ino, false),
            Op::Link { parent, .. } | Op::Unlink { parent, .. } | Op::Rmdir { parent, .. } => {
                self.predictor.changed_names(*parent);
            }
            Op::Rename { from, to, .. } => {
                self.predictor.changed_names(*from);
                self.predictor.changed_names(*to);
            }
            // A new file is written before it is synced, so a sync now would only delay the one that matters. No caller
            // waits for the other operations.
            Op::Create { .. } | Op::CreateUnnamed { .. } | Op::SetClass { .. } | Op::Seal { .. } | Op::Reap { .. } => {}
            Op::Steps(_) => {}
        }
    }

    /// Answers the request at once, or when the entry at `index` has reached the state `wait`.
    fn answer_when(&mut self, index: LogIndex, wait: Wait, request: Request, reply: Reply) {
        let is_one_by_one = matches!(&request.op, Op::Write { ino, .. } if self.predictor.is_one_by_one(*ino));
        let done = request.done;
        let answer: Answer = Box::new(move |outcome| done(outcome.map(|()| reply)));
        match wait {
            Wait::Sequenced if self.defers_reply => self.deferred_reply = Some(answer),
            Wait::Sequenced => answer(Ok(())),
            Wait::Received if is_one_by_one => {
                self.awaiting_predicted_commit
                    .push(index.0, request.deadline_ms, answer);
            }
            Wait::Received => self.awaiting_receipt.push(index.0, request.deadline_ms, answer),
            Wait::Committed => {
                // Start the sync at once. Like an fsync, this wait also covers the names that lead to the file.
                self.predictor.now();
                let index_with_names = index.0.max(self.synced.names());
                self.awaiting_commit.push(index_with_names, request.deadline_ms, answer);
            }
        }
    }

    /// Answers when all current changes in the scope are durable on a quorum. `last_index` is the last index of the
    /// log.
    pub fn sync(&mut self, scope: Scope, last_index: u64, deadline_ms: u64, answer: Answer) {
        let (index, file) = match scope {
            Scope::All => (last_index, None),
            Scope::File(ino) => (self.synced.needs(ino), Some(ino)),
        };
        self.predictor.synced(file);
        self.awaiting_commit.push(index, deadline_ms, answer);
    }

    /// Returns true if sending the new changes to the peers may be delayed, because no caller waits for them.
    pub fn may_linger(&self, now_ms: u64) -> bool {
        self.linger.may_stay(now_ms)
            && self.awaiting_receipt.is_empty()
            && self.awaiting_commit.is_empty()
            && self.awaiting_predicted_commit.is_empty()
            && self.queue.is_empty()
            && !self.predictor.is_urgent()
    }

    /// Builds the sync request for the standbys. If no caller waits for a receipt, `synced_only` tells them to answer
    /// only after their sync. That saves one response from each and a wake-up here, which is a sixth of the CPU cost of
    /// a synced write.
    pub fn sync_now(&self) -> stream::SyncNow {
        stream::SyncNow {
            synced_only: self.awaiting_receipt.is_empty(),
        }
    }

    /// Answers the requests whose conditions hold, given the highest received and committed indexes. Call it only while
    /// the lease is valid.
    pub fn progress(&mut self, received: u64, committed: u64) {
        // Update the cache before answering, so that an fsync that follows an answer finds the new commit index.
        self.synced.committed(committed);
        let mut answered = self.awaiting_receipt.answer_up_to(received);
        answered += self.awaiting_commit.answer_up_to(committed);
        answered += self.awaiting_predicted_commit.answer_up_to(committed);
        self.acknowledged += answered as u64;
        self.unreceived.reached(LogIndex(received));
        self.ctime_changes.received(LogIndex(received));
        self.uncommitted.reached(LogIndex(committed));
    }

    /// Fails the requests whose deadline has passed. Call it at each tick.
    pub fn expire(&mut self, now_ms: u64) {
        // A slow disk must not delay the callers that need only a receipt. Those that have waited for a commit since
        // the previous tick are therefore answered on receipt.
        self.awaiting_receipt
            .take_over(&mut self.awaiting_predicted_commit, self.predicted_at_last_tick);
        self.predicted_at_last_tick = self.awaiting_predicted_commit.last();
        self.awaiting_receipt.expire(now_ms);
        self.awaiting_commit.expire(now_ms);
        self.queue.expire(now_ms);
        for request in std::mem::take(&mut self.awaiting_space) {
            if request.deadline_ms <= now_ms {
                (request.done)(Err(Failure::Deadline));
            } else {
                self.awaiting_space.push_back(request);
            }
        }
    }

    /// Ends the role. Waiting requests fail with `Lost`, because their outcome is unknown.
    pub fn end(&mut self) {
        self.awaiting_receipt.fail_all(Failure::Lost);
        self.awaiting_commit.fail_all(Failure::Lost);
        self.awaiting_predicted_commit.fail_all(Failure::Lost);
        self.queue.fail_all(Failure::Lost);
        for request in std::mem::take(&mut self.awaiting_space) {
            (request.done)(Err(Failure::Lost));
        }
        // Forget everything that refers to this role's indexes, because another leader may assign them again.
        self.unreceived = WriteBehindWindow::default();
        self.uncommitted = WriteBehindWindow::default();
        self.ctime_changes = CtimeChanges::default();
        self.synced.end();
        self.acknowledged = 0;
        self.linger.handed_out();
        self.store.overlay.forget_pending();
    }

    /// Returns true if requests are queued, which happens when they wait for the memory that applying frees. This is
    /// unrelated to the field `full`, which is about disk space.
    pub fn is_full(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the number of requests that have not been answered yet.
    pub fn waiting(&self) -> usize {
        self.awaiting_receipt.len()
            + self.awaiting_commit.len()
            + self.awaiting_predicted_commit.len()
            + self.queue.len()
            + self.awaiting_space.len()
    }
}

/// Returns the timestamp for the next change. A clock step back of up to two seconds, as after a failover, is hidden; a
/// larger one is followed. No two changes get the same time, so a file's ctime shows whether it has changed.
fn next_timestamp(previous: Time, wall: Time) -> Time {
    if wall > previous || previous.secs - wall.secs > 2 {
        wall
    } else {
        previous.next()
    }
}

/// Returns true if the operation may change a directory entry.
fn changes_names(op: &Op) -> bool {
    matches!(
        op,
        Op::Create { .. } | Op::Link { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. } | Op::Steps(_)
    )
}

/// Returns true if the operation's class has low priority. An inode that is not in memory gets normal priority.
fn has_low_priority(store: &impl View, op: &Op) -> bool {
    let ino = match op {
        Op::Create { parent, .. }
        | Op::CreateUnnamed { parent, .. }
        | Op::Unlink { parent, .. }
        | Op::Link { parent, .. } => *parent,
        Op::Write { ino, .. } | Op::Fallocate { ino, .. } | Op::SetAttr { ino, .. } => *ino,
        _ => return false,
    };
    match store.get(&holdfast_storage::meta::key::inode(ino)) {
        Seen::Value(value) => Inode::decode(&value).is_ok_and(|inode| inode.class.profile().last),
        Seen::Absent | Seen::NotInMemory => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::plan;

    /// A view in which `LOGS` has the class for logs and every other inode has the default class.
    struct Logs;

    const LOGS: Ino = Ino(7);

    impl View for Logs {
        fn get(&self, key: &Key) -> Seen {
            let root = plan::root(Time::default()).into_iter().find_map(|effect| match effect {
                Effect::Put { key, value } if key == holdfast_storage::meta::key::inode(Ino::ROOT) => Some(value),
                _ => None,
            });
            let mut inode = Inode::decode(&root.expect("the root's inode")).expect("it is whole");
            if *key == holdfast_storage::meta::key::inode(LOGS) {
                inode.class = Class::Logs;
            }
            Seen::Value(inode.encode())
        }
    }

    #[test]
    fn a_small_step_back_of_the_clock_is_smoothed_and_a_large_one_followed() {
        let at = |secs, nanos| Time { secs, nanos };
        assert_eq!(next_timestamp(at(100, 5), at(100, 6)), at(100, 6));
        assert_eq!(next_timestamp(at(100, 5), at(100, 5)), at(100, 6));
        assert_eq!(next_timestamp(at(100, 999_999_999), at(98, 0)), at(101, 0));
        assert_eq!(next_timestamp(at(100, 5), at(97, 9)), at(97, 9));
    }

    #[test]
    fn changes_to_logs_are_admitted_last() {
        let of = |ino| {
            let write = Op::Write {
                ino,
                offset: 0,
                data: "a line".into(),
                clear_setid: false,
            };
            let link = Op::Link {
                ino: Ino(9),
                parent: ino,
                name: "name".into(),
            };
            [write, link].map(|op| has_low_priority(&Logs, &op))
        };
        assert_eq!(of(LOGS), [true; 2]);
        assert_eq!(of(Ino::ROOT), [false; 2]);
    }
}
