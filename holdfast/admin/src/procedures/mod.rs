//! The procedures: setup, migration, rolling restart, the setup of backups, restore, the drill of all nodes, and leaving the cluster.
//!
//! Each module lists its steps for the `runner`, and has the checks and actions that only it needs. `cluster` has the
//! shared ones, and `session` keeps the progress.

pub mod backups;
mod cluster;
mod context;
pub mod drill;
pub mod leave;
mod live;
pub mod migrate;
pub mod restart;
pub mod restore;
mod session;
pub mod setup;
#[cfg(test)]
mod tests;

pub use context::{Console, Context};
pub use session::{Ended, abort, cancel, resume};
