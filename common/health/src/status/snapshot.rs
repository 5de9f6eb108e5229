//! Interprets the status of snapshots, which are read-only views of the file system, and of the jobs that use them.

use std::collections::BTreeMap;

use holdfast_proto::control::{ClusterStatus, Order, Snapshot};

use crate::status::keys::Key;

/// Returns true if the snapshot has been taken and has not ended.
pub fn is_readable(snapshot: &Snapshot) -> bool {
    snapshot.index > 0 && snapshot.ended.is_empty()
}

/// Returns the snapshot's state as one word, which is also the value of `state` in the JSON output.
pub fn state(snapshot: &Snapshot) -> &'static str {
    match (is_readable(snapshot), snapshot.ended.is_empty()) {
        (true, _) => "ready",
        (false, true) => "creating",
        (false, false) => "ended",
    }
}

/// Returns the last success of each job that runs once per cluster, by the job's name.
pub fn last_successes(status: &ClusterStatus) -> BTreeMap<&str, &Order> {
    let nodes = status.nodes.iter().filter_map(|node| node.status.as_ref());
    let asked = nodes.filter(|node| node.name == status.asked);
    let all = asked.flat_map(|node| &node.orders).flat_map(Key::all);
    all.filter_map(|(key, order)| match key {
        Key::JobSuccess(job) => Some((job, order)),
        _ => None,
    })
    .collect()
}
