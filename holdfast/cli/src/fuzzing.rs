//! Fuzz targets for `tests/fuzz/`. They check that any input from another node, a file or the operator is either shown
//! or refused, without a panic. This module is compiled only for fuzzing and tests.

#[cfg(fuzzing)]
pub use holdfast_daemon::fuzzing::answers;
use holdfast_monitoring::commands::status;
use holdfast_proto::control::{ClusterStatus, JoinToken, NodeStatus, PeerView, Role};
use holdfast_setup::commands::node::token;
use holdfast_system::clock::Clock;
use prost::Message as _;

/// A fuzz target, which is called with one input.
pub type Target = fn(&[u8]);

/// The targets, with the names that they have in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 3] = [("notes", notes), ("status", status), ("token", token)];

/// Decodes the input as a cluster status and formats it. A peer controls its part of what `holdfast status` shows.
pub fn status(data: &[u8]) {
    let Ok(mut cluster) = ClusterStatus::decode(data) else {
        return;
    };
    assert_eq!(ClusterStatus::decode(&cluster.encode_to_vec()[..]), Ok(cluster.clone()));
    // The daemon never reports more than three nodes.
    cluster.nodes.truncate(3);
    let clock = Clock {
        now_unix_ms: 1_700_000_000_000,
        offset_s: 3600,
    };
    assert!(!status::text(&cluster, &clock).is_empty());
    assert!(holdfast_health::status::json(&cluster).is_object());
}

/// Parses the input as the files in the store's directory that record the scrub's position and the last leader.
pub fn notes(data: &[u8]) {
    #[cfg(fuzzing)]
    holdfast_daemon::fuzzing::scrub_record(data);
    if let Ok(heard) = serde_json::from_slice(data) {
        assert!(!holdfast_setup::recover::describe_last_heard("n1", Some(heard)).is_empty());
    }
}

/// Parses the input as a pasted join token, in both formats.
pub fn token(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Some(Ok(short)) = holdfast_setup::enrolment::Token::find(text) {
        assert!(text.contains(&short.encode()));
    }
    if let Ok(read) = token::decode(text) {
        assert_eq!(
            token::decode(&token::encode(&read)).expect("what this software writes"),
            read
        );
    }
}

/// Returns valid inputs from which the fuzzer starts, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let node = |name: &str, role: Role| NodeStatus {
        name: name.into(),
        role: role.into(),
        term: 5,
        sequenced: 1042,
        durable: 1042,
        committed: 1041,
        applied: 1040,
        lag_bytes: 77,
        mounted: true,
        mount_path: "/var/lib/pbx".into(),
        ..NodeStatus::default()
    };
    let view = |status| PeerView {
        status: Some(status),
        last_heard_unix_ms: 1_700_000_000_000,
        reachable: true,
        address: "10.0.0.1".into(),
        removed: false,
    };
    let cluster = ClusterStatus {
        cluster: "pbx".into(),
        term: 5,
        active: "n1".into(),
        vip: "10.0.0.9/24".into(),
        nodes: vec![
            view(node("n1", Role::Active)),
            view(node("n2", Role::Standby)),
            view(node("n3", Role::CatchingUp)),
        ],
        asked: "n2".into(),
        ..ClusterStatus::default()
    };
    let pasted = token::encode(&JoinToken {
        cluster: "pbx".into(),
        node: "n2".into(),
        key: vec![7; 40],
        ..JoinToken::default()
    });
    vec![("status", cluster.encode_to_vec()), ("token", pasted.into_bytes())]
}

#[cfg(test)]
#[path = "../../../tests/fuzz/src/kept.rs"]
mod kept;
