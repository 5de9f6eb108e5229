//! A worker that tests the contents of one file. It writes, resizes, punches holes and reads in every available way,
//! and compares the results with a model in memory.

use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{
    Advice, FallocateFlags, MemfdFlags, Mode, OFlags, SeekFrom, copy_file_range, fadvise, fallocate, fdatasync, fstat,
    fsync, ftruncate, memfd_create, openat, seek,
};
use rustix::io::{Errno, pread, pwrite};
use rustix::mm::ProtFlags;

use super::compare::{mixed, same, whole};
use super::failure::{Failure, failure, wrong};
use super::mapping::Mapping;
use super::place::{MOST_UNSYNCED, Place};
use super::story::Story;
use super::work::Work;

/// The largest size of the modelled part of the file.
const MOST: usize = 256 << 10;
const LONGEST: usize = 64 << 10;
const PAGE: usize = 4096;
const BLOCK: usize = 4096;
/// The offsets at which the modelled part can begin: at the start of the file, or after a hole of 3 GiB or 5 TiB.
const BASES: [u64; 3] = [0, 3 << 30, 5 << 40];
const NAME: &str = "data";

#[derive(Debug, Clone)]
enum Op {
    Write { at: usize, len: usize },
    WriteDirect { at: usize, len: usize },
    Append { len: usize },
    Read { at: usize, len: usize },
    ReadDirect { at: usize, len: usize },
    MapRead { at: usize, len: usize },
    MapWrite { at: usize, len: usize },
    Truncate { size: usize },
    Allocate { at: usize, len: usize },
    AllocateKeepSize { at: usize, len: usize },
    Punch { at: usize, len: usize },
    Zero { at: usize, len: usize },
    ZeroKeepSize { at: usize, len: usize },
    Copy { from: usize, to: usize, len: usize },
    Seek { at: usize },
    Sync,
    SyncData,
    Forget,
    Reopen { how: OFlags },
    Verify,
}

/// The granularity at which an operation with an unknown outcome may have taken effect.
#[derive(Clone, Copy, PartialEq)]
enum Grain {
    Whole,
    /// A prefix of the write that starts at `from` may be applied. The kernel sends one or more requests in order, and
    /// each ends at a page boundary or at the end of the write.
    Pages {
        from: usize,
    },
    /// Any subset of the bytes may be applied, because the kernel may split and order its requests freely.
    Bytes,
}

pub(super) struct Data {
    place: Place,
    directory: OwnedFd,
    base: u64,
    file: OwnedFd,
    direct: OwnedFd,
    /// A memfd through which data is copied to and from mappings. An inaccessible page then fails a system call instead
    /// of raising `SIGBUS`.
    ferry: OwnedFd,
    buffer: Aligned,
    model: Vec<u8>,
    /// The changes since the last sync. They are tracked only in classes in which a failover may undo them.
    unsynced: Vec<Change>,
    random: StdRng,
    story: Story,
}

struct Change {
    before: Vec<u8>,
    after: Vec<u8>,
    grain: Grain,
}

impl Change {
    /// Returns true if `found` is the state before this change, after it, or after an allowed part of it.
    fn may_leave(&self, found: &Vec<u8>) -> bool {
        let Self { before, after, grain } = self;
        match *grain {
            Grain::Whole => found == before || found == after,
            Grain::Pages { from } => found == after || pieces(before, after, from).any(|piece| piece == *found),
            Grain::Bytes => mixed(before, after, found),
        }
    }
}

/// A buffer that is aligned for `O_DIRECT`.
struct Aligned {
    bytes: Vec<u8>,
    from: usize,
}

impl Aligned {
    fn new() -> Self {
        let bytes = vec![0; LONGEST + PAGE];
        let from = bytes.as_ptr().align_offset(PAGE);
        Self { bytes, from }
    }

    fn first(&mut self, len: usize) -> &mut [u8] {
        &mut self.bytes[self.from..self.from + len]
    }
}

