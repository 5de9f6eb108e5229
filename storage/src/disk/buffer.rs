//! Buffers for direct I/O. Large ones are reused, because the kernel would zero fresh pages for each of them.

use super::aligned::AlignedBuf;
use super::huge::{self, HugePage};
use parking_lot::{Mutex, MutexGuard};
use std::ops::{Deref, DerefMut};

/// The largest buffer that is reused.
pub const POOLED_MAX: usize = huge::BYTES;
/// Smaller buffers are not pooled, because the allocator serves them from memory that it already has.
const POOLED_MIN: usize = 128 << 10;
/// The maximum number of idle buffers that are kept.
const IDLE_MAX: usize = 8;

struct Pool {
    idle: Vec<HugePage>,
    is_used: bool,
}

fn pool() -> MutexGuard<'static, Pool> {
    static POOL: Mutex<Pool> = Mutex::new(Pool {
        idle: Vec::new(),
        is_used: false,
    });
    POOL.lock()
}

/// Frees the idle buffers if none was taken since the previous call.
pub fn release_idle() {
    let mut pool = pool();
    if !std::mem::take(&mut pool.is_used) {
        pool.idle.clear();
    }
}

/// Aligned memory whose address stays the same when the value is moved. It initially holds arbitrary bytes.
pub struct Buffer {
    memory: Memory,
    len: usize,
}

enum Memory {
    Own(AlignedBuf),
    Pooled(HugePage),
}

impl Buffer {
    pub fn new(len: usize) -> Self {
        let memory = if (POOLED_MIN..=POOLED_MAX).contains(&len) {
            let mut pool = pool();
            pool.is_used = true;
            Memory::Pooled(pool.idle.pop().unwrap_or_default())
        } else {
            Memory::Own(AlignedBuf::zeroed(len))
        };
        Self { memory, len }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Memory::Pooled(page) = std::mem::replace(&mut self.memory, Memory::Own(AlignedBuf::default())) {
            let mut pool = pool();
            if pool.idle.len() < IDLE_MAX {
                pool.idle.push(page);
            }
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match &self.memory {
            Memory::Own(bytes) => &bytes[..self.len],
            Memory::Pooled(page) => &page.as_slice()[..self.len],
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Own(bytes) => &mut bytes[..self.len],
            Memory::Pooled(page) => &mut page.bytes()[..self.len],
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
