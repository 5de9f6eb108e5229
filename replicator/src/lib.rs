//! Replicates one log to three nodes and decides which of them is active.
//!
//! Each module uses only those listed before it:
//!
//! - [`raft`]: the consensus core, the lease and the in-memory log;
//! - [`write`]: the path of a change from its request to its acknowledgement;
//! - [`node`]: the state machine of one node and its disk workers, which the daemon and the simulator both run;
//! - [`membership`], [`integrity`] and [`resync`]: the decisions of membership changes, checks, repairs and resyncs;
//! - [`exchange`]: what nodes learn from each other's status for those decisions;
//! - `conflicts`: what status reports about stores that disagree;
//! - [`register`]: the state that the nodes share outside the log;
//! - [`runtime`]: the clock, the sockets and the threads that drive a node in the daemon.
//!
//! This crate neither mounts the file system nor adds the virtual IP. It only decides when that is allowed.

#[doc(hidden)]
pub mod compat;
mod conflicts;
pub mod error;
pub mod exchange;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod id;
pub mod integrity;
pub mod membership;
pub mod node;
pub mod raft;
pub mod register;
pub mod resync;
pub mod runtime;
pub mod write;

#[doc(hidden)]
pub use compat::paths::*;
pub use id::NodeId;
pub use node::AgentFacts;
pub use runtime::handle::{Handle, Rotten};
pub use runtime::start::{Options, Replica};
pub use write::gate::Gate;

/// The items that only other Holdfast crates use. The compatibility promise excludes them.
#[doc(hidden)]
pub mod internal {
    pub use crate::conflicts::Conflict;
    pub use crate::node::lineage_files::record_confirmation;
    pub use crate::node::relation::Relation;
    pub use crate::node::service::Period;
    pub use crate::resync::begin::begin_receiving;
    pub use crate::runtime::net::pacing::{RateLimit, set_rate};
    pub use crate::runtime::net::retired::{RetiredKeys, key_fingerprint, retirement};
    pub use crate::runtime::resident::{lock_code, lock_stack};
    pub use crate::runtime::resync_progress::show_kept_state;

    /// Returns a count that grows by the space that each write takes in the log.
    pub fn log_bytes_written(handle: &crate::runtime::handle::Handle) -> u64 {
        handle.shared().log_written.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the value of `NodeStatus::kept_state_unix_s`. This may wait for the disk.
    ///
    /// It is set until this node's log has reached the end of its last resync. It holds the time at which the state
    /// from before that resync last changed, or 0 if no such state was kept.
    pub fn kept_state_unix_s(handle: &crate::runtime::handle::Handle, view: &crate::node::view::View) -> Option<u64> {
        let kept = || holdfast_storage::internal::kept_during_redo(handle.store());
        (view.durable < handle.shared().joined.0).then(|| kept().map_or(0, |record| record.changed_unix_s))
    }

    /// The rules by which the key of a replaced machine is retired.
    pub mod keys {
        pub use crate::register::keys::*;
    }
}
