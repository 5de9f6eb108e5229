//! The procedures: setup, the join of a replacement, migration, rolling restart, a change of images, the setup of
//! backups, restore, the drill of all nodes, and leaving the cluster.
//!
//! A procedure is a command that works through a stored list of steps, which `crate::runner` runs. Each procedure's
//! module lists its steps, and has the checks and actions that only it needs. `cluster` has the shared checks and
//! actions, and `live` connects them all to the runner. `session` holds a procedure's lock, and `record` stores its
//! progress. See docs/operations.md#procedures.

pub mod backups;
mod cluster;
mod context;
pub mod drill;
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
pub mod upgrade;
mod watchdog;

pub use context::{Console, Context};
pub use session::Ended;
pub use unfinished::{abort, cancel, resume};
