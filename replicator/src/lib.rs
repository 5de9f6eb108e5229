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

mod conflicts;
pub mod error;
pub mod exchange;
#[cfg(any(test, fuzzing))]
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

pub use conflicts::Conflict;
pub use id::NodeId;
pub use node::AgentFacts;
pub use runtime::handle::{Corrupt, Handle};
pub use runtime::start::{Options, Replica};
pub use write::gate::Gate;
