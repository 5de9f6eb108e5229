//! Supervises the services of a Docker Compose unit, each with its own restart budget and back-off (docs/units.md).
//!
//! 1. A service has a fault when its container has one, when its probes fail `health_failures` times in a row, or when
//!    it is not up within the start timeout.
//! 2. Its faults do not count while a critical service that it depends on is down. No other service has any effect on
//!    it.
//! 3. It is restarted at once while it has a budget. After that it has failed, and is retried with a growing delay.
//! 4. A critical service that has failed makes the unit fail. If no standby takes over, and its own restart has not
//!    made its probe pass, the retry restarts the whole unit.
//! 5. A service that somebody has stopped or is restarting is *left alone*, and its faults do not count. Its next start
//!    does not use the restart budget, and neither does that of its dependents.

use holdfast_config::Unit;
use holdfast_health::catalog::Kind;
use holdfast_proto::UnitState;

use std::collections::BTreeMap;

use super::probes::{Probes, Remedy};
use super::restarts::Restarts;
use super::start_limit::StartLimit;
use super::step::Step;
use super::unit::{ServiceSeen, UnitReport, Verb};
use crate::clock::{BootMs, UnixMs};

/// What the unit must do for its services.
pub(super) enum Action {
    /// Restart one service. With `is_awaited`, the unit counts as starting until the service is back.
    Restart { id: u16, verb: Verb, is_awaited: bool },
    /// Restart the whole unit for this reason, by rule 4.
    RestartUnit(String),
}

#[derive(Default)]
struct Service {
    seen: ServiceSeen,
    probe_error: Option<String>,
    /// Consecutive failed checks.
    failures: u32,
    /// When the service first ran and passed its probes since its last start.
    up_since: Option<BootMs>,
    /// The start timeout and the grace period count from here.
    judged_from: BootMs,
    start_limit: StartLimit,
    restarts: Restarts,
    /// Why the service used up its restarts. It stays set until the service has been up for the grace period.
    exhausted: Option<String>,
    retry_at: Option<BootMs>,
    is_restart_ordered: bool,
    /// The service was down when its supervision began, so its next start does not use the restart budget.
    is_start_due: bool,
    /// Its container has ended since the last step, and nobody had asked for that.
    has_crashed: bool,
    /// The service has not been healthy since it was restarted for a failed probe.
    is_restart_unconfirmed: bool,
    /// The job id of the restart that is under way.
    job: Option<u64>,
    /// Checks with a lower job id are ignored, because they began before the last restart ended.
    checks_from: u64,
    is_left_alone: bool,
    /// Rule 5 applies, because this service or one that it depends on is left alone.
    is_excused: bool,
}

impl Service {
    fn new(policy: &Unit, now: BootMs) -> Self {
        Self {
            judged_from: now,
            restarts: Restarts::new(policy.restarts, policy.restart_window),
            is_start_due: true,
            ..Self::default()
        }
    }

    fn runs(&self) -> bool {
        self.seen.fault.is_none() && !self.seen.is_starting
    }

    /// Returns true if the service is still coming up, and its container has no fault.
    fn has_live_start(&self) -> bool {
        self.up_since.is_none() && self.seen.fault.is_none()
    }

    /// Returns why the service is not healthy at the moment.
    fn trouble(&self) -> Option<&str> {
        let starting = self.seen.is_starting.then_some("it is still starting");
        self.seen.fault.as_deref().or(starting).or(self.probe_error.as_deref())
    }

    fn describe(&self, why: &str) -> String {
        format!("service {}: {why}", self.seen.name)
    }

    fn observe(&mut self, policy: &Unit, seen: ServiceSeen, probe_error: Option<&str>, now: BootMs) {
        self.seen = seen;
        self.probe_error = probe_error.map(str::to_owned);
        self.is_start_due &= self.seen.fault.is_some();
        match self.up_since {
            Some(_) if !self.runs() => {
                self.has_crashed = self.seen.fault.is_some() && self.seen.intervention.is_none();
                self.allow_start_time(now);
            }
            _ if self.trouble().is_none() => {
                self.up_since.get_or_insert(now);
                self.start_limit = StartLimit::default();
                self.failures = 0;
                self.retry_at = None;
                self.is_restart_unconfirmed = false;
            }
            Some(since) if now.since(since.max(self.judged_from)) >= policy.health_grace => self.failures += 1,
            _ => {}
        }
    }

