//! Entry points for `tests/fuzz/`. They cover the messages that peers send during checks, resyncs, repairs and
//! membership changes, and the scrub's state file.

use crate::check::fuzzing::compare;
use crate::repair::fuzzing::requests;
pub use crate::repair::fuzzing::scrub_record;
use crate::resync::fuzzing::blocks;
use holdfast_cluster::node::live::{member, node};
use holdfast_config::Node;
use holdfast_proto::{control, copy, repair};
use holdfast_replicator::NodeId;
use holdfast_replicator::membership::{self, Adoption};
use prost::Message as _;

/// Fuzzes a message from a peer, which must be either refused or handled. The first byte selects the kind of message.
pub fn answers(data: &[u8]) {
    let Some((kind, data)) = data.split_first() else { return };
    match kind {
        0 => compare(data),
        1 => blocks(data),
        3 => members(data),
        _ => requests(data),
    }
}

/// Checks that a peer's membership is either refused, or adopted with the same node names in the same order.
fn members(data: &[u8]) {
    let Ok(theirs) = control::Members::decode(data) else {
        return;
    };
    let nodes = ["n1", "n2", "n3"].map(|name| Node::new(name, [10, 0, 0, 1].into()));
    let ours = control::Members {
        revision: 0,
        nodes: nodes.iter().map(member).collect(),
    };
    if let Ok(taken) = membership::adopted(&ours, NodeId(1), &theirs, Adoption::Serving) {
        assert_eq!(taken.revision, theirs.revision);
        assert!(taken.nodes.iter().map(|node| &node.name).eq(["n1", "n2", "n3"]));
        taken.nodes.iter().map(node).for_each(drop);
    }
}

pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let of = |kind: u8, bytes: &[u8]| ("answers", [&[kind], bytes].concat());
    let blocks = copy::BlocksAnswer {
        ino: 2,
        first: 0,
        sums: vec![0; 32].into(),
        data: bytes::Bytes::new(),
    };
    let request = repair::MendRequest {
        as_of: 9,
        blocks: vec![repair::BlockChange {
            ino: 2,
            number: 1,
            damaged: true,
            is: vec![1; 16].into(),
            from: vec!["n2".into()],
        }],
        term: 5,
        ..repair::MendRequest::default()
    };
    let member = |name: &str, address: &str| control::Member {
        name: name.into(),
        address: address.into(),
        replication_port: 7400,
        control_port: 7401,
        removed: false,
    };
    let members = control::Members {
        revision: 7,
        nodes: vec![
            member("n1", "10.0.0.1"),
            member("n2", "fd00::2"),
            member("n3", "10.0.0.3"),
        ],
    };
    let record = br#"{"began_unix_ms":5,"ended_unix_ms":3,"next":"6200","keys":7,"bytes":4096,"found":1,"mended":1}"#;
    let mut all = vec![
        of(1, &blocks.encode_to_vec()),
        of(2, &request.encode_to_vec()),
        of(3, &members.encode_to_vec()),
        ("notes", record.to_vec()),
        (
            "notes",
            br#"{"leader":"n2","unix_ms":1700000000000,"lacked":4096}"#.to_vec(),
        ),
    ];
    all.extend(super::check::fuzzing::seeds().iter().map(|seed| of(0, seed)));
    all
}

#[cfg(test)]
#[path = "../../../tests/fuzz/src/kept.rs"]
mod kept;

#[cfg(test)]
const TARGETS: [kept::Named<'_>; 2] = [("answers", answers), ("notes", scrub_record)];
