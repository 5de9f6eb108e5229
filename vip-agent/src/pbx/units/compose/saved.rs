//! A value that the next agent inherits through a file next to the socket.

use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tracing::warn;

use crate::handoff;

/// Returns the value of the previous agent, if any. Changes are written in the background. Must be called inside a runtime.
pub(super) fn open<T: Serialize + DeserializeOwned + Send + Sync + 'static>(file: PathBuf) -> watch::Sender<Option<T>> {
    let stored = std::fs::read(&file)
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let (value, mut changes) = watch::channel(stored);
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let (path, text) = (
                file.clone(),
                serde_json::json!(*changes.borrow_and_update()).to_string(),
            );
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || handoff::replace(&path, &text)).await {
                warn!(%error, "cannot write {} for the next agent", file.display());
            }
        }
    });
    value
}
