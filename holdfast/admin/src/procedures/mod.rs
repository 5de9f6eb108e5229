//! The procedures: setup, the join of a replacement, migration, rolling restart, a change of images, the setup of
//! backups, restore, the drill of all nodes, and leaving the cluster.
//!
//! Each module lists its steps for the `runner`, and has the checks and actions that only it needs. `cluster` has the
//! shared ones, and `session` keeps the progress.

pub mod backups;
mod cluster;
mod context;
pub mod drill;
#[doc(hidden)]
pub mod join;
pub mod leave;
mod live;
pub mod migrate;
mod record;
pub mod restart;
pub mod restore;
mod session;
pub mod setup;
#[cfg(test)]
mod tests;
mod unfinished;
#[doc(hidden)]
pub mod upgrade;
mod watchdog;

pub use context::{Console, Context};
pub use session::Ended;
pub use unfinished::{abort, cancel, resume};
