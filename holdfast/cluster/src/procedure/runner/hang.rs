//! Decides when the process that runs a procedure must exit because a step does not return. It does no I/O;
//! `procedures::watchdog` supplies the facts and ends the process.
//!
//! A procedure survives the end of its process at any moment, so exiting is a safe way to interrupt a step that hangs.
//! The process exits in three cases:
//!
//! 1. The operator asks to forget the procedure (`holdfast procedure abort --force`). The process exits at once.
//! 2. The operator asks for an abort, and the runner has not noticed the request within a few seconds.
//! 3. A step makes no progress for some minutes. External programs and requests to the daemon have their own deadlines.

use std::time::Duration;

use crate::procedure::files::Request;

/// The runner has this long to notice an abort and handle it itself.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);
pub const PROGRESS_WITHIN: Duration = Duration::from_secs(5 * 60);

/// The reason why the process must exit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Interruption {
    Requested,
    Stalled,
}

/// Returns why the process must exit, or `None` if it may go on. `unnoticed` is a request that the runner has not seen
/// yet, with its age. `idle_for` is the time since the last progress.
pub fn interruption(unnoticed: Option<(Request, Duration)>, idle_for: Duration) -> Option<Interruption> {
    match unnoticed {
        Some((Request::Forget, _)) => Some(Interruption::Requested),
        Some((Request::Abort, age)) if age >= NOTICED_WITHIN => Some(Interruption::Requested),
        _ => (idle_for >= PROGRESS_WITHIN).then_some(Interruption::Stalled),
    }
}
