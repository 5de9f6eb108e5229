//! Fuzzes the answers from the source of a resync.

use holdfast_proto::copy::{Begun, BlocksAnswer, Ended, KeysAnswer, Piece};
use holdfast_replicator::resync::Missing;
use prost::Message as _;

fn count_of(missing: &Missing) -> u64 {
    missing.0.iter().map(|(_, blocks)| blocks.end - blocks.start).sum()
}

/// Checks that the receiver accepts only blocks that it has requested, and that a `KeysAnswer` is unchanged when it is
/// encoded and decoded again. The other kinds of answers are only decoded.
pub(in super::super) fn blocks(data: &[u8]) {
    if let Ok(answer) = BlocksAnswer::decode(data) {
        let mut missing = Missing([(2, 0..300), (2, 700..701), (9, 5..6)].into());
        let count = answer.sums.len() as u64 / 16;
        let before = count_of(&missing);
        let taken = missing.take(answer.ino, answer.first, count);
        assert_eq!(before - count_of(&missing), if taken { count } else { 0 });
    }
    let _ = Begun::decode(data);
    let _ = Piece::decode(data);
    let _ = Ended::decode(data);
    if let Ok(keys) = KeysAnswer::decode(data) {
        assert_eq!(KeysAnswer::decode(&keys.encode_to_vec()[..]), Ok(keys));
    }
}
