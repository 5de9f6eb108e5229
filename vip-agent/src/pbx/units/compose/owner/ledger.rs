//! The *ledger* tracks the calls that are under way, and keeps the last answer to each. A *call* is a request to
//! Docker, the Compose program or the kernel. A *job* is a command of the owner that has no reply yet.
//!
//! Calls are numbered in the order in which they are made. A job that asks for a call gives the lowest number that it
//! accepts, which usually comes from the moment at which the job began (`Since`). An older answer is ignored, and the
//! call is made again. Asking again with the same number returns the same answer, so a job can be polled any number of
//! times, and jobs share their calls.

use std::collections::BTreeMap;
use std::time::Duration;

use vip_agent_core::BootMs;

use super::{Effect, Owner, Poll, Step, Unready};
use crate::pbx::units::compose::calls::{Answer, Call, Cause, Failure, FromAnswer};

/// An answer that nobody has asked for in this time is forgotten.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// A moment, before which answers are too old for a job. `Owner::fresh` and `Owner::recent` create one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    /// The number of the first call that was made after this moment.
    pub number: u64,
    pub at: BootMs,
    /// The lowest call number of a list of containers that was still current at this moment.
    pub list: u64,
}

struct Answered {
    number: u64,
    answer: Result<Answer, Failure>,
    /// When the answer arrived or was last asked for.
    used: BootMs,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The number of the next call.
    pub next: u64,
    /// The calls without an answer, each with its number and the time at which it was made.
    pub under_way: BTreeMap<Call, (u64, BootMs)>,
    answered: BTreeMap<Call, Answered>,
}

impl Ledger {
    /// Returns the last answer to this call if its number is at least `min_number`. Otherwise it returns
    /// `Unready::Pending`, and makes the call unless an equal one is under way.
    pub(super) fn ask<T: FromAnswer>(
        &mut self,
        step: &mut Step<'_>,
        call: impl Into<Call>,
        min_number: u64,
    ) -> Poll<T> {
        let call = call.into();
        if let Some(known) = self.answered.get_mut(&call).filter(|known| known.number >= min_number) {
            known.used = step.now.boot;
            return known
                .answer
                .as_ref()
                .map(T::from_answer)
                .map_err(|failure| Unready::Failed(failure.clone()));
        }
        if !self.under_way.contains_key(&call) {
            // This only schedules a step for the call's deadline.
            overdue(step, &call, step.now.boot);
            self.under_way.insert(call.clone(), (self.next, step.now.boot));
            step.effects.push(Effect::Call(self.next, call));
            self.next += 1;
        }
        Err(Unready::Pending)
    }

    /// Returns the last successful answer if its number is at least `min_number`, without making a call.
    pub(super) fn known<T: FromAnswer>(
        &mut self,
        step: &Step<'_>,
        call: impl Into<Call>,
        min_number: u64,
    ) -> Option<T> {
        let known = self
            .answered
            .get_mut(&call.into())
            .filter(|known| known.number >= min_number)?;
        known.used = step.now.boot;
        known.answer.as_ref().ok().map(T::from_answer)
    }

    pub(super) fn cancel(&mut self, step: &mut Step<'_>, is_chosen: impl Fn(&Call) -> bool) {
        let chosen = self.under_way.iter().filter(|(call, _)| is_chosen(call));
        step.effects
            .extend(chosen.map(|(_, (number, _))| Effect::Cancel(*number)));
        self.under_way.retain(|call, _| !is_chosen(call));
    }

    pub(super) fn forget_old(&mut self, now: BootMs) {
        self.answered.retain(|_, known| now.since(known.used) < KEPT_FOR);
    }
}

/// Returns the failure of a call whose time is over, and asks for a step at that time otherwise.
fn overdue(step: &mut Step<'_>, call: &Call, made: BootMs) -> Option<Failure> {
    let Call::Docker(request) = call else { return None };
    let limit = request.limit(step.settings.unit.start_timeout)?;
    step.has_passed(made, limit).then(|| Failure {
        cause: Cause::Slow,
        why: format!("Docker: {}: no answer within {limit:?}", request.doing()),
    })
}

impl Owner {
    /// Stores the answer to the call with this number.
    pub(super) fn handle_answer(&mut self, step: &Step<'_>, number: u64, answer: Result<Answer, Failure>) {
        let mut under_way = self.ledger.under_way.iter();
        // A call that was cancelled may still be answered.
        let Some((call, _)) = under_way.find(|(_, (made_as, _))| *made_as == number) else {
            return;
        };
        let call = call.clone();
        self.ledger.under_way.remove(&call);
        self.update_view(step, &call, number, &answer);
        self.ledger.answered.insert(
            call,
            Answered {
                number,
                answer,
                used: step.now.boot,
            },
        );
    }

    /// Cancels each call whose deadline has passed, and stores a failure as its answer.
    pub(super) fn expire_calls(&mut self, step: &mut Step<'_>) {
        let under_way = self.ledger.under_way.iter();
        for (number, failure) in
            Vec::from_iter(under_way.filter_map(|(call, entry)| Some((entry.0, overdue(step, call, entry.1)?))))
        {
            step.effects.push(Effect::Cancel(number));
            self.handle_answer(step, number, Err(failure));
        }
    }
}
