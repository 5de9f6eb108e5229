//! Starts, watches and ends mounts, and protects the mount point while the data is not mounted.

mod connection;
mod guard;
mod loop_device;
pub(crate) mod mount;
pub(crate) mod mount_point;
pub(crate) mod mount_table;
pub(crate) mod reach;
mod session;
mod standby;