    /// Treats the service as just started, with its whole start timeout.
    fn allow_start_time(&mut self, now: BootMs) {
        self.up_since = None;
        self.judged_from = now;
        self.failures = 0;
        self.start_limit.begin();
    }

    /// Discards what is known about the service, because it is about to be started.
    fn expect_start(&mut self, now: BootMs) {
        self.allow_start_time(now);
        self.seen.fault = None;
        self.seen.is_starting = true;
        self.retry_at = None;
        self.job = None;
        self.is_restart_ordered = false;
    }

    /// Applies rule 1, and returns why the service needs a restart.
    fn fault(&self, policy: &Unit, now: BootMs) -> Option<String> {
        let why = self.trouble()?;
        let timeout = self.start_limit.timeout(policy.start_timeout);
        if self.seen.fault.is_some() || self.failures >= policy.health_failures {
            return Some(why.to_owned());
        }
        (self.up_since.is_none() && now.since(self.judged_from) >= timeout)
            .then(|| format!("not healthy within {timeout:?} of its start: {why}"))
    }

    /// Applies rules 3 and 4, and returns the restart that is due.
    fn supervise(&mut self, policy: &Unit, probes: &mut Probes, step: &mut Step<'_>) -> Option<Action> {
        let now = step.now.boot;
        let id = self.seen.id;
        // A service that has been healthy for long enough is no longer failed, and later gets its budget back.
        if let Some(since) = self.up_since.filter(|_| self.trouble().is_none()) {
            self.exhausted.take_if(|_| now.since(since) >= policy.health_grace);
            if now.since(since) >= policy.restart_window {
                self.restarts.reset();
            }
        }
        let why = self.fault(policy, now)?;
        if std::mem::take(&mut self.is_start_due) {
            return Some(self.restart(Verb::RestartService(id), now));
        }
        // If the container runs, only a probe has failed, and the probe's history decides whether to restart.
        let remedy = if self.runs() {
            probes.judge(Some(id))
        } else {
            Remedy::Restart
        };
        if remedy == Remedy::Nothing {
            return None;
        }
        if remedy == Remedy::Restart && self.exhausted.is_none() && self.restarts.has_budget(now) {
            let path = self.path(policy);
            let (kind, advice) = if self.seen.critical {
                ("", "If it keeps failing, the PBX fails over to a standby.")
            } else {
                ("non-critical ", "The other services were not touched.")
            };
            step.inform(
                (Kind::UnitRestarted, &path),
                format!("the {kind}service {path} was restarted: {why}"),
            )
            .advise(advice);
        } else {
            // The service has failed. What follows is a retry, which waits for its back-off.
            self.exhausted = Some(why.clone());
            if self.runs() {
                probes.give_up(Some(id));
            }
            if remedy == Remedy::Failover || now < *self.retry_at.get_or_insert_with(|| self.restarts.back_off(now)) {
                return None;
            }
            if self.has_live_start() {
                self.start_limit.double();
            }
            if self.seen.critical && self.runs() && self.is_restart_unconfirmed {
                return Some(Action::RestartUnit(self.describe(&why)));
            }
        }
        self.restarts.record(now);
        self.is_restart_unconfirmed = self.runs();
        Some(self.restart(Verb::RestartService(id), now))
    }

    fn restart(&mut self, verb: Verb, now: BootMs) -> Action {
        self.expect_start(now);
        Action::Restart {
            id: self.seen.id,
            verb,
            is_awaited: self.seen.critical && self.exhausted.is_none(),
        }
    }

    fn reset_budget(&mut self) {
        self.is_start_due = self.seen.fault.is_some();
        self.restarts.reset();
        self.exhausted = None;
        self.retry_at = None;
    }

    fn path(&self, policy: &Unit) -> String {
        format!("{}/{}", policy.name, self.seen.name)
    }
}

/// The services of one unit. Only a compose unit has any.
#[derive(Default)]
pub(super) struct Services {
    by_id: BTreeMap<u16, Service>,
    /// False while a unit that this one comes after is down. The failed checks of a service that was passing until then
    /// are not counted.
    pub(super) may_begin_count: bool,
}

