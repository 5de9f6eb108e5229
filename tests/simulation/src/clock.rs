//! The clocks of one machine: `CLOCK_BOOTTIME`, which runs at the machine's own rate, and a wall clock that may jump.
//! "True time" is the simulator's global clock, in microseconds.

use super::random::Random;
use holdfast_replicator::write::sequencer::Now;
use holdfast_storage::types::Time;

pub const SECOND: u64 = 1_000_000;

pub struct Clock {
    offset_ms: u64,
    /// How much faster than true time this clock runs, in parts per million. A negative value means slower.
    drift_ppm: i64,
    /// The part of `drift_ppm` that the kernel adds on purpose and reports.
    slew_ppm: i64,
    wall_offset_s: i64,
}

impl Clock {
    /// Returns a random clock. The rates of any two such clocks differ by at most `drift_permille`.
    pub fn drawn(drift_permille: u64, random: &mut Random) -> Self {
        let most = drift_permille * 1000 / 2;
        Self {
            offset_ms: random.between(1, 1 << 40),
            drift_ppm: random.between(0, 2 * most + 1) as i64 - most as i64,
            slew_ppm: 0,
            wall_offset_s: 1_700_000_000 + random.between(0, 3) as i64,
        }
    }

    /// Makes the clock run faster or slower, as chrony does. Call this before the run begins.
    pub fn slew(&mut self, ppm: i64) {
        self.drift_ppm += ppm - self.slew_ppm;
        self.slew_ppm = ppm;
    }

    /// Returns what a daemon reads at this true time: its clocks, and their slew.
    pub fn read(&self, true_us: u64) -> (Now, i64) {
        let (wall, boot_ms) = (self.wall(true_us), self.at_ms(true_us));
        (Now { wall, boot_ms }, self.slew_ppm)
    }

    pub fn at_ms(&self, true_us: u64) -> u64 {
        self.offset_ms + (true_us * (1_000_000 + self.drift_ppm) as u64 / 1_000_000) / 1000
    }

    /// Returns the true time that passes while this clock counts `ms`. It is rounded up, so that a timer never fires
    /// early.
    pub fn true_us(&self, ms: u64) -> u64 {
        (ms * 1000 * 1_000_000).div_ceil((1_000_000 + self.drift_ppm) as u64)
    }

    /// Returns the true time that passes while this clock counts `us` microseconds, rounded up.
    pub fn stretched_us(&self, us: u64) -> u64 {
        (us * 1_000_000).div_ceil((1_000_000 + self.drift_ppm) as u64)
    }

    pub fn wall(&self, true_us: u64) -> Time {
        Time {
            secs: self.wall_offset_s + (true_us / SECOND) as i64,
            nanos: (true_us % SECOND) as u32 * 1000,
        }
    }

    pub fn jump(&mut self, seconds: i64) {
        self.wall_offset_s += seconds;
    }
}
