//! The work that this program does inside a guest: it writes the ledger, verifies it, and measures recordings.
//!
//! The ledger's writer is a part of the PBX. It appends records to two new files, syncs one of them, and reports each
//! acknowledged record to the harness as `FILE COUNT`. A report that is lost with its guest can only hide a loss.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use holdfast_tests::clock::{Deadline, pause, unix_ms};
use holdfast_tests::workload::pattern::Pattern;
use serde::{Deserialize, Serialize};

use crate::guests::{HARNESS, MOUNT};

pub(crate) const REPORT_PORT: u16 = 7002;
/// A record fills one block of the disk, so that the harness can find it there.
pub(crate) const RECORD_BYTES: usize = 4096;
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// Four recorders with this many writes each stay below 512 MiB.
const WRITES_MAX: usize = 40_000;
const SYNCED: &str = "synced";

fn directory() -> PathBuf {
    Path::new(MOUNT).join("ledger")
}

pub(crate) fn is_synced(file: &str) -> bool {
    Path::new(file).extension().is_some_and(|it| it == SYNCED)
}

pub(crate) fn record(file: &str, number: u64) -> Vec<u8> {
    Pattern::of(file).bytes(number * RECORD_BYTES as u64, RECORD_BYTES)
}

/// Writes until the process is killed.
pub(crate) fn write() -> Result<()> {
    let socket = &UdpSocket::bind("0.0.0.0:0")?;
    let stem = format!("{}-{}", rustix::system::uname().nodename().to_string_lossy(), unix_ms());
    std::thread::scope(|scope| {
        for kind in [SYNCED, "unsynced"] {
            let name = format!("{stem}.{kind}");
            scope.spawn(move || append(&name, socket));
        }
    });
    Ok(())
}

/// Repeats whatever fails, as on a full disk.
fn append(name: &str, socket: &UdpSocket) {
    let (mut file, mut count) = (None, 0);
    loop {
        file = file.or_else(|| create(name).ok());
        if let Some(file) = &file
            && file
                .write_all_at(&record(name, count), count * RECORD_BYTES as u64)
                .is_ok()
            && (!is_synced(name) || file.sync_data().is_ok())
        {
            count += 1;
            // The next report includes this one.
            let _ = socket.send_to(format!("{name} {count}").as_bytes(), (HARNESS, REPORT_PORT));
        }
        pause(WRITE_EVERY);
    }
}

fn create(name: &str) -> io::Result<File> {
    fs::create_dir_all(directory())?;
    let file = File::create(directory().join(name))?;
    for parent in [directory(), MOUNT.into()] {
        File::open(parent)?.sync_all()?;
    }
    Ok(file)
}

/// The acknowledged records that did not come back as they were written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Damage {
    /// Missing, unreadable or filled with zeros.
    pub lost: u64,
    /// Read without an error, but with other bytes.
    pub wrong: u64,
}

/// Checks the first `count` records of a file of the ledger.
pub(crate) fn verify(name: &str, count: u64) -> Damage {
    verify_in(&directory(), name, count)
}

fn verify_in(directory: &Path, name: &str, count: u64) -> Damage {
    let (file, mut damage) = (File::open(directory.join(name)), Damage::default());
    let mut found = [0; RECORD_BYTES];
    for number in 0..count {
        let read = |file: &File| file.read_exact_at(&mut found, number * RECORD_BYTES as u64).is_ok();
        if !file.as_ref().is_ok_and(read) || found == [0; RECORD_BYTES] {
            damage.lost += 1;
        } else if found[..] != record(name, number) {
            damage.wrong += 1;
        }
    }
    damage
}

/// Appends 200 ms of audio at a time to 100 recordings, from four threads. Returns the writes per second, including the time
/// to sync the files at the end. With `is_synced`, the files are opened with `O_DSYNC`.
pub(crate) fn measure_recordings(directory: &Path, time: Duration, is_synced: bool) -> Result<f64> {
    fs::create_dir_all(directory)?;
    let mut options = File::options();
    options.create_new(true).write(true);
    if is_synced {
        options.custom_flags(libc::O_DSYNC);
    }
    let mut files: [Vec<File>; 4] = Default::default();
    for call in 0..100 {
        files[call % 4].push(options.open(directory.join(format!("{call}.wav")))?);
    }
    let (began, deadline) = (holdfast_tests::clock::now(), Deadline::after(time));
    let record = |files: &[File]| -> io::Result<u32> {
        let mut writes = 0;
        for mut file in files.iter().cycle().take(WRITES_MAX).take_while(|_| !deadline.passed()) {
            file.write_all(&[0x55; 3200])?;
            writes += 1;
        }
        files.iter().try_for_each(File::sync_data).map(|()| writes)
    };
    let writes: io::Result<u32> = std::thread::scope(|scope| {
        let all = Vec::from_iter(files.iter().map(|it| scope.spawn(|| record(it))));
        all.into_iter().map(|it| it.join().expect("it does not panic")).sum()
    });
    let writes_per_s = f64::from(writes?) / began.elapsed().as_secs_f64();
    // Holdfast would hash the recordings once they are closed, which would slow down the next measurement.
    fs::remove_dir_all(directory)?;
    Ok(writes_per_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_empty_records_are_lost_and_changed_ones_are_wrong() {
        let directory = tempfile::tempdir().unwrap();
        let records = [record("a", 0), vec![0; RECORD_BYTES], record("a", 0), record("a", 3)];
        fs::write(directory.path().join("a"), records.concat()).unwrap();
        assert_eq!(verify_in(directory.path(), "a", 1), Damage::default());
        assert_eq!(verify_in(directory.path(), "a", 6), Damage { lost: 3, wrong: 1 });
        assert_eq!(verify_in(directory.path(), "b", 2), Damage { lost: 2, wrong: 0 });
    }
}
