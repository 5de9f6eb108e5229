//! Tells whether a shortage of memory explains a pause of the daemon.

use procfs::Current as _;
use procfs::process::Process;

/// This many major page faults of the daemon, each of which is a read from the disk, explain a pause.
const MAJOR_FAULTS: u64 = 20;

/// A reading of two kernel counters that only grow. A counter that the kernel does not provide stays zero.
#[derive(Clone, Copy, Default)]
pub(crate) struct MemoryPressure {
    /// The total time during which at least one task of this machine has waited for memory.
    stalled_us: u64,
    major_faults: u64,
}

impl MemoryPressure {
    pub(crate) fn now() -> Self {
        let stat = Process::myself().and_then(|process| process.stat());
        Self {
            stalled_us: procfs::MemoryPressure::current().map_or(0, |pressure| pressure.some.total),
            major_faults: stat.map_or(0, |stat| stat.majflt),
        }
    }

    /// Returns true if, since `before`, tasks have waited for memory for a quarter of the pause, or the daemon has had
    /// `MAJOR_FAULTS` major page faults.
    pub(crate) fn explains(self, before: Self, pause_ms: u64) -> bool {
        self.stalled_us >= before.stalled_us + pause_ms * 1000 / 4
            || self.major_faults >= before.major_faults + MAJOR_FAULTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_counter_explains_a_pause() {
        let at = |stalled_us, major_faults| MemoryPressure {
            stalled_us,
            major_faults,
        };
        let later = [at(100_000, 55), at(600_000, 50), at(9, 90)];
        assert_eq!(
            later.map(|reading| reading.explains(at(9, 50), 2000)),
            [false, true, true]
        );
    }
}
