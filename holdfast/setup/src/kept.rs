//! Describes the *kept state* of a store, for `export` and `recover`. During a resync, a store is a mixture
//! of old and new data, so the node keeps its last consistent state until the resync has finished.

use holdfast_health::status::words;
use holdfast_storage::store::KeptRecord;
use holdfast_system::clock::Clock;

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