impl Data {
    pub(super) fn new(place: &Place, seed: u64) -> anyhow::Result<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        let base = BASES[random.random_range(0..BASES.len())];
        let ferry = memfd_create("ferry", MemfdFlags::CLOEXEC)?;
        loop {
            let directory = place.open()?;
            let opened = open(directory.as_fd(), OFlags::CREATE).and_then(|files| {
                ftruncate(&files.0, base)
                    .and_then(|()| fsync(&files.0))
                    .map_err(|errno| failure("creating the file", errno))
                    .map(|()| files)
            });
            match opened {
                Ok((file, direct)) => {
                    return Ok(Self {
                        place: place.clone(),
                        directory,
                        base,
                        file,
                        direct,
                        ferry,
                        buffer: Aligned::new(),
                        model: Vec::new(),
                        unsynced: Vec::new(),
                        random,
                        story: Story::default(),
                    });
                }
                Err(Failure::Lost(_)) if place.fails_over() => {}
                Err(failure) => anyhow::bail!("creating the file: {failure:?}"),
            }
        }
    }

    fn draw(&mut self) -> Op {
        if self.unsynced.len() >= MOST_UNSYNCED {
            return Op::Sync;
        }
        let size = self.model.len();
        let len = match self.random.random_range(0..4) {
            0 => self.random.random_range(1..64),
            1 => self.random.random_range(1..=PAGE),
            _ => self.random.random_range(1..=LONGEST),
        };
        // Prefer offsets near the end of the file, where most edge cases are.
        let near = if self.random.random_bool(0.3) {
            size.saturating_sub(self.random.random_range(0..2 * PAGE))
        } else {
            self.random.random_range(0..MOST)
        };
        let at = near.min(MOST - len);
        // This range is inside the file, for operations that need existing bytes.
        let inside = at.min(size.saturating_sub(1));
        let within = len.min(size - inside.min(size));
        let block = at / BLOCK * BLOCK;
        let blocks = (len.div_ceil(BLOCK) * BLOCK).min(MOST - block).min(LONGEST);
        match self.random.random_range(0..100) {
            0..24 => Op::Write { at, len },
            24..30 => Op::WriteDirect { at: block, len: blocks },
            30..35 if size + len <= MOST => Op::Append { len },
            30..45 => Op::Read { at, len },
            45..50 => Op::ReadDirect { at: block, len: blocks },
            50..56 if within > 0 => Op::MapRead {
                at: inside,
                len: within,
            },
            56..64 if within > 0 => Op::MapWrite {
                at: inside,
                len: within,
            },
            50..69 => Op::Truncate { size: at },
            69..71 => Op::Allocate { at, len },
            71..72 => Op::AllocateKeepSize { at, len },
            72..76 => Op::Punch { at, len },
            76..78 => Op::Zero { at, len },
            78..80 => Op::ZeroKeepSize { at, len },
            80..84 if within > 0 && inside + within <= MOST - within => Op::Copy {
                from: inside,
                to: self.random.random_range(inside + within..=MOST - within),
                len: within,
            },
            80..88 => Op::Seek { at },
            88..90 => Op::Sync,
            90..92 => Op::SyncData,
            92..95 => Op::Forget,
            95..98 => Op::Reopen {
                how: [OFlags::empty(), OFlags::SYNC, OFlags::DSYNC][self.random.random_range(0..3)],
            },
            _ => Op::Verify,
        }
    }

    /// Returns the expected contents after the operation, and its granularity. New bytes are random, so that the data
    /// of different writes cannot be confused.
    fn after(&mut self, op: &Op) -> (Vec<u8>, Grain) {
        let mut model = self.model.clone();
        let mut grain = Grain::Whole;
        let reach = |model: &mut Vec<u8>, end: usize| model.resize(model.len().max(end), 0);
        match *op {
            Op::Write { at, len } | Op::WriteDirect { at, len } => {
                if matches!(op, Op::Write { .. }) {
                    grain = Grain::Pages { from: at };
                }
                reach(&mut model, at + len);
                self.random.fill_bytes(&mut model[at..at + len]);
            }
            Op::Append { len } => {
                let at = model.len();
                grain = Grain::Pages { from: at };
                reach(&mut model, at + len);
                self.random.fill_bytes(&mut model[at..]);
            }
            Op::MapWrite { at, len } => {
                self.random.fill_bytes(&mut model[at..at + len]);
                grain = Grain::Bytes;
            }
            Op::Truncate { size } => model.resize(size, 0),
            Op::Allocate { at, len } => reach(&mut model, at + len),
            Op::Zero { at, len } => {
                reach(&mut model, at + len);
                model[at..at + len].fill(0);
            }
            Op::Punch { at, len } | Op::ZeroKeepSize { at, len } => {
                let end = (at + len).min(model.len());
                if at < end {
                    model[at..end].fill(0);
                }
            }
            Op::Copy { from, to, len } => {
                reach(&mut model, to + len);
                model.copy_within(from..from + len, to);
                grain = Grain::Bytes;
            }
            Op::Read { .. }
            | Op::ReadDirect { .. }
            | Op::MapRead { .. }
            | Op::AllocateKeepSize { .. }
            | Op::Seek { .. }
            | Op::Sync
            | Op::SyncData
            | Op::Forget
            | Op::Reopen { .. }
            | Op::Verify => {}
        }
        (model, grain)
    }

    fn carry_out(&mut self, op: &Op, after: &[u8]) -> Result<(), Failure> {
        let base = self.base;
        let place = |at: usize| base + at as u64;
        match *op {
            Op::Write { at, len } => {
                let written = pwrite(&self.file, &after[at..at + len], place(at));
                whole("pwrite", written, len)
            }
            Op::WriteDirect { at, len } => {
                self.buffer.first(len).copy_from_slice(&after[at..at + len]);
                let written = pwrite(&self.direct, self.buffer.first(len), place(at));
                whole("pwrite with O_DIRECT", written, len)
            }
            Op::Append { len } => {
                let file = open_one(self.directory.as_fd(), OFlags::APPEND)?;
                let written = rustix::io::write(&file, &after[after.len() - len..]);
                whole("write with O_APPEND", written, len)
            }
            Op::Read { at, len } => self.compare(at, len, false),
            Op::ReadDirect { at, len } => self.compare(at, len, true),
            Op::MapRead { at, len } => self.map_read(at, len),
            Op::MapWrite { at, len } => self.map_write(at, &after[at..at + len]),
            Op::Truncate { size } => ftruncate(&self.file, place(size)).map_err(|errno| failure("ftruncate", errno)),
            Op::Allocate { at, len } => self.allocate(FallocateFlags::empty(), at, len),
            Op::AllocateKeepSize { at, len } => self.allocate(FallocateFlags::KEEP_SIZE, at, len),
            Op::Punch { at, len } => self.allocate(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, len),
            Op::Zero { at, len } => self.allocate(FallocateFlags::ZERO_RANGE, at, len),
            Op::ZeroKeepSize { at, len } => {
                self.allocate(FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE, at, len)
            }
            Op::Copy { from, to, len } => self.copy(from, to, len),
            Op::Seek { at } => self.seek(at),
            Op::Sync => fsync(&self.file).map_err(|errno| failure("fsync", errno)),
            Op::SyncData => fdatasync(&self.file).map_err(|errno| failure("fdatasync", errno)),
            Op::Forget => fadvise(&self.file, 0, None, Advice::DontNeed).map_err(|errno| failure("fadvise", errno)),
            Op::Reopen { how } => {
                (self.file, self.direct) = open(self.directory.as_fd(), how)?;
                Ok(())
            }
            Op::Verify => self.verify(after),
        }
    }

    fn allocate(&self, how: FallocateFlags, at: usize, len: usize) -> Result<(), Failure> {
        fallocate(&self.file, how, self.base + at as u64, len as u64).map_err(|errno| failure("fallocate", errno))
    }

    fn copy(&self, from: usize, to: usize, len: usize) -> Result<(), Failure> {
        let (mut from, mut to) = (self.base + from as u64, self.base + to as u64);
        let end = to + len as u64;
        while to < end {
            let left = usize::try_from(end - to).expect("at most LONGEST");
            let copied = copy_file_range(&self.file, Some(&mut from), &self.file, Some(&mut to), left);
            match copied {
                Ok(0) => wrong!("copy_file_range stops {left} bytes before its end"),
                Ok(_) => {}
                Err(errno) => return Err(failure("copy_file_range", errno)),
            }
        }
        Ok(())
    }

    /// Checks `SEEK_DATA` and `SEEK_HOLE` from `at`. The first may skip only zeros. The second must find a zero byte or
    /// the end of the file.
    fn seek(&self, at: usize) -> Result<(), Failure> {
        let (size, from) = (self.model.len(), self.base + at as u64);
        let zeros = |range: std::ops::Range<usize>| self.model[range].iter().all(|byte| *byte == 0);
        match seek(&self.file, SeekFrom::Data(from)) {
            Ok(found) => {
                let found = usize::try_from(found - self.base).unwrap_or(usize::MAX);
                if found < at || found >= size || !zeros(at..found) {
                    wrong!("SEEK_DATA from {at} returns {found} of {size}, skipping bytes that are not zero");
                }
            }
            Err(Errno::NXIO) if at >= size || zeros(at..size) => {}
            Err(Errno::NXIO) => wrong!("SEEK_DATA from {at} finds nothing, but there is data"),
            Err(errno) => return Err(failure("lseek", errno)),
        }
        match seek(&self.file, SeekFrom::Hole(from)) {
            Ok(found) => {
                let found = usize::try_from(found - self.base).unwrap_or(usize::MAX);
                let is_hole = found == size || self.model.get(found) == Some(&0);
                if found < at || !is_hole {
                    wrong!("SEEK_HOLE from {at} returns {found} of {size}, which is not a hole");
                }
                Ok(())
            }
            Err(Errno::NXIO) if at >= size => Ok(()),
            Err(errno) => Err(failure("lseek", errno)),
        }
    }

    fn map(&self, at: usize, len: usize, how: ProtFlags) -> Result<(Mapping, usize), Failure> {
        Mapping::around(&self.file, self.base + at as u64, len, how).map_err(|errno| failure("mmap", errno))
    }

    fn map_read(&self, at: usize, len: usize) -> Result<(), Failure> {
        let (mapping, from) = self.map(at, len, ProtFlags::READ)?;
        let moved = mapping.save(from, len, self.ferry.as_fd());
        whole("reading a mapping", moved, len)?;
        let mut found = vec![0; len];
        pread(&self.ferry, &mut found, 0).map_err(|errno| Failure::Wrong(format!("the staging file: {errno}")))?;
        same("a mapping", at, &self.model[at..at + len], &found)
    }

    fn map_write(&mut self, at: usize, content: &[u8]) -> Result<(), Failure> {
        let len = content.len();
        let (mapping, from) = self.map(at, len, ProtFlags::READ | ProtFlags::WRITE)?;
        pwrite(&self.ferry, content, 0).map_err(|errno| Failure::Wrong(format!("the staging file: {errno}")))?;
        whole("writing to a mapping", mapping.load(from, len, self.ferry.as_fd()), len)?;
        // read() must return the new data even before the pages are written back.
        let mut found = vec![0; len];
        if read(&self.file, &mut found, self.base + at as u64)? < len {
            return Err(Failure::Lost(Errno::IO));
        }
        same("read() of what was stored in a mapping", at, content, &found)?;
        mapping.sync().map_err(|errno| failure("msync", errno))
    }

    fn compare(&mut self, at: usize, len: usize, direct: bool) -> Result<(), Failure> {
        let file = if direct { &self.direct } else { &self.file };
        let buffer = self.buffer.first(len);
        let expected = self.model.get(at..).unwrap_or_default();
        let expected = &expected[..expected.len().min(len)];
        // A read that hits an error after some bytes returns those bytes. Only the next read returns the error.
        let mut have = 0;
        loop {
            let more = read(file, &mut buffer[have..], self.base + (at + have) as u64)?;
            have += more;
            if more == 0 || have >= expected.len() {
                break;
            }
        }
        let what = if direct { "O_DIRECT" } else { "read()" };
        match same(what, at, expected, &buffer[..have]) {
            Err(Failure::Wrong(what)) => wrong!("{what}; {}", self.second_look()),
            outcome => outcome,
        }
    }

    /// Reads the file again and describes whether the mismatch persists, to help with debugging.
    fn second_look(&self) -> String {
        let looks = [&self.file, &self.direct].map(|file| {
            let size = fstat(file).map_or(-1, |shown| shown.st_size) - self.base.cast_signed();
            let mut found = vec![0; MOST];
            let read = pread(file, &mut found, self.base).unwrap_or(0);
            let right = if found[..read] == self.model { "right" } else { "wrong" };
            format!("size {size}, {read} bytes, {right}")
        });
        format!("a moment later: {}; bypassing the cache: {}", looks[0], looks[1])
    }

    fn verify(&self, expected: &[u8]) -> Result<(), Failure> {
        same("the whole file", 0, expected, &self.content()?)
    }

    fn content(&self) -> Result<Vec<u8>, Failure> {
        let shown = fstat(&self.file).map_err(|errno| failure("fstat", errno))?;
        let size = u64::try_from(shown.st_size)
            .ok()
            .and_then(|size| size.checked_sub(self.base));
        let Some(size) = size
            .and_then(|size| usize::try_from(size).ok())
            .filter(|size| *size <= MOST)
        else {
            wrong!("the size is {}, which it never was", shown.st_size);
        };
        let mut found = vec![0; size];
        let mut have = 0;
        while have < size {
            match pread(&self.file, &mut found[have..], self.base + have as u64) {
                Ok(0) => wrong!("the file ends at {have} of {size}"),
                Ok(read) => have += read,
                Err(errno) => return Err(failure("pread", errno)),
            }
        }
        Ok(found)
    }

    /// Recovers from an interrupted operation. Reopens the file on the mount that works now, checks that its contents
    /// are a state that the fault may have left, and adopts them as the model.
    fn settle(&mut self, after: &[u8], grain: Grain, errno: Errno) -> Result<(), String> {
        self.story.open += 1;
        self.story.tell(&format!("lost: {errno}"));
        let found = loop {
            self.directory = self.place.open().map_err(|error| format!("{error:#}"))?;
            let opened = open(self.directory.as_fd(), OFlags::empty());
            let read = opened.and_then(|files| {
                (self.file, self.direct) = files;
                let found = self.content()?;
                // Sync what was found: the same node may still be active, and a later failover could undo it.
                if self.place.sequenced {
                    fsync(&self.file).map_err(|errno| failure("fsync", errno))?;
                }
                Ok(found)
            });
            match read {
                Ok(found) => break found,
                Err(Failure::Lost(errno)) => self.story.tell(&format!("lost again: {errno}")),
                Err(Failure::Wrong(what)) => return Err(what),
            }
        };
        // After `EAGAIN`, nothing was written. If a first part had succeeded, the call would have returned its length.
        let nothing_done = errno == Errno::AGAIN && grain != Grain::Bytes;
        let last = Change {
            before: std::mem::take(&mut self.model),
            after: after.to_vec(),
            grain,
        };
        let fits = if nothing_done {
            found == last.before
        } else {
            last.may_leave(&found)
        };
        let Change { before, .. } = &last;
        if !fits && !self.unsynced.iter().any(|change| change.may_leave(&found)) {
            let against = |what: &str, bytes: &[u8]| match same(what, 0, bytes, &found) {
                Err(Failure::Wrong(text)) => text,
                _ => format!("as {what}"),
            };
            return Err(format!(
                "after {errno}, the file matches neither its old nor its new state:\n    {}\n    {}",
                against("before", before),
                against("after", after)
            ));
        }
        self.unsynced.clear();
        self.model = found;
        Ok(())
    }

    /// Updates the model after a successful operation. Remembers the change if a failover may undo it before the next
    /// sync.
    fn done(&mut self, op: &Op, after: Vec<u8>, grain: Grain) {
        let before = std::mem::replace(&mut self.model, after);
        if matches!(op, Op::Sync | Op::SyncData) {
            self.unsynced.clear();
        } else if self.place.sequenced && before != self.model {
            let after = self.model.clone();
            self.unsynced.push(Change { before, after, grain });
        }
    }
}

