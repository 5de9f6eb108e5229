//! The administrator's tools that work outside the daemon, and the client for its socket.
//!
//! Nothing here parses arguments or prints. Results are returned, and long operations report to an [`Observer`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod authority;
pub mod backup;
pub mod check;
pub mod classes;
pub mod client;
#[doc(hidden)]
pub mod compat;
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
#[doc(hidden)]
pub mod local_files;
pub mod migrate;
pub mod nodes;
mod observer;
pub mod outcome;
mod pbx;
pub mod procedures;
mod profile;
pub mod recordings;
mod recover;
pub mod restore;
mod runner;
pub mod timers;
mod unit_check;

#[doc(hidden)]
pub mod internal {
    pub use crate::doctor::named_files::left_to_operator;
    pub use crate::doctor::site::{Lack, lacks};
    pub use crate::migrate::named_files::{Common, Need, is_shared};
    pub use crate::pbx::{
        is_working, obstacle_to_start, obstacle_to_start_of, settled_status, surveyed_status, wait_until_running,
        wait_until_stopped,
    };
    pub use crate::profile::{CERTBOT, Directories, Profile, update};
    pub use crate::recover::{Dialogue, Recovery, describe_last_heard};
    pub use crate::unit_check::probe;
}

#[doc(hidden)]
pub use crate::compat::restart;
use holdfast_host::paths;
use holdfast_logging::escape;
use holdfast_monitoring::clock;
use holdfast_status::words;
pub use observer::Observer;
