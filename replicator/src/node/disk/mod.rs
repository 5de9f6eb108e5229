//! Tracks the health and the free space of the disks, and decides what this node's log must keep.
//!
//! The disk I/O itself is in `worker`.
//!
//! - `disk_health` detects a stalled, slow or unreadable disk.
//! - `room` collects the free space of all three nodes, and decides which changes still fit.
//! - `log_bypass` decides when the log may write large appends directly to their files.
//! - `retention` keeps log entries for the nodes that resync from this one.

pub mod disk_health;
mod log_bypass;
pub mod retention;
pub(super) mod room;
