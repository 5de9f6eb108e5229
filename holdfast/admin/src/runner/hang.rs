//! Decides when the process that runs a procedure must exit because a step does not return. This is pure.
//!
//! A procedure survives the end of its process at any moment, so exiting interrupts whatever hangs.
//!
//! 1. A request to forget the procedure ends the process at once.
//! 2. An abort ends it if the runner has not noticed that within a few seconds.
//! 3. So does work that makes no progress for some minutes. Programs and requests have deadlines of their own.

use std::time::Duration;

use holdfast_host::procedures::Request;

const NOTICED_WITHIN: Duration = Duration::from_secs(3);
pub(crate) const PROGRESS_WITHIN: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Interruption {
    Requested,
    Stalled,
}

/// `unnoticed` is a request that the runner has not seen yet, with its age.
pub(crate) fn interruption(unnoticed: Option<(Request, Duration)>, idle_for: Duration) -> Option<Interruption> {
    match unnoticed {
        Some((Request::Forget, _)) => Some(Interruption::Requested),
        Some((Request::Abort, age)) if age >= NOTICED_WITHIN => Some(Interruption::Requested),
        _ => (idle_for >= PROGRESS_WITHIN).then_some(Interruption::Stalled),
    }
}