impl Services {
    /// Applies the result of the check whose job id is `check`.
    pub(super) fn observe(&mut self, policy: &Unit, check: u64, seen: Vec<ServiceSeen>, probes: &Probes, now: BootMs) {
        self.by_id.retain(|id, _| seen.iter().any(|service| service.id == *id));
        for seen in seen {
            // A slow Docker health check counts as a failure only if a probe of the unit fails too.
            let hung = (seen.is_slow && probes.counted_failure().is_some())
                .then_some("its container's health check does not end");
            let service = self.by_id.entry(seen.id).or_insert_with(|| Service::new(policy, now));
            let probe_error = probes.failure(Some(seen.id)).or(hung);
            service.restarts.set_limit(policy.restarts, policy.restart_window);
            if service.job.is_none() && check >= service.checks_from {
                let was_failing = service.failures > 0;
                service.observe(policy, seen, probe_error, now);
                if !was_failing && !self.may_begin_count {
                    service.failures = 0;
                }
            }
        }
    }

    /// Reports the crashes during maintenance. At other times, the restart or the alarm that follows a crash reports
    /// it.
    pub(super) fn report_crashes(&mut self, maintenance: bool, policy: &Unit, step: &mut Step<'_>) {
        for service in self.by_id.values_mut() {
            let has_crashed = std::mem::take(&mut service.has_crashed);
            if let Some(why) = service.seen.fault.as_ref().filter(|_| has_crashed && maintenance) {
                let path = service.path(policy);
                let what = format!("the service {path} has failed during maintenance, and is not restarted: {why}");
                step.inform((Kind::UnitRestarted, &path), what);
            }
        }
    }

    /// Returns the restarts that are due. Without `may_blame_probes`, a unit that this one comes after may have caused
    /// the latest failures of the probes, so no running service is restarted.
    pub(super) fn supervise(
        &mut self,
        policy: &Unit,
        probes: &mut Probes,
        may_blame_probes: bool,
        step: &mut Step<'_>,
    ) -> Vec<Action> {
        // Evaluate all dependencies first, because a restart below changes the state of its service.
        let dependency_states: Vec<(bool, bool)> = self
            .by_id
            .values()
            .map(|service| {
                let may_be_the_cause = |other: &Service| other.probe_error.is_some() && other.exhausted.is_none();
                (
                    self.dependencies(service).any(|other| !other.runs()),
                    self.dependencies(service).any(may_be_the_cause),
                )
            })
            .collect();
        let mut actions = Vec::new();
        for (service, (is_dependency_down, is_dependency_suspect)) in self.by_id.values_mut().zip(dependency_states) {
            if is_dependency_down || service.is_excused {
                service.allow_start_time(step.now.boot);
            } else if !service.runs() || (may_blame_probes && !is_dependency_suspect) {
                actions.extend(service.supervise(policy, probes, step));
            }
        }
        actions
    }

    pub(super) fn order_restart(&mut self, name: &str) {
        for service in self.by_id.values_mut().filter(|service| service.seen.name == name) {
            service.reset_budget();
            service.is_restart_ordered = true;
        }
    }

    /// Starts a service whose stop has ended, during maintenance too.
    pub(super) fn order_start(&mut self, name: &str) {
        let is_down = self
            .by_id
            .values()
            .any(|service| service.seen.name == name && service.seen.fault.is_some());
        if is_down {
            self.order_restart(name);
        }
    }

    /// Applies rule 5. `is_concerned` returns true for the name of a service that somebody has stopped or is
    /// restarting.
    pub(super) fn leave_alone(&mut self, is_concerned: impl Fn(&str) -> bool, now: BootMs) {
        for service in self.by_id.values_mut() {
            service.is_left_alone = is_concerned(&service.seen.name);
        }
        // Docker reports no stop for a container that is down already. When somebody has stopped everything else, a
        // service that had failed therefore counts as stopped too.
        let is_all_stopped = self.is_critical_left_alone() && !self.by_id.values().any(Service::runs);
        let is_excused = |service: &Service| {
            (is_all_stopped && service.exhausted.is_some())
                || self
                    .dependencies(service)
                    .chain([service])
                    .any(|other| other.is_left_alone)
        };
        let excused: Vec<bool> = self.by_id.values().map(is_excused).collect();
        for (service, is_excused) in self.by_id.values_mut().zip(excused) {
            let was_excused = std::mem::replace(&mut service.is_excused, is_excused);
            if was_excused || is_excused {
                service.is_start_due = service.seen.fault.is_some();
                service.allow_start_time(now);
            }
        }
    }

