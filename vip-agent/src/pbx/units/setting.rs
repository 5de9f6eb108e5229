//! A value that a reload can replace while jobs use it.

use std::sync::Arc;

use tokio::sync::watch;

pub(super) struct Setting<T>(watch::Sender<Arc<T>>);

impl<T> Setting<T> {
    pub(super) fn new(value: T) -> Self {
        Self(watch::Sender::new(Arc::new(value)))
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }

    pub(super) fn set(&self, value: T) {
        self.0.send_replace(Arc::new(value));
    }
}
