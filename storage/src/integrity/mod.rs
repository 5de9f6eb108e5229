//! Finds corruption and differences between replicas, and describes their repair. Nothing here changes the store: the
//! repairs are made by `apply`, between two batches.

pub mod check;
pub mod repair;
pub mod scrub;
pub(crate) mod stretch;
pub mod verify;
