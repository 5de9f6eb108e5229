//! Stored blocks that are read from the disk itself and held against their checksums, for the scrub and for checks.

use crate::data::sums::{self, Sum};
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::disk::huge::HugePage;
use crate::meta::Meta;
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Scope;

/// Reads that are under way at once. Large ones keep a disk busy with fewer; those of small files don't.
const READERS: usize = 4;
/// Of each reader: one is filled while the other is hashed.
const BUFFERS: usize = 2;

/// Consecutive blocks that one read gets. Neither the first nor the last is a hole.
pub(crate) struct Stretch {
    ino: Ino,
    first: u64,
    sums: Vec<Sum>,
}

impl Stretch {
    /// Those of the blocks from `first` on that have these checksums, each of so many bytes at most.
    pub(crate) fn all(ino: Ino, first: u64, sums: &[Sum], bytes: usize) -> impl Iterator<Item = Self> {
        let at_once = bytes / BLOCK as usize;
        let pieces = sums.chunks(at_once).zip((first..).step_by(at_once));
        pieces.filter_map(move |(sums, first)| {
            let is_block = |sum: &Sum| *sum != sums::HOLE;
            let (begin, last) = (sums.iter().position(is_block)?, sums.iter().rposition(is_block)?);
            Some(Self {
                ino,
                first: first + begin as u64,
                sums: sums[begin..=last].to_vec(),
            })
        })
    }

    /// The blocks whose bytes on the disk don't fit. What can't be read doesn't either. `buffer` is aligned for a direct read.
    pub(crate) fn wrong<D: Disk, M: Meta>(&self, store: &Store<D, M>, buffer: &mut [u8]) -> Vec<u64> {
        let is_read = self.read(store, buffer);
        self.wrong_in(store, is_read.then_some(buffer))
    }

    fn len(&self) -> usize {
        self.sums.len() * BLOCK as usize
    }

    fn read<D: Disk, M: Meta>(&self, store: &Store<D, M>, buffer: &mut [u8]) -> bool {
        let buffer = &mut buffer[..self.len()];
        store.data.read_from_disk(self.ino, buffer, self.first * BLOCK).is_ok()
    }

    fn wrong_in<D: Disk, M: Meta>(&self, store: &Store<D, M>, read: Option<&[u8]>) -> Vec<u64> {
        let Some(read) = read else {
            return self.one_by_one(store);
        };
        let blocks = self.sums.iter().zip(sums::of_each(&read[..self.len()]));
        blocks
            .zip(self.first..)
            .filter(|((sum, found), _)| **sum != sums::HOLE && found != *sum)
            .map(|(_, number)| number)
            .collect()
    }

    /// A sector that can't be read must not hide its neighbours.
    fn one_by_one<D: Disk, M: Meta>(&self, store: &Store<D, M>) -> Vec<u64> {
        let mut block = AlignedBuf::zeroed(BLOCK as usize);
        let mut fits = |(sum, number): &(&Sum, u64)| {
            let read = store.data.read_from_disk(self.ino, &mut block, number * BLOCK);
            read.is_ok() && sums::of(&block) == **sum
        };
        let blocks = self.sums.iter().zip(self.first..);
        let blocks = blocks.filter(|(sum, _)| **sum != sums::HOLE);
        blocks.filter(|block| !fits(block)).map(|(_, number)| number).collect()
    }
}

/// Memory of `read_ahead`, kept from one time to the next. What isn't used takes none.
#[derive(Default)]
pub(crate) struct Buffers {
    own: HugePage,
    readers: [[HugePage; BUFFERS]; READERS],
}

/// A thread that reads every `READERS`th stretch, into the buffers that it is given back.
struct Reader<'a> {
    filled: Receiver<(&'a mut [u8], bool)>,
    free: Sender<&'a mut [u8]>,
}

/// What `Stretch::wrong` says of each, in their order. Threads read the next ones meanwhile and do nothing else, so the disk never
/// waits for a hash (docs/adr/0023-checks-at-the-disks-rate.md). None is longer than a `HugePage`.
pub(crate) fn read_ahead<'a, D: Disk, M: Meta>(
    scope: &'a Scope<'a, '_>,
    store: &'a Store<D, M>,
    stretches: &'a [Stretch],
    Buffers { own, readers }: &'a mut Buffers,
) -> impl Iterator<Item = Vec<u64>> {
    let start = |(first, buffers): (usize, &'a mut [HugePage; BUFFERS])| {
        let ((fill, filled), (free, freed)) = (channel(), channel());
        let read = move || {
            let buffers = buffers.iter_mut().map(HugePage::bytes).chain(freed);
            for (stretch, buffer) in stretches[first..].iter().step_by(READERS).zip(buffers) {
                let is_read = stretch.read(store, buffer);
                let _ = fill.send((buffer, is_read));
            }
        };
        let thread = std::thread::Builder::new().name("hf-check".into());
        thread.spawn_scoped(scope, read).ok().map(|_| Reader { filled, free })
    };
    let is_worth_it = D::MANY_AT_ONCE && stretches.len() > 1;
    let wanted = if is_worth_it { stretches.len() } else { 0 };
    let readers: Vec<_> = readers.iter_mut().enumerate().take(wanted).map(start).collect();
    stretches.iter().enumerate().map(move |(at, stretch)| {
        // Also where there was no thread to be had.
        let Some(Some(reader)) = readers.get(at % READERS) else {
            return stretch.wrong(store, own.bytes());
        };
        let (buffer, is_read) = reader.filled.recv().expect("a reader doesn't panic");
        let wrong = stretch.wrong_in(store, is_read.then_some(buffer));
        // After its last stretch it is gone.
        let _ = reader.free.send(buffer);
        wrong
    })
}
