//! Requests that wait for an index to be received or committed.

use crate::write::request::Failure;
use std::collections::BTreeMap;

/// A callback that is called once with the outcome of the request.
pub(crate) type Answer = Box<dyn FnOnce(Result<(), Failure>) + Send>;

struct Waiter {
    deadline_ms: u64,
    answer: Answer,
}

/// Waiting requests, ordered by the index that they wait for.
#[derive(Default)]
pub(crate) struct Waiting {
    /// The key is the awaited index and a serial number, which keeps the requests for one index in order of arrival.
    waiters: BTreeMap<(u64, u64), Waiter>,
    /// The last serial number that was used.
    last_serial: u64,
}

impl Waiting {
    pub(crate) fn push(&mut self, index: u64, deadline_ms: u64, answer: Answer) {
        self.last_serial += 1;
        self.waiters
            .insert((index, self.last_serial), Waiter { deadline_ms, answer });
    }

    /// Answers the requests that wait for this index or an earlier one, and returns their number.
    pub(crate) fn answer_up_to(&mut self, index: u64) -> usize {
        let mut answered = 0;
        while let Some(first) = self.waiters.first_entry() {
            let (awaited, _) = *first.key();
            if awaited > index {
                break;
            }
            (first.remove().answer)(Ok(()));
            answered += 1;
        }
        answered
    }

    /// Returns the highest index that a request waits for, or zero.
    pub(crate) fn last(&self) -> u64 {
        self.waiters.last_key_value().map_or(0, |((index, _), _)| *index)
    }

    /// Moves the requests that wait for this index or an earlier one from `from` to this set.
    pub(crate) fn take_over(&mut self, from: &mut Self, index: u64) {
        let later = from.waiters.split_off(&(index + 1, 0));
        for ((index, _), waiter) in std::mem::replace(&mut from.waiters, later) {
            self.push(index, waiter.deadline_ms, waiter.answer);
        }
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let expired: Vec<_> = self
            .waiters
            .iter()
            .filter(|(_, waiter)| waiter.deadline_ms <= now_ms)
            .map(|(key, _)| *key)
            .collect();
        for key in expired {
            if let Some(waiter) = self.waiters.remove(&key) {
                (waiter.answer)(Err(Failure::Deadline));
            }
        }
    }

    pub(crate) fn fail_all(&mut self, failure: Failure) {
        for (_, waiter) in std::mem::take(&mut self.waiters) {
            (waiter.answer)(Err(failure));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }
}
