//! Tells whether a shortage of memory explains a pause of the daemon.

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
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self::parse(&read("/proc/pressure/memory"), &read("/proc/self/stat"))
    }

    /// Takes the first `total=` of `/proc/pressure/memory` and the field `majflt` of `/proc/self/stat`.
    fn parse(pressure: &str, stat: &str) -> Self {
        let number = |text: Option<&str>| text.and_then(|digits| digits.parse().ok()).unwrap_or(0);
        Self {
            stalled_us: number(
                pressure
                    .split_whitespace()
                    .find_map(|field| field.strip_prefix("total=")),
            ),
            major_faults: number(stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(9))),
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
        let at = |total: u64, faults: u64| {
            let pressure = format!("some avg10=0.00 total={total}\nfull avg10=0.00 total=1\n");
            MemoryPressure::parse(&pressure, &format!("7 (a) b) S 1 7 7 0 -1 4194560 900 0 {faults} 0 5"))
        };
        let later = [at(100_000, 55), at(600_000, 50), at(9, 90)];
        assert_eq!(
            later.map(|reading| reading.explains(at(9, 50), 2000)),
            [false, true, true]
        );
    }
}
