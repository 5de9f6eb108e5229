//! Decides how many ranges of a check are in flight: asked for through the log, and not yet answered.
//!
//! The window grows while the answers come quickly, and shrinks when they are late. While clients write, only one range
//! is in flight.

/// The largest window. Half of it keeps the fastest disk busy while the next questions go through the logs.
const SIZE_MAX: usize = 32;
const SIZE_MIN: usize = 2;
/// An answer that takes longer shrinks the window. A replica reads all requested ranges before it applies later
/// entries, so a long queue would delay a new active node.
const LATE_MS: u64 = 250;

pub(super) struct Window {
    /// The number of ranges that the slowest disk answers in time.
    size: usize,
    /// The log index of the last question.
    last_index: u64,
    /// True if no other entry came between the last two questions. Otherwise clients are writing, and the check must
    /// leave the apply threads free for them.
    is_alone: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            size: SIZE_MIN,
            last_index: 0,
            is_alone: false,
        }
    }
}

impl Window {
    /// Returns how many ranges to ask for now. It waits until half of the window is free, so that the questions go out
    /// in groups that share one sync of the logs.
    pub(super) fn room(&self, in_flight: usize) -> usize {
        let size = if self.is_alone { self.size } else { 1 };
        if in_flight > size / 2 { 0 } else { size - in_flight }
    }

    /// Records that a question was appended at this log index.
    pub(super) fn asked(&mut self, index: u64) {
        self.is_alone = index == self.last_index + 1;
        self.last_index = index;
    }

    /// Records that a question was answered after this time.
    pub(super) fn answered(&mut self, took_ms: u64) {
        let size = if took_ms > LATE_MS {
            self.size - 1
        } else {
            self.size + 1
        };
        self.size = size.clamp(SIZE_MIN, SIZE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Returns the most questions that were in flight, if the disk takes `part_ms` for each and `between` other entries
    /// precede each.
    fn most(part_ms: u64, between: u64) -> usize {
        let (mut window, mut asked_ms, mut most) = (Window::default(), VecDeque::new(), 0);
        for now_ms in (0..1000).map(|part| part * part_ms) {
            for _ in 0..window.room(asked_ms.len()) {
                window.asked(window.last_index + between + 1);
                asked_ms.push_back(now_ms);
            }
            most = most.max(asked_ms.len());
            window.answered(now_ms + part_ms - asked_ms.pop_front().expect("the disk has something to do"));
        }
        most
    }

    #[test]
    fn a_slow_disk_gets_a_small_window() {
        assert_eq!(most(1, 0), SIZE_MAX);
        // The window grows until the first answer is late, and can double in that time.
        for part_ms in [10, 20, 40, 80, 160, 250] {
            let most = most(part_ms, 0);
            assert!(
                most >= SIZE_MIN && most as u64 * part_ms <= 2 * (LATE_MS + part_ms),
                "{most} of {part_ms} ms"
            );
        }
    }

    #[test]
    fn during_other_writes_only_one_range_is_in_flight() {
        assert_eq!(most(1, 1), 1);
    }
}
