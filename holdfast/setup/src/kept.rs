//! Opens and describes the *kept state* of a store, for `export` and `recover`. During a resync, a store is a mixture
//! of old and new data, so the node keeps its last consistent state until the resync has finished.

use std::path::Path;

use anyhow::Result;
use holdfast_health::status::words;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::store::KeptRecord;
use holdfast_storage::store::identity::Identity;
use holdfast_system::clock::Clock;

pub(crate) type KeptStore = Kept<RealDisk, Rocks>;

/// Opens the kept state, if the store has one. The store's metadata database must not be open.
pub(crate) fn open(store: &Path, disk: RealDisk, identity: Identity) -> Result<Option<KeptStore>> {
    Ok(Kept::open(disk, Rocks::open(&store.join("meta"))?, identity)?)
}

/// Returns a clause that says where the state ends and how old it is.
pub(crate) fn describe(record: &KeptRecord) -> String {
    let clock = Clock::read();
    let changed_unix_s = record.changed_unix_s;
    format!(
        "ends at log entry {}, and its last change was at {} by the active node's clock, {} ago",
        record.last,
        clock.at(changed_unix_s.saturating_mul(1000)),
        words::duration((clock.now_unix_ms / 1000).saturating_sub(changed_unix_s))
    )
}
