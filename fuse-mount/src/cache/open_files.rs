//! How each inode is open: by how many that may write, for the last one to be closed is the end of a recording; through
//! the page cache or around it; and of which inodes something was lost that the kernel took for written.

use crate::cache::deletions::Deletions;
use crate::cache::mode::{Access, Handle, Way};
use holdfast_storage::types::Ino;
use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Opens {
    known: Mutex<HashMap<Ino, Known>>,
    /// The files that were opened or closed since the daemon last asked. It is `None` while the daemon does not ask.
    used: Mutex<Option<HashSet<Ino>>>,
    pub(crate) deletions: Deletions,
}

/// Where a million files are open each of them is open once, as a rule, and takes 24 bytes here instead of 40.
enum Known {
    Once(Handle),
    Else(Box<Counts>),
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Counts {
    writers: u32,
    /// Of those.
    may_map: u32,
    cached: u32,
    around: u32,
    direct: u32,
    /// True if the file has been opened for reading since it was last closed by all.
    had_reader: bool,
    lost: Option<Lost>,
    /// The outcome of a change isn't known: the kernel may not know where the file ends.
    is_doubted: bool,
    /// So often it has been told to forget the file, and hasn't yet. Whoever opens the file after that asks where it ends.
    forgetting: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lost {
    Unreported,
    /// Some fsync has said so.
    Reported,
    /// The kernel is dropping the pages that hold it.
    Forgiving,
}

impl Counts {
    fn of(known: Option<&Known>) -> Self {
        match known {
            None => Self::default(),
            Some(Known::Else(counts)) => (**counts).clone(),
            Some(Known::Once(handle)) => {
                let mut counts = Self::default();
                counts.open(*handle);
                counts
            }
        }
    }

    /// None: there is nothing to be known any more.
    fn known(self) -> Option<Known> {
        if self.is_over() {
            return None;
        }
        let access = match (self.writers, self.may_map) {
            (0, _) => Access::Read,
            (_, 0) => Access::Write,
            _ => Access::Both,
        };
        let ways = [Way::Cached, Way::Around, Way::Direct].into_iter();
        let once = ways.map(|way| Known::Once(Handle { access, way }));
        let same = once.into_iter().find(|once| Self::of(Some(once)) == self);
        Some(same.unwrap_or_else(|| Known::Else(Box::new(self))))
    }

    fn on(&mut self, way: Way) -> &mut u32 {
        match way {
            Way::Cached => &mut self.cached,
            Way::Around => &mut self.around,
            Way::Direct => &mut self.direct,
        }
    }

    fn open(&mut self, Handle { access, way }: Handle) {
        *self.on(way) += 1;
        self.had_reader |= access != Access::Write;
        self.writers += u32::from(access.writes());
        self.may_map += u32::from(access == Access::Both);
    }

    fn close(&mut self, Handle { access, way }: Handle) {
        let on = self.on(way);
        *on = on.saturating_sub(1);
        self.writers = self.writers.saturating_sub(u32::from(access.writes()));
        self.may_map = self.may_map.saturating_sub(u32::from(access == Access::Both));
    }

    fn is_over(&self) -> bool {
        self.lost.is_none() && self.forgetting == 0 && !self.is_open()
    }

    fn is_open(&self) -> bool {
        self.cached + self.around + self.direct > 0
    }
}

impl Opens {
    fn known(&self) -> MutexGuard<'_, HashMap<Ino, Known>> {
        self.known.lock().expect("no panic under the lock")
    }

    pub(crate) fn used(&self) -> MutexGuard<'_, Option<HashSet<Ino>>> {
        self.used.lock().expect("no panic under the lock")
    }

    fn note_use(&self, ino: Ino) {
        if let Some(used) = &mut *self.used() {
            used.insert(ino);
        }
    }

    fn get(&self, ino: Ino) -> Counts {
        Counts::of(self.known().get(&ino))
    }

    fn change<T>(&self, ino: Ino, change: impl FnOnce(&mut Counts) -> T) -> T {
        let mut known = self.known();
        let mut counts = Counts::of(known.get(&ino));
        let outcome = change(&mut counts);
        match counts.known() {
            Some(now) => drop(known.insert(ino, now)),
            None => drop(known.remove(&ino)),
        }
        outcome
    }

    /// With the way that it goes: who has the file open already decides.
    pub(crate) fn opened(&self, ino: Ino, access: Access, wanted: Way) -> Handle {
        self.note_use(ino);
        self.change(ino, |counts| {
            let way = match wanted {
                Way::Direct => Way::Direct,
                Way::Cached | Way::Around if counts.cached > 0 => Way::Cached,
                Way::Cached | Way::Around if counts.around > 0 => Way::Around,
                wanted => wanted,
            };
            let handle = Handle { access, way };
            counts.open(handle);
            handle
        })
    }

    /// Whether somebody may have stored something that the kernel hasn't written back yet. A mapping keeps its file open.
    pub(crate) fn may_be_mapped(&self, ino: Ino) -> bool {
        self.get(ino).may_map > 0
    }

    /// Returns true if a mapping may have brought pages into the cache while the file has been open.
    pub(crate) fn had_reader(&self, ino: Ino) -> bool {
        self.get(ino).had_reader
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.get(ino).is_open()
    }

    pub(crate) fn writers_of(&self, ino: Ino) -> u32 {
        self.get(ino).writers
    }