impl Work for Data {
    fn step(&mut self) -> Result<(), String> {
        let op = self.draw();
        self.story.operation(&op);
        let (after, grain) = self.after(&op);
        match self.carry_out(&op, &after) {
            Ok(()) => {
                self.done(&op, after, grain);
                Ok(())
            }
            Err(Failure::Lost(errno)) if self.place.fails_over() => self.settle(&after, grain, errno),
            Err(Failure::Lost(errno)) => Err(format!("returns {errno}")),
            Err(Failure::Wrong(what)) => Err(what),
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        let model = self.model.clone();
        match self.verify(&model) {
            Ok(()) => Ok(()),
            Err(Failure::Lost(errno)) if self.place.fails_over() => self.settle(&model, Grain::Whole, errno),
            Err(failure) => Err(format!("{failure:?}")),
        }
    }

    fn story(self) -> Story {
        self.story
    }
}

/// Returns the contents that an interrupted write at `from` may leave: nothing is written, or the write has stopped at
/// a page boundary.
fn pieces<'a>(before: &'a [u8], after: &'a [u8], from: usize) -> impl Iterator<Item = Vec<u8>> + 'a {
    let boundaries = (from / PAGE + 1..)
        .map(|page| page * PAGE)
        .take_while(|at| *at < after.len());
    std::iter::once(from).chain(boundaries).map(move |end| {
        let mut piece = before.to_vec();
        if end > from {
            piece.resize(before.len().max(end), 0);
            piece[from..end].copy_from_slice(&after[from..end]);
        }
        piece
    })
}

fn open_one(directory: BorrowedFd<'_>, how: OFlags) -> Result<OwnedFd, Failure> {
    let how = OFlags::RDWR | OFlags::CLOEXEC | how;
    openat(directory, NAME, how, Mode::from_raw_mode(0o600)).map_err(|errno| failure("open", errno))
}

/// Opens the file twice: once with the page cache and once with `O_DIRECT`.
fn open(directory: BorrowedFd<'_>, how: OFlags) -> Result<(OwnedFd, OwnedFd), Failure> {
    Ok((open_one(directory, how)?, open_one(directory, how | OFlags::DIRECT)?))
}

fn read(file: &OwnedFd, buffer: &mut [u8], at: u64) -> Result<usize, Failure> {
    pread(file, buffer, at).map_err(|errno| failure("pread", errno))
}
