//! The `holdfast` command: the list of the subcommands, and the dispatch to the crates of their features.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod command;
mod follower;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod procedure;

pub use command::generate;
pub use follower::follow;
