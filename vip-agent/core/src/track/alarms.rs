//! Raises and clears the alarms about one unit.

use holdfast_health::catalog::Kind;

use super::{Step, UNCLEAR_REPORTED_AFTER, UnitTracker};
use crate::Goal;

impl UnitTracker {
    /// Keeps the alarms about this unit raised for as long as their causes last.
    pub(crate) fn update_alarms(&self, maintenance: bool, step: &mut Step<'_>) {
        let name = &self.policy.name;
        let is_supervised = matches!(self.goal, Goal::Run | Goal::Leave) && !maintenance;
        self.services.update_alarms(&self.policy, step);
        self.alarm_interventions(step);
        self.alarm_overload(step);

        let what = self
            .engine_down
            .as_ref()
            .map(|(_, why)| format!("the engine of unit {name} does not answer: {why}"));
        step.faults.set_alarm(step.now, (Kind::UnitEngineDown, name), what);

        let history = if self.probes.has_stopped_passing() {
            "restarts did not help"
        } else {
            "it has never passed"
        };
        let what = self.probes.suspects().next().map(|(_, why)| {
            format!("a probe of unit {name} is probably wrong, because it passes on no node and {history}: {why}")
        });
        step.faults.set_alarm(step.now, (Kind::UnitProbeSuspect, name), what);

        let key = (Kind::UnitFailed, name.as_str());
        let exhausted = self.exhausted.clone().or_else(|| self.services.exhausted());
        match exhausted.filter(|_| is_supervised) {
            Some(why) if self.policy.critical => {
                let advice = "The PBX fails over if a standby is ready. Until then the unit is retried here with a growing delay. \
                              Repair the cause, then run `holdfast clear`.";
                step.alarm(key, format!("unit {name} has failed, and restarts did not help: {why}"))
                    .advise(advice);
            }
            Some(why) => {
                let advice = "It is retried with a growing delay and causes no failover. See its log.";
                step.alarm(key, format!("the non-critical unit {name} keeps failing: {why}"))
                    .advise(advice);
            }
            None => step.faults.clear(key),
        }
        let key = (Kind::UnitStateUnknown, name.as_str());
        let unclear = self.unclear_for(step.now.boot, UNCLEAR_REPORTED_AFTER);
        match unclear.filter(|_| is_supervised) {
            Some(why) => {
                let advice =
                    "Repair what reports its state, such as Docker. After a minute a critical unit counts as failed.";
                step.alarm(key, format!("the state of unit {name} cannot be determined: {why}"))
                    .advise(advice);
            }
            None => step.faults.clear(key),
        }
    }
}
