//! Computes the BLAKE3 hashes of sixteen blocks at once. One block has only four BLAKE3 chunks to hash in parallel, but
//! a processor's SIMD units can hash eight or sixteen. This module therefore hashes the same chunk of all blocks
//! together, and then the same node of each block's hash tree (docs/internals/adr/0023-checks-at-the-disks-rate.md).

use crate::types::BLOCK;
use blake3::platform::Platform;
use blake3::{CHUNK_LEN, IncrementCounter, OUT_LEN};
use std::array::from_fn;

/// The largest number of inputs that any processor hashes in parallel.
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

/// Returns the same hash for each block as `blake3::hash` does.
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

/// Compresses sixteen inputs in parallel. The flags `all` apply to every 64-byte part of an input, `first` to its first
/// part and `last` to its last part.
fn compress<const LEN: usize>(inputs: [&[u8; LEN]; BLOCKS], counter: u64, [all, first, last]: [u8; 3]) -> Hashes {
    let mut hashes = [[0; OUT_LEN]; BLOCKS];
    let out = hashes.as_flattened_mut();
    Platform::detect().hash_many(&inputs, &IV, counter, IncrementCounter::No, all, first, last, out);
    hashes
}
