//! The cluster's event history.
//!
//! Each event is recorded by one node and pulled by the others, outside the replicated log. Every node therefore holds
//! the whole history, and events from both sides of a partition are merged when it ends. See ADR 26.

mod event;
pub(crate) mod file;
pub(crate) mod journal;
pub(crate) mod own_node;
pub mod problem_log;
pub(crate) mod problems;

pub mod time;

pub(crate) use event::Draft;
pub use event::{Event, kind};
