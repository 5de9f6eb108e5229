//! The requests that wait until the sequencer has room for them. They keep their order, except that a request in a
//! class with low priority, such as `logs`, lets others overtake it for a limited time.

use crate::write::request::{Failure, Request};
use std::collections::VecDeque;

/// How long a low-priority request lets others overtake it. This is far below any request's deadline.
const OVERTAKEN_MS_MAX: u64 = 1000;

#[derive(Default)]
pub(crate) struct Queue {
    /// The requests with normal priority, each with its arrival time.
    normal: VecDeque<(u64, Request)>,
    /// The requests with low priority, each with its arrival time.
    low_priority: VecDeque<(u64, Request)>,
}

impl Queue {
    pub(crate) fn push(&mut self, request: Request, is_low_priority: bool, now_ms: u64) {
        if is_low_priority {
            self.low_priority.push_back((now_ms, request));
        } else {
            self.normal.push_back((now_ms, request));
        }
    }

    /// Puts a popped request that could not be admitted back at the front of the queue.
    pub(crate) fn put_back(&mut self, request: Request) {
        // With the arrival time 0, no low-priority request counts as old enough to go before it.
        self.normal.push_front((0, request));
    }

    /// Takes the next request. A low-priority request goes before a normal one only if it arrived at least
    /// `OVERTAKEN_MS_MAX` earlier.
    pub(crate) fn pop(&mut self) -> Option<Request> {
        let low_is_next = match (self.normal.front(), self.low_priority.front()) {
            (Some((normal_since_ms, _)), Some((low_since_ms, _))) => {
                low_since_ms.saturating_add(OVERTAKEN_MS_MAX) <= *normal_since_ms
            }
            (None, _) => true,
            (_, None) => false,
        };
        let next = if low_is_next {
            self.low_priority.pop_front()
        } else {
            self.normal.pop_front()
        };
        next.map(|(_, request)| request)
    }

    pub(crate) fn len(&self) -> usize {
        self.normal.len() + self.low_priority.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        for queue in [&mut self.normal, &mut self.low_priority] {
            if queue.iter().any(|(_, request)| request.deadline_ms <= now_ms) {
                for (since_ms, request) in std::mem::take(queue) {
                    if request.deadline_ms <= now_ms {
                        (request.done)(Err(Failure::Deadline));
                    } else {
                        queue.push_back((since_ms, request));
                    }
                }
            }
        }
    }

    pub(crate) fn fail_all(&mut self, failure: Failure) {
        for queue in [&mut self.normal, &mut self.low_priority] {
            for (_, request) in std::mem::take(queue) {
                (request.done)(Err(failure));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::request::Wait;
    use holdfast_storage::plan::op::Op;
    use holdfast_storage::types::Ino;

    fn request(number: u64) -> Request {
        Request {
            op: Op::Reap { ino: Ino(number) },
            wait: Wait::Sequenced,
            deadline_ms: 10_000 + number,
            done: Box::new(|_| {}),
        }
    }

    fn number(request: Option<Request>) -> Option<u64> {
        request.map(|request| match request.op {
            Op::Reap { ino } => ino.0,
            _ => unreachable!(),
        })
    }

    #[test]
    fn logs_are_overtaken_for_a_limited_time() {
        let mut queue = Queue::default();
        queue.push(request(1), true, 0);
        queue.push(request(2), false, 0);
        queue.push(request(3), false, OVERTAKEN_MS_MAX - 1);
        queue.push(request(4), false, OVERTAKEN_MS_MAX);
        queue.push(request(5), true, OVERTAKEN_MS_MAX);
        let order: Vec<_> = std::iter::from_fn(|| number(queue.pop())).collect();
        assert_eq!(order, [2, 3, 1, 4, 5]);
    }

    #[test]
    fn after_a_stall_logs_do_not_overtake_requests_of_the_same_age() {
        let mut queue = Queue::default();
        queue.push(request(1), true, 0);
        (2..5).for_each(|other| queue.push(request(other), false, 10));
        let order: Vec<_> = std::iter::from_fn(|| number(queue.pop())).collect();
        assert_eq!(order, [2, 3, 4, 1]);
    }

    #[test]
    fn a_request_that_is_put_back_is_next() {
        let mut queue = Queue::default();
        queue.push(request(1), true, 0);
        let popped = queue.pop().unwrap();
        queue.push(request(2), true, 0);
        queue.push(request(3), false, 5 * OVERTAKEN_MS_MAX);
        queue.put_back(popped);
        assert_eq!(number(queue.pop()), Some(1));
    }

    #[test]
    fn requests_expire_in_both_queues() {
        let mut queue = Queue::default();
        queue.push(request(1), true, 0);
        queue.push(request(2), false, 0);
        queue.push(request(3), false, 0);
        queue.expire(10_002);
        assert_eq!((queue.len(), number(queue.pop())), (1, Some(3)));
    }
}
