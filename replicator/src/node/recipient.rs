//! Delivers results without tying the node to a kind of channel.

/// Receives the results of a command. Dropping it tells the caller that no further result will come.
pub trait Recipient<T>: Send {
    fn send(&mut self, value: T);

    /// Returns true if the caller no longer waits, so that the work can be abandoned.
    fn is_gone(&self) -> bool {
        false
    }
}

impl<T, F: FnMut(T) + Send> Recipient<T> for F {
    fn send(&mut self, value: T) {
        self(value);
    }
}

/// The place to which the node sends the results of one command.
pub type ReplyTo<T> = Box<dyn Recipient<T>>;