    pub(super) fn is_critical_left_alone(&self) -> bool {
        self.by_id
            .values()
            .any(|service| service.is_left_alone && service.seen.critical)
    }

    /// Returns true if no service is down for any other reason than an intervention.
    pub(super) fn are_down_on_purpose(&self) -> bool {
        self.by_id
            .values()
            .all(|service| service.is_excused || service.seen.fault.is_none())
    }

    pub(super) fn is_restarting(&self) -> bool {
        self.by_id
            .values()
            .any(|service| service.is_restart_ordered || service.job.is_some())
    }

    /// Returns the restarts that were ordered, with each service after those that it depends on.
    pub(super) fn take_ordered(&mut self, now: BootMs) -> Vec<Action> {
        let mut ordered: Vec<&mut Service> = self
            .by_id
            .values_mut()
            .filter(|service| service.is_restart_ordered)
            .collect();
        ordered.sort_by_key(|service| service.seen.depends_on.len());
        let restart = |service: &mut Service| service.restart(Verb::RestartServiceGracefully(service.seen.id), now);
        ordered.into_iter().map(restart).collect()
    }

    /// Notes the job that restarts the service with this id.
    pub(super) fn restarting(&mut self, id: u16, job: u64) {
        self.by_id.entry(id).and_modify(|service| service.job = Some(job));
    }

    /// Notes the end of a job, if it was the restart of a service. `next_job` is the id that the next job will get.
    pub(super) fn restarted(&mut self, job: u64, next_job: u64) {
        for service in self.by_id.values_mut().filter(|service| service.job == Some(job)) {
            service.job = None;
            service.checks_from = next_job;
        }
    }

    /// Forgets what was seen, because the whole unit is stopped, started, frozen or thawed. The budgets stay.
    pub(super) fn expect_start(&mut self, now: BootMs) {
        self.by_id.values_mut().for_each(|service| service.expect_start(now));
    }

    /// Gives each service a new grace period.
    pub(super) fn restart_grace(&mut self, now: BootMs) {
        for service in self.by_id.values_mut() {
            service.judged_from = now;
            service.failures = 0;
        }
    }

    /// Gives a new grace period to each service that has not begun to fail its checks.
    pub(super) fn restart_grace_unless_failing(&mut self, now: BootMs) {
        for service in self.by_id.values_mut().filter(|service| service.failures == 0) {
            service.judged_from = now;
        }
    }

    /// Gives each service that is starting its whole timeout again.
    pub(super) fn restart_start_timeouts(&mut self, now: BootMs) {
        for service in self.by_id.values_mut().filter(|service| service.up_since.is_none()) {
            service.judged_from = now;
        }
    }

    pub(super) fn is_any_failing(&self) -> bool {
        self.by_id.values().any(|service| service.failures > 0)
    }

    /// Returns true if the service has passed its probes since its last start.
    pub(super) fn has_come_up(&self, id: u16) -> bool {
        self.by_id.get(&id).is_some_and(|service| service.up_since.is_some())
    }

    pub(super) fn hear_progress(&mut self, now: BootMs, lasted: std::time::Duration) {
        for service in self.by_id.values_mut().filter(|service| service.up_since.is_none()) {
            service.start_limit.hear_progress(&mut service.judged_from, now, lasted);
        }
    }

    pub(super) fn has_slow_start(&self, now: BootMs) -> bool {
        self.by_id
            .values()
            .any(|service| service.has_live_start() && service.start_limit.is_slow(service.judged_from, now))
    }

    pub(super) fn wait_for_dns(&mut self, policy: &Unit, now: BootMs) {
        for service in self.by_id.values_mut().filter(|service| service.has_live_start()) {
            service
                .start_limit
                .wait_for_dns(&mut service.judged_from, now, policy.start_timeout);
        }
    }

