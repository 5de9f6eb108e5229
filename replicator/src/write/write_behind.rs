//! Limits the size and age of changes that were acknowledged before they were received or durable.

use holdfast_storage::meta::class::Behind;
use holdfast_storage::types::LogIndex;
use std::collections::VecDeque;

struct Entry {
    index: LogIndex,
    bytes: u64,
    since_ms: u64,
}

/// The changes that are acknowledged but not yet *safe*, in log order. The sequencer has one such list in which safe
/// means received by a standby, and one in which it means committed.
#[derive(Default)]
pub(crate) struct WriteBehindWindow {
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl WriteBehindWindow {
    /// Returns true, and records the change, if it may be acknowledged at once. Otherwise it must wait until it is safe
    /// itself, which implies that all earlier changes are safe.
    pub(crate) fn admit(&mut self, limit: Behind, index: LogIndex, bytes: u64, now_ms: u64) -> bool {
        let is_overdue = self
            .entries
            .front()
            .is_some_and(|oldest| oldest.since_ms.saturating_add(limit.ms) <= now_ms);
        if is_overdue || self.bytes + bytes > limit.bytes {
            return false;
        }
        self.bytes += bytes;
        self.entries.push_back(Entry {
            index,
            bytes,
            since_ms: now_ms,
        });
        true
    }

    /// Records that all changes up to this index are safe.
    pub(crate) fn reached(&mut self, index: LogIndex) {
        while let Some(first) = self.entries.front().filter(|entry| entry.index <= index) {
            self.bytes -= first.bytes;
            self.entries.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMIT: Behind = Behind { bytes: 1000, ms: 100 };

    #[test]
    fn an_overdue_change_blocks_the_next_one() {
        let mut window = WriteBehindWindow::default();
        assert!(window.admit(LIMIT, LogIndex(1), 1, 0));
        assert!(window.admit(LIMIT, LogIndex(2), 1, 99));
        assert!(!window.admit(LIMIT, LogIndex(3), 1, 100));
        window.reached(LogIndex(1));
        assert!(window.admit(LIMIT, LogIndex(4), 1, 100));
    }

    proptest! {
        #[test]
        fn acknowledged_changes_never_exceed_the_limit(
            steps in proptest::collection::vec((1_u64..600, 0_u64..80, 0_u64..4), 1..200),
        ) {
            let mut window = WriteBehindWindow::default();
            let mut model: Vec<(u64, u64, u64)> = Vec::new();
            let (mut now, mut durable) = (0, 0);
            for (index, (bytes, pause, ahead)) in (1_u64..).zip(steps) {
                now += pause;
                durable = durable.max(index.saturating_sub(ahead * 2 + 1));
                window.reached(LogIndex(durable));
                model.retain(|(index, ..)| *index > durable);
                let room = model.iter().map(|(_, bytes, _)| bytes).sum::<u64>() + bytes <= LIMIT.bytes;
                let fresh = model.iter().all(|(.., since)| since + LIMIT.ms > now);
                let admitted = window.admit(LIMIT, LogIndex(index), bytes, now);
                prop_assert_eq!(admitted, room && fresh);
                if admitted {
                    model.push((index, bytes, now));
                }
            }
        }
    }
}
