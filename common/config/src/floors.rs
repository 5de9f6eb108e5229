//! Checks `[floors]`: the amounts of free space below which snapshots, logs and new recordings are given up to leave
//! room for the database.

use crate::defaults::MIB;
use crate::document::Document;
use crate::{Floors, raw};

const FLOOR_MIB_MAX: u64 = 1 << 30;

pub(crate) fn check(document: &Document, raw: &raw::Floors) -> Floors {
    let floor = |key, value| (key, document.number(key, value, 0, 0..=FLOOR_MIB_MAX));
    let snapshots = floor("floors.snapshots_mib", raw.snapshots_mib);
    let logs = floor("floors.logs_mib", raw.logs_mib);
    let recordings = floor("floors.recordings_mib", raw.recordings_mib);
    for ((higher_key, higher_mib), (key, mib)) in [(logs, recordings), (snapshots, logs)] {
        if mib > higher_mib && document.is_valid(higher_key) {
            let what = format!(
                "at most {higher_mib} MiB ({higher_key}), because snapshots give way first, then logs, then recordings"
            );
            document.report(document.expected(key, what, format!("{mib} MiB")));
        }
    }
    Floors {
        snapshots_bytes: snapshots.1 * MIB,
        logs_bytes: logs.1 * MIB,
        recordings_bytes: recordings.1 * MIB,
    }
}
