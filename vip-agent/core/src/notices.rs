//! The notices that status shows for this agent: alarms, which need an operator, and events, which do not. A notice is
//! kept until it is cleared, or for ten minutes after it was last raised.

use holdfast_status::Kind;
use holdfast_status::internal::{Alarm, Fault};

use std::collections::BTreeMap;

use crate::clock::{Now, UnixMs};

const KEPT_MS: u64 = 10 * 60 * 1000;

/// An alarm or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub what: String,
    pub advice: String,
    pub since: UnixMs,
    /// True for an alarm, which needs an operator.
    pub serious: bool,
}

impl Notice {
    /// Replaces the advice of its kind with more specific steps.
    pub(super) fn advise(&mut self, advice: &str) {
        advice.clone_into(&mut self.advice);
    }
}

/// A kind of problem and its subject: a unit, `unit/service`, or nothing.
pub(super) type Key<'a> = (Kind, &'a str);

#[derive(Default)]
pub struct Notices {
    /// Each notice is stored with the time at which it was last raised.
    all: BTreeMap<(Kind, String), (Notice, UnixMs)>,
    /// The additional VIP that is the subject during a call of `about`.
    vip: Option<String>,
}

impl Notices {
    /// Makes an additional VIP the subject of the notices that `work` raises and clears, and names it in their text.
    pub(super) fn about(&mut self, vip: &str, work: impl FnOnce(&mut Self)) {
        self.vip = Some(vip.to_owned());
        work(self);
        self.vip = None;
    }

    /// Reports an event that needs no action.
    pub(super) fn inform(&mut self, now: Now, key: Key<'_>, what: impl Into<String>) -> &mut Notice {
        self.clear(key);
        self.raise(now, key, what.into(), false)
    }

    /// Reports a state that needs an operator. An alarm that is raised again keeps its start time.
    pub(super) fn alarm(&mut self, now: Now, key: Key<'_>, what: impl Into<String>) -> &mut Notice {
        self.raise(now, key, what.into(), true)
    }

    /// Raises the alarm if there is a text for it, and clears it otherwise.
    pub(super) fn set_alarm(&mut self, now: Now, key: Key<'_>, what: Option<String>) {
        match what {
            Some(what) => _ = self.alarm(now, key, what),
            None => self.clear(key),
        }
    }

    pub(super) fn raise(&mut self, now: Now, (id, subject): Key<'_>, what: String, serious: bool) -> &mut Notice {
        let (key, what) = match &self.vip {
            Some(vip) => ((id, vip.clone()), format!("{vip}: {what}")),
            None => ((id, subject.to_owned()), what),
        };
        let earlier = self.all.get(&key).filter(|(notice, _)| notice.serious == serious);
        let notice = Notice {
            what,
            advice: id.advice(),
            since: earlier.map_or(now.unix, |(notice, _)| notice.since),
            serious,
        };
        self.all.remove(&key);
        &mut self.all.entry(key).or_insert((notice, now.unix)).0
    }

    pub(super) fn clear(&mut self, key: Key<'_>) {
        let key = (key.0, self.vip.as_deref().unwrap_or(key.1));
        self.all.retain(|(id, subject), _| (*id, subject.as_str()) != key);
    }

    /// Clears the alarms about a unit and its services.
    pub(super) fn clear_alarms_of(&mut self, unit: &str) {
        self.all
            .retain(|(_, subject), (notice, _)| !notice.serious || subject.split('/').next() != Some(unit));
    }

    /// Removes all notices. One whose cause lasts is raised again in the next step.
    pub(super) fn clear_all(&mut self) {
        self.all.clear();
    }

    pub(super) fn forget_old(&mut self, now: UnixMs) {
        self.all
            .retain(|_, (_, raised)| now.0.saturating_sub(raised.0) < KEPT_MS);
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.all.iter().map(|((kind, subject), (notice, _))| Fault {
            kind: *kind,
            subject: subject.clone(),
            what: notice.what.clone(),
            finding: None,
            alarm: Some(Alarm {
                advice: notice.advice.clone(),
                since_unix_ms: notice.since.0,
                needs_action: notice.serious,
            }),
            is_beyond_repair: false,
        })
    }

    /// Returns each notice with its problem id and subject.
    pub(super) fn iter(&self) -> impl Iterator<Item = ((&str, &str), &Notice)> {
        self.all
            .iter()
            .map(|((id, subject), (notice, _))| ((id.id(), subject.as_str()), notice))
    }
}
