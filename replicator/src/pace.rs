//! When the next checkpoint is due. No clock and no I/O: the checkpoint thread and the simulation both ask here.

use holdfast_storage::types::LogIndex;
use std::ops::Range;

/// More aren't left for one checkpoint to sync.
const DIRTY_FILES: usize = 4096;
/// However long the log is, a checkpoint is due after so many bytes: a start after a crash does them again, 400 MiB in a second.
const REDO_BYTES: u64 = 128 << 20;

/// What is seen at one look, in bytes of the log unless it says otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct Look {
    pub used: u64,
    /// As `Log::written`.
    pub written: u64,
    pub dirty_files: usize,
    pub applied: LogIndex,
}

/// A checkpoint begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// The log can't be kept for copies any longer.
    pub needs_room: bool,
}

pub struct Pace {
    log_total: u64,
    quiet_looks: u32,
    looks: u32,
    /// When the last one began: what is written while it runs isn't in it.
    written_then: u64,
    /// Where redo ends, until a checkpoint has begun behind that. `written` knows nothing of what came before the start, so without
    /// this each of several crashes in a row would add to the next redo.
    redo_until: Option<LogIndex>,
    is_starved: bool,
}

impl Pace {
    /// `quiet_looks`: between two checkpoints of a node that isn't busy. `redo`: the checkpoint at the start, and the last entry that is done again.
    pub fn new(log_total: u64, quiet_looks: u32, redo: Range<LogIndex>) -> Self {
        Self {
            log_total,
            quiet_looks,
            looks: 0,
            written_then: 0,
            redo_until: (!redo.is_empty()).then_some(redo.end),
            is_starved: false,
        }
    }

    /// Something waits for room in the log.
    pub fn starve(&mut self) {
        self.is_starved = true;
    }

    pub fn look(&mut self, look: Look) -> Option<Due> {
        self.looks += 1;
        // So redo stays short, and so does the log that follows a copy; and room is made in time.
        let is_busy = look.written - self.written_then > (self.log_total / 4).min(REDO_BYTES)
            || look.used > self.log_total / 10 * 9
            || look.dirty_files > DIRTY_FILES;
        let is_redone = self.redo_until.take_if(|until| *until <= look.applied).is_some();
        if !(self.is_starved || is_busy || is_redone || self.looks >= self.quiet_looks) {
            return None;
        }
        (self.looks, self.written_then) = (0, look.written);
        Some(Due {
            needs_room: std::mem::take(&mut self.is_starved) || look.used > self.log_total / 4 * 3,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_REDO: Range<LogIndex> = LogIndex::ZERO..LogIndex::ZERO;

    fn due(pace: &mut Pace, used: u64, written: u64) -> Option<bool> {
        let look = Look {
            used,
            written,
            ..Look::default()
        };
        pace.look(look).map(|due| due.needs_room)
    }

    #[test]
    fn what_was_written_during_a_checkpoint_counts_for_the_next() {
        let mut pace = Pace::new(100, 120, NO_REDO);
        assert_eq!(due(&mut pace, 25, 25), None);
        assert_eq!(due(&mut pace, 50, 50), Some(false));
        assert_eq!(due(&mut pace, 40, 90), Some(false));
        assert_eq!(due(&mut pace, 0, 90), None);
    }

    #[test]
    fn a_longer_log_makes_no_longer_redo() {
        let mut pace = Pace::new(64 * REDO_BYTES, 120, NO_REDO);
        assert_eq!(due(&mut pace, REDO_BYTES, REDO_BYTES), None);
        assert_eq!(due(&mut pace, REDO_BYTES + 1, REDO_BYTES + 1), Some(false));
    }

    #[test]
    fn one_checkpoint_follows_redo_also_if_another_came_in_its_midst() {
        let mut pace = Pace::new(100, 120, LogIndex(10)..LogIndex(20));
        let mut is_due = |applied, written| {
            let look = Look {
                applied: LogIndex(applied),
                written,
                ..Look::default()
            };
            pace.look(look).is_some()
        };
        let looks = [(10, 0), (15, 30), (19, 30), (20, 30), (21, 30)];
        let due = looks.map(|(applied, written)| is_due(applied, written));
        assert_eq!(due, [false, true, false, true, false]);
    }

    #[test]
    fn a_log_is_kept_for_a_copy_until_its_room_is_needed() {
        let mut pace = Pace::new(100, 3, NO_REDO);
        assert_eq!(due(&mut pace, 60, 60), Some(false));
        let quiet = [(); 3].map(|()| due(&mut pace, 60, 60));
        assert_eq!(quiet, [None, None, Some(false)]);
        pace.starve();
        assert_eq!(due(&mut pace, 60, 60), Some(true));
        assert_eq!(due(&mut pace, 60, 60), None);
        assert_eq!(due(&mut pace, 86, 86), Some(true));
    }
}
