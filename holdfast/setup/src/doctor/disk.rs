//! Tests the store's file system and measures its sync latency, with one small file that has no name.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use holdfast_config::preflight::files::existing_ancestor;
use holdfast_config::{Store, Timers};
use holdfast_health::status::words::bytes;
use holdfast_storage::types::{BLOCK, MAX_FILE};
use holdfast_system::clock::boottime;
use holdfast_system::escape;
use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_setfl, statvfs};

use super::finding::{Check, Finding};
use crate::server::preflight::store_file_system;

pub(super) const STORE: Check = Check("store");
const LATENCY: Check = Check("sync-latency");
const USE_LOCAL: &str = "Put the store on a local XFS, or on ext4 created with `mkfs.ext4 -b 4096`.";

const SYNCS: usize = 50;
const MEASURE_FOR: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// A median sync latency above this is a warning. Every commit of the PBX's database waits for a sync.
const SLOW_MEDIAN: Duration = Duration::from_millis(10);

/// Tests the store's disk. The test runs on its own thread, so that a disk that hangs becomes a finding.
pub(super) fn check(store: Store, timers: Timers) -> Vec<Finding> {
    let (done, findings) = mpsc::channel();
    std::thread::spawn(move || done.send(examine(&store, &timers)));
    findings.recv_timeout(ANSWER_WITHIN).unwrap_or_else(|_| {
        let summary = format!("The store's disk did not answer within {} s.", ANSWER_WITHIN.as_secs());
        vec![LATENCY.failed(
            summary,
            "Look for disk errors in `dmesg`, and replace the disk if it has any.",
        )]
    })
}

fn examine(store: &Store, timers: &Timers) -> Vec<Finding> {
    let name = escape::path(&store.path);
    let directory = existing_ancestor(&store.path);
    let kind = match store_file_system(directory) {
        Ok(kind) => kind,
        Err(why) => return vec![STORE.failed(why, USE_LOCAL)],
    };
    let file = match tempfile::tempfile_in(directory) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root() => {
            return vec![STORE.skipped(
                format!("{name} is on {kind}, but is not writable."),
                "Run doctor as root.",
            )];
        }
        Err(error) => {
            let summary = format!("No file can be created in {}: {error}.", escape::path(directory));
            return vec![STORE.failed(summary, "Use a writable directory on a file system with free space.")];
        }
    };
    let suitability = match missing_feature(&file) {
        Some(feature) => STORE.failed(format!("{name} is on {kind}, which cannot {feature}."), USE_LOCAL),
        None => judge_space(store, directory, kind),
    };
    let latency = match sync_times(&file) {
        Ok(times) => judge_latency(times, timers.disk_stall),
        Err(error) => LATENCY.failed(
            format!("A test write failed: {error}."),
            "Free some space, and check `dmesg`.",
        ),
    };
    vec![suitability, latency]
}

/// Returns the first feature that the file system lacks, as words that follow "cannot". These are the tests that the
/// daemon makes before it creates a store.
fn missing_feature(file: &File) -> Option<&'static str> {
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let features = [
        (
            "hold files of 16 TiB",
            file.set_len(MAX_FILE).and_then(|()| file.set_len(0)).is_ok(),
        ),
        ("punch holes in files", fallocate(file, punch, 0, BLOCK).is_ok()),
        (
            "write with O_DIRECT",
            fcntl_setfl(file, OFlags::DIRECT)
                .and_then(|()| fcntl_setfl(file, OFlags::empty()))
                .is_ok(),
        ),
    ];
    features
        .into_iter()
        .find(|(_, works)| !works)
        .map(|(feature, _)| feature)
}

/// Judges the free space, and whether Holdfast is tested on this kind of file system.
fn judge_space(store: &Store, directory: &Path, kind: &str) -> Finding {
    let free = statvfs(directory).map_or(0, |space| space.f_bavail * space.f_frsize);
    let summary = format!("{} is on {kind}, with {} free.", escape::path(&store.path), bytes(free));
    // As much space as the log takes must stay free as a reserve. A store without a log yet needs room for both.
    let needed = store.log_bytes * if store.path.join("log").exists() { 1 } else { 2 };
    if free < needed {
        let advice = format!(
            "Free some space or enlarge the volume. Holdfast needs {} besides the data.",
            bytes(needed)
        );
        STORE.failed(summary, advice)
    } else if matches!(kind, "ext4" | "XFS") {
        STORE.ok(summary)
    } else {
        STORE.warning(format!("{summary} Holdfast is tested only on XFS and ext4."), USE_LOCAL)
    }
}

/// Measures how long it takes to overwrite one allocated block and sync it, as the log does. Returns at least one time.
fn sync_times(file: &File) -> io::Result<Vec<Duration>> {
    let write = |fill: usize| {
        file.write_all_at(&[fill as u8; BLOCK as usize], 0)
            .and_then(|()| file.sync_data())
    };
    // The first write allocates the block, so it is not measured.
    write(0)?;
    let start = boottime();
    let mut times = Vec::new();
    while times.is_empty() || (times.len() < SYNCS && boottime() - start < MEASURE_FOR) {
        let before = boottime();
        write(times.len() + 1)?;
        times.push(boottime() - before);
    }
    Ok(times)
}

fn judge_latency(mut times: Vec<Duration>, stall: Duration) -> Finding {
    times.sort();
    let median = times[times.len() / 2];
    let slowest = times[times.len() - 1];
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1000.0);
    let summary = format!(
        "A 4 KiB write with fdatasync takes {} (slowest of {}: {}).",
        ms(median),
        times.len(),
        ms(slowest)
    );
    let advice = "Move the store to an SSD, or move other I/O off its disk.";
    if slowest >= stall {
        LATENCY.failed(
            format!("{summary} That exceeds timers.disk_stall_ms and causes switchovers."),
            advice,
        )
    } else if median > SLOW_MEDIAN || slowest >= stall / 3 {
        LATENCY.warning(
            format!("{summary} Every fsync of the PBX waits at least that long."),
            advice,
        )
    } else {
        LATENCY.ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status;
    use super::*;

    #[test]
    fn a_slow_disk_is_a_warning_and_one_that_stalls_is_a_failure() {
        let judge = |ms: [u64; 3]| judge_latency(ms.map(Duration::from_millis).into(), Duration::from_secs(3)).status;
        assert_eq!(judge([1, 200, 2]), Status::Ok);
        assert_eq!(judge([30, 1, 30]), Status::Warning);
        assert_eq!(judge([1, 1500, 1]), Status::Warning);
        assert_eq!(judge([3000, 1, 1]), Status::Failed);
    }
}
