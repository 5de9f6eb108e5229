//! Sets up a cluster, changes it and takes it apart: `setup`, `join`, `migrate`, `import`, `config`, `node`, `doctor`,
//! `recover`, `export` and `leave`, with the profiles and the changes to the server that they need.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod authority;
pub mod check;
pub mod commands;
pub mod directory_lock;
mod doctor;
pub mod enrolment;
pub mod export;
pub mod import;
mod install;
mod kept;
mod migrate;
mod paths;
pub mod procedures;
mod profile;
pub mod recover;
pub mod server;
mod timers;
mod unit_check;
