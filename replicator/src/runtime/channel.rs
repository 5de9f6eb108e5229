//! Adapts tokio's channels to the node's `Recipient`.

use crate::node::{Recipient, ReplyTo};
use tokio::sync::{mpsc, oneshot};

struct One<T>(Option<oneshot::Sender<T>>);

impl<T: Send> Recipient<T> for One<T> {
    fn send(&mut self, value: T) {
        if let Some(sender) = self.0.take() {
            // The caller may have stopped waiting.
            let _ = sender.send(value);
        }
    }

    fn is_gone(&self) -> bool {
        self.0.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

struct Many<T>(mpsc::UnboundedSender<T>);

impl<T: Send> Recipient<T> for Many<T> {
    fn send(&mut self, value: T) {
        let _ = self.0.send(value);
    }

    fn is_gone(&self) -> bool {
        self.0.is_closed()
    }
}

/// Returns a channel for a single reply.
pub(super) fn one<T: Send + 'static>() -> (ReplyTo<T>, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(One(Some(sender))), receiver)
}

/// Returns a channel for any number of replies.
pub(super) fn many<T: Send + 'static>() -> (ReplyTo<T>, mpsc::UnboundedReceiver<T>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Box::new(Many(sender)), receiver)
}
