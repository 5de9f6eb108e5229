//! Fuzz targets for the small files in the store's directory: the identity, the checkpoint slots and the marker files.

use super::put;
use crate::disk::sim::SimDisk;
use crate::log::HardState;
use crate::open;
use crate::open::recover::{self, Rest};
use crate::resync::mark;
use crate::store::checkpoint;
use crate::store::identity::{FORMAT, Identity, WITHOUT_BYPASS};
use crate::types::{LogIndex, Term};

fn identity_text(text: &str) {
    if let Ok(read) = Identity::decode(text) {
        assert_eq!(Identity::decode(&read.encode(FORMAT)), Ok(read));
    }
}

fn identity_file(data: &[u8]) {
    let disk = SimDisk::new();
    put(&disk, "identity", data);
    if let Ok(read) = Identity::read(&disk) {
        assert!(read.is_some_and(|read| read.must_be(&read.cluster, &read.node).is_ok()));
    }
}

/// Decodes the input as an identity file. It is decoded a second time with a valid checksum, so that the parser behind
/// the checksum is fuzzed too.
pub fn identity(data: &[u8]) {
    identity_file(data);
    let Ok(text) = std::str::from_utf8(data) else { return };
    identity_text(text);
    let body = text.rsplit_once("blake3 ").map_or(text, |(body, _)| body);
    identity_text(&format!("{body}blake3 {}\n", blake3::hash(body.as_bytes()).to_hex()));
}

/// Uses the input as the two checkpoint slots. Whatever they contain, a checkpoint that is published afterwards must be
/// read back.
pub fn checkpoint(data: &[u8]) {
    let (a, b) = data.split_at(data.len() / 2);
    for sealed in [false, true] {
        let disk = SimDisk::new();
        for (path, bytes) in [("checkpoint.a", a), ("checkpoint.b", b)] {
            put(&disk, path, bytes);
            if sealed {
                put(&disk, path, &checkpoint::sealed(bytes));
            }
        }
        if checkpoint::is_at_an_end(&disk) {
            continue;
        }
        let before = checkpoint::published(&disk);
        let next = before.map_or(LogIndex(1), LogIndex::next);
        checkpoint::publish(&disk, next).expect("the disk takes it");
        assert_eq!(checkpoint::published(&disk).expect("just published"), next);
    }
}

/// Uses the input as three marker files: those of an interrupted forced recovery, a resync and a clean shutdown.
pub fn marks(data: &[u8]) {
    let disk = SimDisk::new();
    for path in ["copying", "recovering.rest", "clean-stop"] {
        put(&disk, path, data);
    }
    if let Ok(voted) = mark::read(&disk) {
        mark::write(&disk, &voted).expect("the disk takes it");
        assert_eq!(mark::read(&disk).expect("just written"), voted);
    }
    let is_under_way = recover::is_under_way(&disk);
    // `state_file::read_plain` reads only the first 256 bytes.
    let text = String::from_utf8_lossy(&data[..data.len().min(256)]);
    let rest = Rest::decode(&text);
    assert_eq!(is_under_way.ok(), rest.is_some().then_some(true));
    if let Some(rest) = rest {
        assert_eq!(Rest::decode(&rest.encode()), Some(rest));
    }
    if let Ok(Some(last)) = crate::store::clean_stop::read_clean(&disk) {
        open::mark_clean(&disk, last).expect("the disk takes it");
        assert_eq!(
            crate::store::clean_stop::read_clean(&disk).expect("just written"),
            Some(last)
        );
    }
}

pub(super) fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let copied = Identity {
        joined: LogIndex(4711),
        ..super::of_a_store()
    };
    let rest = Rest {
        last: LogIndex(90),
        last_term: Term(3),
        state: HardState {
            term: Term(4),
            vote: 2,
            commit: LogIndex(90),
        },
        store: [9; 16],
        epoch: 7,
    };
    let slots = [
        checkpoint::encoded(8, LogIndex(40)),
        checkpoint::encoded(9, LogIndex(42)),
    ];
    vec![
        ("identity", super::of_a_store().encode(WITHOUT_BYPASS).into_bytes()),
        ("identity", copied.encode(WITHOUT_BYPASS).into_bytes()),
        ("checkpoint", slots.concat()),
        ("marks", rest.encode().into_bytes()),
        ("marks", b"7 3\n".to_vec()),
        ("marks", b"4711\n".to_vec()),
    ]
}
