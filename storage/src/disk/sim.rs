//! An in-memory disk for tests. It tears, loses and corrupts writes, always in the same way for the same seed.
//!
//! All readers see a write immediately. `crash` simulates a power failure. Everything that was synced survives it. Any
//! subset of the unsynced writes survives, and a write may be torn at any sector boundaries. Any subset of the unsynced
//! creations, renames and removals survives too. A synced file may be lost if its directory was not synced.

mod content;
mod state;

use super::{Disk, DiskFile, OpenHow, Space};
use crate::types::BLOCK;
use content::Change;
use parking_lot::{Condvar, Mutex, MutexGuard};
use state::State;
use std::io;
use std::sync::Arc;

/// A seeded random number generator (splitmix64).
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

struct Machine {
    state: Mutex<State>,
    released: Condvar,
}

/// A handle to a simulated disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    machine: Arc<Machine>,
}

pub struct SimFile {
    disk: SimDisk,
    ino: u64,
    boot: u64,
    direct: bool,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

fn crashed() -> io::Error {
    io::Error::other("the simulated machine has crashed")
}

impl SimDisk {
    pub fn new() -> Self {
        Self {
            machine: Arc::new(Machine {
                state: Mutex::new(State::new()),
                released: Condvar::new(),
            }),
        }
    }

    /// Returns an independent disk with the same contents, including the unsynced ones.
    #[must_use]
    pub fn fork(&self) -> Self {
        let copy = Self::new();
        *copy.lock() = self.lock().clone();
        copy
    }

    /// Simulates a power failure and a restart. Files that were open become unusable, and syncs that `hold_syncs` has
    /// blocked return an error.
    pub fn crash(&self, seed: u64) {
        self.lock().crash(&mut Dice(seed));
        self.machine.released.notify_all();
    }

    /// Lets `calls` more calls that change or sync something succeed, and stops the machine during the next one. If
    /// that call is a write or a change of a name, it may or may not survive. If it is a sync, it has no effect. All
    /// later calls fail until `crash` is called.
    pub fn fail_after(&self, calls: u64) {
        let mut state = self.lock();
        state.fail_at = Some(state.calls + calls + 1);
    }

    /// Returns the number of calls so far that change or sync something.
    pub fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// Returns the number of bytes that reads have requested so far.
    pub fn bytes_read(&self) -> u64 {
        self.lock().bytes_read
    }

    /// Returns true if a file contains only zeros. This also works for a sparse file that is far too long to read.
    pub fn is_blank(&self, path: &str) -> io::Result<bool> {
        self.lock().is_blank(path)
    }

    /// Flips the bits of one stored byte.
    pub fn corrupt(&self, path: &str, offset: u64) -> io::Result<()> {
        self.lock().corrupt(path, offset)
    }

    /// Lets `syncs` more syncs succeed, and makes the next one fail. The data of the failed sync never reaches the
    /// disk, but reads through the page cache still return it.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.lock().fail_sync = Some(syncs);
    }

    /// Makes a block unreadable until it is overwritten.
    pub fn spoil(&self, path: &str, block: u64) -> io::Result<()> {
        let mut state = self.lock();
        let ino = state.open_existing(path)?;
        state.unreadable.insert((ino, block));
        Ok(())
    }

    /// Sets the disk's capacity in bytes. A call that needs more space fails with ENOSPC.
    pub fn full(&self, bytes: u64) {
        self.lock().limit = bytes;
    }

    /// Blocks or releases all syncs. The data of a blocked sync is not durable yet.
    pub fn hold_syncs(&self, hold: bool) {
        self.lock().hold = hold;
        self.machine.released.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.machine.state.lock()
    }

