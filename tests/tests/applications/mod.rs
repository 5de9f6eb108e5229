//! Real programs run on the mount through failovers.

mod calls;
pub(crate) mod crashes;
pub(crate) mod postgres;
mod programs;
