//! Runs long reads on dedicated threads, which may block and have a lower priority than the rest of the daemon.

use std::io;
use tokio::sync::oneshot;

const NICE: i32 = 10;

pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work = move || {
        let _ = rustix::process::nice(NICE);
        work();
    };
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop)
}

/// Returns `None` if no thread could be started, or if `work` panicked.
pub async fn run<T: Send + 'static>(name: &str, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    spawn(name, move || drop(done.send(work()))).ok()?;
    result.await.ok()
}
