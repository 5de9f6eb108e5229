//! Chooses the next step of a procedure. This is pure.
//!
//! 1. Steps are done in their order. The steps of an absent node are left for later.
//! 2. Before the point of no return, a failure or a request undoes every step that has begun, the last one first.
//! 3. After it, nothing is undone. An abort gives up the remaining steps, but never while the PBX is kept down.

use holdfast_host::procedures::Request;

use super::step::{Mark, Step};

pub(super) struct Seen {
    /// The point of no return has been passed.
    pub is_committed: bool,
    pub has_failed: bool,
    pub is_down: bool,
    pub request: Option<Request>,
    pub absent: Vec<usize>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Do(usize),
    Undo(usize),
    Finished,
    Postponed,
    Undone,
    GiveUp,
}

pub(super) fn next(steps: &[Step], seen: &Seen) -> Next {
    let is_due = |step: &Step| step.mark != Mark::Done;
    let is_possible = |step: &Step| is_due(step) && step.node.is_none_or(|node| !seen.absent.contains(&node));
    if !steps.iter().any(is_due) && !seen.has_failed {
        Next::Finished
    } else if !seen.is_committed && (seen.has_failed || seen.request.is_some()) {
        let last = steps.iter().rposition(|step| step.mark != Mark::New);
        last.map_or(Next::Undone, Next::Undo)
    } else if seen.request == Some(Request::Abort) && !seen.is_down {
        Next::GiveUp
    } else {
        steps.iter().position(is_possible).map_or(Next::Postponed, Next::Do)
    }
}
