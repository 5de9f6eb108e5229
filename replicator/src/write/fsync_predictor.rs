//! Predicts which changes an fsync will follow, so that their sync is already running when the fsync arrives. Other
//! changes are synced in a group commit after a delay of up to 25 ms (see `group_commit`), so the small writes of many
//! recordings share one sync.

use holdfast_storage::types::Ino;
use std::collections::HashMap;

/// After a file's fsync, another one is predicted until this many changes have passed without one.
const PREDICTED_CHANGES_MAX: u32 = 32;
/// The most files that are tracked.
const FILES_MAX: usize = 4096;
/// Each fsync predicts an fsync for this many later changes to new files, which have no record of their own yet.
const CREDIT_PER_FSYNC: u32 = 4;
/// The most changes to new files for which an fsync is predicted in advance.
const CREDIT_MAX: u32 = 64;

/// After this many fsyncs that each followed a single change, the next change is expected to be synced individually.
const STREAK_MIN: u32 = 3;

/// How a file has been synced so far.
#[derive(Default)]
struct SyncPattern {
    /// The number of changes since the last fsync.
    changes: u32,
    /// The number of consecutive recent fsyncs that each followed a single change.
    single_change_streak: u32,
}

/// Decides whether the changes that were just sequenced are synced at once.
#[derive(Default)]
pub struct FsyncPredictor {
    /// The files that have been synced.
    files: HashMap<Ino, SyncPattern>,
    /// The number of coming changes to new files for which an fsync is predicted.
    new_file_credit: u32,
    /// True if a sync should start at once. `take` clears it.
    urgent: bool,
}

impl FsyncPredictor {
    /// Records a change to a file. `is_at_start` is true for a write at offset 0, which suggests that the file is new.
    /// Only such writes use up the prediction for new files, so a recorder's constant appends do not affect it.
    pub fn changed(&mut self, ino: Ino, is_at_start: bool) {
        let is_expected_if_new = is_at_start && self.new_file_credit > 0;
        let expected = self.count_change(ino).unwrap_or(is_expected_if_new);
        if is_at_start {
            self.new_file_credit = self.new_file_credit.saturating_sub(1);
        }
        self.urgent |= expected;
    }

    /// Records a change to a directory's entries. An fsync is predicted only if this very directory was synced before,
    /// because programs that sync files do not sync every directory.
    pub fn changed_names(&mut self, dir: Ino) {
        self.urgent |= self.count_change(dir).unwrap_or(false);
    }

    /// Counts a change and returns whether an fsync is expected, or `None` if the file was never synced.
    fn count_change(&mut self, ino: Ino) -> Option<bool> {
        let pattern = self.files.get_mut(&ino)?;
        pattern.changes += 1;
        Some(pattern.changes <= PREDICTED_CHANGES_MAX)
    }

    /// Returns true if the file's last change will probably be synced individually, like the previous ones. Its caller
    /// can then wait for the commit at once, which takes one response from each standby instead of two.
    pub fn is_one_by_one(&self, ino: Ino) -> bool {
        let pattern = self.files.get(&ino);
        pattern.is_some_and(|pattern| pattern.changes == 1 && pattern.single_change_streak >= STREAK_MIN)
    }

    /// Records that a caller waits for an fsync of this file, or of all files, and requests an immediate sync.
    pub fn synced(&mut self, ino: Option<Ino>) {
        self.urgent = true;
        self.new_file_credit = (self.new_file_credit + CREDIT_PER_FSYNC).min(CREDIT_MAX);
        if let Some(ino) = ino {
            self.was_synced(ino);
        }
    }

    /// Records an fsync of the file without requesting a sync. Unlike `synced`, it also suits an fsync that has
    /// already returned, because the file's changes were committed.
    pub fn was_synced(&mut self, ino: Ino) {
        // Forget all files when the table is full. Most of them are closed, and those still in use return with their
        // next fsync.
        if self.files.len() >= FILES_MAX {
            self.files.clear();
        }
        let pattern = self.files.entry(ino).or_default();
        pattern.single_change_streak = match pattern.changes {
            0 => pattern.single_change_streak,
            1 => pattern.single_change_streak + 1,
            _ => 0,
        };
        pattern.changes = 0;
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
        let mut predictor = FsyncPredictor::default();
        let (database, recording) = (Ino(2), Ino(3));
        predictor.changed(database, true);
        assert!(!predictor.take(), "nothing is known yet");
        predictor.synced(Some(database));
        assert!(predictor.take());
        for _ in 0..CREDIT_PER_FSYNC {
            predictor.changed(recording, true);
        }
        let _ = predictor.take();
        for _ in 0..100 {
            for _ in 0..10 {
                predictor.changed(recording, false);
                assert!(!predictor.take());
            }
            predictor.changed(database, true);
            assert!(predictor.take());
            predictor.synced(Some(database));
            assert!(predictor.take());
            predictor.changed(recording, false);
            assert!(!predictor.take(), "an append does not count as a new file");
        }
    }

    #[test]
    fn an_fsync_after_every_change_is_detected_until_it_stops() {
        let mut predictor = FsyncPredictor::default();
        let change = |predictor: &mut FsyncPredictor| {
            predictor.changed(Ino(2), false);
            predictor.is_one_by_one(Ino(2))
        };
        for _ in 0..STREAK_MIN {
            assert!(!change(&mut predictor));
            predictor.was_synced(Ino(2));
        }
        assert!(
            !change(&mut predictor),
            "the change before the first fsync is not counted"
        );
        predictor.was_synced(Ino(2));
        assert!(change(&mut predictor));
        assert!(!change(&mut predictor), "no fsync followed the previous change");
        predictor.was_synced(Ino(2));
        predictor.was_synced(Ino(2));
        assert!(!change(&mut predictor), "two changes before one fsync end the streak");
    }

    #[test]
    fn a_file_that_is_no_longer_synced_is_forgotten_after_a_while() {
        let mut predictor = FsyncPredictor::default();
        predictor.synced(Some(Ino(2)));
        (0..=PREDICTED_CHANGES_MAX.max(CREDIT_PER_FSYNC)).for_each(|_| predictor.changed(Ino(2), true));
        let _ = predictor.take();
        predictor.changed(Ino(2), true);
        assert!(!predictor.take());
    }

    #[test]
    fn new_files_are_synced_at_once_where_new_files_are_fsynced() {
        let mut predictor = FsyncPredictor::default();
        for ino in 2..10 {
            predictor.changed(Ino(ino), true);
            predictor.changed(Ino(ino), true);
            predictor.synced(Some(Ino(ino)));
        }
        let _ = predictor.take();
        predictor.changed(Ino(10), true);
        assert!(predictor.take());
    }

    #[test]
    fn name_changes_are_urgent_only_in_a_synced_directory() {
        let mut predictor = FsyncPredictor::default();
        (2..10).for_each(|ino| predictor.synced(Some(Ino(ino))));
        let _ = predictor.take();
        predictor.changed_names(Ino(1));
        assert!(!predictor.take());
        predictor.synced(Some(Ino(1)));
        let _ = predictor.take();
        predictor.changed_names(Ino(1));
        assert!(predictor.take());
    }

    #[test]
    fn the_number_of_tracked_files_is_bounded() {
        let mut predictor = FsyncPredictor::default();
        (0..100_000).for_each(|ino| predictor.synced(Some(Ino(ino))));
        assert!(predictor.files.len() <= FILES_MAX);
        let _ = predictor.take();
        predictor.changed(Ino(99_999), false);
        assert!(predictor.take(), "the most recently synced file is still tracked");
    }
}
