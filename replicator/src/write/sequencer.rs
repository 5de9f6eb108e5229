//! Orders the changes. The sequencer plans each change on top of the earlier ones, proposes it, makes it visible and
//! answers the caller when its wait condition holds. The node owns it, and it does no I/O.

use crate::write::ctime::{CtimeChanges, unchanged_inode};
use crate::write::fsync_cache::FsyncCache;
use crate::write::fsync_predictor::FsyncPredictor;
use crate::write::linger::Linger;
use crate::write::queue::Queue;
use crate::write::request::{Failure, Request, Scope, Wait};
use crate::write::space::{Demand, Growth, Shortage, makes_room};
use crate::write::waiters::{Answer, Waiting};
use crate::write::write_behind::Unwaited;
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
const PENDING_MAX: u64 = 64 << 20;

/// How far changes that are acknowledged on sequencing may run ahead of a second node.
const ALONE_MAX: Behind = Behind {
    bytes: 4 << 20,
    ms: 100,
};

/// How long a request waits for space after a removal. The disks free the space a moment later, and the standbys report
/// it later still. A program that frees space and then writes should not get ENOSPC.
const ROOM_WITHIN_MS: u64 = 2000;
/// The shortest interval between such waits. They must be rare, because a waiting request locks its directory and so
/// blocks removals in it.
const FREED_AGAIN_MS: u64 = 20_000;

