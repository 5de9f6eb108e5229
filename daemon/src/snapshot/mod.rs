//! Snapshots of this node's replica: read-only views of the file system as of one log index. See ADR 35.
//!
//! One task owns each snapshot from the request to its removal (`service`). It reserves the name (`registry`), takes
//! turns with the other nodes if the request asks for that (`once`), waits until this node has everything that was
//! committed (`barrier`), and then mounts and watches the snapshot (`view`) in its directories (`directories`).

mod barrier;
mod directories;
mod once;
mod registry;
mod service;
mod view;

pub(crate) use barrier::server as barrier_server;
pub(crate) use directories::remove_leftovers;
pub use once::last_successes;
pub(crate) use once::{Failure, last_success, record, unresolved_failures};
pub(crate) use registry::Registry;
pub use registry::check_name;
pub(crate) use service::server;

use holdfast_proto::control::Snapshot;

pub fn is_readable(snapshot: &Snapshot) -> bool {
    snapshot.index > 0 && snapshot.ended.is_empty()
}

/// Also the value of `state` in the JSON output.
pub fn state(snapshot: &Snapshot) -> &'static str {
    match (is_readable(snapshot), snapshot.ended.is_empty()) {
        (true, _) => "ready",
        (false, true) => "creating",
        (false, false) => "ended",
    }
}
