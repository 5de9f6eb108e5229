//! The clock by which requests expire. It runs like CLOCK_BOOTTIME, but stands still while the active node is suspended
//! because it has lost its lease or its disks stall. Requests then outlast a *hold*, in which the PBX is frozen until
//! the node can serve again. If no hold is configured, the clock never stops.

use std::sync::atomic::{AtomicU64, Ordering};

/// The node sets this clock, and any thread reads it. The clock stops automatically when the lease ends, so after a
/// pause of the whole machine no request expires before the node has run again.
#[derive(Debug)]
pub(crate) struct DeadlineClock {
    /// How far this clock is behind CLOCK_BOOTTIME.
    behind_ms: AtomicU64,
    /// The reading at which this clock stops.
    stops_at_ms: AtomicU64,
}

impl Default for DeadlineClock {
    fn default() -> Self {
        Self {
            behind_ms: AtomicU64::new(0),
            stops_at_ms: AtomicU64::new(u64::MAX),
        }
    }
}

impl DeadlineClock {
    pub(crate) fn read(&self, boot_ms: u64) -> u64 {
        // Load the limit first. `run_until` stores it last, so a thread that sees the new limit sees the new offset
        // too.
        let stops_at_ms = self.stops_at_ms.load(Ordering::Acquire);
        boot_ms
            .saturating_sub(self.behind_ms.load(Ordering::Relaxed))
            .min(stops_at_ms)
    }

    /// Continues from the current reading until CLOCK_BOOTTIME reaches `until_ms`. A time in the past stops the clock.
    pub(crate) fn run_until(&self, boot_ms: u64, until_ms: u64) {
        let reading = self.read(boot_ms);
        self.behind_ms.store(boot_ms - reading, Ordering::Relaxed);
        self.stops_at_ms
            .store(reading + until_ms.saturating_sub(boot_ms), Ordering::Release);
    }

    /// Makes this clock equal to CLOCK_BOOTTIME again.
    pub(crate) fn reset(&self) {
        self.behind_ms.store(0, Ordering::Relaxed);
        self.stops_at_ms.store(u64::MAX, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_between_two_leases_does_not_count() {
        let clock = DeadlineClock::default();
        clock.run_until(1000, 1900);
        assert_eq!([1500, 90_000].map(|now| clock.read(now)), [1500, 1900]);
        clock.run_until(90_000, 0);
        clock.run_until(95_000, 95_900);
        assert_eq!(clock.read(95_100), 2000);
        clock.reset();
        assert_eq!(clock.read(96_000), 96_000);
    }
}
