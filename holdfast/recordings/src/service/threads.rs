//! Runs the work on recordings on dedicated threads, where it may block and where a panic does not end the daemon.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::background;
use tokio::sync::watch;

const RESTART_AFTER: Duration = Duration::from_secs(10);

/// A callback that receives the name of the part that has panicked.
type OnPanic = Arc<dyn Fn(&'static str) + Send + Sync>;

/// A group of threads. Dropping it cancels their work.
pub(super) struct Threads {
    on_panic: OnPanic,
    restart_after: Duration,
    /// Nothing is sent on this channel. The threads stop when it closes.
    alive: watch::Sender<()>,
}

impl Threads {
    pub(super) fn new() -> Self {
        Self {
            on_panic: Arc::new(|part| tracing::error!(part, "restarting this part after a panic")),
            restart_after: RESTART_AFTER,
            alive: watch::Sender::new(()),
        }
    }

    /// Runs `work` once, because a command must not be repeated after its caller has seen it fail.
    pub(super) fn run_once(&self, part: &'static str, work: impl AsyncFnOnce() + Send + 'static) {
        let mut work = Some(work);
        self.keep_running(part, async move || {
            if let Some(work) = work.take() {
                work().await;
            }
        });
    }

    /// Runs `work` until it returns. After a panic it pauses, and then starts `work` again on a new runtime.
    pub(super) fn keep_running(&self, part: &'static str, mut work: impl AsyncFnMut() + Send + 'static) {
        // The daemon's panic hook does not abort the process for a thread whose name has this prefix.
        let name = format!("hf-side-{part}");
        let (on_panic, restart_after) = (Arc::clone(&self.on_panic), self.restart_after);
        let mut alive = self.alive.subscribe();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().thread_name(&name);
        let log_start_failure = move |error| tracing::error!(%error, part, "cannot start a thread for the recordings");
        let run = move || {
            let mut pause = Duration::ZERO;
            while let Ok(runtime) = builder.build().map_err(log_start_failure) {
                let attempt = async {
                    tokio::select! {
                        biased;
                        _ = alive.changed() => {}
                        () = async { tokio::time::sleep(pause).await; work().await } => {}
                    }
                };
                let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(attempt)));
                // The shutdown does not wait for blocking tasks, because an access to an archive directory may hang
                // forever.
                runtime.shutdown_background();
                if outcome.is_ok() {
                    break;
                }
                on_panic(part);
                pause = restart_after;
            }
        };
        background::spawn(&name, run).unwrap_or_else(log_start_failure);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use crate::work::{Claim, Work};

    use super::*;

    /// Returns a group and a channel that receives the name of each part that panics. The channel closes when the group
    /// and all its threads have ended.
    fn threads(restart_after: Duration) -> (Threads, Receiver<&'static str>) {
        let (sender, panics) = channel();
        let threads = Threads {
            on_panic: Arc::new(move |part| sender.send(part).unwrap()),
            restart_after,
            ..Threads::new()
        };
        (threads, panics)
    }

    #[test]
    fn work_that_panics_is_reported_and_restarted_with_usable_locks() {
        let (threads, panics) = threads(Duration::ZERO);
        let (work, (sender, attempts)) = (Work::default(), channel());
        threads.keep_running("archive", async move || {
            let name = || std::thread::current().name().unwrap().to_owned();
            let names = [name(), tokio::task::spawn_blocking(name).await.unwrap()];
            let (catalog, claim) = (work.catalog.try_write(), Claim::try_new(&work, 7));
            sender.send((names, catalog.is_ok() && claim.is_some())).unwrap();
            let (_backlog, mut report) = (work.backlog.lock(), work.report.lock());
            report.kept_versions += 1;
            assert!(report.kept_versions > 2, "the first two attempts panic");
        });
        let expected = (["hf-side-archive"; 2].map(String::from), true);
        assert_eq!(Vec::from_iter(attempts.iter().take(4)), vec![expected; 3]);
        drop(threads);
        assert_eq!(Vec::from_iter(panics), ["archive"; 2]);
    }

    #[test]
    fn a_caller_and_the_end_of_the_session_do_not_wait_for_the_pause() {
        let (threads, panics) = threads(Duration::MAX);
        let (done, outcome) = channel::<()>();
        threads.run_once("command", async move || panic!("while holding {done:?}"));
        assert!(outcome.recv().is_err());
        assert_eq!(panics.recv(), Ok("command"));
        threads.keep_running("archive", async || panic!("in every attempt"));
        assert_eq!(panics.recv(), Ok("archive"));
        drop(threads);
        assert!(panics.recv().is_err());
    }
}
