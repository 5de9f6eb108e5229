//! Recognises a *burst*: one thread of a program sends each request as soon as the previous one has its reply.

use std::time::Duration;

/// A request that arrives within this time continues a burst. It is also the longest busy wait.
pub(super) const QUICK: Duration = Duration::from_micros(100);

/// A quick request adds 1 to the score, and any other takes `PENALTY` from it. A burst begins at `BEGINS_AT` and ends at
/// 0, so it outlasts an occasional request of another program. A write that the kernel has split cannot begin one.
const BEGINS_AT: u32 = 16;
const SCORE_MAX: u32 = 32;
const PENALTY: u32 = 4;

/// Who has sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A thread with this id. It is 0 for a request that the kernel sends in the background, such as a release.
    Thread(u32),
    /// The request has so much data that other threads should work meanwhile.
    Bulk,
}

#[derive(Default)]
pub(super) struct Burst {
    score: u32,
    is_running: bool,
    was_quick: bool,
    thread: u32,
    /// When the handling of the last request has ended.
    ended: Duration,
}

impl Burst {
    pub(super) fn note_request(&mut self, now: Duration, sender: Sender) {
        let Sender::Thread(thread) = sender else {
            return self.stop();
        };
        self.was_quick = (thread == self.thread || thread == 0) && now.saturating_sub(self.ended) <= QUICK;
        if thread != 0 {
            self.thread = thread;
        }
        self.score = match self.was_quick {
            true => SCORE_MAX.min(self.score + 1),
            false => self.score.saturating_sub(PENALTY),
        };
        self.is_running = self.score >= BEGINS_AT || (self.is_running && self.score > 0);
    }

    pub(super) fn note_end(&mut self, now: Duration) {
        self.ended = now;
    }

    pub(super) fn stop(&mut self) {
        *self = Self::default();
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns true if the next request is so likely to come at once that a busy wait is worthwhile.
    pub(super) fn expects_request(&self) -> bool {
        self.is_running && self.was_quick
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats these pauses in microseconds and senders, and returns after how many requests a thread would wait busily.
    fn busy_waits(burst: &mut Burst, pattern: &[(u64, Sender)]) -> usize {
        let mut waits = 0;
        for (pause_us, sender) in pattern.iter().cycle().take(1000) {
            let now = burst.ended + Duration::from_micros(*pause_us);
            burst.note_request(now, *sender);
            burst.note_end(now + Duration::from_micros(5));
            waits += usize::from(burst.expects_request());
        }
        waits
    }

    #[test]
    fn only_one_threads_quick_requests_are_a_burst() {
        let [one, other, kernel] = [7, 8, 0].map(Sender::Thread);
        let fresh = |pattern: &[(u64, Sender)]| busy_waits(&mut Burst::default(), pattern);
        assert_eq!(fresh(&[(20, one), (10, kernel)]), 1000 - BEGINS_AT as usize);
        assert_eq!(fresh(&[(1000, one), (20, one)]), 0, "paced writes that are split");
        assert_eq!(
            fresh(&[(20, one), (20, one), (20, other), (20, other)]),
            0,
            "many recorders"
        );
        assert_eq!(fresh(&[(20, Sender::Bulk)]), 0, "a stream");
    }

    #[test]
    fn paced_writes_end_a_burst_and_never_wait_busily() {
        let mut burst = Burst::default();
        busy_waits(&mut burst, &[(20, Sender::Thread(7))]);
        assert!(burst.is_running());
        assert_eq!(busy_waits(&mut burst, &[(1000, Sender::Thread(7))]), 0);
        assert!(!burst.is_running());
    }
}
