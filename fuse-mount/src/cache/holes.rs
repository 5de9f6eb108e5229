//! Tracks the ranges of files that are being punched or zeroed.
//!
//! The kernel clears its own pages only after the reply. A mapped page that it writes back before then holds the old
//! bytes, which must not overwrite the hole.

use crate::protocol::reply::Refuse;
use bytes::{Bytes, BytesMut};
use fuser::Errno;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Punches {
    running: Mutex<Vec<Punch>>,
}

struct Punch {
    /// Distinguishes this punch from others of the same range.
    number: u64,
    ino: Ino,
    range: Range<u64>,
    /// True once the hole is stored. Bytes that are written back into it then count as zeros.
    is_stored: bool,
}

/// Ends the tracking of a punch when it is dropped.
pub(crate) struct PunchGuard {
    all: Arc<Punches>,
    number: u64,
}

impl Punches {
    pub(crate) fn begin(self: &Arc<Self>, ino: Ino, range: Range<u64>) -> PunchGuard {
        let mut all = self.running.lock();
        let number = all.last().map_or(0, |last| last.number + 1);
        all.push(Punch {
            number,
            ino,
            range,
            is_stored: false,
        });
        PunchGuard {
            all: Arc::clone(self),
            number,
        }
    }

    /// Returns the bytes to store for a write-back: `data`, with zeros where it overlaps a stored hole.
    pub(crate) fn mask_write_back(&self, ino: Ino, offset: u64, data: &[u8]) -> Bytes {
        let mut data = BytesMut::from(data);
        let end = offset + data.len() as u64;
        let running = self.running.lock();
        for punch in running.iter().filter(|punch| punch.ino == ino && punch.is_stored) {
            let (from, to) = (punch.range.start.max(offset), punch.range.end.min(end));
            if from < to {
                data[(from - offset) as usize..(to - offset) as usize].fill(0);
            }
        }
        data.freeze()
    }
}

impl PunchGuard {
    /// Records that the hole is stored. A write-back that was already in progress may still have put old bytes into it.
    pub(crate) fn mark_stored(&self) {
        let mut all = self.all.running.lock();
        if let Some(own) = all.iter_mut().find(|punch| punch.number == self.number) {
            own.is_stored = true;
        }
    }
}

impl Drop for PunchGuard {
    fn drop(&mut self) {
        self.all.running.lock().retain(|punch| punch.number != self.number);
    }
}

/// The reply to a punch that has stored the hole once (`Dispatcher::punch` stores it twice). From then on, no error may
/// claim that nothing was done, so every error becomes `EIO`. The tracking ends before the reply, because the caller
/// may then write to the range again.
pub(crate) struct PunchReply<R>(pub(crate) R, pub(crate) PunchGuard);

impl<R: Refuse> Refuse for PunchReply<R> {
    fn errno(self, _: Errno) {
        let Self(reply, guard) = self;
        drop(guard);
        reply.refuse(Failure::Lost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_back_into_a_hole_is_zeros_until_the_kernel_knows_of_it() {
        let punches = Arc::new(Punches::default());
        let back = |ino| punches.mask_write_back(Ino(ino), 100, &[7; 10]);
        let one = punches.begin(Ino(2), 104..200);
        let other = punches.begin(Ino(2), 0..102);
        assert_eq!(*back(2), [7; 10], "it may come before the hole");
        one.mark_stored();
        assert_eq!(*back(2), [7, 7, 7, 7, 0, 0, 0, 0, 0, 0]);
        assert_eq!(*back(3), [7; 10]);
        drop(one);
        other.mark_stored();
        assert_eq!(*back(2), [0, 0, 7, 7, 7, 7, 7, 7, 7, 7]);
        drop(other);
        assert_eq!(*back(2), [7; 10]);
        assert!(punches.running.lock().is_empty());
    }

    /// After a failed punch, the kernel may drop its pages much later. Bytes that a program writes through a mapping in
    /// the meantime are new, and must not be zeroed.
    #[test]
    fn a_failed_punch_no_longer_masks_write_back() {
        struct NoReply;
        impl Refuse for NoReply {
            fn errno(self, _: Errno) {}
        }
        let punches = Arc::new(Punches::default());
        let guard = punches.begin(Ino(2), 0..10);
        guard.mark_stored();
        PunchReply(NoReply, guard).refuse(Failure::Deadline);
        assert_eq!(*punches.mask_write_back(Ino(2), 0, &[7; 10]), [7; 10]);
    }
}
