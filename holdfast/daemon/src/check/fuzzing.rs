//! Fuzzes the comparison of the three nodes' answers to one request of a check.

use bytes::Bytes;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::compare::{Answers, blocks, digests, is_repaired, keys};
use holdfast_replicator::integrity::{Distrust, IntegrityError};
use holdfast_storage::data::sums::{DAMAGED, HOLE, Sum};
use holdfast_storage::integrity::check::Found;
use holdfast_storage::types::Ino;

/// Builds decoded answers from `data` and compares them. For each node, `data` has a count and one byte for each block,
/// then a count and one byte for each key, and then one byte for the next key.
pub(in super::super) fn compare(data: &[u8]) {
    let mut answers = Answers::new();
    let mut bytes = data.iter().copied();
    for node in [1, 2, 3].map(NodeId) {
        let Some(blocks) = bytes.next() else { break };
        if blocks == u8::MAX {
            answers.insert(node, Err(IntegrityError::NoAnswer));
            continue;
        }
        let sums: Vec<Sum> = bytes.by_ref().take(blocks.into()).map(sum).collect();
        let count = bytes.next().unwrap_or(0);
        let keys = bytes.by_ref().take(count.into());
        let keys = keys.map(|byte| (Bytes::from(vec![byte / 4]), [byte; 16])).collect();
        let next = bytes.next().filter(|byte| *byte != 0);
        let found = Found {
            hash: sums.as_flattened().to_vec(),
            next: next.map_or_else(Bytes::new, |byte| vec![byte].into()),
            keys,
            sums,
            ..Found::default()
        };
        answers.insert(node, Ok(found));
    }
    let differences = blocks(&answers, (Ino(2), 0));
    for difference in &differences {
        assert!(difference.views.len() >= difference.corrupt().len());
        assert_eq!(difference.groups().concat().len(), difference.views.len());
        if let Some(divergent) = difference.divergent(Distrust::default()) {
            let verdict = difference.verdict(Distrust::default());
            assert!(verdict.is_some_and(|verdict| !verdict.holders.contains(&divergent)));
        }
        assert!(!is_repaired(difference, &answers, &differences));
    }
    let (different, end) = keys(&answers);
    for difference in different {
        assert!(end.as_ref().is_none_or(|end| difference.place < *end));
    }
    drop(digests(&answers));
}

fn sum(byte: u8) -> Sum {
    match byte {
        0 => HOLE,
        1 => DAMAGED,
        other => [other; 16],
    }
}

pub(in super::super) fn seeds() -> Vec<Vec<u8>> {
    vec![
        vec![3, 5, 0, 7, 1, 8, 0, 3, 5, 1, 7, 1, 8, 0, 3, 5, 0, 9, 2, 8, 12, 16],
        vec![1, 5, 0, 0, 1, 6, 0, 0, 255],
    ]
}
