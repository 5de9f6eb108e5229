//! The `holdfast` command: one module per subcommand, which parses its arguments and prints its result.
//!
//! The state of the cluster comes from the daemon, which is the crate `holdfast-daemon`. The tools that work
//! without it are in `holdfast-admin`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod alerts;
mod background;
mod backup;
pub mod check;
pub mod classes;
mod cluster;
pub mod command;
pub mod configure;
pub mod doctor;
pub mod drill;
mod drill_report;
pub mod events;
pub mod export;
mod follower;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod health;
pub mod idle;
mod if_active;
pub mod import;
pub mod init;
mod interruption;
pub mod leave;
pub mod local;
mod migrate;
pub mod node;
pub mod operate;
mod outcome;
pub mod output;
mod procedure;
mod progress;
mod question;
pub mod recordings;
pub mod recover;
mod retention;

pub mod scrub;
mod setup;
mod signals;
pub mod snapshot;
pub mod status;
pub mod switchover;
pub mod validate;
mod wait;
mod why;

pub use background::become_worker;
pub use command::generate;
pub use follower::follow;
