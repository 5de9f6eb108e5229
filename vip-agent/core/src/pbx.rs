//! The PBX as a whole: the order in which its units start and stop, and whether it has failed on this node.
//!
//! A *unit* is a part of the PBX, such as its database (docs/units.md). Calls need the *critical* units. `Core` gives
//! the PBX a `Goal` in each step, and this module passes it on to the `UnitTracker` of each unit.
//!
//! A node on which a critical unit has failed reports `PbxFailed`, and `FailedBefore` once it is a standby. That ends
//! when the PBX has been stable on another node, or with `holdfast clear`. A PBX that fails everywhere therefore visits
//! each node once and then stays where it is.

mod reload;

use std::time::Duration;

use holdfast_config::Unit;
use holdfast_health::catalog::{Finding, Problem};

use super::Duty;
use super::raised_faults::RaisedFaults;
use super::step::Step;
use super::track::{Context, UnitTracker};
use super::unit::{AfterStop, Intervention, Outcome, State, UnitReport};
use crate::clock::{BootMs, Now, UnixMs};
use crate::lease::{Facts, LeaseState};

pub use reload::ReloadedUnit;

/// What the role asks of the PBX.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Goal {
    /// Start each unit once those before it are healthy, and supervise what runs.
    Run,
    /// Start nothing and count no failure. Requests to the file system wait, so every probe would fail.
    #[default]
    Leave,
    /// Stop each unit gracefully once those after it have stopped.
    Stop,
    /// Kill all units at once.
    Kill,
    /// Freeze all units at once.
    Hold,
}

/// The circumstances that restrict what a `Goal` may do to the units.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limits {
    /// The VIPs are not ready, so the units that need them are left as they are.
    pub(super) vip_missing: bool,
    /// Writes to the mount wait, which may be why a probe fails.
    pub(super) writes_wait: bool,
    /// `holdfast maintenance on` is in force, so the units are checked but not restarted.
    pub(super) maintenance: bool,
    /// `holdfast pbx stop` is in force, so no unit starts.
    pub(super) stopped: bool,
    /// The units have stopped for `holdfast pbx stop`, and nothing else needs them down. A vendor's script that runs
    /// containers from then on may finish.
    pub(super) spares_scripts: bool,
    /// This node may have missed an order, so no unit starts yet.
    pub(super) orders_unconfirmed: bool,
    /// The connection to the daemon has ended, and probably the file system with it.
    pub(super) daemon_gone: bool,
    pub(super) after_stop: AfterStop,
}

/// How long the end of the role can still excuse a failure. The file system may have been dead for this long before the
/// agent learns that the role has ended.
const EXCUSABLE_FOR: Duration = Duration::from_secs(5);

/// The limit for the reason of a failure in the register, the values that the nodes share. The reason may quote the
/// unit's output, and the register is sent with every status.
const RECORDED_CHARS: usize = 300;

/// The failure of a critical unit on this node.
struct Failure {
    unit: String,
    why: String,
    /// A failure is excused if the role's file system ends before this time.
    excusable_until: BootMs,
}

/// The state of all units on this node.
#[derive(Default)]
pub struct Pbx {
    /// The units in the order of the configuration. Each comes after its dependencies.
    units: Vec<UnitTracker>,
    /// The units that a reload has removed or replaced, until they have stopped.
    retiring: Vec<UnitTracker>,
    /// For each unit, the indexes in `units` of the units that it comes after, directly or through others.
    dependencies: Vec<Vec<usize>>,
    goal: Goal,
    limits: Limits,
    /// When all critical units were first healthy in this role. A stop or a kill of the PBX resets it.
    all_healthy_since: Option<UnixMs>,
    failure: Option<Failure>,
}

impl Pbx {
    pub fn new(policies: Vec<Unit>, now: Now) -> Self {
        let dependencies = dependencies(&policies);
        let units = policies.into_iter().enumerate();
        Self {
            units: units.map(|(id, policy)| UnitTracker::new(id, policy, now)).collect(),
            dependencies,
            ..Self::default()
        }
    }

    /// Prepares for a new role, which starts the PBX even during maintenance and gives each unit its full restart
    /// budget.
    pub fn begin_role(&mut self) {
        for unit in &mut self.units {
            unit.reset_budget();
            unit.interventions.forget_own();
        }
        self.allow_start();
        self.all_healthy_since = None;
    }

    /// Forgets a recent failure, because the role's file system has just ended unexpectedly. That is the likely cause
    /// of the failure, which must then not keep this node from becoming active again.
    pub fn excuse(&mut self, now: BootMs) {
        self.failure.take_if(|failure| now < failure.excusable_until);
    }

