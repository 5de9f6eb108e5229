//! Keeps a unit from being restarted or counted as faulty while somebody else has stopped or is restarting it, through
//! systemd or Docker. `crate::interventions` has the rules and keeps their state.
//!
//! A *part* is the unit as a whole or one of its compose services. It is *left alone* while such an intervention lasts.

use super::{Step, UnitTracker};
use crate::Goal;
use crate::clock::{Now, UnixMs};
use crate::interventions::WHOLE;
use crate::lease::Facts;
use crate::unit::observation::Observation;
use crate::unit::{Check, Intervention, Seen, State};

impl UnitTracker {
    /// Reads the stops in force from the facts, and lets the parts start whose stop has ended.
    pub(crate) fn hear_stops(&mut self, facts: &Facts) {
        let ended = self.interventions.hear_records(&self.policy.name, facts);
        self.start_again(&ended);
    }

    /// Ends the stops that were made without a quorum, and lets their parts start.
    pub(crate) fn end_local_stops(&mut self) {
        let ended = self.interventions.end_local();
        self.start_again(&ended);
    }

    /// Ends the stops that were made shortly before the active node was lost, and lets their parts start.
    pub(crate) fn end_young_stops(&mut self, lost_at: UnixMs) {
        let ended = self.interventions.end_young(lost_at);
        self.start_again(&ended);
    }

    /// Applies a stop, or a start that ends one. This does not wait for a check, because a switchover or a reboot may
    /// follow a stop at once.
    pub(crate) fn hear_intervention(&mut self, now: Now, service: Option<&str>, intervention: Intervention) {
        let part = service.unwrap_or(WHOLE);
        let intervention = match intervention {
            Intervention::StopWhileDown(number) if self.state == State::Failed => Intervention::Stop(number),
            Intervention::StopWhileDown(_) => return,
            other => other,
        };
        let is_news = matches!(intervention, Intervention::Stop(_)) || self.interventions.is_stopped(part);
        if is_news {
            self.interventions
                .observe(part, Some(intervention), true, self.goal != Goal::Kill, now);
            // A check that is under way may have seen the earlier state.
            self.check_anew();
        }
    }

    /// Removes an intervention from the observation if the unit serves again, whatever systemd reports.
    pub(super) fn drop_ended_intervention(&mut self, observation: &mut Observation) {
        self.is_start_serving = observation.intervention == Some(Intervention::Restart)
            && observation.do_all_probes_pass()
            && (self.is_start_serving || observation.is_launched());
        // Before the unit is stopped, the daemons that answer may be those that the stop is still ending.
        if self.is_start_serving || (self.state == State::Stopped && observation.serves_outside()) {
            observation.intervention = None;
        }
    }

    /// Applies the interventions that a check has found, for each service if the unit has any.
    pub(super) fn observe_interventions(&mut self, check: &Check, now: Now) {
        let counts = !matches!(self.goal, Goal::Stop | Goal::Kill);
        if check.services.is_empty() {
            let runs = !matches!(check.seen, Seen::NotRunning | Seen::Unclear(_));
            return self.interventions.observe(WHOLE, check.intervention, runs, counts, now);
        }
        for service in &check.services {
            let runs = service.fault.is_none();
            self.interventions
                .observe(&service.name, service.intervention, runs, counts, now);
        }
        self.interventions
            .retain(|part| check.services.iter().any(|service| service.name == part));
    }

    /// Ends the stops that have expired, and tells the services which of them are left alone.
    pub(super) fn follow_interventions(&mut self, now: Now) {
        let expired = self.interventions.expire(self.policy.manual_stop_limit, now.unix);
        self.start_again(&expired);
        self.services
            .leave_alone(|name| self.interventions.concerns(name), now.boot);
    }

    fn start_again(&mut self, parts: &[String]) {
        self.start_due |= !parts.is_empty() && self.state == State::Stopped;
        parts.iter().for_each(|name| self.services.order_start(name));
    }

    /// Returns true if a part without which the unit cannot serve is left alone.
    pub(super) fn is_down_on_purpose(&self) -> bool {
        self.interventions.concerns(WHOLE) || self.services.is_critical_left_alone()
    }

    /// Returns true if this unit is critical, and is down on purpose or has an unfinished upgrade. That must not cause
    /// a failover.
    pub(crate) fn is_left_alone(&self) -> bool {
        self.policy.critical && (self.is_down_on_purpose() || self.interventions.is_upgrading())
    }

    /// Returns true if an intervention or an unfinished upgrade forbids starting the unit. Stopped services do not
    /// forbid a start that is due, because that start leaves them out.
    pub(super) fn is_kept_down(&self) -> bool {
        let all = &self.interventions;
        all.is_upgrading() || all.concerns(WHOLE) || (all.concerns_any() && !self.start_due)
    }

    /// Returns true if an intervention explains what a check has seen, so that it is not a fault. The unit then counts
    /// as stopped or starting.
    pub(super) fn excuse_by_intervention(&mut self, now: Now, seen: &Seen) -> bool {
        if self.goal != Goal::Run || !matches!(self.state, State::Starting | State::Healthy | State::Failed) {
            return false;
        }
        self.follow_interventions(now);
        let all = &self.interventions;
        let is_explained =
            all.is_upgrading() || all.concerns(WHOLE) || (all.concerns_any() && self.services.are_down_on_purpose());
        if *seen == Seen::NotRunning && is_explained {
            self.start_due = false;
            self.enter(now, State::Stopped, "");
        } else if self.is_down_on_purpose() {
            // The unit gets its whole start timeout once the intervention has ended.
            self.enter(now, State::Starting, "");
            self.episode.seen = None;
            self.episode.start_error = None;
            self.unclear = None;
        } else {
            return false;
        }
        true
    }

    pub(super) fn alarm_interventions(&self, step: &mut Step<'_>) {
        let is_supervised = matches!(self.goal, Goal::Run | Goal::Leave);
        // After `holdfast pbx stop`, the operator must still learn which command names the version.
        let is_shown = is_supervised || (self.goal == Goal::Stop && self.interventions.is_upgrading());
        self.interventions.update_alarms(&self.policy, is_shown, step);
    }
}
