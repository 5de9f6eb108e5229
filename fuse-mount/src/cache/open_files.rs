//! Tracks how each inode is open.
//!
//! The writers are counted because the close of the last one ends a recording. The table also records which inodes
//! lost data that the kernel considers written.

use crate::cache::access::Access;
use crate::cache::deletions::Deletions;
use holdfast_storage::types::Ino;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, HashSet};

#[derive(Default)]
pub struct OpenFiles {
    entries: Mutex<HashMap<Ino, Entry>>,
    /// The files that were opened or closed since the last call of `Recordings::take_used`. `None` means that they are
    /// not being collected.
    used: Mutex<Option<HashSet<Ino>>>,
    pub(crate) deletions: Deletions,
}

/// The state of one inode. A million files may be open, most of them only once, so that case has a smaller form without
/// an allocation.
enum Entry {
    Once(Access),
    Counted(Box<Counts>),
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Counts {
    handles: u32,
    writers: u32,
    /// The number of writers that may also map the file.
    may_map: u32,
    /// True if the latest close of a writable descriptor was caused by the end of its program.
    is_abandoned: bool,
    loss: Option<Loss>,
    /// True if the kernel may have the wrong size, because the outcome of a change is unknown.
    is_size_stale: bool,
    /// The number of invalidations of the file that have not finished. An open after they finish queries the size
    /// again.
    invalidations: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Unreported,
    /// An `fsync` has reported the loss.
    Reported,
    /// The kernel is dropping the pages that hold the lost data.
    Clearing,
}

impl Counts {
    fn of(entry: Option<&Entry>) -> Self {
        match entry {
            None => Self::default(),
            Some(Entry::Counted(counts)) => (**counts).clone(),
            Some(Entry::Once(access)) => {
                let mut counts = Self::default();
                counts.open(*access);
                counts
            }
        }
    }

    /// Returns the smallest form of this state, or `None` if nothing is left to track.
    fn into_entry(self) -> Option<Entry> {
        if self.is_idle() {
            return None;
        }
        let access = match (self.writers, self.may_map) {
            (0, _) => Access::Read,
            (_, 0) => Access::Write,
            _ => Access::ReadWrite,
        };
        let once = Entry::Once(access);
        if Self::of(Some(&once)) == self {
            Some(once)
        } else {
            Some(Entry::Counted(Box::new(self)))
        }
    }

    fn open(&mut self, access: Access) {
        self.handles += 1;
        self.writers += u32::from(access.writes());
        self.may_map += u32::from(access == Access::ReadWrite);
    }

    fn close(&mut self, access: Access) {
        self.handles = self.handles.saturating_sub(1);
        self.writers = self.writers.saturating_sub(u32::from(access.writes()));
        self.is_abandoned &= self.writers > 0;
        self.may_map = self.may_map.saturating_sub(u32::from(access == Access::ReadWrite));
    }

    fn is_idle(&self) -> bool {
        self.loss.is_none() && self.invalidations == 0 && !self.is_open()
    }

    fn is_open(&self) -> bool {
        self.handles > 0
    }
}

impl OpenFiles {
    pub(crate) fn used(&self) -> MutexGuard<'_, Option<HashSet<Ino>>> {
        self.used.lock()
    }

    fn note_use(&self, ino: Ino) {
        if let Some(used) = &mut *self.used() {
            used.insert(ino);
        }
    }

    fn get(&self, ino: Ino) -> Counts {
        Counts::of(self.entries.lock().get(&ino))
    }

    fn change<T>(&self, ino: Ino, change: impl FnOnce(&mut Counts) -> T) -> T {
        let mut entries = self.entries.lock();
        let mut counts = Counts::of(entries.get(&ino));
        let outcome = change(&mut counts);
        match counts.into_entry() {
            Some(now) => drop(entries.insert(ino, now)),
            None => drop(entries.remove(&ino)),
        }
        outcome
    }

    /// Counts an open. Call this before the reply, because the close may overtake the replying thread.
    pub(crate) fn opened(&self, ino: Ino, access: Access) {
        self.note_use(ino);
        self.change(ino, |counts| counts.open(access));
    }

    /// Returns true if a mapping may hold changes that the kernel has not written back yet. A mapping keeps its file
    /// open.
    pub(crate) fn may_be_mapped(&self, ino: Ino) -> bool {
        self.get(ino).may_map > 0
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.get(ino).is_open()
    }

    pub(crate) fn writers_of(&self, ino: Ino) -> u32 {
        self.get(ino).writers
    }

    pub(crate) fn set_abandoned(&self, ino: Ino, is_abandoned: bool) {
        self.change(ino, |counts| counts.is_abandoned = is_abandoned);
    }

    pub(crate) fn is_abandoned(&self, ino: Ino) -> bool {
        self.get(ino).is_abandoned
    }

    /// Counts a close and returns the number of writers that remain.
    pub(crate) fn closed(&self, ino: Ino, access: Access) -> u32 {
        self.note_use(ino);
        self.change(ino, |counts| {
            counts.close(access);
            counts.writers
        })
    }

