//! Decides when the next checkpoint is due. It uses no clock and no I/O.
//!
//! *Redo* is the replay of the log from the last checkpoint after a start. The schedule keeps it short, and frees log
//! space in time (docs/internals/adr/0024-when-to-checkpoint.md).

/// A checkpoint is due when more files than this need a sync.
const DIRTY_FILES_MAX: usize = 4096;
/// A checkpoint is due at this many bytes to redo, whatever the log's size. Recovery redoes about 300 MiB a second.
const REDO_BYTES: u64 = 128 << 20;

/// The measurements that the checkpoint worker takes at one poll, and passes to `CheckpointSchedule::look`.
/// Sizes are bytes of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Look {
    /// The bytes of the log that are in use.
    pub used: u64,
    /// The bytes that are applied but not checkpointed. A checkpoint that starts now removes them from the next redo.
    pub to_redo: u64,
    /// The number of data files that the next checkpoint must sync.
    pub dirty_files: usize,
}

/// The decision to start a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// True if the log can no longer be retained for resyncs.
    pub needs_room: bool,
}

pub struct CheckpointSchedule {
    log_total: u64,
    /// The number of polls between two checkpoints of an idle node.
    idle_polls: u32,
    /// The number of polls since a checkpoint was last due.
    polls: u32,
    /// True if a write waits for room in the log.
    is_log_full: bool,
}

impl CheckpointSchedule {
    /// `idle_polls` is the number of polls between two checkpoints of an idle node.
    pub fn new(log_total: u64, idle_polls: u32) -> Self {
        Self {
            log_total,
            idle_polls,
            polls: 0,
            is_log_full: false,
        }
    }

    /// Records that a write waits for room in the log, which makes a checkpoint due at the next poll.
    pub fn starve(&mut self) {
        self.is_log_full = true;
    }

    /// Counts one poll, and returns `Some` if a checkpoint is due.
    pub fn look(&mut self, look: Look) -> Option<Due> {
        self.polls += 1;
        // These limits keep redo and the catch-up after a resync short, and free log space in time: a quarter
        // of the log to redo, or nine tenths of it in use.
        let is_busy = look.to_redo > (self.log_total / 4).min(REDO_BYTES)
            || look.used > self.log_total / 10 * 9
            || look.dirty_files > DIRTY_FILES_MAX;
        if !(self.is_log_full || is_busy || self.polls >= self.idle_polls) {
            return None;
        }
        self.polls = 0;
        // Entries are retained for resyncs only while no write waits and a quarter of the log is free.
        Some(Due {
            needs_room: std::mem::take(&mut self.is_log_full) || look.used > self.log_total / 4 * 3,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(schedule: &mut CheckpointSchedule, used: u64, to_redo: u64) -> Option<bool> {
        let look = Look {
            used,
            to_redo,
            dirty_files: 0,
        };
        schedule.look(look).map(|due| due.needs_room)
    }

    #[test]
    fn entries_left_by_a_checkpoint_during_redo_count_for_the_next_one() {
        let mut schedule = CheckpointSchedule::new(100, 120);
        assert_eq!(due(&mut schedule, 70, 25), None);
        assert_eq!(due(&mut schedule, 70, 30), Some(false));
        // Nothing has been appended to the log since.
        assert_eq!(due(&mut schedule, 40, 40), Some(false));
        assert_eq!(due(&mut schedule, 0, 0), None);
    }

    #[test]
    fn a_larger_log_does_not_lengthen_redo() {
        let mut schedule = CheckpointSchedule::new(64 * REDO_BYTES, 120);
        assert_eq!(due(&mut schedule, REDO_BYTES, REDO_BYTES), None);
        assert_eq!(due(&mut schedule, REDO_BYTES + 1, REDO_BYTES + 1), Some(false));
    }

    #[test]
    fn the_log_is_retained_for_a_resync_until_its_space_is_needed() {
        let mut schedule = CheckpointSchedule::new(100, 3);
        assert_eq!(due(&mut schedule, 60, 60), Some(false));
        let quiet = [(); 3].map(|()| due(&mut schedule, 60, 0));
        assert_eq!(quiet, [None, None, Some(false)]);
        schedule.starve();
        assert_eq!(due(&mut schedule, 60, 0), Some(true));
        assert_eq!(due(&mut schedule, 60, 0), None);
        assert_eq!(due(&mut schedule, 86, 26), Some(true));
    }
}
