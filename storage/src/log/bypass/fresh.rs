//! Tracks the entries above the checkpoint to find *fresh* writes: writes to offsets that none of these entries has
//! changed. Only a fresh write may bypass the log.

use crate::log::effects::{ChangeKind, DataChange};
use crate::types::{Ino, LogIndex};
use std::collections::HashMap;

/// What recent entries have done to one file.
#[derive(Default)]
struct File {
    last: LogIndex,
    /// The last entry that truncated or deleted the file.
    cut: LogIndex,
    /// The highest end offset of any write or hole punch since `cut`.
    end: u64,
    /// The number of bytes that were appended since the last change of another kind.
    appended: u64,
}

#[derive(Default)]
pub(super) struct Fresh {
    files: HashMap<Ino, File>,
    checkpoint: LogIndex,
    /// Entries up to this index were not observed.
    unknown_until: LogIndex,
}

impl Fresh {
    /// Forgets everything. No write is fresh until the checkpoint has reached `index`.
    pub(super) fn restart_after(&mut self, index: LogIndex) {
        self.files.clear();
        self.unknown_until = self.unknown_until.max(index);
    }

    pub(super) fn set_checkpoint(&mut self, checkpoint: LogIndex) {
        if std::mem::replace(&mut self.checkpoint, checkpoint) != checkpoint {
            self.files.retain(|_, file| file.last > checkpoint);
        }
    }

    /// Records a change. If it is a write to fresh offsets, returns how many bytes were appended before it.
    pub(super) fn observe(&mut self, index: LogIndex, change: &DataChange) -> Option<u64> {
        let file = self.files.entry(change.ino).or_default();
        file.last = index;
        if change.kind == ChangeKind::Cut {
            (file.cut, file.end, file.appended) = (index, 0, 0);
            return None;
        }
        let is_append = change.range.start >= file.end;
        file.end = file.end.max(change.range.end);
        if !is_append {
            file.appended = 0;
        }
        if !is_append || change.kind != ChangeKind::Write {
            return None;
        }
        let before = file.appended;
        file.appended += change.range.end - change.range.start;
        (file.cut.max(self.unknown_until) <= self.checkpoint).then_some(before)
    }
}
