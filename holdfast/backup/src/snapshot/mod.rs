//! Snapshots of this node's replica: read-only views of the file system as of one log index. See ADR 35.
//!
//! One task owns each snapshot from the request to its removal (`service`). It reserves the name (`registry`), takes
//! turns with the other nodes if the request asks for that (`once`), waits until this node has everything that was
//! committed (`barrier`), and then mounts and watches the snapshot (`view`) in its directories (`directories`).

mod barrier;
mod directories;
mod jobs;
mod once;
mod registry;
mod service;
mod view;

pub use barrier::server as barrier_server;
pub use directories::remove_leftovers;

pub use jobs::server as jobs_server;
pub use registry::Registry;
pub use registry::check_name;
pub use service::server;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_cluster::node::integrity::Integrity;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::Peers;
use parking_lot::Mutex;

/// The parts of the daemon that the task that owns a snapshot uses.
pub struct Context {
    pub local: Arc<LocalNode>,
    pub peers: Arc<Peers>,
    pub register: Arc<Register>,
    pub integrity: Arc<Integrity>,
    pub snapshots: Arc<Registry>,
    /// The jobs whose turn a caller on this node has or claims.
    pub claimed: Mutex<BTreeSet<String>>,
}
