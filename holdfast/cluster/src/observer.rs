//! How a long operation reports to the operator while it runs.

pub trait Observer: Sync {
    /// Reports a line that the operator should be able to read afterwards.
    fn note(&self, line: &str);

    /// Replaces the previous report of progress. `total` is 0 if it is unknown.
    fn progress(&self, done: u64, total: u64, text: String);

    fn clear_progress(&self);

    /// Returns false if `progress` shows nothing, as in a log file.
    fn shows_progress(&self) -> bool;
}

/// An observer that discards everything.
pub struct Silent;

impl Observer for Silent {
    fn note(&self, _: &str) {}
    fn progress(&self, _: u64, _: u64, _: String) {}
    fn clear_progress(&self) {}
    fn shows_progress(&self) -> bool {
        false
    }
}
