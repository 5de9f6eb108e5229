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

pub(crate) use barrier::server as barrier_server;
pub(crate) use directories::remove_leftovers;

pub(crate) use jobs::server as jobs_server;
pub(crate) use registry::Registry;
pub use registry::check_name;
pub(crate) use service::server;

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::integrity::Integrity;
use crate::local::LocalNode;
use crate::orders::Register;
use crate::peers::Peers;

/// The parts of the daemon that the task that owns a snapshot uses.
pub(crate) struct Context {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
    pub(crate) integrity: Arc<Integrity>,
    pub(crate) snapshots: Arc<Registry>,
    /// The jobs whose turn a caller on this node has or claims.
    pub(crate) claimed: Mutex<BTreeSet<String>>,
}
