//! Shared code for the targets in `fuzz_targets/`. It checks that the memory used for one input stays within a limit
//! that depends on the input's size.
//!
//! The checks that are specific to each decoder are in the `fuzzing` module of its crate.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub use libfuzzer_sys::fuzz_target;

/// An allocator that counts the bytes in use. It sees only allocations by Rust code, not those of libFuzzer.
struct Counting;

static USED: AtomicUsize = AtomicUsize::new(0);
static MOST: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(bytes: usize) {
    let used = USED.fetch_add(bytes, Relaxed) + bytes;
    MOST.fetch_max(used, Relaxed);
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // Count the new block first, because both blocks exist while the data is copied.
        count(size);
        USED.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(memory, layout, size) }
    }
}

/// Runs `target` on `data`, and panics if its peak memory use exceeds `times * data.len() + least` bytes.
pub fn within(times: usize, least: usize, data: &[u8], target: fn(&[u8])) {
    let before = USED.load(Relaxed);
    MOST.store(before, Relaxed);
    target(data);
    let most = MOST.load(Relaxed).saturating_sub(before);
    let allowed = times * data.len() + least;
    assert!(
        most <= allowed,
        "{most} bytes of memory for an input of {}, {allowed} are allowed",
        data.len()
    );
}

/// Defines a fuzz target with a memory limit. The default is 16 times the input size plus 64 KiB. A target that needs
/// more passes its own factor and base, and explains why in a comment.
#[macro_export]
macro_rules! decoder {
    ($target:path) => {
        $crate::decoder!($target, 16, 64 << 10);
    };
    ($target:path, $times:expr, $least:expr) => {
        $crate::fuzz_target!(|data: &[u8]| {
            $crate::within($times, $least, data, $target);
        });
    };
}
