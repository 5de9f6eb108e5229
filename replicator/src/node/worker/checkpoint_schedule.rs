//! When the next checkpoint is due. No clock and no I/O: the checkpoint thread and the simulation both ask here.

/// More aren't left for one checkpoint to sync.
const DIRTY_FILES: usize = 4096;
/// A checkpoint is due at so many, however long the log is: a start after a crash redoes some 300 MiB in a second.
const REDO_BYTES: u64 = 128 << 20;

/// What is seen at one look, in bytes of the log unless it says otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct Look {
    pub used: u64,
    /// Applied and not checkpointed: what a checkpoint that begins now takes off the next redo.
    pub to_redo: u64,
    pub dirty_files: usize,
}

/// A checkpoint begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// The log can't be kept for copies any longer.
    pub needs_room: bool,
}

pub struct CheckpointSchedule {
    log_total: u64,
    quiet_looks: u32,
    looks: u32,
    is_starved: bool,
}

impl CheckpointSchedule {
    /// `quiet_looks`: between two checkpoints of a node that isn't busy.
    pub fn new(log_total: u64, quiet_looks: u32) -> Self {
        Self {
            log_total,
            quiet_looks,
            looks: 0,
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
        let is_busy = look.to_redo > (self.log_total / 4).min(REDO_BYTES)
            || look.used > self.log_total / 10 * 9
            || look.dirty_files > DIRTY_FILES;
        if !(self.is_starved || is_busy || self.looks >= self.quiet_looks) {
            return None;
        }
        self.looks = 0;
        Some(Due {
            needs_room: std::mem::take(&mut self.is_starved) || look.used > self.log_total / 4 * 3,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(pace: &mut CheckpointSchedule, used: u64, to_redo: u64) -> Option<bool> {
        let look = Look {
            used,
            to_redo,
            dirty_files: 0,
        };
        pace.look(look).map(|due| due.needs_room)
    }

    #[test]
    fn what_a_checkpoint_in_the_midst_of_redo_left_out_counts_for_the_next() {
        let mut pace = CheckpointSchedule::new(100, 120);
        assert_eq!(due(&mut pace, 70, 25), None);
        assert_eq!(due(&mut pace, 70, 30), Some(false));
        // Nothing has come into the log since.
        assert_eq!(due(&mut pace, 40, 40), Some(false));
        assert_eq!(due(&mut pace, 0, 0), None);
    }

    #[test]
    fn a_longer_log_makes_no_longer_redo() {
        let mut pace = CheckpointSchedule::new(64 * REDO_BYTES, 120);
        assert_eq!(due(&mut pace, REDO_BYTES, REDO_BYTES), None);
        assert_eq!(due(&mut pace, REDO_BYTES + 1, REDO_BYTES + 1), Some(false));
    }

    #[test]
    fn a_log_is_kept_for_a_copy_until_its_room_is_needed() {
        let mut pace = CheckpointSchedule::new(100, 3);
        assert_eq!(due(&mut pace, 60, 60), Some(false));
        let quiet = [(); 3].map(|()| due(&mut pace, 60, 0));
        assert_eq!(quiet, [None, None, Some(false)]);
        pace.starve();
        assert_eq!(due(&mut pace, 60, 0), Some(true));
        assert_eq!(due(&mut pace, 60, 0), None);
        assert_eq!(due(&mut pace, 86, 26), Some(true));
    }
}
