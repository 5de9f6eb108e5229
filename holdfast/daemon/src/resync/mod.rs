//! The I/O of a resync: the source's gRPC service, the receiver's requests, and what the receiver reports meanwhile.
//! The decisions are in `holdfast_replicator::resync`.

mod control;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod offer;

mod receive;
mod size;
mod source;

pub(crate) use offer::{Offers, Watch};
pub(crate) use receive::{Outcome, Start, receive};
pub(crate) use source::ResyncService;
