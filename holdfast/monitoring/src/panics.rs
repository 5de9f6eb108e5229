//! Keeps a bug in a side feature from stopping the daemon, which the same input would do on all three nodes.
//!
//! A panic in the data path or in consensus aborts the process, because half a daemon would hold the active role and
//! answer nothing. Elsewhere it ends one request or task, and is reported as a problem.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;

/// A panic is survived only on threads whose names begin like this.
const SIDE_THREADS: [&str; 2] = ["hf-control", "hf-side"];
const RESTART_AFTER: Duration = Duration::from_secs(2);

/// The source location and the `CLOCK_BOOTTIME` of the last panic that was survived.
static LAST: Mutex<Option<(String, u64)>> = Mutex::new(None);

/// Installs a panic hook that aborts the process, unless the panic is on one of the `SIDE_THREADS`.
pub fn install_hook() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        let thread = std::thread::current();
        let is_side_thread = SIDE_THREADS
            .iter()
            .any(|prefix| thread.name().is_some_and(|name| name.starts_with(prefix)));
        if !is_side_thread {
            abort();
        }
        // Only the location is kept for the problem report. The message may quote a secret, so it goes only to the
        // daemon's log.
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        *LAST.lock() = Some((location, boottime_ms()));
    }));
}

fn abort() -> ! {
    holdfast_system::logging::flush();
    std::process::abort()
}

/// Returns the source location and the `CLOCK_BOOTTIME` of the last panic that was survived.
pub fn last() -> Option<(String, u64)> {
    LAST.lock().clone()
}

/// Runs a part of the daemon to its end, and starts it again after each panic.
pub async fn restarting<F: Future<Output = ()>>(start: impl Fn() -> F) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        tokio::time::sleep(RESTART_AFTER).await;
    }
}

/// Runs a task on which fencing depends. A panic in it aborts the process, whatever its thread.
pub async fn essential(task: impl Future<Output = ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        abort();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    /// The hook belongs to the whole process, so the test runs each case in a copy of itself.
    #[test]
    fn a_side_task_is_restarted_and_reported_and_any_other_panic_aborts() {
        let Ok(thread) = std::env::var("PANIC_ON") else {
            let run = |thread| {
                let mut copy = holdfast_system::program::unlimited(std::env::current_exe().unwrap());
                copy.arg("a_side_task_is_restarted")
                    .env("PANIC_ON", thread)
                    .output()
                    .unwrap()
                    .status
            };
            assert!(run("hf-side-web").success());
            assert_eq!(
                ["hf-loop", "hf-control"].map(|thread| run(thread).signal()),
                [Some(libc::SIGABRT); 2]
            );
            return;
        };
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable).unwrap();
        install_hook();
        let builder = std::thread::Builder::new().name(thread.clone());
        let work = move || {
            let starts = std::cell::Cell::new(0);
            let part = || async { assert!(starts.replace(starts.get() + 1) > 0, "the first start fails") };
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()
                .unwrap();
            match thread.as_str() {
                "hf-control" => runtime.block_on(essential(part())),
                _ => runtime.block_on(restarting(part)),
            }
            starts.get()
        };
        assert_eq!(builder.spawn(work).unwrap().join().unwrap(), 2);
        assert!(last().unwrap().0.contains("panics.rs"));
    }
}