    /// Gives the starting units more time, because programs have been working on the mount for the duration `lasted`.
    pub(super) fn hear_progress(&mut self, now: BootMs, lasted: Duration) {
        self.units.iter_mut().for_each(|unit| unit.hear_progress(now, lasted));
    }

    pub(super) fn has_slow_start(&self, now: BootMs) -> bool {
        self.goal == Goal::Run && self.units.iter().any(|unit| unit.has_slow_start(now))
    }

    /// Gives the starting units more time, because the name servers answer no node.
    pub(super) fn wait_for_dns(&mut self, now: BootMs) {
        self.units.iter_mut().for_each(|unit| unit.wait_for_dns(now));
    }

    /// Makes the failure final. The role is ending in a switchover, so its end excuses nothing.
    pub(super) fn confirm_failure(&mut self) {
        if let Some(failure) = &mut self.failure {
            failure.excusable_until = BootMs(0);
        }
    }

    pub(super) fn forget_failures(&mut self, now: Now) {
        self.units.iter_mut().for_each(|unit| unit.forget_failures(now));
        self.failure = None;
    }

    /// Retries the unhealthy units, because writes work again after they have failed for lack of space.
    pub(super) fn hear_free_space(&mut self, now: Now) {
        for unit in &mut self.units {
            if unit.hear_free_space(now) {
                self.failure.take_if(|failure| failure.unit == unit.policy.name);
            }
        }
    }

    /// Forgets the failure. The PBX is stable on another node, so moving it here again cannot start an endless cycle.
    pub(super) fn hear_stable_elsewhere(&mut self) {
        self.failure = None;
    }

    /// Lets each unit start once, even during maintenance.
    pub(super) fn allow_start(&mut self) {
        self.units.iter_mut().for_each(UnitTracker::allow_start);
    }

    /// Applies `holdfast pbx restart NAME`, where `path` is `UNIT` or `UNIT/SERVICE`. Returns false if the order must
    /// wait, because that unit or service has not been checked yet.
    pub(super) fn order_restart(&mut self, path: &str) -> bool {
        let (name, service) = path
            .split_once('/')
            .map_or((path, None), |(unit, service)| (unit, Some(service)));
        let may_run = matches!(self.goal, Goal::Run | Goal::Leave);
        let unit = self.units.iter_mut().find(|unit| may_run && unit.policy.name == name);
        unit.is_none_or(|unit| unit.order_restart(service))
    }

    /// Returns true until the old processes of the unit in `path` have ended for an ordered restart.
    pub(super) fn is_restarting(&self, path: &str) -> bool {
        let name = path.split_once('/').map_or(path, |(unit, _)| unit);
        self.units
            .iter()
            .any(|unit| unit.policy.name == name && unit.is_restarting())
    }

    /// Takes over the failure that an earlier agent has recorded.
    pub(super) fn recall_failure(&mut self, failure: Option<(String, String)>) {
        self.failure = failure.map(|(unit, why)| Failure {
            unit,
            why,
            excusable_until: BootMs(0),
        });
    }

    /// Returns the unit that has failed here and why, once the end of the role can no longer excuse that.
    pub(super) fn lasting_failure(&self, now: BootMs) -> Option<(String, String)> {
        let failure = self.failure.as_ref().filter(|failure| now >= failure.excusable_until)?;
        Some((failure.unit.clone(), failure.why.chars().take(RECORDED_CHARS).collect()))
    }

    pub(super) fn clear_probes(&mut self) {
        self.units.iter_mut().for_each(|unit| unit.probes.clear());
    }

    /// Gives each unit its records from the register: the history of its probes, and the stops that are in force.
    pub(super) fn hear_records(&mut self, facts: &Facts) {
        for unit in &mut self.units {
            let record = facts.records.get(&record_key(unit));
            unit.probes.hear_record(&facts.node, record);
            unit.hear_stops(facts);
        }
    }

    /// Returns the units' records that the register does not have yet.
    pub(super) fn changed_records(&self) -> impl Iterator<Item = (String, String)> {
        self.units.iter().flat_map(|unit| {
            let probes = unit.probes.changed_record().map(|record| (record_key(unit), record));
            probes
                .into_iter()
                .chain(unit.interventions.changed_records(&unit.policy.name))
        })
    }

    /// Returns true if a unit or service that calls need is down on purpose. See `interventions`.
    pub(super) fn is_left_alone(&self) -> bool {
        self.units.iter().any(UnitTracker::is_left_alone)
    }

    pub(super) fn critical_states(&self) -> impl Iterator<Item = State> {
        self.critical().map(|unit| unit.state)
    }

