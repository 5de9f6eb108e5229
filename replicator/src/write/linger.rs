//! Delays the core's output briefly while no caller waits for the sequenced changes, so that the peers, the log and the
//! apply worker get them in batches. A write to a peer and its wake-up cost little more for ten changes than for one.

/// The longest delay. It is far below how far acknowledgements may run ahead of the peers (`sequencer::ALONE_MAX`).
const LONGEST_MS: u64 = 4;
const BYTES: u64 = 512 << 10;

/// Tracks the changes that are sequenced but not handed out yet.
#[derive(Default)]
pub struct Linger {
    bytes: u64,
    since_ms: u64,
}

impl Linger {
    pub fn push(&mut self, bytes: u64, now_ms: u64) {
        if self.bytes == 0 {
            self.since_ms = now_ms;
        }
        self.bytes += bytes;
    }

    /// Returns true if there are changes and they may be delayed further.
    pub fn may_stay(&self, now_ms: u64) -> bool {
        self.left_ms(now_ms).is_some_and(|left| left > 0) && self.bytes < BYTES
    }

    /// Returns the remaining delay, or `None` if there are no changes.
    pub fn left_ms(&self, now_ms: u64) -> Option<u64> {
        (self.bytes > 0).then(|| (self.since_ms + LONGEST_MS).saturating_sub(now_ms))
    }

    pub fn handed_out(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_bounded_in_bytes_and_time() {
        let mut linger = Linger::default();
        assert!(!linger.may_stay(100), "nothing is there");
        linger.push(10, 100);
        assert!(linger.may_stay(100));
        linger.push(10, 100 + LONGEST_MS);
        assert!(!linger.may_stay(100 + LONGEST_MS), "the first one's time is over");
        linger.handed_out();
        assert_eq!(linger.left_ms(200), None);
        linger.push(BYTES, 200);
        assert!(!linger.may_stay(200));
    }
}
