//! Waits for the work of other threads and tasks.

use holdfast_system::clock::unix_ms;
use tokio::sync::watch;
use tonic::{Response, Status};

/// Counts the requests for a periodic task to run now, and how many of them it has served.
#[derive(Default)]
pub struct Demand {
    requested: watch::Sender<u64>,
    served: watch::Sender<u64>,
}

impl Demand {
    /// Returns when the task has completed a run that began after this call.
    pub async fn ask(&self) {
        // The clock keeps a restarted daemon from repeating a number that vip-agent has already served.
        self.requested.send_modify(|last| *last = unix_ms().max(*last + 1));
        let wanted = *self.requested.borrow();
        // This cannot fail, because `self` has the sender.
        let _ = self.served.subscribe().wait_for(|served| *served >= wanted).await;
    }

    /// The task reads the number of the last request before each run, and passes it to `serve` afterwards.
    pub fn requests(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    pub fn serve(&self, request: u64) {
        self.served.send_replace(request);
    }
}

/// Runs work that may wait for a disk on a blocking thread. The runtime's threads must not wait, because they must
/// react at once when this node loses the active role.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Status::internal("the daemon hit an internal error; see `journalctl -u holdfast`"))
}

/// Answers a request with the outcome of work that may wait for a disk. An error is a refusal.
pub async fn answer<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<Response<T>, Status> {
    blocking(work)
        .await?
        .map(Response::new)
        .map_err(|error| refusal(&error))
}

pub fn refusal(error: &anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}