/// The result of submitting a request.
pub enum Submitted {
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

/// Appends to the log. It returns `None` if there is no room or this node does not lead.
pub trait Propose {
    /// `data` is the encoded entry for the operation `of`.
    fn propose(&mut self, of: &Op, data: bytes::Bytes) -> Option<LogIndex>;
}

/// The sequencer is generic so that it runs on both the real and the simulated store.
pub struct Sequencer<D: Disk = RealDisk, M: Meta = Rocks> {
    store: Arc<Store<D, M>>,
    /// The requests that are not admitted yet.
    queue: Queue,
    /// The requests that wait for disk space that may be freed shortly.
    roomless: VecDeque<Request>,
    /// The time at which the removal that they wait for was sequenced.
    freed_ms: u64,
    /// The changes that are acknowledged but not received by a second node.
    alone: Unwaited,
    /// The changes that are acknowledged but not durable, for classes that limit them.
    undurable: Unwaited,
    ctime_changes: CtimeChanges,
    received: Waiting,
    committed: Waiting,
    /// Requests that need only be received, but are answered on commit because an `fsync` is expected to follow.
    expected: Waiting,
    /// The highest index in `expected` at the last tick.
    expected_then: u64,
    pub synced: Arc<FsyncCache>,
    newest: Time,
    pub urgency: FsyncPredictor,
    /// The changes that were sequenced since the core's output was last handed out.
    pub linger: Linger,
    /// True when this node, or the standby with more space, has no room for more data.
    pub full: bool,
    /// True when there is no room even for overwrites, which `full` alone still allows.
    pub spent: bool,
    pub(crate) shortage: Shortage,
    pub(crate) growth: Growth,
    /// True if writes to recordings return as soon as they are sequenced.
    pub(crate) write_behind: bool,
    /// True if a `chmod` or `chown` that changes nothing makes no entry.
    pub(crate) keeps_ctime: bool,
    /// While this is true, a change that is acknowledged on sequencing leaves its reply in `deferred_reply`.
    pub(crate) defers_reply: bool,
    pub(crate) deferred_reply: Option<Answer>,
    /// The number of changes acknowledged in this role. The first one marks the end of a failover.
    pub acknowledged: u64,
}

impl<D: Disk, M: Meta> Sequencer<D, M> {
    pub fn new(store: Arc<Store<D, M>>, synced: Arc<FsyncCache>) -> Self {
        Self {
            store,
            queue: Queue::default(),
            roomless: VecDeque::new(),
            freed_ms: 0,
            alone: Unwaited::default(),
            undurable: Unwaited::default(),
            ctime_changes: CtimeChanges::default(),
            received: Waiting::default(),
            committed: Waiting::default(),
            expected: Waiting::default(),
            expected_then: 0,
            synced,
            newest: Time::default(),
            urgency: FsyncPredictor::default(),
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

    pub fn submit(&mut self, request: Request, core: &mut impl Propose, term: Term, now: Now) -> Submitted {
        if self.store.overlay.pending_bytes() > PENDING_MAX || !self.queue.is_empty() {
            let last = is_last(&*self.store, &request.op);
            self.queue.push(request, last, now.boot_ms);
            return Submitted::Done;
        }
        self.admit(request, core, term, now)
    }

    /// Admits waiting requests while there is room.
    pub fn drain(&mut self, core: &mut impl Propose, term: Term, now: Now, fetch: &mut Vec<(Request, Vec<Key>)>) {
        if !self.full || now.boot_ms >= self.freed_ms + ROOM_WITHIN_MS {
            for request in std::mem::take(&mut self.roomless) {
                let last = is_last(&*self.store, &request.op);
                self.queue.push(request, last, now.boot_ms);
            }
        }
        for _ in 0..self.queue.len() {
            if self.store.overlay.pending_bytes() > PENDING_MAX {
                break;
            }
            let Some(request) = self.queue.pop() else {
                break;
            };
            let before = self.queue.len();
            if let Submitted::Fetch(request, keys) = self.admit(request, core, term, now) {
                fetch.push((request, keys));
            }
            if self.queue.len() > before {
                break;
            }
        }
    }

    fn admit(&mut self, request: Request, core: &mut impl Propose, term: Term, now: Now) -> Submitted {
        let demand = Demand::of(&*self.store, &request.op);
        // A floor refuses at once. It may last for days, and waiting would stall every thread that writes a log line.
        if demand.is_below_floor(self.shortage) {
            (request.done)(Err(Failure::Refused(Refusal::NoSpace)));
            return Submitted::Done;
        }
        if self.full && !demand.fits_reserve(self.spent) {
            if now.boot_ms < self.freed_ms + ROOM_WITHIN_MS {
                self.roomless.push_back(request);
            } else {
                (request.done)(Err(Failure::Refused(Refusal::NoSpace)));
            }
            return Submitted::Done;
        }
        self.newest = after(self.newest, now.wall);
        let time = self.newest;
        let (effects, reply, class) = match plan(&*self.store, time, &request.op) {
            Planned::Do { effects, reply, class } => (effects, reply, class),
            Planned::Refused(refusal) => {
                (request.done)(Err(refusal.into()));
                return Submitted::Done;
            }
            Planned::Need(keys) => return Submitted::Fetch(request, keys),
        };
        if effects.is_empty() {
            (request.done)(Ok(reply));
            return Submitted::Done;
        }
        if self.keeps_ctime
            && matches!(&request.op, Op::SetAttr { set, .. } if set.size.is_none())
            && let Some((ino, inode)) = unchanged_inode(&*self.store, &request.op, (&effects, &reply))
        {
            self.confirm(request, ino, inode);
            return Submitted::Done;
        }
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
        let Some(index) = core.propose(&request.op, encoded) else {
            // Too much is uncommitted, or the leadership is ending. In that case `end` answers the request.
            self.queue.put_back(request);
            return Submitted::Done;
        };
        self.linger.push(bytes, now.boot_ms);
        let is_only_ctime = self
            .ctime_changes
            .admit(&*self.store, index, &request.op, (&entry.effects, &reply));
        self.store.overlay.sequence(index, &entry.effects);
        self.note(index, &request.op, &entry.effects);
        self.growth.add(demand);
        if self.full && makes_room(&request.op) && now.boot_ms >= self.freed_ms + FREED_AGAIN_MS {
            self.freed_ms = now.boot_ms;
        }
        let wait = self.wait_of(&request, class, is_only_ctime, (index, bytes), now.boot_ms);
        self.wait(index, wait, request, reply);
        Submitted::Done
    }

    /// Answers a request that finds its values in place. It waits until the change that has set them is as safe as the
    /// inode's class requires.
    fn confirm(&mut self, request: Request, ino: Ino, inode: Inode) {
        let (wait, index) = match (
            request.wait.max(inode.class.profile().write),
            self.ctime_changes.unreceived,
        ) {
            (Wait::Committed, _) => (Wait::Committed, LogIndex(self.synced.needs(ino))),
            (wait, Some(index)) => (wait, index),
            (_, None) => (Wait::Sequenced, LogIndex(0)),
        };
        self.wait(index, wait, request, Reply::Inode(ino, inode));
    }

    /// Returns what this change must wait for: at least what the caller and its class require.
    fn wait_of(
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
        let is_audio = class == Some(Class::Recordings) && matches!(request.op, Op::Write { .. });
        let mut wait = if (is_audio && self.write_behind) || (is_only_ctime && profile.write < Wait::Committed) {
            request.wait
        } else {
            request.wait.max(profile.write)
        };
        if wait < Wait::Committed
            && let Some(limit) = profile.behind
            && !self.undurable.admit(limit, index, bytes, now_ms)
        {
            wait = Wait::Committed;
        }
        // Without a limit, one writer could saturate the links and delay heartbeats and every fsync.
        if wait == Wait::Sequenced && !self.alone.admit(ALONE_MAX, index, bytes, now_ms) {
            wait = Wait::Received;
        }
        wait
    }

    /// Records what a later fsync must wait for.
    fn note(&mut self, index: LogIndex, op: &Op, effects: &[Effect]) {
        if changes_names(op) {
            self.synced.changed_names(index.0);
        }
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
                if self.synced.take_asked(*ino) {
                    self.urgency.was_synced(*ino);
                }
                self.urgency.changed(*ino, *offset == 0);
            }
            Op::SetAttr { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. } => self.urgency.changed(*ino, false),
            Op::Link { parent, .. } | Op::Unlink { parent, .. } | Op::Rmdir { parent, .. } => {
                self.urgency.changed_names(*parent);
            }
            Op::Rename { from, to, .. } => {
                self.urgency.changed_names(*from);
                self.urgency.changed_names(*to);
            }
            // A new file is written before it is synced, so a sync now would only delay the one that matters. No caller
            // waits for the other operations.
            Op::Create { .. } | Op::CreateUnnamed { .. } | Op::SetClass { .. } | Op::Seal { .. } | Op::Reap { .. } => {}
            Op::Steps(_) => {}
        }
    }

