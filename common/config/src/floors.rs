//! Checks `[floors]`: the amounts of free space below which snapshots, logs and new recordings are given up to leave
//! room for the database.

use crate::defaults::MIB;
use crate::document::Document;
use crate::{Floors, raw};

const FLOOR_MIB_MAX: u64 = 1 << 30;

pub(crate) fn check(document: &Document, raw: &raw::Floors) -> Floors {
    let default = Floors::default();
    // An omitted floor never exceeds the one above it, so that a file may lower or turn off only the first ones.
    let floor = |key, value, default_bytes: u64, higher_mib: u64| {
        let default_mib = higher_mib.min(default_bytes / MIB);
        (key, document.number(key, value, default_mib, 0..=FLOOR_MIB_MAX))
    };
    let snapshots = floor(
        "floors.snapshots_mib",
        raw.snapshots_mib,
        default.snapshots_bytes,
        FLOOR_MIB_MAX,
    );
    let logs = floor("floors.logs_mib", raw.logs_mib, default.logs_bytes, snapshots.1);
    let recordings = floor(
        "floors.recordings_mib",
        raw.recordings_mib,
        default.recordings_bytes,
        logs.1,
    );
    for ((higher_key, higher_mib), (key, mib)) in [(logs, recordings), (snapshots, logs)] {
        if mib > higher_mib && document.is_valid(higher_key) {
            let what = format!(
                "at most {higher_mib} MiB ({higher_key}), because snapshots give way first, then logs, then recordings"
            );
            document.reject(key, what, format!("{mib} MiB"));
        }
    }
    Floors {
        snapshots_bytes: snapshots.1 * MIB,
        logs_bytes: logs.1 * MIB,
        recordings_bytes: recordings.1 * MIB,
    }
}