    pub(super) fn reset_budgets(&mut self) {
        self.by_id.values_mut().for_each(Service::reset_budget);
    }

    fn dependencies<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Service> {
        service.seen.depends_on.iter().filter_map(|id| self.by_id.get(id))
    }

    /// Describes a critical service for which `why` returns a reason. It prefers the one with the fewest dependencies,
    /// which is the likeliest cause.
    fn find<'a, T: AsRef<str>>(&'a self, why: impl Fn(&'a Service) -> Option<T>) -> Option<String> {
        let found = self
            .by_id
            .values()
            .filter(|service| service.seen.critical && !service.is_excused)
            .filter_map(|service| Some((service, why(service)?)));
        let (service, why) = found.min_by_key(|(service, _)| service.seen.depends_on.len())?;
        Some(service.describe(why.as_ref()))
    }

    pub(super) fn is_critical(&self, id: u16) -> bool {
        self.by_id.get(&id).is_some_and(|service| service.seen.critical)
    }

    /// Describes a critical service that is not healthy.
    pub(super) fn trouble(&self) -> Option<String> {
        self.find(Service::trouble)
    }

    /// Describes a critical service that needs a start or a restart.
    pub(super) fn outage(&self, policy: &Unit, now: BootMs) -> Option<String> {
        self.find(|service| {
            service
                .trouble()
                .filter(|_| !service.runs() || service.fault(policy, now).is_some())
        })
    }

    /// Describes a critical service that is expected to come up. The unit does not wait for one that has failed.
    pub(super) fn awaited(&self) -> Option<String> {
        self.find(|service| {
            let has_failed = self
                .dependencies(service)
                .chain([service])
                .any(|other| other.exhausted.is_some());
            service.trouble().filter(|_| service.up_since.is_none() && !has_failed)
        })
    }

    /// Describes a critical service that has used up its restarts, even if it runs at the moment.
    pub(super) fn exhausted(&self) -> Option<String> {
        self.find(|service| service.exhausted.as_ref())
    }

    /// Describes a critical service that has used up its restarts and is not healthy.
    pub(super) fn failure(&self) -> Option<String> {
        self.find(|service| service.trouble().and(service.exhausted.as_ref()))
    }

    /// Raises the alarms about slow health checks and failed non-critical services. The unit's own alarm covers the
    /// failure of a critical service.
    pub(super) fn update_alarms(&self, policy: &Unit, step: &mut Step<'_>) {
        for service in self.by_id.values() {
            let path = service.path(policy);
            let what = format!("the health check of {path} takes more than {:?}", policy.health_timeout);
            let is_slow = service.seen.is_slow && service.runs();
            step.faults
                .set_alarm(step.now, (Kind::UnitCheckSlow, &path), is_slow.then_some(what));
        }
        for service in self.by_id.values().filter(|service| !service.seen.critical) {
            let path = service.path(policy);
            let what = service
                .exhausted
                .as_ref()
                .map(|why| format!("the non-critical service {path} keeps failing: {why}"));
            let advice = "It is retried with a growing delay and causes no failover. See its log (`docker logs`).";
            let key: super::raised_faults::Key<'_> = (Kind::UnitFailed, &path);
            match what {
                Some(what) => step.alarm(key, what).advise(advice),
                None => step.faults.clear(key),
            }
        }
    }

    pub(super) fn report(&self) -> Vec<UnitReport> {
        let report = |service: &Service| UnitReport {
            name: service.seen.name.clone(),
            state: match service.trouble() {
                _ if service.is_restart_ordered => UnitState::Stopping,
                None => UnitState::Healthy,
                Some(_) if service.is_left_alone && service.seen.fault.is_some() => UnitState::Stopped,
                Some(_) if service.exhausted.is_some() => UnitState::Failed,
                Some(_) if service.has_live_start() => UnitState::Starting,
                Some(_) => UnitState::Unhealthy,
            }
            .name(),
            detail: service.trouble().unwrap_or_default().to_owned(),
            since: UnixMs(0),
            critical: service.seen.critical,
            services: Vec::new(),
        };
        self.by_id.values().map(report).collect()
    }
}