    fn wait(&mut self, index: LogIndex, wait: Wait, request: Request, reply: Reply) {
        let is_one_by_one = matches!(&request.op, Op::Write { ino, .. } if self.urgency.is_one_by_one(*ino));
        let done = request.done;
        let answer: Answer = Box::new(move |outcome| done(outcome.map(|()| reply)));
        match wait {
            Wait::Sequenced if self.defers_reply => self.deferred_reply = Some(answer),
            Wait::Sequenced => answer(Ok(())),
            Wait::Received if is_one_by_one => self.expected.push(index.0, request.deadline_ms, answer),
            Wait::Received => self.received.push(index.0, request.deadline_ms, answer),
            Wait::Committed => {
                self.urgency.now();
                self.committed
                    .push(index.0.max(self.synced.names()), request.deadline_ms, answer);
            }
        }
    }

    /// Answers when all current changes in the scope are durable on a quorum.
    pub fn sync(&mut self, scope: Scope, last: u64, deadline_ms: u64, answer: Answer) {
        let (index, file) = match scope {
            Scope::All => (last, None),
            Scope::File(ino) => (self.synced.needs(ino), Some(ino)),
        };
        self.urgency.synced(file);
        self.committed.push(index, deadline_ms, answer);
    }

    /// Returns true if sending the new changes to the peers may be delayed, because no caller waits for them.
    pub fn may_linger(&self, now_ms: u64) -> bool {
        self.linger.may_stay(now_ms)
            && self.received.is_empty()
            && self.committed.is_empty()
            && self.expected.is_empty()
            && self.queue.is_empty()
            && !self.urgency.is_urgent()
    }

