//! Runs a node in the daemon. This is the only module of the crate with a clock, sockets, channels or threads.

mod apply_pace;
mod channel;
pub mod clock;
mod driver;
pub(crate) mod handle;
pub mod member_file;
pub mod net;
pub(crate) mod own_store;
pub mod register_file;
pub(crate) mod resident;
pub mod resync;
pub mod resync_progress;
pub(crate) mod start;
mod store_id_file;
mod threads;
mod volume;
pub mod watch;
mod watchdog;

pub use resident::{lock_code, lock_stack};

use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;

/// The shared state of a node that runs on the machine's disk.
pub type RealShared = crate::node::Shared<RealDisk, Rocks>;
