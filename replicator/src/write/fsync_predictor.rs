//! Guesses which changes an fsync will follow, so that their sync begins with them and the fsync finds it under way.
//! All other changes are held by two machines when they are acknowledged, and synced a few milliseconds later
//! together with what came meanwhile: many recordings' small writes share one.

use holdfast_storage::types::Ino;
use std::collections::HashMap;

/// A file that was synced counts as one that is synced after each change until so many changes went without.
const PATIENCE: u32 = 32;
/// Files remembered.
const FILES: usize = 4096;
/// For files not seen before, what programs have done lately counts: a sync weighs as much as so many changes.
const SYNC_WEIGHT: u32 = 4;
const EAGER_MAX: u32 = 64;

/// After so many syncs that each came after a single change, the next change is taken for one that is synced, too.
const SURE: u32 = 3;

#[derive(Default)]
struct Habit {
    /// Since the last sync.
    changes: u32,
    /// Syncs in a row, up to the last one, that came after a single change.
    alone: u32,
}

#[derive(Default)]
pub struct FsyncPredictor {
    /// Files that were synced.
    synced: HashMap<Ino, Habit>,
    eager: u32,
    urgent: bool,
}

impl FsyncPredictor {
    /// This file has changed. `begins`: it may be a new one; what a recorder adds to its files all the time says nothing of those.
    pub fn changed(&mut self, ino: Ino, begins: bool) {
        let is_new = |urgency: &Self| begins && urgency.eager > 0;
        let expected = self.is_synced(ino).unwrap_or_else(|| is_new(self));
        if begins {
            self.eager = self.eager.saturating_sub(1);
        }
        self.urgent |= expected;
    }

    /// A name in this directory has changed. Those who sync files don't sync all directories.
    pub fn changed_names(&mut self, dir: Ino) {
        self.urgent |= self.is_synced(dir).unwrap_or(false);
    }

    /// Whether its changes are synced, if it was ever synced; counts one.
    fn is_synced(&mut self, ino: Ino) -> Option<bool> {
        let habit = self.synced.get_mut(&ino)?;
        habit.changes += 1;
        Some(habit.changes <= PATIENCE)
    }

    /// Whether the last change of this file will be synced by itself, as those before it were. Who made it may as well wait for the disks at once: that is one
    /// answer of each standby instead of two.
    pub fn is_one_by_one(&self, ino: Ino) -> bool {
        let habit = self.synced.get(&ino);
        habit.is_some_and(|habit| habit.changes == 1 && habit.alone >= SURE)
    }

    /// Somebody waits for the sync of this file, or of all.
    pub fn synced(&mut self, ino: Option<Ino>) {
        self.urgent = true;
        self.eager = (self.eager + SYNC_WEIGHT).min(EAGER_MAX);
        if let Some(ino) = ino {
            self.was_synced(ino);
        }
    }

    /// Somebody asked for it and didn't have to wait.
    pub fn was_synced(&mut self, ino: Ino) {
        // Most of them were closed for good. Those in use are back with their next sync.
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

    /// Somebody waits, whatever was guessed.
    pub fn now(&mut self) {
        self.urgent = true;
    }

    pub fn is_urgent(&self) -> bool {
        self.urgent
    }

    /// Whether what was sequenced since the last time is to be synced at once.
    pub fn take(&mut self) -> bool {
        std::mem::take(&mut self.urgent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_synced_after_each_change_is_synced_with_it_and_a_recording_is_not() {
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
    fn who_syncs_each_single_change_is_known_after_a_few_and_until_it_stops() {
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
    fn names_hurry_only_where_the_directory_itself_is_synced() {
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
    fn its_memory_is_bounded() {
        let mut urgency = FsyncPredictor::default();
        (0..100_000).for_each(|ino| urgency.synced(Some(Ino(ino))));
        assert!(urgency.synced.len() <= FILES);
        let _ = urgency.take();
        urgency.changed(Ino(99_999), false);
        assert!(urgency.take(), "the last ones are known");
    }
}
