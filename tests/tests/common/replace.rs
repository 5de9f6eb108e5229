//! The usual way in which programs replace a file: they write a new file and rename it over the old one.

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::Duration;

use super::apart::apart;
use super::{PATIENCE, Pending};
use holdfast_tests::clock::pause;
use holdfast_tests::workload::pattern;

const VERSION_BYTES: usize = 150_000;

pub(crate) fn version(number: u64) -> Vec<u8> {
    pattern::version(number, VERSION_BYTES)
}

/// Starts a thread that keeps replacing a file by rename, without any fsync, until an error occurs. Returns after the
/// first replacement. The thread's result is the last version whose rename succeeded.
pub(crate) fn replace(dir: PathBuf) -> Pending<u64> {
    let (replaced, first) = channel();
    let pending = apart(move || {
        for number in 1.. {
            let new = dir.join("new");
            let done = fs::write(&new, version(number)).and_then(|()| fs::rename(&new, dir.join("file")));
            if done.is_err() {
                return number - 1;
            }
            // The receiver is gone after the first message.
            let _ = replaced.send(());
            // The power cut test copies the nodes' disks one after the other. This pause keeps the data that is written
            // between two such copies below the smallest log size.
            pause(Duration::from_millis(20));
        }
        0
    });
    first.recv_timeout(PATIENCE).expect("a file can be replaced");
    pending
}

/// Returns the version number if `bytes` are exactly one complete version.
pub(crate) fn version_in(bytes: &[u8]) -> Option<u64> {
    pattern::version_in(bytes, VERSION_BYTES)
}
