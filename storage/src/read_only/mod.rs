//! Opens the store of a stopped node without changing it, for `holdfast export` and `holdfast check --store`.
//!
//! Even reading a store takes changes: a torn end of the log is cleared, and the entries after the checkpoint are
//! applied. The same code makes them here as in the daemon, but on a copy-on-write layer that keeps them in memory. That
//! takes about as much memory as those entries have in the log.

mod disk;
mod meta;

pub use disk::CowDisk;
pub use meta::CowMeta;

use crate::disk::Disk;
use crate::error::StoreError;
use crate::meta::Meta;
use crate::open::{Opened, open_to_read};
use crate::store::identity::Identity;
use crate::store::kept;

/// Opens the store's current state with its log. Nothing that is done with the result reaches `disk` or `meta`.
pub fn open<D: Disk, M: Meta>(
    disk: D,
    meta: M,
    identity: Identity,
) -> Result<Opened<CowDisk<D>, CowMeta<M>>, StoreError> {
    let disk = CowDisk::new(disk);
    let meta = CowMeta::new(meta);
    // The state from before a resync is safe below the layer. If the applier saw it, it would copy its blocks to memory.
    kept::discard(&disk, &meta)?;
    open_to_read(disk, meta, identity)
}
