//! Blocking calls that keep working after a panic in another part of the daemon.

use tonic::{Response, Status};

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