    /// Locks the machine's state. Fails if the machine has stopped, or if `boot` is given and the machine has restarted
    /// since that boot.
    fn alive(&self, boot: Option<u64>) -> io::Result<MutexGuard<'_, State>> {
        let state = self.lock();
        let same = boot.is_none_or(|boot| boot == state.boot);
        if state.dead || !same { Err(crashed()) } else { Ok(state) }
    }

    /// Counts a call. Returns true if the machine stops during this call.
    fn count(state: &mut State) -> bool {
        state.calls += 1;
        state.dead = state.fail_at == Some(state.calls);
        state.dead
    }

    fn change<T>(&self, boot: Option<u64>, what: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.alive(boot)?;
        let dies = Self::count(&mut state);
        let done = what(&mut state);
        if dies { Err(crashed()) } else { done }
    }

    fn sync<T>(
        &self,
        boot: Option<u64>,
        is_for: impl Fn(u64) -> bool,
        before: impl FnOnce(&mut State) -> io::Result<()>,
        sync: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.alive(boot)?;
        let boot = state.boot;
        let dies = Self::count(&mut state);
        before(&mut state)?;
        if dies {
            return Err(crashed());
        }
        if state.fails_to_sync(is_for) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        while state.hold && !state.dead && state.boot == boot {
            self.machine.released.wait(&mut state);
        }
        if state.dead || state.boot != boot {
            return Err(crashed());
        }
        sync(&mut state)
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn open(&self, path: &str, how: OpenHow) -> io::Result<SimFile> {
        let (ino, boot) = if how.create {
            self.change(None, |state| Ok((state.open_or_make(path)?, state.boot)))?
        } else {
            let state = self.alive(None)?;
            (state.open_existing(path)?, state.boot)
        };
        Ok(SimFile {
            disk: self.clone(),
            ino,
            boot,
            direct: how.direct,
        })
    }

    fn allocated(&self, path: &str) -> io::Result<u64> {
        let state = self.alive(None)?;
        match state.open_existing(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            ino => Ok(state.live(ino?).allocated()),
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.change(None, |state| state.remove(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(None, |state| state.rename(from, to))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.change(None, |state| state.create_dir(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.alive(None)?.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.sync(None, |_| false, |_| Ok(()), |state| state.sync_dir(path))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(
            None,
            |_| true,
            |_| Ok(()),
            |state| {
                state.sync_all();
                Ok(())
            },
        )
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.alive(None)?;
        Ok(Space {
            free: state.limit.saturating_sub(state.used),
            total: state.limit,
            free_files: u64::MAX,
            files: u64::MAX,
        })
    }
}

impl SimFile {
    fn check_aligned(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        let aligned = |number: u64| number.is_multiple_of(BLOCK);
        let all = aligned(buffer.as_ptr() as u64) && aligned(buffer.len() as u64) && aligned(offset);
        if self.direct && !all {
            Err(io::Error::from_raw_os_error(libc::EINVAL))
        } else {
            Ok(())
        }
    }

    fn change(&self, change: Change) -> io::Result<()> {
        self.disk
            .change(Some(self.boot), |state| state.change_data(self.ino, change))
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.check_aligned(buffer, offset)?;
        let mut state = self.disk.alive(Some(self.boot))?;
        state.bytes_read += buffer.len() as u64;
        let end = offset + buffer.len() as u64;
        let asked = (self.ino, offset / BLOCK)..(self.ino, end.div_ceil(BLOCK));
        if !buffer.is_empty() && state.unreadable.range(asked).next().is_some() {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(if self.direct {
            state.on_disk(self.ino).read(buffer, offset)
        } else {
            state.live(self.ino).read(buffer, offset)
        })
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_aligned(data, offset)?;
        self.change(Change::Write {
            offset,
            data: data.to_vec(),
        })
    }

    fn write_synced(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_aligned(data, offset)?;
        let write = Change::Write {
            offset,
            data: data.to_vec(),
        };
        self.disk.sync(
            Some(self.boot),
            |ino| ino == self.ino,
            |state| state.change_data(self.ino, write),
            |state| {
                state.sync_data(self.ino);
                Ok(())
            },
        )
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::SetLen(len))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.alive(Some(self.boot))?.live(self.ino).len())
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change(Change::Punch { offset, len })
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change(Change::Reserve { offset, len })
    }

    /// Behaves like a file system that does not report holes.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        Ok((offset < self.len()?).then_some(offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.sync(
            Some(self.boot),
            |ino| ino == self.ino,
            |_| Ok(()),
            |state| {
                state.sync_data(self.ino);
                Ok(())
            },
        )
    }
}
