//! A watchdog that ends the test program when a test hangs. It prints the logs of all labs and removes their mounts, so
//! that blocked threads can exit. Otherwise one thread in uninterruptible sleep would block the whole test run.

use std::io::{Write, stderr};
use std::path::PathBuf;
use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

use holdfast_tests::clock::{now, pause};
use holdfast_tests::lab::{Lab, take_down::take_down};
use parking_lot::Mutex;

/// The default time limit of a lab. It is several times the duration of the longest test on a busy machine.
pub(crate) const TEST_LIMIT: Duration = Duration::from_secs(600);

static LABS: Mutex<Vec<(PathBuf, Instant)>> = Mutex::new(Vec::new());

/// Ends the test program if the lab is still up after `limit`.
pub(crate) fn watch(lab: &Lab, limit: Duration) {
    static WATCHER: Once = Once::new();
    WATCHER.call_once(|| drop(thread::spawn(watch_labs)));
    LABS.lock().push((lab.dir().to_owned(), now() + limit));
}

fn watch_labs() {
    loop {
        pause(Duration::from_secs(5));
        let mut labs = LABS.lock();
        labs.retain(|(dir, _)| Lab::open(dir).is_ok());
        if labs.iter().any(|(_, until)| *until < now()) {
            give_up(&labs);
        }
    }
}

fn give_up(labs: &[(PathBuf, Instant)]) -> ! {
    for lab in labs.iter().filter_map(|(dir, _)| Lab::open(dir).ok()) {
        let (dir, tails) = (lab.dir().display(), lab.log_tails(40));
        // `eprintln!` would not work here: the test harness captures its output and shows it only when the test ends.
        drop(writeln!(
            stderr(),
            "a test hangs; the logs of its lab at {dir}:\n{tails}"
        ));
        if let Err(error) = take_down(lab.dir(), false) {
            drop(writeln!(stderr(), "taking the lab at {dir} down: {error:#}"));
        }
    }
    std::process::exit(101);
}
