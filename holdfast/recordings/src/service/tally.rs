//! Summarizes a command that changes recordings for the event history, such as "removed 3 recordings".

use std::cell::{Cell, OnceCell};

use anyhow::Result;
use holdfast_health::status::words;
use holdfast_monitoring::command_log;
use tonic::Request;

/// Counts what a command changes, and gives the result to the event history when it is dropped.
pub(super) struct Tally {
    /// Where the result is reported. It is `None` for a command that changes nothing.
    outcome: Option<command_log::Outcome>,
    /// The beginning of the summary, such as "removed".
    verb: &'static str,
    pub(super) changed: Cell<u64>,
    failed: Cell<u64>,
    first_failure: OnceCell<String>,
    /// Why the command ended early. The initial value covers work that never returns, and `finish` replaces it.
    early_end: Option<String>,
}

impl Tally {
    pub(super) fn new<T>(request: &Request<T>, verb: &'static str) -> Self {
        Self {
            outcome: request.extensions().get().cloned(),
            verb,
            changed: Cell::default(),
            failed: Cell::default(),
            first_failure: OnceCell::new(),
            early_end: Some("this node is not active, or the command failed unexpectedly".to_owned()),
        }
    }

    /// Counts one recording. An empty `failure` means that there was no failure.
    pub(super) fn note(&self, is_changed: bool, failure: &str) {
        self.changed.update(|count| count + u64::from(is_changed));
        if !failure.is_empty() {
            self.failed.update(|count| count + 1);
            self.first_failure.get_or_init(|| failure.to_owned());
        }
    }

    /// Counts a failure of something that was not changed. An empty `failure` counts nothing.
    pub(super) fn note_failure(&self, failure: &str) {
        let is_changed = false;
        self.note(is_changed, failure);
    }

    /// Records how the command has ended, reports the summary, and passes `result` on.
    pub(super) fn finish(mut self, result: Result<()>) -> Result<()> {
        self.early_end = result.as_ref().err().map(|error| format!("{error:#}"));
        result
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let done = format!("{} {}", self.verb, words::count(self.changed.get(), "recording"));
        let failed = self.failed.get();
        let failures = self
            .first_failure
            .get()
            .map(|first| format!("{failed} failed, the first because {first}"));
        let problems: Vec<String> = failures.into_iter().chain(self.early_end.take()).collect();
        if let Some(outcome) = &self.outcome {
            match problems.is_empty() {
                true => outcome.report(Ok(&done)),
                false => outcome.report(Err(&format!("{done}; {}", problems.join("; ")))),
            }
        }
    }
}