    /// Builds the sync request for the standbys. `synced_only` saves one response from each and a wake-up here, which
    /// is a sixth of the CPU cost of a synced write.
    pub fn sync_now(&self) -> stream::SyncNow {
        stream::SyncNow {
            synced_only: self.received.is_empty(),
        }
    }

    /// Answers the requests whose conditions hold. Call it only while the lease is valid.
    pub fn progress(&mut self, received: u64, committed: u64) {
        self.synced.committed(committed);
        let answered =
            self.received.reached(received) + self.committed.reached(committed) + self.expected.reached(committed);
        self.acknowledged += answered as u64;
        self.alone.reached(LogIndex(received));
        self.ctime_changes.received(LogIndex(received));
        self.undurable.reached(LogIndex(committed));
    }

    /// Fails the requests whose deadline has passed. Call it at each tick.
    pub fn expire(&mut self, now_ms: u64) {
        // A slow disk must not delay requests that only need to be received.
        self.received.take_over(&mut self.expected, self.expected_then);
        self.expected_then = self.expected.last();
        self.received.expire(now_ms);
        self.committed.expire(now_ms);
        self.queue.expire(now_ms);
        for request in std::mem::take(&mut self.roomless) {
            if request.deadline_ms <= now_ms {
                (request.done)(Err(Failure::Deadline));
            } else {
                self.roomless.push_back(request);
            }
        }
    }

    /// Ends the role. Waiting requests fail with `Lost`, because their outcome is unknown.
    pub fn end(&mut self) {
        self.received.fail_all(Failure::Lost);
        self.committed.fail_all(Failure::Lost);
        self.expected.fail_all(Failure::Lost);
        self.queue.fail_all(Failure::Lost);
        for request in std::mem::take(&mut self.roomless) {
            (request.done)(Err(Failure::Lost));
        }
        self.alone = Unwaited::default();
        self.undurable = Unwaited::default();
        self.ctime_changes = CtimeChanges::default();
        self.synced.end();
        self.acknowledged = 0;
        self.linger.handed_out();
        self.store.overlay.forget_pending();
    }

    /// Returns true if requests wait for memory, which applying frees.
    pub fn is_full(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn waiting(&self) -> usize {
        self.received.len() + self.committed.len() + self.expected.len() + self.queue.len() + self.roomless.len()
    }
}

/// Returns the timestamp for the next change. A clock step back of up to two seconds, as after a failover, is hidden; a
/// larger one is followed. No two changes get the same time, so a file's ctime shows whether it has changed.
fn after(newest: Time, wall: Time) -> Time {
    if wall > newest || newest.secs - wall.secs > 2 {
        wall
    } else {
        newest.next()
    }
}

fn changes_names(op: &Op) -> bool {
    matches!(
        op,
        Op::Create { .. } | Op::Link { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. } | Op::Steps(_)
    )
}

/// Returns true if the operation's class has low priority. An inode that is not in memory gets normal priority.
fn is_last(store: &impl View, op: &Op) -> bool {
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
        assert_eq!(after(at(100, 5), at(100, 6)), at(100, 6));
        assert_eq!(after(at(100, 5), at(100, 5)), at(100, 6));
        assert_eq!(after(at(100, 999_999_999), at(98, 0)), at(101, 0));
        assert_eq!(after(at(100, 5), at(97, 9)), at(97, 9));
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
            [write, link].map(|op| is_last(&Logs, &op))
        };
        assert_eq!(of(LOGS), [true; 2]);
        assert_eq!(of(Ino::ROOT), [false; 2]);
    }
}
