//! Predicts which changes an fsync will follow, so that their sync is already running when the fsync arrives. Other
//! changes are synced in a group commit a few milliseconds later, so the small writes of many recordings share one
//! sync.

use holdfast_storage::types::Ino;
use std::collections::HashMap;

/// After a file's fsync, another one is predicted until this many changes have passed without one.
const PATIENCE: u32 = 32;
/// The most files that are tracked.
const FILES: usize = 4096;
/// Each fsync predicts an fsync for this many later changes to new files, which have no record of their own yet.
const SYNC_WEIGHT: u32 = 4;
/// The most changes to new files for which an fsync is predicted in advance.
const EAGER_MAX: u32 = 64;

/// After this many fsyncs that each followed a single change, the next change is expected to be synced individually.
const SURE: u32 = 3;

/// How a file has been synced so far.
#[derive(Default)]
struct Habit {
    /// The number of changes since the last fsync.
    changes: u32,
    /// The number of consecutive recent fsyncs that each followed a single change.
    alone: u32,
}

/// Decides whether the changes that were just sequenced are synced at once.
#[derive(Default)]
pub struct FsyncPredictor {
    /// The files that have been synced.
    synced: HashMap<Ino, Habit>,
    /// The number of coming changes to new files for which an fsync is predicted.
    eager: u32,
    /// True if a sync should start at once. `take` clears it.
    urgent: bool,
}

impl FsyncPredictor {
    /// Records a change to a file. `begins` is true for a write at offset 0, which suggests that the file is new. Only
    /// such writes use up the prediction for new files, so a recorder's constant appends do not affect it.
    pub fn changed(&mut self, ino: Ino, begins: bool) {
        let is_new = |urgency: &Self| begins && urgency.eager > 0;
        let expected = self.is_synced(ino).unwrap_or_else(|| is_new(self));
        if begins {
            self.eager = self.eager.saturating_sub(1);
        }
        self.urgent |= expected;
    }

    /// Records a change to a directory's entries. An fsync is predicted only if this very directory was synced before,
    /// because programs that sync files do not sync every directory.
    pub fn changed_names(&mut self, dir: Ino) {
        self.urgent |= self.is_synced(dir).unwrap_or(false);
    }

    /// Counts a change and returns whether an fsync is expected, or `None` if the file was never synced.
    fn is_synced(&mut self, ino: Ino) -> Option<bool> {
        let habit = self.synced.get_mut(&ino)?;
        habit.changes += 1;
        Some(habit.changes <= PATIENCE)
    }

    /// Returns true if the file's last change will probably be synced individually, like the previous ones. Its caller
    /// can then wait for the commit at once, which takes one response from each standby instead of two.
    pub fn is_one_by_one(&self, ino: Ino) -> bool {
        let habit = self.synced.get(&ino);
        habit.is_some_and(|habit| habit.changes == 1 && habit.alone >= SURE)
    }

    /// Records that a caller waits for an fsync of this file, or of all files.
    pub fn synced(&mut self, ino: Option<Ino>) {
        self.urgent = true;
        self.eager = (self.eager + SYNC_WEIGHT).min(EAGER_MAX);
        if let Some(ino) = ino {
            self.was_synced(ino);
        }
    }

    /// Records an fsync of the file without requesting a sync.
    pub fn was_synced(&mut self, ino: Ino) {
        // Forget all files when the table is full. Most of them are closed, and those still in use return with their
        // next fsync.
        if self.synced.len() >= FILES {
            self.synced.clear();
        }
        let habit = self.synced.entry(ino).or_default();
        habit.alone = match habit.changes {
            0 => habit.alone,
            1 => habit.alone + 1,
            _ => 0,
        };
        habit.changes = 0;
    }

    /// Requests an immediate sync, regardless of the prediction.
    pub fn now(&mut self) {
        self.urgent = true;
    }

    pub fn is_urgent(&self) -> bool {
        self.urgent
    }

    /// Returns true if the changes sequenced since the last call should be synced at once.
    pub fn take(&mut self) -> bool {
        std::mem::take(&mut self.urgent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_fsync_is_predicted_for_a_database_but_not_for_a_recording() {
        let mut urgency = FsyncPredictor::default();
        let (database, recording) = (Ino(2), Ino(3));
        urgency.changed(database, true);
        assert!(!urgency.take(), "nothing is known yet");
        urgency.synced(Some(database));
        assert!(urgency.take());
        for _ in 0..SYNC_WEIGHT {
            urgency.changed(recording, true);
        }
        let _ = urgency.take();
        for _ in 0..100 {
            for _ in 0..10 {
                urgency.changed(recording, false);
                assert!(!urgency.take());
            }
            urgency.changed(database, true);
            assert!(urgency.take());
            urgency.synced(Some(database));
            assert!(urgency.take());
            urgency.changed(recording, false);
            assert!(!urgency.take(), "it is none that was just begun");
        }
    }

    #[test]
    fn an_fsync_after_every_change_is_detected_until_it_stops() {
        let mut urgency = FsyncPredictor::default();
        let change = |urgency: &mut FsyncPredictor| {
            urgency.changed(Ino(2), false);
            urgency.is_one_by_one(Ino(2))
        };
        for _ in 0..SURE {
            assert!(!change(&mut urgency));
            urgency.was_synced(Ino(2));
        }
        assert!(!change(&mut urgency), "nothing was known of the first one");
        urgency.was_synced(Ino(2));
        assert!(change(&mut urgency));
        assert!(!change(&mut urgency), "the one before wasn't synced");
        urgency.was_synced(Ino(2));
        urgency.was_synced(Ino(2));
        assert!(!change(&mut urgency), "there were two");
    }

    #[test]
    fn a_file_that_is_no_longer_synced_is_forgotten_after_a_while() {
        let mut urgency = FsyncPredictor::default();
        urgency.synced(Some(Ino(2)));
        (0..=PATIENCE.max(SYNC_WEIGHT)).for_each(|_| urgency.changed(Ino(2), true));
        let _ = urgency.take();
        urgency.changed(Ino(2), true);
        assert!(!urgency.take());
    }

    #[test]
    fn new_files_are_synced_at_once_where_new_files_are_fsynced() {
        let mut urgency = FsyncPredictor::default();
        for ino in 2..10 {
            urgency.changed(Ino(ino), true);
            urgency.changed(Ino(ino), true);
            urgency.synced(Some(Ino(ino)));
        }
        let _ = urgency.take();
        urgency.changed(Ino(10), true);
        assert!(urgency.take());
    }

    #[test]
    fn name_changes_are_urgent_only_in_a_synced_directory() {
        let mut urgency = FsyncPredictor::default();
        (2..10).for_each(|ino| urgency.synced(Some(Ino(ino))));
        let _ = urgency.take();
        urgency.changed_names(Ino(1));
        assert!(!urgency.take());
        urgency.synced(Some(Ino(1)));
        let _ = urgency.take();
        urgency.changed_names(Ino(1));
        assert!(urgency.take());
    }

    #[test]
    fn the_number_of_tracked_files_is_bounded() {
        let mut urgency = FsyncPredictor::default();
        (0..100_000).for_each(|ino| urgency.synced(Some(Ino(ino))));
        assert!(urgency.synced.len() <= FILES);
        let _ = urgency.take();
        urgency.changed(Ino(99_999), false);
        assert!(urgency.take(), "the last ones are known");
    }
}
