//! Ranges of files that are being punched or zeroed. The kernel empties its own pages only after the answer: what it writes back from
//! a mapping until then holds the old bytes, and must not lay them over the hole.

use crate::protocol::reply::Refuse;
use bytes::{Bytes, BytesMut};
use fuser::Errno;
use holdfast_replicator::write::request::Failure;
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
    pub(crate) fn is_there(&self) {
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
pub(crate) struct Punching<R>(pub(crate) R, pub(crate) UnderWay);

impl<R: Refuse> Refuse for Punching<R> {
    fn errno(self, _: Errno) {
        let Self(reply, under_way) = self;
        drop(under_way);
        reply.refuse(Failure::Lost);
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
