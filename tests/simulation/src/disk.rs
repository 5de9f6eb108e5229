//! Injects faults into the simulated disk of one machine. The storage crate's `SimDisk` stores the data and decides
//! what survives a power failure. This wrapper decides which calls reach it, which fail, and which falsely report
//! success.
//!
//! A process can die in any call that changes or syncs the disk (`dies_after`). The write of that call may be done, but
//! its sync is not. Afterwards either the power fails too, or only the process is killed and its unsynced writes
//! remain.

use super::harm::Harm;
use super::random::Random;
use holdfast_storage::disk::sim::{SimDisk, SimFile};
use holdfast_storage::disk::{Disk, DiskFile, OpenHow, Space};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::Arc;

/// The part of the store that a call accesses, derived from the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Log = 0,
    Data = 1,
    Other = 2,
}

fn kind(path: &str) -> Kind {
    if path.starts_with("log/") {
        Kind::Log
    } else if path.starts_with("data/") {
        Kind::Data
    } else {
        Kind::Other
    }
}

/// The size in bytes of a disk that never fills up.
const LARGE: u64 = 1 << 40;

type Beside = Box<dyn FnMut() + Send>;

#[derive(Default)]
struct Wires {
    /// The number of calls so far that changed or synced something.
    calls: u64,
    dies_at: Option<u64>,
    dead: bool,
    /// Counts the processes that have used this disk. Calls on files that an earlier process opened fail.
    process: u64,
    /// For each `Kind`, whether writes and syncs fail with EIO.
    refuses: [bool; 3],
    /// Reads of data files fail with EIO.
    unreadable: bool,
    /// How many more syncs of this kind succeed before one fails.
    good_syncs: Option<(Kind, u64)>,
    /// Syncs report success without doing anything.
    lies: bool,
    /// A call number, and the work that another thread of the process does just before that call.
    beside: Option<(u64, Beside)>,
    /// The path and offset to which the next write of a data file is misdirected.
    astray: Option<(String, u64)>,
    /// The files that missed a misdirected write since the last call of `unwritten`.
    unwritten: Vec<String>,
    /// The next synced write to the log is dropped, but reports success.
    loses_log_write: bool,
    /// The damage done to the log while the current process was running.
    harms: Vec<Harm>,
    /// An earlier process has left a damaged log behind.
    is_harmed: bool,
}

#[derive(Clone, Default)]
pub struct FaultyDisk {
    disk: SimDisk,
    wires: Arc<Mutex<Wires>>,
}

pub struct FaultyFile {
    file: Arc<SimFile>,
    disk: FaultyDisk,
    process: u64,
    kind: Kind,
    path: String,
}

