//! Limits concurrent reads from the store and enforces their deadlines, because a disk may be slow or never respond.
//!
//! The FUSE threads run the reads themselves, since a hand-off to another thread costs more than most reads. Only a
//! limited number read at once, so that some threads are always free for requests that need no disk. A read that finds
//! no free slot is run by the next thread that finishes a read. If a request (a `Query`) has no reply at its deadline,
//! a thread that never reads fails it. The reading thread then finds that the reply is taken.

use crate::protocol::reply::Refuse;
use holdfast_replicator::write::request::Failure;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A reply that only one of two threads sends: the one that finishes the read, or the one that enforces the deadline.
pub(crate) struct PendingReply<R>(Mutex<Option<R>>);

impl<R> PendingReply<R> {
    pub(crate) fn new(reply: R) -> Self {
        Self(Mutex::new(Some(reply)))
    }

    pub(crate) fn take(&self) -> Option<R> {
        self.0.lock().take()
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

/// Stands in for the reply in a read that no request waits for.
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
    /// The queries that wait for something other than a read.
    watched: Vec<Query>,
    /// True once the mount has ended. The kernel has then already failed all waiting requests.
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

    /// Calls `read` on this thread if a slot is free, and otherwise queues it. After its own read, this thread runs the
    /// reads that were queued in the meantime.
    pub(crate) fn run(&self, deadline_ms: u64, pending: Arc<dyn Expire>, read: impl FnOnce() + Send + 'static) {
        let query = Query { deadline_ms, pending };
        let mut state = self.0.lock();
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

    /// Registers a request that waits for something other than a read. The request fails if it has no reply at its
    /// deadline.
    pub(crate) fn watch(&self, deadline_ms: u64, pending: Arc<dyn Expire>) {
        self.0.lock().watched.push(Query { deadline_ms, pending });
    }

    /// Fails the queued reads and all later ones.
    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        state.ended = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.iter().for_each(|(query, _)| query.pending.expire());
    }

    fn next(&self, slot: usize) -> Option<Read> {
        let mut state = self.0.lock();
        let (query, read) = state.waiting.pop_front().unzip();
        state.slots[slot] = query;
        read
    }

    /// Fails the queries whose deadline has passed.
    pub(crate) fn expire_until(&self, now_ms: u64) {
        let is_late = |query: &Query| query.deadline_ms <= now_ms;
        let pending = |query: &Query| Arc::clone(&query.pending);
        let mut state = self.0.lock();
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