    /// Returns true if a critical unit has failed. Unlike `has_given_up`, this also holds while the role must not move.
    pub(super) fn has_failed_unit(&self, now: BootMs) -> bool {
        self.critical().any(|unit| unit.failure(now).is_some())
    }

    pub(super) fn goal(&self) -> Goal {
        self.goal
    }

    /// Returns each `UNIT` or `UNIT/SERVICE` that somebody has stopped through systemd or Docker.
    pub(super) fn stops(&self) -> impl Iterator<Item = String> {
        self.units
            .iter()
            .flat_map(|unit| unit.interventions.stops(&unit.policy.name))
    }

    pub(super) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub fn all_stopped(&self) -> bool {
        self.retiring.is_empty() && self.units.iter().all(|unit| unit.state == State::Stopped)
    }

    /// Returns true if units were killed and none is left that a hold would preserve.
    pub(super) fn is_dying(&self) -> bool {
        let mut alive = self.units.iter().filter(|unit| unit.state != State::Stopped).peekable();
        alive.peek().is_some() && alive.all(|unit| unit.state == State::Killing)
    }

    /// Returns how long the loop may sleep without delaying a duty that somebody waits for.
    pub(super) fn may_sleep_for(&self) -> Duration {
        let calm = self.retiring.iter().chain(&self.units).map(|unit| match unit.state {
            State::Healthy if !unit.is_suspect() => unit.policy.health_every / 4,
            State::Stopped if unit.interventions.concerns_any() => Duration::ZERO,
            State::Stopped => Duration::MAX,
            _ => Duration::ZERO,
        });
        calm.min().unwrap_or(Duration::MAX)
    }

    /// Returns when all critical units were first healthy in this role.
    pub fn all_healthy_since(&self) -> Option<UnixMs> {
        self.all_healthy_since
    }

    pub(super) fn is_stable(&self, now: BootMs) -> bool {
        self.goal == Goal::Run && self.critical().all(|unit| unit.is_stable(now))
    }

    pub fn report(&self, now: BootMs) -> Vec<UnitReport> {
        // A unit that is being replaced is shown until its successor takes over.
        let retiring = |name: &str| self.retiring.iter().find(|old| old.policy.name == name);
        let current = self
            .units
            .iter()
            .map(|unit| retiring(&unit.policy.name).unwrap_or(unit));
        let is_removed = |old: &&UnitTracker| self.units.iter().all(|unit| unit.policy.name != old.policy.name);
        let all = current.chain(self.retiring.iter().filter(is_removed));
        all.map(|unit| unit.report(now)).collect()
    }

    /// Returns one sentence for status that describes the PBX of an active node.
    pub fn phase(&self) -> String {
        match self.critical().find(|unit| !unit.is_healthy()) {
            _ if self.is_reloading() => "active: stopping the units that a reload has changed or removed".to_owned(),
            _ if self.limits.maintenance => {
                "active: maintenance is on, so the PBX is monitored but not restarted".to_owned()
            }
            _ if self.limits.stopped && self.all_stopped() => {
                "active: the PBX was stopped by `holdfast pbx stop`".to_owned()
            }
            _ if self.goal == Goal::Stop => "active: stopping the PBX at an operator's request".to_owned(),
            None => "active: the PBX is healthy".to_owned(),
            Some(_) if self.limits.orders_unconfirmed => {
                "starting the PBX: asking the peers whether an operator has stopped it".to_owned()
            }
            Some(unit) if unit.is_left_alone() => {
                let why = unit.interventions.describe(&unit.policy.name);
                format!("active: {}", why.unwrap_or_default())
            }
            Some(unit) if unit.state == State::Failed => {
                format!("active, but unit {} has failed: {}", unit.policy.name, unit.detail)
            }
            Some(unit) if unit.state == State::Healthy => {
                format!("active, but a service of unit {} has failed", unit.policy.name)
            }
            Some(unit) => format!("starting the PBX: waiting for unit {} to be healthy", unit.policy.name),
        }
    }

    /// Returns the failure of a critical unit on a node that has a role. On a standby, it returns the reasons against
    /// starting the PBX here.
    pub(super) fn faults(&self, now: BootMs, lease_state: LeaseState) -> Vec<Problem> {
        if !matches!(lease_state, LeaseState::Idle | LeaseState::Waiting) {
            let failed = self.failed_unit(now);
            let fault = failed
                .map(|(unit, why)| Problem::unlisted(Finding::PbxFailed, format!("unit {unit} has failed: {why}")));
            return fault.into_iter().collect();
        }
        let failure = self.failure.iter().map(|Failure { unit, why, .. }| {
            format!(
                "unit {unit} failed here when this node was active ({why}); this ends with `holdfast clear`, or when the \
                 PBX has been stable on another node"
            )
        });
        let units = self.retiring.iter().chain(&self.units);
        let units = units.filter_map(|unit| unit.blocks_promotion(now));
        failure
            .map(|why| Problem::unlisted(Finding::FailedBefore, why))
            .chain(units)
            .collect()
    }

