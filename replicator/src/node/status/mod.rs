//! Shows the node's state to the rest of the daemon, which derives the status from it.
//!
//! - `view` defines the snapshot of that state, and `publish` builds it.
//! - `lag` tracks how far this node is behind.
//! - `last_changed` finds the files that a range of the log changes, such as the last entries before a crash.
//! - `dropped` records the uncommitted entries that were discarded from the end of the log.

pub mod dropped;
pub mod lag;
pub mod last_changed;
mod publish;
pub mod view;
