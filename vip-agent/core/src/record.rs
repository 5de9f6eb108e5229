//! The *agent record*, which an agent leaves for the next agent on its node (docs/internals/formats.md).
//!
//! It is stored as JSON in the register, the values that the nodes share outside the log. It survives a restart of the
//! agent or the machine, so that no order is carried out twice and no failure is forgotten.

use std::collections::BTreeMap;

use holdfast_health::catalog::Finding;
use serde::{Deserialize, Serialize};

use super::Core;
use super::orders::Completed;
use crate::lease::{Facts, LeaseState};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The operator's orders that have been carried out on this node.
    completed: Completed,
    /// The critical unit that has failed here, and why.
    failed_unit: Option<(String, String)>,
    /// How the VIP has failed here.
    vip_failures: Vec<String>,
    /// For each unit, the Unix time in milliseconds of this node's last stop that a skipped start has ended. See rule 3
    /// in `starts`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    ended_stops: BTreeMap<String, u64>,
}

impl Core {
    /// Reads this node's record from the facts. The first facts bring the previous agent's record, which is restored.
    /// Later ones only show whether the register has this agent's record yet.
    pub(super) fn hear_agent_record(&mut self, facts: &Facts) {
        let key = holdfast_health::status::Record::Agent(&facts.node).to_string();
        let text = facts.records.get(&key);
        // Parse the record only when it has changed.
        if self.facts.as_ref().is_some_and(|last| last.records.get(&key) == text) {
            return;
        }
        self.stored_record = text.and_then(|text| serde_json::from_str(text).ok());
        if self.facts.is_some() {
            return;
        }
        let record = self.stored_record.clone();
        self.orders
            .resume(record.as_ref().map(|record| record.completed.clone()), facts);
        let record = record.unwrap_or_default();
        self.pbx.recall_failure(record.failed_unit);
        self.ended_stops = record.ended_stops;
        self.earlier_vip_failures = record.vip_failures;
    }

    /// Returns the key and the value of the record, unless the register already has that value.
    pub(super) fn changed_agent_record(&self) -> Option<(String, String)> {
        let key = holdfast_health::status::Record::Agent(&self.facts.as_ref()?.node).to_string();
        let is_standby = self.lease_state(self.last_step) == LeaseState::Idle;
        let failures = self
            .vip_faults_as_standby()
            .filter(|fault| is_standby && fault.finding == Some(Finding::FailedBefore));
        let record = Record {
            completed: self.orders.completed.clone(),
            ended_stops: self.ended_stops.clone(),
            failed_unit: self.pbx.lasting_failure(self.last_step),
            vip_failures: failures.map(|fault| fault.summary).collect(),
        };
        let is_new = self.stored_record.as_ref() != Some(&record);
        is_new.then(|| (key, serde_json::json!(record).to_string()))
    }
}
