//! A procedure is a command that works through a stored list of steps, which `runner` runs.
//!
//! Each procedure's module lists its steps, and implements `job::Job` for the checks and actions that only it needs.
//! `restart`, `drill` and `upgrade` are here, and the others are in the crates of their features. `cluster` has the
//! shared checks and actions, and `live` connects them all to the runner. `session` holds a procedure's lock, and
//! `record` stores its progress. See docs/operations.md#procedures.

pub mod cluster;
pub(crate) mod context;
pub mod drill;
pub(crate) mod drill_report;
pub mod files;
pub mod job;
pub(crate) mod live;
pub mod record;
pub mod restart;
pub mod restore_marker;
pub mod runner;
pub mod session;
pub mod unfinished;
pub mod upgrade;
pub(crate) mod watchdog;

pub use context::{Context, Flags};
pub use session::Ended;
