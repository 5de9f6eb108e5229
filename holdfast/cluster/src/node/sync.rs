//! Blocking calls that keep working after a panic in another part of the daemon.

use tonic::Status;

/// Runs work that may wait for a disk on a blocking thread. The runtime's threads must not wait, because they must
/// react at once when this node loses the active role.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Status::internal("the daemon hit an internal error; see `journalctl -u holdfast`"))
}
