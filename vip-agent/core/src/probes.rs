//! Decides what follows from a failing health probe of a unit. The probe itself may be wrong, so the nodes share each
//! probe's history in the register (docs/units.md, "Probes").
//!
//! | The probe has | Its failure causes |
//! |---|---|
//! | passed, and has failed on no other node since | restarts, and then a failover |
//! | failed on another node since it last passed | only a failover |
//! | never passed, or has failed on every node since | nothing but an alarm |

use std::collections::BTreeSet;

use holdfast_config::Probe;
use serde::{Deserialize, Serialize};

use super::unit::{Check, ProbeCause, Seen};

const NODES: usize = 3;

/// The id of the service that a probe tests, or `None` for the unit as a whole.
pub(super) type Subject = Option<u16>;

/// What the failure of a probe causes. The variants are the rows of the table above, from the bottom up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    Nothing,
    Failover,
    Restart,
}

/// Where one probe has passed and failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct History {
    /// The node that last ran the probe. Only that node can notice an edit, because a target may differ between nodes.
    node: String,
    /// A hash of the probe's target on `node`.
    fingerprint: String,
    has_passed: bool,
    /// The nodes that have given up on the probe since it last passed.
    failed_on: BTreeSet<String>,
}

impl History {
    fn remedy(&self) -> Remedy {
        if !self.has_passed || self.failed_on.len() >= NODES {
            Remedy::Nothing
        } else if self.failed_on.iter().any(|other| *other != self.node) {
            Remedy::Failover
        } else {
            Remedy::Restart
        }
    }

    /// Returns true if this node has given up on the probe and restarts are ruled out. The probe is then probably
    /// wrong.
    fn is_suspect(&self) -> bool {
        self.remedy() != Remedy::Restart && self.failed_on.contains(&self.node)
    }

    /// Returns true if the unit counts as healthy without this probe. A new probe is not ignored until a node has given
    /// up on it, so that a first start waits for it.
    fn is_ignored(&self) -> bool {
        self.remedy() == Remedy::Nothing && !self.failed_on.is_empty()
    }

    fn fail(&mut self) {
        self.failed_on.insert(self.node.clone());
    }
}

/// The probes of one unit, by position.
#[derive(Default)]
pub(super) struct Probes {
    node: String,
    histories: Vec<History>,
    /// The register's copy of `histories`.
    recorded: Vec<History>,
    /// For each probe, its failure in the latest check of the running unit.
    failures: Vec<Option<(Subject, String)>>,
    /// For each probe, the cause of that failure.
    causes: Vec<ProbeCause>,
}

impl Probes {
    pub(super) fn hear_record(&mut self, node: &str, record: Option<&String>) {
        node.clone_into(&mut self.node);
        // Without a readable record, the probes count as new.
        let recorded: Vec<History> = record
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();
        if recorded != self.recorded {
            self.histories.clone_from(&recorded);
            self.recorded = recorded;
        }
    }

    /// Returns the record if the register's copy is out of date.
    pub(super) fn changed_record(&self) -> Option<String> {
        (self.histories != self.recorded).then(|| serde_json::json!(self.histories).to_string())
    }

    /// Applies the probes' results in a check. A pass or an edit of a probe resets its history.
    pub(super) fn observe(&mut self, probes: &[Probe], check: &Check) {
        self.forget();
        if check.seen != Seen::Healthy || check.probes.len() != probes.len() {
            return;
        }
        self.causes.clone_from(&check.causes);
        self.causes.resize_with(probes.len(), ProbeCause::default);
        self.histories.resize_with(probes.len(), History::default);
        for ((probe, history), error) in probes.iter().zip(&mut self.histories).zip(&check.probes) {
            let fingerprint = blake3::hash(format!("{:?}", probe.health).as_bytes()).to_hex()[..8].to_owned();
            let is_edited = history.node == self.node && history.fingerprint != fingerprint;
            if is_edited || error.is_none() {
                history.has_passed = error.is_none();
                history.failed_on = BTreeSet::new();
            }
            history.node.clone_from(&self.node);
            history.fingerprint = fingerprint;
            let service = check
                .services
                .iter()
                .find(|service| Some(&service.name) == probe.service.as_ref());
            self.failures
                .push(error.clone().map(|why| (service.map(|service| service.id), why)));
        }
    }

    /// Discards the results of the latest check. The histories stay.
    pub(super) fn forget(&mut self) {
        self.failures.clear();
    }

    fn failing(&self) -> impl Iterator<Item = (&History, Subject, &str)> {
        self.histories
            .iter()
            .zip(&self.failures)
            .filter_map(|(history, failure)| failure.as_ref().map(|(of, why)| (history, *of, why.as_str())))
    }

    fn failing_mut(&mut self, subject: Subject) -> impl Iterator<Item = &mut History> {
        self.histories
            .iter_mut()
            .zip(&self.failures)
            .filter_map(move |(history, failure)| (failure.as_ref()?.0 == subject).then_some(history))
    }

    /// Returns why a probe of this subject fails, unless that probe is ignored.
    pub(super) fn failure(&self, subject: Subject) -> Option<&str> {
        self.failing()
            .find_map(|(history, of, why)| (of == subject && !history.is_ignored()).then_some(why))
    }

    /// Returns why a probe of any subject fails, if that failure *counts*: it can cause a restart or a failover.
    pub(super) fn counted_failure(&self) -> Option<&str> {
        self.failing()
            .find_map(|(history, _, why)| (history.remedy() != Remedy::Nothing).then_some(why))
    }

    /// Returns the cause of each failure that counts.
    pub(super) fn counted_causes(&self) -> impl Iterator<Item = &ProbeCause> {
        let all = self.histories.iter().zip(&self.failures).zip(&self.causes);
        all.filter_map(|((history, failure), cause)| {
            (failure.is_some() && history.remedy() != Remedy::Nothing).then_some(cause)
        })
    }

    /// Returns the subject of each failure that counts.
    pub(super) fn counted_subjects(&self) -> impl Iterator<Item = Subject> {
        self.failing()
            .filter_map(|(history, of, _)| (history.remedy() != Remedy::Nothing).then_some(of))
    }

    /// Returns the failures of the probes that are probably wrong.
    pub(super) fn suspects(&self) -> impl Iterator<Item = (Subject, &str)> {
        self.failing()
            .filter_map(|(history, of, why)| (history.is_suspect() || history.is_ignored()).then_some((of, why)))
    }

    /// Returns the strongest remedy for a subject that runs but has a fault, or `Restart` if none of its probes fails.
    /// This node gives up at once on each failing probe that allows no restart.
    pub(super) fn judge(&mut self, subject: Subject) -> Remedy {
        let remedies = self.failing_mut(subject).map(|history| {
            if history.remedy() != Remedy::Restart {
                history.fail();
            }
            history.remedy()
        });
        remedies.max().unwrap_or(Remedy::Restart)
    }

    /// Returns true if a failing probe used to pass.
    pub(super) fn has_stopped_passing(&self) -> bool {
        self.failing().any(|(history, ..)| history.has_passed)
    }

    /// Trusts each probe that used to pass again, because `holdfast clear` declares the cause repaired.
    pub(super) fn clear(&mut self) {
        self.histories
            .iter_mut()
            .filter(|history| history.has_passed)
            .for_each(|history| history.failed_on.clear());
    }

    /// Notes that restarts on this node have not helped.
    pub(super) fn give_up(&mut self, subject: Subject) {
        self.failing_mut(subject).for_each(History::fail);
    }
}
