//! Memory for long direct reads that is all in one piece. Of ordinary pages each one may be a segment of its own for the disk's
//! driver, and a request has only so many (docs/adr/0022-huge-pages.md).

use memmap2::{Advice, MmapMut};
use std::alloc::{Layout, handle_alloc_error};

/// Of a huge page where ordinary ones have 4 KiB.
pub(crate) const BYTES: usize = 2 << 20;

/// 2 MiB: one huge page if the kernel gives one, else ordinary ones.
pub struct HugePage {
    /// Twice as long, to begin at a multiple of its length. What is never touched takes no memory.
    map: MmapMut,
    begin: usize,
}

impl Default for HugePage {
    fn default() -> Self {
        let map = MmapMut::map_anon(2 * BYTES).unwrap_or_else(|_| handle_alloc_error(Layout::new::<[u8; BYTES]>()));
        let address = map.as_ptr().addr();
        let begin = address.next_multiple_of(BYTES) - address;
        // A kernel without them refuses.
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
