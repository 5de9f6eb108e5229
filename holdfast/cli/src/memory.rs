//! Makes jemalloc the program's allocator, for RocksDB too. docs/internals/adr/0008-memory.md compares it with glibc's.

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The options that jemalloc reads at start. Four arenas are enough, because three threads do most of the work. One
/// background thread returns freed memory to the system.
#[unsafe(export_name = "malloc_conf")]
static SETTINGS: &[u8; 58] = b"narenas:4,background_thread:true,max_background_threads:1\0";