fn died() -> io::Error {
    io::Error::other("the simulated process has died")
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

impl FaultyDisk {
    fn wires(&self) -> MutexGuard<'_, Wires> {
        self.wires.lock()
    }

    /// Lets `calls` more calls succeed. The process dies in the call after them.
    pub fn dies_after(&self, calls: u64) {
        let mut wires = self.wires();
        wires.dies_at = Some(wires.calls + calls + 1);
    }

    pub fn lives(&self) {
        self.wires().dies_at = None;
    }

    pub fn is_dead(&self) -> bool {
        self.wires().dead
    }

    /// Simulates the end of the process. Its unsynced writes remain.
    pub fn kill(&self) {
        let mut wires = self.wires();
        let (refuses, unreadable, lies) = (wires.refuses, wires.unreadable, wires.lies);
        *wires = Wires {
            process: wires.process + 1,
            refuses,
            unreadable,
            lies,
            good_syncs: wires.good_syncs,
            unwritten: std::mem::take(&mut wires.unwritten),
            is_harmed: wires.is_harmed,
            ..Wires::default()
        };
    }

    /// Returns an independent disk with the same contents and no faults.
    pub fn fork(&self) -> Self {
        Self {
            disk: self.disk.fork(),
            wires: Arc::default(),
        }
    }

    /// Simulates a power failure. `seed` decides which unsynced writes survive.
    pub fn crash(&self, seed: u64) {
        self.kill();
        self.disk.crash(seed);
    }

    pub fn refuse(&self, kind: Kind, refuses: bool) {
        self.wires().refuses[kind as usize] = refuses;
    }

    pub fn unreadable(&self, unreadable: bool) {
        self.wires().unreadable = unreadable;
    }

    /// From now on, syncs report success without making anything durable.
    pub fn lie(&self) {
        self.wires().lies = true;
    }

    /// Ends all I/O errors and gives the disk its full size again.
    pub fn clear_faults(&self) {
        let mut wires = self.wires();
        (wires.refuses, wires.unreadable, wires.good_syncs) = ([false; 3], false, None);
        drop(wires);
        self.disk.full(LARGE);
    }

    /// Lets `syncs` more syncs of this kind succeed. The next one fails, and its data never reaches the disk.
    pub fn fail_sync_after(&self, kind: Kind, syncs: u64) {
        self.wires().good_syncs = Some((kind, syncs));
    }

    /// Counts down to the sync that fails. `SimDisk` cannot do the counting, because the simulator's own syncs must not
    /// fail.
    fn before_sync(&self, kind: Kind) {
        let mut wires = self.wires();
        match wires.good_syncs.take_if(|(of, _)| *of == kind) {
            Some((_, 0)) => self.disk.fail_sync_after(0),
            Some((_, left)) => wires.good_syncs = Some((kind, left - 1)),
            None => {}
        }
    }

    /// Returns the total size of the log's segment files.
    pub fn log_bytes(&self) -> u64 {
        let len = |name: &String| self.disk.open(&format!("log/{name}"), OpenHow::default())?.len();
        let names = match self.disk.list("log") {
            // The store is not formatted yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return 0,
            names => names.expect("the simulated disk under the wires does as it is told"),
        };
        let segments = names.iter().filter(|name| !name.starts_with("format"));
        segments.map(|name| len(name).expect("it was listed")).sum()
    }

    /// Returns true if `leave_free` has limited the free space.
    pub fn is_small(&self) -> bool {
        self.disk.space().is_ok_and(|space| space.total < LARGE)
    }

    pub fn corrupt(&self, path: &str, offset: u64) -> bool {
        self.disk.corrupt(path, offset).is_ok()
    }

    /// Redirects the next write of a data file to this path and offset. The write still reports success.
    pub fn misdirect(&self, path: String, offset: u64) {
        self.wires().astray = Some((path, offset));
    }

    /// Returns the paths of the files that missed a misdirected write since the last call.
    pub fn unwritten(&self) -> Vec<String> {
        std::mem::take(&mut self.wires().unwritten)
    }

    pub fn lose_log_write(&self) {
        self.wires().loses_log_write = true;
    }

    /// Corrupts one byte of the log. Returns false if it found no written byte to corrupt.
    pub fn corrupt_log(&self, dice: &mut Random) -> bool {
        let harm = Harm::corrupt(&self.disk, dice).ok().flatten();
        let is_corrupted = harm.is_some();
        self.wires().harms.extend(harm);
        is_corrupted
    }

    /// Returns true if the log differs from what was written to it, or if its next write will be lost.
    pub fn is_harmed(&self) -> bool {
        let wires = self.wires();
        wires.is_harmed || wires.loses_log_write || wires.harms.iter().any(Harm::is_there)
    }

    /// Call this before a process ends. If `stays` is true, the damage to the log is left for the next process to find.
    /// Otherwise it is undone. Returns true if the log is still damaged.
    pub fn settle_harm(&self, stays: bool) -> bool {
        let mut wires = self.wires();
        let harms = std::mem::take(&mut wires.harms);
        wires.loses_log_write = false;
        if stays {
            wires.is_harmed |= harms.iter().any(Harm::is_there);
        } else {
            let undone = harms.iter().try_for_each(Harm::undo);
            undone.expect("the simulated disk under the wires does as it is told");
        }
        wires.is_harmed
    }

    /// Call this after the log was opened successfully. Any damage at its end has then been cut off.
    pub fn forget_harm(&self) {
        self.wires().is_harmed = false;
    }

    /// Resizes the disk so that `bytes` are free.
    pub fn leave_free(&self, bytes: u64) {
        if let Ok(space) = self.disk.space() {
            self.disk.full(space.total - space.free + bytes);
        }
    }

    /// Runs `what` after `calls` more calls and just before the next one, as another thread of the process might.
    pub fn beside(&self, calls: u64, what: Beside) {
        let mut wires = self.wires();
        wires.beside = Some((wires.calls + calls + 1, what));
    }

    pub fn nothing_beside(&self) {
        self.wires().beside = None;
    }

    /// Counts a call that changes or syncs the disk, or fails it if a fault applies. Returns true if the process dies
    /// in this call.
    fn pass(&self, process: Option<u64>, kind: Kind) -> io::Result<bool> {
        let mut wires = self.wires();
        if wires.dead || process.is_some_and(|process| process != wires.process) {
            return Err(died());
        }
        if wires.refuses[kind as usize] {
            return Err(eio());
        }
        wires.calls += 1;
        let calls = wires.calls;
        if let Some((_, mut beside)) = wires.beside.take_if(|(at, _)| *at == calls) {
            drop(wires);
            beside();
            wires = self.wires();
        }
        wires.dead |= wires.dies_at.is_some_and(|at| wires.calls >= at);
        Ok(wires.dead)
    }

    fn change<T>(&self, process: Option<u64>, kind: Kind, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let dies = self.pass(process, kind)?;
        let done = change();
        if dies { Err(died()) } else { done }
    }

    fn sync(&self, process: Option<u64>, kind: Kind, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.pass(process, kind)? {
            return Err(died());
        }
        if self.wires().lies {
            return Ok(());
        }
        self.before_sync(kind);
        sync()
    }

    fn alive(&self, process: Option<u64>) -> io::Result<()> {
        let wires = self.wires();
        let same = process.is_none_or(|process| process == wires.process);
        if wires.dead || !same { Err(died()) } else { Ok(()) }
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;

    fn open(&self, path: &str, how: OpenHow) -> io::Result<FaultyFile> {
        let kind = kind(path);
        let file = if how.create {
            self.change(None, kind, || self.disk.open(path, how))?
        } else {
            self.alive(None)?;
            self.disk.open(path, how)?
        };
        Ok(FaultyFile {
            file: Arc::new(file),
            disk: self.clone(),
            process: self.wires().process,
            kind,
            path: path.to_owned(),
        })
    }

    fn allocated(&self, path: &str) -> io::Result<u64> {
        self.alive(None)?;
        self.disk.allocated(path)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.change(None, kind(path), || self.disk.remove(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(None, kind(to), || self.disk.rename(from, to))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.change(None, kind(path), || self.disk.create_dir(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.alive(None)?;
        self.disk.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.sync(None, kind(path), || self.disk.sync_dir(path))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(None, Kind::Other, || self.disk.sync_all())
    }

    fn space(&self) -> io::Result<Space> {
        self.alive(None)?;
        self.disk.space()
    }
}

impl DiskFile for FaultyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.alive(Some(self.process))?;
        if self.kind == Kind::Data && self.disk.wires().unreadable {
            return Err(eio());
        }
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let goes_astray = |wires: &mut Wires| {
            if self.kind == Kind::Data {
                wires.astray.take()
            } else {
                None
            }
        };
        self.disk.change(Some(self.process), self.kind, || {
            let astray = goes_astray(&mut self.disk.wires());
            let elsewhere =
                astray.and_then(|(path, at)| Some((self.disk.disk.open(&path, OpenHow::default()).ok()?, at)));
            match elsewhere {
                Some((file, at)) => {
                    self.disk.wires().unwritten.push(self.path.clone());
                    file.write_at(data, at)
                }
                None => self.file.write_at(data, offset),
            }
        })
    }

    fn write_synced(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let dies = self.disk.pass(Some(self.process), self.kind)?;
        if dies || self.disk.wires().lies {
            self.file.write_at(data, offset)?;
            return if dies { Err(died()) } else { Ok(()) };
        }
        if self.kind == Kind::Log && std::mem::take(&mut self.disk.wires().loses_log_write) {
            let harm = Harm::lost(&self.file, data, offset)?;
            self.disk.wires().harms.push(harm);
            return Ok(());
        }
        self.disk.before_sync(self.kind);
        self.file.write_synced(data, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk
            .change(Some(self.process), self.kind, || self.file.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.alive(Some(self.process))?;
        self.file.len()
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        self.disk
            .change(Some(self.process), self.kind, || self.file.punch(offset, len))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.disk
            .change(Some(self.process), self.kind, || self.file.reserve(offset, len))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.disk.alive(Some(self.process))?;
        self.file.next_data(offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.sync(Some(self.process), self.kind, || self.file.sync_data())
    }
}
