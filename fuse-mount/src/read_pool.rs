//! Questions that only the store can answer, perhaps from a disk that takes its time, or that never answers.
//!
//! The mount's threads read for themselves: to hand a read to another thread costs more than most of them take. But only
//! so many of them at once, so that some are always free for what needs no disk. A question that finds no place is left
//! to the next thread that has finished reading. One that is still open at its deadline is refused by a thread that never
//! reads; whoever reads for it then finds the reply taken.

use crate::protocol::reply::Refuse;
use holdfast_replicator::write::request::Failure;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

/// A reply that two may want to give: who has read, and who refuses it at its deadline.
pub(crate) struct PendingReply<R>(Mutex<Option<R>>);

impl<R> PendingReply<R> {
    pub(crate) fn new(reply: R) -> Self {
        Self(Mutex::new(Some(reply)))
    }

    pub(crate) fn take(&self) -> Option<R> {
        self.0.lock().expect("no panic under the lock").take()
    }
}

pub(crate) trait Expire: Send + Sync {
    fn expire(&self);
}

impl<R: Refuse> Expire for PendingReply<R> {
    fn expire(&self) {
        if let Some(reply) = self.take() {
            reply.refuse(Failure::Deadline);
        }
    }
}

/// A reading for which nobody waits.
pub(crate) struct NoReply;

impl Expire for NoReply {
    fn expire(&self) {}
}

type Read = Box<dyn FnOnce() + Send>;

struct Query {
    deadline_ms: u64,
    pending: Arc<dyn Expire>,
}

struct State {
    slots: Box<[Option<Query>]>,
    waiting: VecDeque<(Query, Read)>,
    /// Something else than a read has to come first.
    watched: Vec<Query>,
    /// The mount has: the kernel has told everybody who waited in it.
    ended: bool,
}

pub(crate) struct ReadPool(Mutex<State>);

impl ReadPool {
    pub(crate) fn new(slots: usize) -> Self {
        Self(Mutex::new(State {
            slots: std::iter::repeat_with(|| None).take(slots).collect(),
            waiting: VecDeque::new(),
            watched: Vec::new(),
            ended: false,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic under the lock")
    }

    /// Calls `read` in this thread, or leaves it to another one. Afterwards this thread takes over what was left meanwhile.
    pub(crate) fn run(&self, deadline_ms: u64, pending: Arc<dyn Expire>, read: impl FnOnce() + Send + 'static) {
        let query = Query { deadline_ms, pending };
        let mut state = self.state();
        if state.ended {
            drop(state);
            return query.pending.expire();
        }
        let Some(slot) = state.slots.iter().position(Option::is_none) else {
            state.waiting.push_back((query, Box::new(read)));
            return;
        };
        state.slots[slot] = Some(query);
        drop(state);
        read();
        while let Some(next) = self.next(slot) {
            next();
        }
    }

    /// Refuses this question, too, if its deadline finds it unanswered.
    pub(crate) fn watch(&self, deadline_ms: u64, pending: Arc<dyn Expire>) {
        self.state().watched.push(Query { deadline_ms, pending });
    }

    /// Reads nothing more.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.ended = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.iter().for_each(|(query, _)| query.pending.expire());
    }

    fn next(&self, slot: usize) -> Option<Read> {
        let mut state = self.state();
        let (query, read) = state.waiting.pop_front().unzip();
        state.slots[slot] = query;
        read
    }

    /// Refuses what should have had its answer by now.
    pub(crate) fn expire_until(&self, now_ms: u64) {
        let is_late = |query: &Query| query.deadline_ms <= now_ms;
        let pending = |query: &Query| Arc::clone(&query.pending);
        let mut state = self.state();
        let reading = state.slots.iter().flatten();
        let mut late: Vec<_> = reading.filter(|query| is_late(query)).map(pending).collect();
        let (due, waiting): (VecDeque<_>, _) = std::mem::take(&mut state.waiting)
            .into_iter()
            .partition(|(query, _)| is_late(query));
        state.waiting = waiting;
        late.extend(
            state
                .watched
                .extract_if(.., |query| is_late(query))
                .map(|query| query.pending),
        );
        drop(state);
        late.extend(due.iter().map(|(query, _)| pending(query)));
        late.iter().for_each(|pending| pending.expire());
    }
}
