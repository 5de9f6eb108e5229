//! Leaves new entries in the Raft core for a moment while no caller waits for them, so that the peers, the log and the
//! apply worker get them in batches. Sending to a peer and waking it cost little more for ten changes than for one.

/// The longest delay. It is far below the time by which acknowledgements may run ahead of the standbys
/// (`sequencer::UNRECEIVED_MAX`).
const DELAY_MS_MAX: u64 = 4;
/// Changes of this total size are not delayed further.
const BATCH_BYTES: u64 = 512 << 10;

/// Tracks the changes that are sequenced but not yet taken from the Raft core.
#[derive(Default)]
pub struct Linger {
    bytes: u64,
    /// When the oldest of these changes was sequenced.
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
        self.left_ms(now_ms).is_some_and(|left| left > 0) && self.bytes < BATCH_BYTES
    }

    /// Returns the remaining delay, or `None` if there are no changes.
    pub fn left_ms(&self, now_ms: u64) -> Option<u64> {
        (self.bytes > 0).then(|| (self.since_ms + DELAY_MS_MAX).saturating_sub(now_ms))
    }

    /// Records that the core's output was taken, so no change lingers any more.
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
        linger.push(10, 100 + DELAY_MS_MAX);
        assert!(!linger.may_stay(100 + DELAY_MS_MAX), "the first one's time is over");
        linger.handed_out();
        assert_eq!(linger.left_ms(200), None);
        linger.push(BATCH_BYTES, 200);
        assert!(!linger.may_stay(200));
    }
}
