//! A value that the next agent inherits through a file next to the socket.

use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tracing::warn;

use crate::handoff;

pub(super) struct Saved<T>(watch::Sender<Option<T>>);

impl<T: Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync + 'static> Saved<T> {
    /// Reads the value of the previous agent, if any. Changes are written in the background. Must be called inside a
    /// runtime.
    pub(super) fn open(file: PathBuf) -> Self {
        let stored = std::fs::read(&file)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let (value, mut changes) = watch::channel(stored);
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let path = file.clone();
                let text = serde_json::json!(*changes.borrow_and_update()).to_string();
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || handoff::replace(&path, &text)).await {
                    warn!(%error, "cannot write {} for the next agent", file.display());
                }
            }
        });
        Self(value)
    }

    pub(super) fn get(&self) -> Option<T> {
        self.0.borrow().clone()
    }

    pub(super) fn set(&self, value: Option<T>) {
        self.0.send_if_modified(|last| std::mem::replace(last, value) != *last);
    }
}
