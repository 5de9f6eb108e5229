//! Changes the set of units while the PBX runs.
//!
//! A unit that is removed or replaced *retires*: it is stopped gracefully with its old settings, and then forgotten.
//! New units wait for that, because they may need the same cgroup, ports or files. All other units keep running, as
//! they do when a faulty unit is restarted.

use holdfast_config::Unit;

use super::{Goal, Pbx, dependencies};
use crate::clock::Now;
use crate::raised_faults::RaisedFaults;
use crate::step::Step;
use crate::track::UnitTracker;
use crate::unit::{AfterStop, State};

/// One unit of the new configuration.
#[derive(Debug, Clone)]
pub struct ReloadedUnit {
    /// The number that duties and outcomes carry. A unit that keeps running keeps its id, and no id is used twice.
    pub id: usize,
    pub policy: Unit,
    /// Whether any of its settings has changed.
    pub is_changed: bool,
}

impl Pbx {
    /// Replaces the set of units. A unit whose id stays keeps its state, and the other old units retire.
    pub(crate) fn reload(&mut self, now: Now, units: Vec<ReloadedUnit>, faults: &mut RaisedFaults) {
        let policies: Vec<Unit> = units.iter().map(|unit| unit.policy.clone()).collect();
        self.dependencies = dependencies(&policies);
        // The new settings may be what the failed unit needed.
        let is_unchanged = |name: &str| units.iter().any(|unit| unit.policy.name == name && !unit.is_changed);
        self.failure.take_if(|failure| !is_unchanged(&failure.unit));
        let mut old = std::mem::take(&mut self.units);
        for ReloadedUnit { id, policy, is_changed } in units {
            let track = match old.iter().position(|track| track.id == id) {
                Some(position) => {
                    let mut track = old.remove(position);
                    if is_changed {
                        faults.clear_alarms_of(&policy.name);
                        track.reconfigure(policy, now);
                    }
                    track
                }
                None => {
                    let ran = |track: &UnitTracker| track.policy.name == policy.name && track.state != State::Stopped;
                    let replaces_running_unit = old.iter().any(ran);
                    let mut track = UnitTracker::new(id, policy, now);
                    if replaces_running_unit {
                        // The restart is completed even during maintenance.
                        track.allow_start();
                    }
                    track
                }
            };
            self.units.push(track);
        }
        self.retiring.extend(old);
    }

    pub(crate) fn is_reloading(&self) -> bool {
        !self.retiring.is_empty()
    }

    /// Forgets the retiring units that have stopped, and stops the others, the last one first.
    pub(super) fn retire(&mut self, step: &mut Step<'_>) {
        for unit in self.retiring.extract_if(.., |unit| unit.is_gone()) {
            step.faults.clear_alarms_of(&unit.policy.name);
        }
        let goal = if self.goal == Goal::Run { Goal::Stop } else { self.goal };
        for (later, unit) in self.retiring.iter_mut().rev().enumerate() {
            unit.set_goal(goal, step.now);
            if unit.step_freezer(step) {
                continue;
            }
            match goal {
                Goal::Hold => {}
                Goal::Run | Goal::Stop => {
                    let is_replaced = self.units.iter().any(|new| new.policy.name == unit.policy.name);
                    let after = if is_replaced {
                        self.limits.after_stop
                    } else {
                        AfterStop::StaysDown
                    };
                    unit.stop(later == 0, after, step);
                }
                Goal::Leave => unit.continue_stop(step),
                Goal::Kill => unit.kill(step),
            }
        }
    }
}
