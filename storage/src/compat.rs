//! Keeps the released paths, names and signatures working. New code must not use this module.

use crate::data::DataFiles;
use crate::disk::Disk;
use crate::disk::aligned::AlignedBuf;
use crate::error::StoreError;
use crate::types::Ino;

impl<D: Disk> DataFiles<D> {
    /// Does what `write_any` does. The scratch buffer is not needed.
    pub fn write(&self, ino: Ino, data: &[u8], offset: u64, _scratch: &mut AlignedBuf) -> Result<(), StoreError> {
        self.write_any(ino, data, offset)
    }
}

/// Does what `scrub::step` does. The buffer is not needed.
pub fn scrub_step<D: Disk, M: crate::meta::Meta>(
    store: &crate::store::Store<D, M>,
    from: &[u8],
    _buffer: &mut AlignedBuf,
) -> Result<crate::integrity::scrub::Step, StoreError> {
    crate::integrity::scrub::step(store, from)
}

/// The released module paths, which the crate's root re-exports.
pub mod paths {
    pub use crate::disk::{fit, state_file};
    pub use crate::integrity::{check, repair as mend, verify};
    pub use crate::log::effects;
    pub use crate::meta::{class, digest, key, record};
    pub use crate::open::recover;
    pub use crate::plan::{op, view};
    pub use crate::resync as copy;
    pub use crate::store::{checkpoint, identity, unverified};

    pub mod scrub {
        pub use crate::compat::scrub_step as step;
        pub use crate::integrity::scrub::Step;
    }
}
