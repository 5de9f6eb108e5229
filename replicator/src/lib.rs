//! One order for three nodes: consensus, the lease, the active role, and the replication stream.
//!
//! `core` is the sans-IO heart, `task` the one loop that owns it; everything else serves them. Nothing here
//! knows of FUSE or of addresses that move.

pub mod api;
pub mod batch;
mod behind;
pub mod clock;
pub mod copy;
pub mod core;
pub mod disk_health;
pub mod dropped;
pub mod error;
pub mod fitness;
pub mod forgetful;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod gate;
pub mod gather;
mod handle;
pub mod handover;
mod id;
pub mod integrity;
pub mod lag;
mod last_changed;
pub mod lease;
pub mod lineage;
pub mod linger;
pub mod membership;
pub mod memory_log;
pub mod net;
mod own_store;
pub mod pace;
pub mod pins;
mod promise;
mod queue;
pub mod resync;
pub mod roles;
pub mod sequencer;
mod start;
pub mod synced;
mod task;
mod threads;
pub mod unapplied;
pub mod urgency;
pub mod view;
mod volume;
mod waiting;
pub mod wire;

pub use gate::Gate;
pub use handle::{AgentFacts, Handle, Rotten};
pub use id::NodeId;
pub use last_changed::last_changed;
pub use start::{Options, Replica};
