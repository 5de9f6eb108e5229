//! The target of each measured row. A report prints it beside the result; missing a target fails nothing.
//! The targets relative to another build are meant for the release d983fd46.

use super::applications::{ASTDB_ROW, INCLUDE_ROWS, LISTING_ROW};
use super::budget::RECEIVED_MEDIAN_ROW;
use super::files::{APPEND_ROW, OVERWRITE_ROW, RECORD_DEFAULT_ROW, RECORD_ROW, STREAM_ROW, WRITE_BEHIND_ROW};
use super::report::{GLUSTER, JOURNALLED, LOCAL, OTHER, POSTGRESQL, REPLICATED_FLOOR, THREE_COPIES};
use super::run::AMPLIFICATION_ROW;
use super::usage::{IDLE_ROW, MEMORY_ROWS};
use super::write_behind::SYNCHRONOUS_PREFIX;
use super::{grown, growth};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Target {
    /// Holdfast's speed is at least this multiple of the named system's speed in the same run.
    Speedup(f64, &'static str),
    /// The row's own value is at most this.
    AtMost(f64),
    /// The row's own value is at least this.
    AtLeast(f64),
}

pub(super) fn of(row: &str) -> Option<Target> {
    use Target::{AtLeast, AtMost, Speedup};
    Some(match row {
        APPEND_ROW => Speedup(2.7, GLUSTER),
        OVERWRITE_ROW => Speedup(2.5, GLUSTER),
        STREAM_ROW => Speedup(0.7, THREE_COPIES),
        "stream: read, cold" => Speedup(1.0, OTHER),
        "stream: read, warm" => Speedup(0.9, LOCAL),
        "4 KiB files: create + fsync" | "4 KiB files: unlink" => Speedup(1.0, OTHER),
        "4 KiB files: stat, warm" => Speedup(0.5, LOCAL),
        "pgbench -i -s 10" => Speedup(0.4, POSTGRESQL),
        "pgbench, 1 client" | "pgbench, 8 clients" => Speedup(1.0, POSTGRESQL),
        grown::PERMISSIONS_ROW => Speedup(0.167, LOCAL),
        grown::RECOVERY_ROW => Speedup(0.5, LOCAL),
        grown::PROFILE_RECOVERY_ROW => Speedup(0.83, LOCAL),
        LISTING_ROW => Speedup(0.67, LOCAL),
        _ if row == INCLUDE_ROWS[0] => Speedup(0.33, LOCAL),
        _ if row == INCLUDE_ROWS[1] => Speedup(0.2, LOCAL),
        ASTDB_ROW => Speedup(0.4, JOURNALLED),
        "1000 calls every 200 ms: late p99" => Speedup(5.0, OTHER),
        "200 calls every 200 ms: write p50" | "1000 calls every 200 ms: write p50" => Speedup(1.0, OTHER),
        "200 calls every 200 ms: write p99" | "1000 calls every 200 ms: write p99" => Speedup(1.0, OTHER),
        "write-behind, 100 calls every 20 ms: late p99" => AtMost(20.0),
        "catch-up on 64 MiB by a killed standby"
        | "catch-up on 64 MiB by the killed active node"
        | "catch-up on 64 MiB after a graceful stop, during recordings" => AtMost(1.5),
        "resync after 1 % of the store changed: data sent" => AtMost(5.0),
        "check rate relative to huge-page reads" => AtLeast(0.8),
        RECORD_ROW | RECORD_DEFAULT_ROW | WRITE_BEHIND_ROW => Speedup(1.0, OTHER),
        RECEIVED_MEDIAN_ROW => Speedup(0.333, REPLICATED_FLOOR),
        AMPLIFICATION_ROW => AtMost(3.3),
        IDLE_ROW => Speedup(2.0, OTHER),
        _ if row.starts_with(SYNCHRONOUS_PREFIX) => AtMost(0.0),
        _ if MEMORY_ROWS[..2].contains(&row) => AtMost(256.0),
        _ if row == MEMORY_ROWS[2] => AtMost(32.0),
        _ if row.starts_with(growth::ROW_PREFIX) => AtMost(1.25),
        _ if row.starts_with("p99 during ") => AtMost(2.0),
        _ => return None,
    })
}
