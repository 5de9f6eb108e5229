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
pub(crate) struct Asked<R>(Mutex<Option<R>>);

impl<R> Asked<R> {
    pub(crate) fn new(reply: R) -> Self {
        Self(Mutex::new(Some(reply)))
    }

    pub(crate) fn take(&self) -> Option<R> {
        self.0.lock().expect("no panic under the lock").take()
    }
}

pub(crate) trait GiveUp: Send + Sync {
    fn give_up(&self);
}

impl<R: Refuse> GiveUp for Asked<R> {
    fn give_up(&self) {
        if let Some(reply) = self.take() {
            reply.refuse(Failure::Deadline);
        }
    }
}

/// A reading for which nobody waits.
pub(crate) struct Nobody;

impl GiveUp for Nobody {
    fn give_up(&self) {}
}

type Read = Box<dyn FnOnce() + Send>;

struct Question {
    deadline_ms: u64,
    asked: Arc<dyn GiveUp>,
}

struct State {
    places: Box<[Option<Question>]>,
    waiting: VecDeque<(Question, Read)>,
    /// Something else than a read has to come first.
    kept: Vec<Question>,
    /// The mount has: the kernel has told everybody who waited in it.
    ended: bool,
}

pub(crate) struct Reads(Mutex<State>);

impl Reads {
    pub(crate) fn new(places: usize) -> Self {
        Self(Mutex::new(State {
            places: std::iter::repeat_with(|| None).take(places).collect(),
            waiting: VecDeque::new(),
            kept: Vec::new(),
            ended: false,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic under the lock")
    }

    /// Calls `read` in this thread, or leaves it to another one. Afterwards this thread takes over what was left meanwhile.
    pub(crate) fn run(&self, deadline_ms: u64, asked: Arc<dyn GiveUp>, read: impl FnOnce() + Send + 'static) {
        let question = Question { deadline_ms, asked };
        let mut state = self.state();
        if state.ended {
            drop(state);
            return question.asked.give_up();
        }
        let Some(place) = state.places.iter().position(Option::is_none) else {
            state.waiting.push_back((question, Box::new(read)));
            return;
        };
        state.places[place] = Some(question);
        drop(state);
        read();
        while let Some(next) = self.next(place) {
            next();
        }
    }

    /// Refuses this question, too, if its deadline finds it unanswered.
    pub(crate) fn keep(&self, deadline_ms: u64, asked: Arc<dyn GiveUp>) {
        self.state().kept.push(Question { deadline_ms, asked });
    }

    /// Reads nothing more.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.ended = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.iter().for_each(|(question, _)| question.asked.give_up());
    }

    fn next(&self, place: usize) -> Option<Read> {
        let mut state = self.state();
        let (question, read) = state.waiting.pop_front().unzip();
        state.places[place] = question;
        read
    }

    /// Refuses what should have had its answer by now.
    pub(crate) fn give_up_until(&self, now_ms: u64) {
        let is_late = |question: &Question| question.deadline_ms <= now_ms;
        let asked = |question: &Question| Arc::clone(&question.asked);
        let mut state = self.state();
        let reading = state.places.iter().flatten();
        let mut late: Vec<_> = reading.filter(|question| is_late(question)).map(asked).collect();
        let (due, waiting): (VecDeque<_>, _) = std::mem::take(&mut state.waiting)
            .into_iter()
            .partition(|(question, _)| is_late(question));
        state.waiting = waiting;
        late.extend(
            state
                .kept
                .extract_if(.., |question| is_late(question))
                .map(|question| question.asked),
        );
        drop(state);
        late.extend(due.iter().map(|(question, _)| asked(question)));
        late.iter().for_each(|asked| asked.give_up());
    }
}
