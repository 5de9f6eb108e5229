//! Fuzzes both ends of a resync: the source's answers and the receiver's requests. Each end must accept or reject what
//! the other end sends, without a panic.

use super::apply::with_a_file;
use super::records::inode;
use super::{Input, SMALL, of_a_store};
use crate::data::sums;
use crate::disk::sim::SimDisk;
use crate::error::StoreError;
use crate::integrity::repair::Since;
use crate::meta::key::{self, is_replicated};
use crate::meta::sim::SimMeta;
use crate::open;
use crate::resync::{BLOCKS_MAX, Blocks, Piece, Source, Target, Wanted};
use crate::types::{BLOCK, Ino, MAX_FILE};
use bytes::Bytes;

/// Builds the source's answer to a request for blocks. Each block is valid data, a hole, marked as damaged, or a
/// checksum without matching data.
fn answer(wanted: &Wanted, input: &mut Input<'_>) -> Blocks {
    let (mut sums, mut data) = (Vec::new(), Vec::new());
    for _ in wanted.blocks.clone() {
        let block = vec![input.u8(); BLOCK as usize];
        match input.u8() % 8 {
            0 => sums.push(sums::HOLE),
            1 => sums.push(sums::DAMAGED),
            2 => sums.push([9; 16]),
            _ => {
                sums.push(sums::of(&block));
                data.extend(block);
            }
        }
    }
    Blocks {
        ino: wanted.ino,
        first: wanted.blocks.start,
        sums,
        data: data.into(),
    }
}

/// Gives a receiver several rounds of metadata keys, and answers the requests for blocks that they cause. The rest of
/// the input is used for requests to a source.
pub fn copy(data: &[u8]) {
    let disk = SimDisk::new();
    open::format_as(&disk, &of_a_store(), SMALL).expect("formats");
    let mut target =
        Target::begin(disk, SimMeta::new(), &of_a_store(), true, None, 0, &mut |_, _| {}).expect("an empty store");
    let mut input = Input(data);
    // Run only a few rounds, because each may request hundreds of blocks.
    for _ in 0..4 {
        let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
        for _ in 0..input.u8() % 16 {
            pairs.push((
                Bytes::copy_from_slice(input.piece()),
                Bytes::copy_from_slice(input.piece()),
            ));
        }
        // The real receiver accepts only keys that a resync transfers, sorted and without duplicates.
        pairs.retain(|(key, _)| is_replicated(key));
        pairs.sort();
        pairs.dedup_by(|one, two| one.0 == two.0);
        match target.take(b"", b"", pairs) {
            Ok(wanted) => put(&mut target, &wanted, &mut input),
            Err(error) => assert!(
                matches!(error, StoreError::Garbled { .. } | StoreError::Disk { .. }),
                "{error}"
            ),
        }
        let piece = Piece {
            from: Bytes::copy_from_slice(input.piece()),
            to: Bytes::copy_from_slice(input.piece()),
            keys: input.number(),
            hash: [0; 32],
        };
        assert!(!target.has(&piece).expect("the simulated store reads"));
        // The history is read from the fuzzed keys, so an error here is a valid result and not a bug.
        let _ = target.history();
        if input.is_empty() {
            return;
        }
    }
    requests(&mut input);
}

/// Uses the rest of the input as a receiver's requests for key ranges and blocks.
fn requests(input: &mut Input<'_>) {
    let (store, _applier) = with_a_file();
    let source = Source::new(store);
    for _ in 0..8 {
        let (from, to) = (input.piece(), input.piece());
        let (pairs, next) = source.keys(from, to).expect("the simulated store reads");
        assert!(next.is_none() && pairs.iter().all(|(key, _)| is_replicated(key) && &key[..] >= from));
        assert!(source.piece(from).expect("the simulated store reads").to.is_empty());
        // Keep the range within the limits that the daemon enforces.
        let first = input.number() % (MAX_FILE / BLOCK + 1);
        let end = (first + 1 + input.number() % BLOCKS_MAX).min(MAX_FILE / BLOCK + 1);
        let ino = Ino(input.number());
        let blocks = source
            .blocks(ino, first..end, &Since::default())
            .expect("nothing is damaged there");
        assert_eq!(blocks.sums.len() as u64, end - first);
        if input.is_empty() {
            return;
        }
    }
}

fn put(target: &mut Target<SimDisk, SimMeta>, wanted: &[Wanted], input: &mut Input<'_>) {
    for wanted in wanted {
        match target.put(&answer(wanted, input)) {
            Ok(()) => {}
            Err(error) => {
                assert!(
                    matches!(error, StoreError::Garbled { .. } | StoreError::Disk { .. }),
                    "{error}"
                );
                return;
            }
        }
    }
    target.settled();
}

pub(super) fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let piece = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
    let pair = |key: &[u8], value: &[u8]| [piece(key), piece(value)].concat();
    let sums = [sums::of(&vec![5; BLOCK as usize]), [0; 16], [8; 16]].concat();
    let keys = [
        pair(&key::sums(Ino(2), 0), &sums),
        pair(&key::sums(Ino(2), 3), &sums),
        pair(&key::inode(Ino(2)), &inode().encode()),
    ];
    let answers = [5, 7, 5, 7, 5, 7, 5, 0];
    let less = pair(&key::sums(Ino(2), 0), &sums[..16]);
    let all = [&[3][..], &keys.concat(), &answers, &[0, 0, 3], &[1], &less, &[5, 7]].concat();
    // This input has four empty rounds, and then requests all keys and the file's first blocks.
    let asked = [&[0; 16][..], &[0, 0, 0, 4, 2], &piece(b"i"), &piece(b"j"), &[1, 0, 2]].concat();
    vec![("copy", all), ("copy", asked)]
}
