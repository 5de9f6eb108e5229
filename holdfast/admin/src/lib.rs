//! The administrator's tools that work outside the daemon, and the client for its socket.
//!
//! Nothing here parses arguments or prints. Results are returned, and long operations report to an [`Observer`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod authority;
pub mod backup;
pub mod check;
pub mod classes;
pub mod client;
pub mod configure;
mod directory_lock;
pub mod doctor;
pub mod enrolment;
pub mod error;
pub mod export;
pub mod history;
pub mod idle;
pub mod import;
pub mod install;
mod kept;
pub mod local_files;
pub mod migrate;
pub mod nodes;
mod observer;
pub mod outcome;
pub mod pbx;
pub mod procedures;
pub mod profile;
pub mod recordings;
pub mod recover;
pub mod restore;
mod runner;
pub mod timers;
pub mod unit_check;

pub use observer::Observer;