    /// How many writers are left.
    pub(crate) fn closed(&self, ino: Ino, handle: Handle) -> u32 {
        self.note_use(ino);
        self.change(ino, |counts| {
            counts.close(handle);
            counts.writers
        })
    }

    /// Pages of a mapping could not be written back. The kernel tells each open file once and then calls them clean.
    pub(crate) fn lost(&self, ino: Ino) {
        self.change(ino, |counts| counts.lost = Some(Lost::Unreported));
    }

    /// Whether an fsync must fail for it, which is taken as having been told.
    pub(crate) fn has_lost(&self, ino: Ino) -> bool {
        self.change(ino, |counts| {
            if counts.lost == Some(Lost::Unreported) {
                counts.lost = Some(Lost::Reported);
            }
            counts.lost.is_some()
        })
    }

    /// Whether all who may rely on what was lost have closed the file, and one of them was told. True once: then the pages that hold it are
    /// to be dropped, and `forgive` called.
    pub(crate) fn may_forgive(&self, ino: Ino) -> bool {
        self.change(ino, |counts| {
            let ready = counts.writers == 0 && counts.lost == Some(Lost::Reported);
            if ready {
                counts.lost = Some(Lost::Forgiving);
            }
            ready
        })
    }

    pub(crate) fn forgive(&self, ino: Ino) {
        self.change(ino, |counts| {
            // Something else may have been lost meanwhile.
            counts.lost.take_if(|lost| *lost == Lost::Forgiving);
        });
    }

    /// The kernel is being told to forget the file: `forgotten` follows.
    pub(crate) fn doubt(&self, ino: Ino) {
        self.change(ino, |counts| {
            counts.is_doubted = true;
            counts.forgetting += 1;
        });
    }

    pub(crate) fn forgotten(&self, ino: Ino) {
        self.change(ino, |counts| counts.forgetting = counts.forgetting.saturating_sub(1));
    }

    /// The kernel has just shown that it knows where the file ends.
    pub(crate) fn settle(&self, ino: Ino) {
        self.change(ino, |counts| counts.is_doubted = counts.forgetting > 0);
    }

    pub(crate) fn is_doubted(&self, ino: Ino) -> bool {
        self.get(ino).is_doubted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_go_around_the_cache_or_none() {
        let opens = Opens::default();
        let ino = Ino(7);
        let open = |access, wanted| opens.opened(ino, access, wanted);
        let writer = open(Access::Write, Way::Around);
        assert_eq!(writer.way, Way::Around);
        let reader = open(Access::Read, Way::Cached);
        assert_eq!(reader.way, Way::Around);
        assert_eq!(opens.closed(ino, writer), 0);
        let late = open(Access::Read, Way::Cached);
        assert_eq!(late.way, Way::Around, "there is a mapping, perhaps");
        opens.closed(ino, reader);
        opens.closed(ino, late);
        let reader = open(Access::Read, Way::Cached);
        assert_eq!(reader.way, Way::Cached);
        assert_eq!(open(Access::Write, Way::Direct).way, Way::Direct);
        let writer = open(Access::Write, Way::Around);
        assert_eq!(writer.way, Way::Cached);
        assert_eq!(opens.writers_of(ino), 2);
        assert_eq!(opens.closed(ino, writer), 1);
        assert!(!opens.may_be_mapped(ino));
        let both = open(Access::Both, Way::Cached);
        assert!(opens.may_be_mapped(ino));
        opens.closed(ino, both);
        assert!(!opens.may_be_mapped(ino));
    }

    #[test]
    fn a_loss_is_told_until_all_writers_have_closed_and_one_was_told() {
        let opens = Opens::default();
        let ino = Ino(7);
        let writers = [(); 2].map(|()| opens.opened(ino, Access::Write, Way::Cached));
        let reader = opens.opened(ino, Access::Read, Way::Cached);
        opens.lost(ino);
        opens.closed(ino, writers[0]);
        assert!(opens.has_lost(ino) && opens.has_lost(ino));
        assert!(!opens.may_forgive(ino), "one has it open");
        opens.closed(ino, writers[1]);
        assert!(opens.may_forgive(ino) && !opens.may_forgive(ino));
        assert!(opens.has_lost(ino), "the pages are still there");
        opens.forgive(ino);
        assert!(!opens.has_lost(ino));
        opens.lost(ino);
        opens.closed(ino, reader);
        assert!(!opens.may_forgive(ino), "nobody was told");
        assert!(opens.has_lost(ino) && opens.may_forgive(ino));
        opens.lost(ino);
        opens.forgive(ino);
        assert!(opens.has_lost(ino), "something else was lost meanwhile");
        assert!(opens.may_forgive(ino));
        opens.forgive(ino);
        assert!(opens.known().is_empty());
    }

    #[test]
    fn an_end_is_in_doubt_until_the_kernel_has_forgotten_it_and_knows_it_again() {
        let opens = Opens::default();
        let ino = Ino(7);
        opens.doubt(ino);
        let writer = opens.opened(ino, Access::Write, Way::Cached);
        opens.closed(ino, writer);
        assert!(opens.is_doubted(ino), "the kernel hasn't forgotten it");
        let writer = opens.opened(ino, Access::Write, Way::Cached);
        opens.settle(ino);
        assert!(opens.is_doubted(ino), "that was before it forgot");
        opens.forgotten(ino);
        assert!(opens.is_doubted(ino), "it hasn't asked");
        opens.settle(ino);
        assert!(!opens.is_doubted(ino));
        opens.closed(ino, writer);
        assert!(opens.known().is_empty());
    }
}
