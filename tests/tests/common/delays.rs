//! Checks that a fault on one node does not delay writes, while allowing for stalls of the test machine itself.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use holdfast_tests::clock::{now, pause};
use holdfast_tests::lab::{Lab, Node};

use super::{PATIENCE, write_synced};

/// The limit for the slowest write and fsync. It is longer than a healthy cluster needs, and shorter than any timeout
/// that the write could have waited for.
const LONGEST: Duration = Duration::from_millis(900);

/// Measures the disk that all nodes share, by writing and syncing a file on it until `stop` is set. The thread returns
/// the durations in ascending order.
fn beside(path: PathBuf, stop: Arc<AtomicBool>) -> JoinHandle<Vec<Duration>> {
    thread::spawn(move || {
        let mut took = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let began = now();
            fs::write(&path, "x").unwrap();
            File::open(&path).unwrap().sync_all().unwrap();
            took.push(began.elapsed());
            pause(Duration::from_millis(20));
        }
        // The lab's cleanup removes only the files that the lab has created.
        fs::remove_file(&path).unwrap();
        took.sort_unstable();
        took
    })
}

/// The limit for the median write and fsync. It detects a short delay that affects every write.
const MIDDLE: Duration = Duration::from_millis(100);

/// Writes and syncs 30 small files, and asserts that this takes no longer than on a healthy cluster.
pub(crate) fn assert_nobody_waits(lab: &Lab, active: &Node, tag: &str) {
    let stop = Arc::new(AtomicBool::new(false));
    let beside = beside(lab.dir().join("beside"), Arc::clone(&stop));
    let mut took = Vec::new();
    for number in 0..30 {
        let (path, began) = (active.mnt().join(format!("{tag}-{number}")), now());
        write_synced(path, vec![7; 20_000])
            .within(PATIENCE)
            .expect("it returns")
            .unwrap_or_else(|error| panic!("{tag}: {error}"));
        took.push(began.elapsed());
    }
    took.sort_unstable();
    stop.store(true, Ordering::Relaxed);
    let disk = beside.join().unwrap();
    let of = |all: &[Duration]| (all[all.len() / 2], all[all.len() - 1]);
    let ((middle, slowest), (disk_middle, disk_slowest)) = (of(&took), of(&disk));
    assert!(
        slowest < LONGEST + disk_slowest && middle < MIDDLE + 4 * disk_middle,
        "{tag}: half of the writes and fsyncs took up to {middle:?}, the slowest {slowest:?}; on the disk itself {disk_middle:?} and \
         {disk_slowest:?}\n{}",
        lab.log_tails(10)
    );
}
