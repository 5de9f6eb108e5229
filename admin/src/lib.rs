//! The administrator's tools that work outside the daemon, and the client for its socket.
//!
//! Nothing here parses arguments or prints. Results are returned, and long operations report to an [`Observer`].

pub mod authority;
pub mod check;
pub mod client;
pub mod doctor;
pub mod enrolment;
pub mod error;
pub mod export;
pub mod history;
pub mod import;
pub mod migrate;
pub mod nodes;
mod observer;
pub mod restart;
pub mod restore;

use holdfast_host::paths;
use holdfast_logging::escape;
use holdfast_monitoring::clock;
use holdfast_status::words;
pub use observer::Observer;
