//! Turns repeated observations of one node into the ages that `place` needs.

use std::collections::BTreeMap;

use crate::catalog::{Finding, Findings, Grade};
use crate::placement::facts::NodeFacts;

/// Remembers when each present finding of a node began, and when each earlier grade ended.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    findings: Findings,
    began_ms: BTreeMap<Finding, u64>,
    grade_ended_ms: BTreeMap<Grade, u64>,
}

impl Timeline {
    /// Records the node's present findings, and returns true if they have changed.
    pub fn observe(&mut self, findings: Findings, now_ms: u64) -> bool {
        let previous = std::mem::replace(&mut self.findings, findings);
        if previous == findings {
            return false;
        }
        self.began_ms.retain(|finding, _| findings.contains(*finding));
        for finding in findings.iter() {
            self.began_ms.entry(finding).or_insert(now_ms);
        }
        // A lower grade is a better one. Only an improvement is recorded, because `place` asks how long a node has been
        // better than some grade.
        if findings.grade() < previous.grade() {
            self.grade_ended_ms.insert(previous.grade(), now_ms);
        }
        true
    }

    /// Returns the findings and the earlier grades with their ages. The caller fills in the other fields.
    pub fn facts(&self, now_ms: u64) -> NodeFacts {
        NodeFacts {
            findings: ages(&self.began_ms, now_ms),
            earlier_grades: ages(&self.grade_ended_ms, now_ms),
            ..NodeFacts::default()
        }
    }
}

/// Converts points in time into ages.
fn ages<K: Copy + Ord>(times: &BTreeMap<K, u64>, now_ms: u64) -> BTreeMap<K, u64> {
    let age = |(key, at_ms): (&K, &u64)| (*key, now_ms.saturating_sub(*at_ms));
    times.iter().map(age).collect()
}
