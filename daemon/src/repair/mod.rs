//! What rots here is found (`scrub`, reads) and gets its bytes back from a peer (`healer`); and this node gives its own to
//! the peers (`service`). docs/adr/0014-mending.md

mod damage;
mod doubts;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod healer;
mod reads;
mod record;
mod scrub;
mod service;

pub(crate) use damage::Damage;
pub(crate) use healer::{AT_ONCE, Healed, Healer};
pub(crate) use reads::follow as follow_reads;
pub(crate) use record::forget as forget_scrub;
pub(crate) use scrub::{Scrubber, follow as follow_scrub};
pub(crate) use service::RepairService;
