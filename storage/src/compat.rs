//! Keeps the released paths, names and signatures working. New code must not use this module.

/// The crate's root re-exports these.
pub mod paths {
    pub use crate::disk::{fit, state_file};
    pub use crate::integrity::{check, repair as mend, scrub, verify};
    pub use crate::log::effects;
    pub use crate::meta::{class, digest, key, record};
    pub use crate::open::recover;
    pub use crate::plan::{op, view};
    pub use crate::resync as copy;
    pub use crate::store::{checkpoint, identity, unverified};
}
