//! The blake3 of sixteen blocks at once. A block has only four chunks to hash side by side, and a processor has room for eight or
//! sixteen; so the same chunk of each block goes through together, and then the same node of each one's tree
//! (docs/adr/0023-checks-at-the-disks-rate.md).

use crate::types::BLOCK;
use blake3::platform::Platform;
use blake3::{CHUNK_LEN, IncrementCounter, OUT_LEN};
use std::array::from_fn;

/// The most that any processor hashes side by side.
pub(super) const BLOCKS: usize = 16;
pub(super) type Blocks = [[u8; BLOCK as usize]; BLOCKS];
type Hashes = [[u8; OUT_LEN]; BLOCKS];

// From the specification of BLAKE3, tables 1 and 3.
const IV: [u32; 8] = [
    0x6A09_E667,
    0xBB67_AE85,
    0x3C6E_F372,
    0xA54F_F53A,
    0x510E_527F,
    0x9B05_688C,
    0x1F83_D9AB,
    0x5BE0_CD19,
];
const CHUNK_START: u8 = 1;
const CHUNK_END: u8 = 2;
const PARENT: u8 = 4;
const ROOT: u8 = 8;

/// What `blake3::hash` gives for each.
pub(super) fn hash(blocks: &Blocks) -> Hashes {
    let [a, b, c, d]: [Hashes; BLOCK as usize / CHUNK_LEN] = from_fn(|number| chunks(blocks, number));
    parents(&parents(&a, &b, PARENT), &parents(&c, &d, PARENT), PARENT | ROOT)
}

fn chunks(blocks: &Blocks, number: usize) -> Hashes {
    let chunks = blocks.each_ref().map(|block| &block.as_chunks::<CHUNK_LEN>().0[number]);
    compress(chunks, number as u64, [0, CHUNK_START, CHUNK_END])
}

fn parents(left: &Hashes, right: &Hashes, flags: u8) -> Hashes {
    let mut pairs = [[0; 2 * OUT_LEN]; BLOCKS];
    for (at, pair) in pairs.iter_mut().enumerate() {
        pair[..OUT_LEN].copy_from_slice(&left[at]);
        pair[OUT_LEN..].copy_from_slice(&right[at]);
    }
    compress(pairs.each_ref(), 0, [flags, 0, 0])
}

/// The flags are for all 64 bytes of an input, for its first, and for its last.
fn compress<const LEN: usize>(inputs: [&[u8; LEN]; BLOCKS], counter: u64, [all, first, last]: [u8; 3]) -> Hashes {
    let mut hashes = [[0; OUT_LEN]; BLOCKS];
    let out = hashes.as_flattened_mut();
    Platform::detect().hash_many(&inputs, &IV, counter, IncrementCounter::No, all, first, last, out);
    hashes
}
