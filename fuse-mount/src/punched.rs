//! Ranges of files that are being punched or zeroed. The kernel empties its own pages only after the answer: what it writes back from
//! a mapping until then holds the old bytes, and must not lay them over the hole.

use crate::backend::Backend;
use crate::reads::Asked;
use crate::request::{Desk, Refuse};
use bytes::{Bytes, BytesMut};
use fuser::{Errno, ReplyEmpty};
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::Ino;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Punched {
    under_way: Mutex<Vec<Punch>>,
}

struct Punch {
    /// Tells it from others of the same range.
    number: u64,
    ino: Ino,
    range: Range<u64>,
    /// The hole is there: what is written back into it counts as zeros.
    is_there: bool,
}

/// Ends it when it is dropped.
pub(crate) struct UnderWay {
    all: Arc<Punched>,
    number: u64,
}

impl Punched {
    fn all(&self) -> MutexGuard<'_, Vec<Punch>> {
        self.under_way.lock().expect("no panic under the lock")
    }

    pub(crate) fn begin(self: &Arc<Self>, ino: Ino, range: Range<u64>) -> UnderWay {
        let mut all = self.all();
        let number = all.last().map_or(0, |last| last.number + 1);
        all.push(Punch {
            number,
            ino,
            range,
            is_there: false,
        });
        UnderWay {
            all: Arc::clone(self),
            number,
        }
    }

    /// What is to be stored of bytes that the kernel writes back.
    pub(crate) fn written_back(&self, ino: Ino, offset: u64, data: &[u8]) -> Bytes {
        let mut data = BytesMut::from(data);
        let end = offset + data.len() as u64;
        for punch in self.all().iter().filter(|punch| punch.ino == ino && punch.is_there) {
            let (from, to) = (punch.range.start.max(offset), punch.range.end.min(end));
            if from < to {
                data[(from - offset) as usize..(to - offset) as usize].fill(0);
            }
        }
        data.freeze()
    }
}

impl UnderWay {
    /// The hole is stored. What was being written back meanwhile may lie in it.
    fn is_there(&self) {
        let mut all = self.all.all();
        if let Some(own) = all.iter_mut().find(|punch| punch.number == self.number) {
            own.is_there = true;
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.all.all().retain(|punch| punch.number != self.number);
    }
}

/// Of a hole that has been made once: nothing that goes wrong now may say that nothing was done. Whoever has its answer may write there
/// again.
struct Punching<R>(R, UnderWay);

impl<R: Refuse> Refuse for Punching<R> {
    fn errno(self, _: Errno) {
        let Self(reply, under_way) = self;
        drop(under_way);
        reply.refuse(Failure::Lost);
    }
}

impl<B: Backend> Desk<B> {
    /// Makes a hole or zeros, also of what the kernel writes back from mappings before it hears that they are there. Twice: once the
    /// kernel has forgotten its pages, whatever was on its way has arrived, some of it over the first hole perhaps.
    pub(crate) fn punch(self: &Arc<Self>, reply: ReplyEmpty, op: Op, ino: Ino, range: Range<u64>) {
        let deadline_ms = self.deadline_ms();
        let under_way = self.punched.begin(ino, range.clone());
        let desk = Arc::clone(self);
        self.change_by(
            deadline_ms,
            Wait::Sequenced,
            reply,
            op.clone(),
            move |also, _, reply| {
                under_way.is_there();
                let pages = range.clone();
                also.without_pages(deadline_ms, Punching(reply, under_way), ino, pages, move |reply| {
                    desk.change_by(deadline_ms, Wait::Sequenced, reply, op, move |also, _, reply| {
                        also.without_pages(deadline_ms, reply, ino, range, |Punching(reply, under_way)| {
                            drop(under_way);
                            reply.ok();
                        });
                    });
                });
            },
        );
    }

    /// Goes on with the reply once the kernel has written back and dropped those pages, unless the deadline comes first.
    fn without_pages<R: Refuse>(
        &self,
        deadline_ms: u64,
        reply: R,
        ino: Ino,
        range: Range<u64>,
        then: impl FnOnce(R) + Send + 'static,
    ) {
        let asked = Arc::new(Asked::new(reply));
        self.reads.keep(deadline_ms, asked.clone());
        self.doubts.forget_pages(ino, range, move || {
            if let Some(reply) = asked.take() {
                then(reply);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_back_into_a_hole_is_zeros_until_the_kernel_knows_of_it() {
        let punched = Arc::new(Punched::default());
        let back = |ino| punched.written_back(Ino(ino), 100, &[7; 10]);
        let one = punched.begin(Ino(2), 104..200);
        let other = punched.begin(Ino(2), 0..102);
        assert_eq!(*back(2), [7; 10], "it may come before the hole");
        one.is_there();
        assert_eq!(*back(2), [7, 7, 7, 7, 0, 0, 0, 0, 0, 0]);
        assert_eq!(*back(3), [7; 10]);
        drop(one);
        other.is_there();
        assert_eq!(*back(2), [0, 0, 7, 7, 7, 7, 7, 7, 7, 7]);
        drop(other);
        assert_eq!(*back(2), [7; 10]);
        assert!(punched.all().is_empty());
    }

    /// The kernel may be told of the hole much later, and what is stored through a mapping until then is new.
    #[test]
    fn who_was_refused_can_write_there() {
        struct Nobody;
        impl Refuse for Nobody {
            fn errno(self, _: Errno) {}
        }
        let punched = Arc::new(Punched::default());
        let under_way = punched.begin(Ino(2), 0..10);
        under_way.is_there();
        Punching(Nobody, under_way).refuse(Failure::Deadline);
        assert_eq!(*punched.written_back(Ino(2), 0, &[7; 10]), [7; 10]);
    }
}
