//! Lets the daemon follow the node's view.

use crate::node::view::View;
use std::sync::Arc;
use tokio::sync::watch;

/// A receiver of the node's views. It returns clones and never the channel's lock guard, because a reader that held the
/// guard while it read again could block the node for ever.
#[derive(Clone)]
pub struct Watch(watch::Receiver<Arc<View>>);

impl Watch {
    pub(super) fn new(receiver: watch::Receiver<Arc<View>>) -> Self {
        Self(receiver)
    }

    pub fn latest(&self) -> Arc<View> {
        self.0.borrow().clone()
    }

    /// Returns the latest view and marks it as seen, so that `changed` waits for a newer one.
    pub fn take(&mut self) -> Arc<View> {
        self.0.borrow_and_update().clone()
    }

    /// Returns false if the node has stopped.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}