    /// Records that mapped pages could not be written back. The kernel reports that once to each open file, and then
    /// treats the pages as clean.
    pub(crate) fn record_loss(&self, ino: Ino) {
        self.change(ino, |counts| counts.loss = Some(Loss::Unreported));
    }

    /// Returns true if an `fsync` must fail because data was lost, and marks the loss as reported.
    pub(crate) fn report_loss(&self, ino: Ino) -> bool {
        self.change(ino, |counts| {
            if counts.loss == Some(Loss::Unreported) {
                counts.loss = Some(Loss::Reported);
            }
            counts.loss.is_some()
        })
    }

    /// Returns true, once, when all writers that may rely on the lost data have closed the file and the loss has been
    /// reported. The caller must then invalidate the pages that hold the data and call `finish_clearing_loss`.
    pub(crate) fn begin_clearing_loss(&self, ino: Ino) -> bool {
        self.change(ino, |counts| {
            let ready = counts.writers == 0 && counts.loss == Some(Loss::Reported);
            if ready {
                counts.loss = Some(Loss::Clearing);
            }
            ready
        })
    }

    pub(crate) fn finish_clearing_loss(&self, ino: Ino) {
        self.change(ino, |counts| {
            // A new loss that was recorded in the meantime must stay.
            counts.loss.take_if(|loss| *loss == Loss::Clearing);
        });
    }

    /// Marks the cached size as stale while the file is being invalidated. `end_invalidation` must follow.
    pub(crate) fn begin_invalidation(&self, ino: Ino) {
        self.change(ino, |counts| {
            counts.is_size_stale = true;
            counts.invalidations += 1;
        });
    }

    pub(crate) fn end_invalidation(&self, ino: Ino) {
        self.change(ino, |counts| {
            counts.invalidations = counts.invalidations.saturating_sub(1);
        });
    }

    /// Records that the kernel has just used the correct size of the file.
    pub(crate) fn confirm_size(&self, ino: Ino) {
        self.change(ino, |counts| counts.is_size_stale = counts.invalidations > 0);
    }

    pub(crate) fn is_size_stale(&self, ino: Ino) -> bool {
        self.get(ino).is_size_stale
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_and_possible_mappings_are_counted() {
        let open_files = OpenFiles::default();
        let ino = Ino(7);
        open_files.opened(ino, Access::Read);
        open_files.opened(ino, Access::Write);
        assert!(!open_files.may_be_mapped(ino));
        open_files.opened(ino, Access::ReadWrite);
        assert!(open_files.may_be_mapped(ino));
        assert_eq!(open_files.writers_of(ino), 2);
        assert_eq!(open_files.closed(ino, Access::ReadWrite), 1);
        assert!(!open_files.may_be_mapped(ino));
        assert_eq!(open_files.closed(ino, Access::Write), 0);
        assert!(open_files.is_open(ino));
        open_files.closed(ino, Access::Read);
        assert!(open_files.entries.lock().is_empty());
    }

    #[test]
    fn a_loss_stays_until_it_is_reported_and_all_writers_have_closed() {
        let open_files = OpenFiles::default();
        let ino = Ino(7);
        for access in [Access::Write, Access::Write, Access::Read] {
            open_files.opened(ino, access);
        }
        open_files.record_loss(ino);
        open_files.closed(ino, Access::Write);
        assert!(open_files.report_loss(ino) && open_files.report_loss(ino));
        assert!(!open_files.begin_clearing_loss(ino), "one has it open");
        open_files.closed(ino, Access::Write);
        assert!(open_files.begin_clearing_loss(ino) && !open_files.begin_clearing_loss(ino));
        assert!(open_files.report_loss(ino), "the pages are still there");
        open_files.finish_clearing_loss(ino);
        assert!(!open_files.report_loss(ino));
        open_files.record_loss(ino);
        open_files.closed(ino, Access::Read);
        assert!(!open_files.begin_clearing_loss(ino), "nobody was told");
        assert!(open_files.report_loss(ino) && open_files.begin_clearing_loss(ino));
        open_files.record_loss(ino);
        open_files.finish_clearing_loss(ino);
        assert!(open_files.report_loss(ino), "something else was lost meanwhile");
        assert!(open_files.begin_clearing_loss(ino));
        open_files.finish_clearing_loss(ino);
        assert!(open_files.entries.lock().is_empty());
    }

    #[test]
    fn a_size_is_stale_until_it_is_invalidated_and_confirmed() {
        let open_files = OpenFiles::default();
        let ino = Ino(7);
        open_files.begin_invalidation(ino);
        open_files.opened(ino, Access::Write);
        open_files.closed(ino, Access::Write);
        assert!(open_files.is_size_stale(ino), "the kernel hasn't forgotten it");
        open_files.opened(ino, Access::Write);
        open_files.confirm_size(ino);
        assert!(open_files.is_size_stale(ino), "that was before it forgot");
        open_files.end_invalidation(ino);
        assert!(open_files.is_size_stale(ino), "it hasn't asked");
        open_files.confirm_size(ino);
        assert!(!open_files.is_size_stale(ino));
        open_files.closed(ino, Access::Write);
        assert!(open_files.entries.lock().is_empty());
    }
}
