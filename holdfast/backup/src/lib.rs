//! Snapshots, backups with restic, and restores: the daemon's services for them, their procedures and their commands.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod commands;
pub mod install;
pub mod procedures;
mod restic;
pub mod restore;
pub mod service;
pub mod snapshot;