    pub(super) fn unit_that_failed_here(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| failure.unit.as_str())
    }

    /// Returns true if a critical unit has failed, so that the PBX should fail over.
    pub fn has_given_up(&self, now: BootMs) -> bool {
        self.failed_unit(now).is_some()
    }

    /// Returns the name of a critical unit whose failure calls for a failover, and the reason.
    fn failed_unit(&self, now: BootMs) -> Option<(&str, String)> {
        if self.goal != Goal::Run || self.limits.maintenance || self.limits.daemon_gone {
            return None;
        }
        let retiring = self.retiring.iter().filter(|unit| unit.policy.critical);
        self.critical()
            .chain(retiring)
            .find_map(|unit| Some((unit.policy.name.as_str(), unit.failure(now)?)))
    }

    /// Appends the duties that bring each unit closer to `goal`.
    pub fn duties(&mut self, now: Now, goal: Goal, faults: &mut RaisedFaults, duties: &mut Vec<Duty>) {
        self.goal = goal;
        let step = &mut Step { now, faults, duties };

        // Retire first. The units below wait for the retiring ones, and can then go ahead in the same step.
        self.retire(step);
        let count = self.units.len();
        for position in 0..count {
            // Visit each unit after those that it waits for, so that it sees their new state. What starts first stops
            // last.
            let index = match goal {
                Goal::Run | Goal::Leave => position,
                Goal::Stop | Goal::Kill | Goal::Hold => count - 1 - position,
            };
            self.step_unit(index, step);
            self.units[index].update_alarms(self.limits.maintenance, step);
        }
        self.note_health(now);
    }

    /// Passes the outcome of a job to the unit with this id.
    pub fn hear(&mut self, now: Now, id: usize, job: u64, outcome: Outcome, faults: &mut RaisedFaults) {
        if let Some(unit) = self
            .units
            .iter_mut()
            .chain(&mut self.retiring)
            .find(|unit| unit.id == id)
        {
            unit.hear(now, job, outcome, faults);
        }
    }

    pub(super) fn hear_intervention(&mut self, now: Now, id: usize, service: Option<&str>, intervention: Intervention) {
        if let Some(unit) = self.units.iter_mut().find(|unit| unit.id == id) {
            unit.hear_intervention(now, service, intervention);
        }
    }

    /// Ends the unit's stop through systemd if it was made on this node. Returns the unit's name and the Unix time in
    /// milliseconds of that stop, if there was one. Returns `None` for an unknown id.
    pub(super) fn end_own_stop(&mut self, id: usize) -> Option<(String, Option<u64>)> {
        let unit = self.units.iter_mut().find(|unit| unit.id == id)?;
        let ended = unit.interventions.end_own_stop().inspect(|_| unit.allow_start());
        Some((unit.policy.name.clone(), ended))
    }

    pub(super) fn is_ending(&self, id: usize) -> bool {
        let mut units = self.units.iter();
        units.any(|unit| unit.id == id && matches!(unit.state, State::Stopping | State::Killing))
    }

    /// Ends the stops through systemd or Docker that were made without a quorum, and so are not in the register. The
    /// order that causes this makes the daemon end the recorded ones.
    pub(super) fn end_local_stops(&mut self) {
        self.units.iter_mut().for_each(UnitTracker::end_local_stops);
    }

    /// Applies rule 5 of `interventions`.
    pub(super) fn end_young_stops(&mut self, lost_at: UnixMs) {
        self.units.iter_mut().for_each(|unit| unit.end_young_stops(lost_at));
    }

    /// Issues the duties that are due for the unit at this index.
    fn step_unit(&mut self, index: usize, step: &mut Step<'_>) {
        if self.is_reloading() && self.units[index].state == State::Unknown {
            // A check of a new unit could find the processes of the one that it replaces.
            return;
        }
        let waits_for_vip = self.limits.vip_missing && self.units[index].policy.needs_vip;
        let goal = match self.goal {
            Goal::Run if waits_for_vip => Goal::Leave,
            goal => goal,
        };
        self.units[index].set_goal(goal, step.now);
        // A frozen unit can neither run nor stop gracefully, so the freezer acts before the goal does.
        if self.units[index].step_freezer(step) {
            return;
        }
        match goal {
            Goal::Hold => {}
            Goal::Run => {
                let are_dependencies_checked = self.check_dependencies(index);
                let dependencies = || self.dependencies[index].iter().map(|other| &self.units[*other]);
                let context = Context {
                    dependencies_up: dependencies().all(|unit| unit.state == State::Healthy),
                    dependency_suspect: dependencies().any(UnitTracker::is_suspect),
                    are_dependencies_checked,
                    writes_wait: self.limits.writes_wait,
                    maintenance: self.limits.maintenance,
                    may_start: !self.limits.stopped && !self.limits.orders_unconfirmed,
                };
                self.units[index].run(context, step);
            }
            Goal::Leave => self.units[index].continue_stop(step),
            Goal::Stop => {
                if self.limits.spares_scripts && self.units[index].wait_for_script(step) {
                    return;
                }
                let mut others = self.units.iter().zip(&self.dependencies);
                // A unit that restores its calls is killed without waiting for non-critical units. At a shutdown,
                // systemd would otherwise hang up the calls before a slow web server has stopped.
                let is_urgent = self.units[index].policy.restores_calls && self.limits.after_stop == AfterStop::Starts;
                let is_its_turn = others.all(|(other, its_dependencies)| {
                    let needs_this_unit = other.state != State::Stopped && its_dependencies.contains(&index);
                    !needs_this_unit || (is_urgent && !other.policy.critical)
                });
                self.units[index].stop(is_its_turn && self.retiring.is_empty(), self.limits.after_stop, step);
                // If calls are down and only non-critical units keep the PBX from starting again, cut their stop short.
                let is_any_critical = |state| self.critical().any(|unit| unit.state == state);
                if !self.limits.stopped && is_any_critical(State::Stopped) && !is_any_critical(State::Stopping) {
                    self.units[index].cut_stop_short(step);
                }
            }
            Goal::Kill => self.units[index].kill(step),
        }
    }

    /// Requests an immediate check of the dependencies of a unit that has crashed or begun to fail its probes, because
    /// one of them may be the cause. Returns true when all have been checked since then, or if there is no such fault.
    fn check_dependencies(&mut self, index: usize) -> bool {
        let unit = &self.units[index];
        let Some(noticed_at) = unit.uncounted_crash_at().max(unit.failing_since()) else {
            return true;
        };
        let mut are_all_checked = true;
        for dependency in &self.dependencies[index] {
            are_all_checked &= self.units[*dependency].check_since(noticed_at);
        }
        are_all_checked
    }

    /// Records the failure of a critical unit, or forgets it once all critical units are healthy.
    fn note_health(&mut self, now: Now) {
        if matches!(self.goal, Goal::Stop | Goal::Kill) {
            self.all_healthy_since = None;
        }
        let is_running = self.goal == Goal::Run && !self.limits.vip_missing;
        if let Some((unit, why)) = self.failed_unit(now.boot) {
            // Keep the first deadline. Otherwise a lasting failure would stay excusable for ever.
            let known = self.failure.as_ref().map(|failure| failure.excusable_until);
            self.failure = Some(Failure {
                unit: unit.to_owned(),
                why,
                excusable_until: known.unwrap_or(now.boot.plus(EXCUSABLE_FOR)),
            });
        } else if is_running && self.critical().all(UnitTracker::is_healthy) {
            self.all_healthy_since.get_or_insert(now.unix);
            self.failure = None;
        }
    }

    fn critical(&self) -> impl Iterator<Item = &UnitTracker> {
        self.units.iter().filter(|unit| unit.policy.critical)
    }
}

/// Returns the register's key for the history of the unit's probes.
fn record_key(unit: &UnitTracker) -> String {
    holdfast_health::status::Record::Probes(&unit.policy.name).to_string()
}

/// Returns the indexes of each unit's direct and indirect dependencies. A unit comes after the earlier units that it
/// names, or after every earlier critical unit if it has no `after`.
fn dependencies(policies: &[Unit]) -> Vec<Vec<usize>> {
    let mut all: Vec<Vec<usize>> = Vec::new();
    for (index, policy) in policies.iter().enumerate() {
        let direct = (0..index).filter(|earlier| match &policy.after {
            Some(names) => names.contains(&policies[*earlier].name),
            None => policies[*earlier].critical,
        });
        let mut own: Vec<usize> = direct
            .flat_map(|earlier| all[earlier].iter().copied().chain([earlier]))
            .collect();
        own.sort_unstable();
        own.dedup();
        all.push(own);
    }
    all
}
