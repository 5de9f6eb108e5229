//! The PBX: starting, stopping and probing its units, and finding out what this node would start.

mod excerpt;
pub(crate) mod listeners;
pub(crate) mod needs;
mod ports;
pub(crate) mod probes;
pub(crate) mod reload;
mod server;
pub(crate) mod software;
mod stale_users;
pub(crate) mod units;
mod used_files;
