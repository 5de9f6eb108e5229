//! Chooses the next step of a procedure from its steps and a few facts. It does no I/O.
//!
//! 1. Steps are done in their order. The steps of an absent node are left for a later run.
//! 2. Before the point of no return, a failure or an operator's request undoes every step that has begun, the last one
//!    first.
//! 3. After that point, nothing is undone. An abort gives up the remaining steps, but never while the procedure keeps
//!    the PBX down.

use super::step::{Mark, Step};
use crate::procedure::files::Request;

/// What the runner has observed before it chooses a step.
pub(super) struct Observation {
    /// The point of no return has been passed.
    pub is_committed: bool,
    /// The procedure has a reason to be undone, such as a failed step.
    pub has_failed: bool,
    /// The procedure has begun to stop the PBX, and has not started it again.
    pub is_down: bool,
    /// The operator's pending request to undo or abort the procedure.
    pub request: Option<Request>,
    /// The nodes whose steps are left for a later run, by their positions in the configuration.
    pub absent: Vec<usize>,
}

/// What the runner does next. A number is the index of a step.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    Do(usize),
    Undo(usize),
    Finished,
    /// Only the steps of absent nodes remain.
    Postponed,
    /// Every step that had begun has been undone.
    Undone,
    /// The operator has aborted the procedure after its point of no return.
    GiveUp,
}

pub(super) fn next(steps: &[Step], observed: &Observation) -> Next {
    let is_due = |step: &Step| step.mark != Mark::Done;
    let is_possible = |step: &Step| is_due(step) && step.node.is_none_or(|node| !observed.absent.contains(&node));
    if !steps.iter().any(is_due) && !observed.has_failed {
        Next::Finished
    } else if !observed.is_committed && (observed.has_failed || observed.request.is_some()) {
        let last = steps.iter().rposition(|step| step.mark != Mark::New);
        last.map_or(Next::Undone, Next::Undo)
    } else if observed.request == Some(Request::Abort) && !observed.is_down {
        Next::GiveUp
    } else {
        steps.iter().position(is_possible).map_or(Next::Postponed, Next::Do)
    }
}
