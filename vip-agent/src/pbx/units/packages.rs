//! Finds out whether the machine's packages are being changed.

use std::fs::{self, File};
use std::time::Duration;

use rustix::process::{Flock, FlockType, fcntl_getlk};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// apt holds the first for a whole update, and dpkg the second for each of its runs.
const LOCKS: [&str; 2] = ["/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock"];
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

async fn ask(question: fn() -> bool) -> bool {
    matches!(timeout(ANSWER_WITHIN, spawn_blocking(question)).await, Ok(Ok(true)))
}

pub(crate) async fn is_updating() -> bool {
    ask(|| {
        let is_held = |file: File| matches!(fcntl_getlk(file, &Flock::from(FlockType::WriteLock)), Ok(Some(_)));
        LOCKS.iter().any(|path| File::open(path).is_ok_and(is_held))
    })
    .await
}

/// Returns true if a `systemctl stop` is running, and no package's script has started one. systemd itself does not tell
/// who has asked for a job.
pub(super) async fn is_operator_stopping() -> bool {
    ask(|| {
        let processes = fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let is_of_package = processes.filter_map(|process| {
            let has = |file: &str, wanted: fn(&[u8]) -> bool| {
                fs::read(process.join(file)).is_ok_and(|bytes| bytes.split(|byte| *byte == 0).any(wanted))
            };
            let stops = has("comm", |name| name == b"systemctl\n")
                && has("cmdline", |word| word == b"stop" || word == b"--now");
            stops.then(|| has("environ", |variable| variable.starts_with(b"DPKG_MAINTSCRIPT_NAME=")))
        });
        is_of_package.max() == Some(false)
    })
    .await
}
