//! Locks the program's code, and the stacks of the threads that keep the lease, in memory. Otherwise another program's
//! memory leak could evict them.
//!
//! The heap is not locked, because the allocator could then return nothing to the system. The service's settings keep
//! it out of swap.

use rustix::mm::{MlockFlags, mlock, mlock_with};
use std::mem::MaybeUninit;
use std::{io, ptr};

/// Reads the program and its libraries into memory and keeps them there. Call it before any other file is mapped.
pub fn lock_code() -> io::Result<()> {
    let maps = std::fs::read("/proc/self/maps")?;
    for (start, end) in String::from_utf8_lossy(&maps).lines().filter_map(readable_file) {
        // SAFETY: the range is mapped and readable, and locking changes none of its bytes.
        unsafe { mlock(ptr::without_provenance_mut(start), end - start) }?;
    }
    Ok(())
}

/// Returns the addresses in a line of /proc/self/maps, if it describes a readable mapping of a file.
fn readable_file(line: &str) -> Option<(usize, usize)> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let is_wanted = fields.next()?.starts_with('r') && fields.nth(3)?.starts_with('/');
    let address = |text| usize::from_str_radix(text, 16).ok();
    address(start).zip(address(end)).filter(|_| is_wanted)
}

/// Locks the calling thread's stack in memory, page by page as it is used. A failure is ignored, because `lock_code`
/// then fails too and reports it.
pub fn lock_stack() {
    let (mut attributes, mut start, mut length) = (MaybeUninit::uninit(), ptr::null_mut(), 0);
    // SAFETY: the attributes are used only after they are initialised, and the range is this thread's own stack.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) == 0 {
            libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut start, &raw mut length);
            libc::pthread_attr_destroy(attributes.as_mut_ptr());
            let _ = mlock_with(start, length, MlockFlags::ONFAULT);
        }
    }
}
