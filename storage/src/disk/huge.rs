//! Physically contiguous memory for large direct I/O. With ordinary pages, each page may be a separate segment for the
//! disk driver, and a request can have only a limited number of segments (docs/internals/adr/0022-huge-pages.md).

use memmap2::{Advice, MmapMut};
use std::alloc::{Layout, handle_alloc_error};

/// The size of a huge page on a machine with 4 KiB pages.
pub(crate) const BYTES: usize = 2 << 20;

/// A buffer of 2 MiB. It is one huge page if the kernel provides one, and ordinary pages otherwise.
pub struct HugePage {
    /// The mapping has twice the needed size, so that it contains a range aligned to 2 MiB. The part that is never
    /// touched uses no memory.
    map: MmapMut,
    begin: usize,
}

impl Default for HugePage {
    fn default() -> Self {
        let map = MmapMut::map_anon(2 * BYTES).unwrap_or_else(|_| handle_alloc_error(Layout::new::<[u8; BYTES]>()));
        let address = map.as_ptr().addr();
        let begin = address.next_multiple_of(BYTES) - address;
        // This fails on a kernel without huge pages, and ordinary pages are used instead.
        let _ = map.advise_range(Advice::HugePage, begin, BYTES);
        Self { map, begin }
    }
}

impl HugePage {
    pub fn as_slice(&self) -> &[u8] {
        &self.map[self.begin..self.begin + BYTES]
    }

    pub fn bytes(&mut self) -> &mut [u8] {
        &mut self.map[self.begin..self.begin + BYTES]
    }
}
