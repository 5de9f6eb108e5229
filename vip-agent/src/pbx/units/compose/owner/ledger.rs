//! The calls that are under way, and the last answer to each.
//!
//! A job names the moment since which it wants a call to have been made. Asking again with the same moment returns the
//! same call's answer, so a job can be polled any number of times, and jobs share their calls.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Effect, Owner, Poll, Step, Unready};
use crate::clock::BootMs;
use crate::pbx::units::compose::calls::{Answer, Call, Cause, Failure, FromAnswer};

/// An answer that nobody has asked for in this time is forgotten.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// A moment. Calls are numbered, and those that are made after it have at least its `number`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    pub number: u64,
    pub at: BootMs,
    /// The least number of a list of containers that was still current then.
    pub list: u64,
}

struct Answered {
    number: u64,
    answer: Result<Answer, Failure>,
    used: BootMs,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The number of the next call.
    pub next: u64,
    /// Each with its number, and the time at which it was made.
    pub under_way: BTreeMap<Call, (u64, BootMs)>,
    answered: BTreeMap<Call, Answered>,
}

impl Ledger {
    /// Returns the answer to this call if its number is at least `least`, and makes the call otherwise.
    pub(super) fn ask<T: FromAnswer>(&mut self, step: &mut Step<'_>, call: impl Into<Call>, least: u64) -> Poll<T> {
        let call = call.into();
        if let Some(known) = self.answered.get_mut(&call).filter(|it| it.number >= least) {
            known.used = step.now.boot;
            return known
                .answer
                .as_ref()
                .map(T::from_answer)
                .map_err(|it| Unready::Failed(it.clone()));
        }
        if !self.under_way.contains_key(&call) {
            overdue(step, &call, step.now.boot);
            self.under_way.insert(call.clone(), (self.next, step.now.boot));
            step.effects.push(Effect::Call(self.next, call));
            self.next += 1;
        }
        Err(Unready::Pending)
    }

    /// Returns the last successful answer if its number is at least `least`, without making a call.
    pub(super) fn known<T: FromAnswer>(&mut self, step: &Step<'_>, call: impl Into<Call>, least: u64) -> Option<T> {
        let known = self.answered.get_mut(&call.into()).filter(|it| it.number >= least)?;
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
        self.answered.retain(|_, it| now.since(it.used) < KEPT_FOR);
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
    pub(super) fn hear_answer(&mut self, step: &Step<'_>, number: u64, answer: Result<Answer, Failure>) {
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

    pub(super) fn expire_calls(&mut self, step: &mut Step<'_>) {
        let under_way = self.ledger.under_way.iter();
        for (number, failure) in
            Vec::from_iter(under_way.filter_map(|(call, it)| Some((it.0, overdue(step, call, it.1)?))))
        {
            step.effects.push(Effect::Cancel(number));
            self.hear_answer(step, number, Err(failure));
        }
    }
}
