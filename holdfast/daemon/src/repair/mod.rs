//! The I/O of repair: the scrub and the other tasks that find corruption, the requests to peers, and the service that
//! answers the peers' requests. The decisions are in `holdfast_replicator::integrity`.

pub mod command;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod record;
mod repairer;
mod scrub;
mod service;
mod tasks;
mod wire;

pub(crate) use record::after_resync as update_scrub_after_resync;
pub(crate) use repairer::Repairer;
pub(crate) use scrub::{Scrubber, follow as follow_scrub};
pub(crate) use service::RepairService;
pub(crate) use tasks::{compare_now, follow, watch_digests};
