//! The faults that the core has raised, and that status lists as problems of their own: alarms, which need an operator,
//! and events, which do not. A fault is kept until it is cleared, or for ten minutes after it was last raised.
//!
//! `Core::faults` adds the faults that follow from the core's present state, and so need not be remembered.

use std::collections::BTreeMap;

use holdfast_health::catalog::{Kind, Problem};

use crate::clock::{Now, UnixMs};

const KEPT_MS: u64 = 10 * 60 * 1000;

/// An alarm or an event. Raising it again replaces the whole value.
pub(super) struct RaisedFault {
    /// Its `needs_action` is true for an alarm, and false for an event.
    problem: Problem,
    last_raised: UnixMs,
}

impl RaisedFault {
    /// Replaces the advice of the fault's kind with more specific steps.
    pub(super) fn advise(&mut self, advice: &str) {
        advice.clone_into(&mut self.problem.advice);
    }
}

/// A kind of problem and its subject: a unit, `unit/service`, or nothing.
pub(super) type Key<'a> = (Kind, &'a str);

#[derive(Default)]
pub struct RaisedFaults {
    all: BTreeMap<(Kind, String), RaisedFault>,
    /// The additional VIP that is the subject during a call of `about`.
    vip: Option<String>,
}

impl RaisedFaults {
    /// Makes an additional VIP the subject of the faults that `work` raises and clears, and names it in their text.
    pub(super) fn about(&mut self, vip: &str, work: impl FnOnce(&mut Self)) {
        self.vip = Some(vip.to_owned());
        work(self);
        self.vip = None;
    }

    /// Reports an event that needs no action.
    pub(super) fn inform(&mut self, now: Now, key: Key<'_>, what: impl Into<String>) -> &mut RaisedFault {
        self.clear(key);
        self.raise(now, key, what.into(), false)
    }

    /// Reports a state that needs an operator. An alarm that is raised again keeps its start time.
    pub(super) fn alarm(&mut self, now: Now, key: Key<'_>, what: impl Into<String>) -> &mut RaisedFault {
        self.raise(now, key, what.into(), true)
    }

    /// Raises the alarm if there is a text for it, and clears it otherwise.
    pub(super) fn set_alarm(&mut self, now: Now, key: Key<'_>, what: Option<String>) {
        match what {
            Some(what) => _ = self.alarm(now, key, what),
            None => self.clear(key),
        }
    }

    /// Raises an alarm or an event. It keeps the start time of the fault that it replaces, unless one of the two is an
    /// alarm and the other an event.
    pub(super) fn raise(
        &mut self,
        now: Now,
        (kind, subject): Key<'_>,
        what: String,
        needs_action: bool,
    ) -> &mut RaisedFault {
        let (subject, what) = match &self.vip {
            Some(vip) => (vip.clone(), format!("{vip}: {what}")),
            None => (subject.to_owned(), what),
        };
        let key = (kind, subject.clone());
        let earlier = self.all.remove(&key).map(|earlier| earlier.problem);
        let since = match earlier {
            Some(earlier) if earlier.needs_action == needs_action => earlier.since,
            _ => now.unix.0,
        };
        self.all.entry(key).or_insert(RaisedFault {
            problem: Problem::new(kind, what)
                .about(&subject)
                .since(since)
                .needs_action(needs_action),
            last_raised: now.unix,
        })
    }

    pub(super) fn clear(&mut self, key: Key<'_>) {
        let key = (key.0, self.vip.as_deref().unwrap_or(key.1));
        self.all.retain(|(id, subject), _| (*id, subject.as_str()) != key);
    }

    /// Clears the alarms about a unit and its services.
    pub(super) fn clear_alarms_of(&mut self, unit: &str) {
        self.all
            .retain(|(_, subject), raised| !raised.problem.needs_action || subject.split('/').next() != Some(unit));
    }

    /// Removes all faults. One whose cause lasts is raised again in the next step.
    pub(super) fn clear_all(&mut self) {
        self.all.clear();
    }

    pub(super) fn forget_old(&mut self, now: UnixMs) {
        self.all
            .retain(|_, raised| now.0.saturating_sub(raised.last_raised.0) < KEPT_MS);
    }

    /// Returns the faults in the order of their kinds and subjects.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Problem> {
        self.all.values().map(|raised| &raised.problem)
    }
}
