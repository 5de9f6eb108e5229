//! The non-critical services of a compose unit. Each has its own restart budget, and none affects the unit's state.

use std::collections::BTreeMap;

use super::notices::id::{UNIT_FAILED, UNIT_RESTARTED};
use super::restarts::Restarts;
use super::track::Step;
use super::unit::{ServiceSeen, UnitPolicy};
use crate::clock::BootMs;

struct Service {
    name: String,
    /// Why the service is down, according to the latest check.
    fault: Option<String>,
    up_since: Option<BootMs>,
    restarts: Restarts,
    retry_at: Option<BootMs>,
    /// The restart that is under way.
    job: Option<u64>,
    /// Checks with a lower job id began before the last restart ended.
    checks_from: u64,
}

#[derive(Default)]
pub(super) struct Services(BTreeMap<u16, Service>);

impl Services {
    /// Takes in the result of the check with this job id.
    pub(super) fn observe(&mut self, policy: &UnitPolicy, check: u64, seen: Vec<ServiceSeen>, now: BootMs) {
        self.0.retain(|id, _| seen.iter().any(|service| service.id == *id));
        for ServiceSeen { id, name, fault } in seen {
            let service = self.0.entry(id).or_insert_with(|| Service {
                name,
                fault: None,
                up_since: None,
                restarts: Restarts::new(policy.restarts, policy.restart_window),
                retry_at: None,
                job: None,
                checks_from: 0,
            });
            if service.job.is_some() || check < service.checks_from {
                continue;
            }
            service.up_since = fault.is_none().then(|| service.up_since.unwrap_or(now));
            service.retry_at = service.retry_at.filter(|_| fault.is_some());
            service.fault = fault;
        }
    }

    /// Notes the end of a job, if it was the restart of a service. `next_job` is the id that the next job will get.
    pub(super) fn restarted(&mut self, job: u64, next_job: u64) {
        for service in self.0.values_mut().filter(|service| service.job == Some(job)) {
            service.job = None;
            service.checks_from = next_job;
        }
    }

    /// Raises and clears the services' notices, and calls `restart` for each service that is due. That returns a job id.
    pub(super) fn supervise(
        &mut self,
        policy: &UnitPolicy,
        step: &mut Step<'_>,
        mut restart: impl FnMut(u16, &mut Step<'_>) -> u64,
    ) {
        let now = step.now.boot;
        for (id, service) in &mut self.0 {
            let name = || format!("{}/{}", policy.name, service.name);
            let Some(why) = &service.fault else {
                let up_for = service.up_since.map(|since| now.since(since));
                if up_for.is_some_and(|time| time >= policy.health_grace) {
                    step.notices.clear((UNIT_FAILED, &name()));
                }
                if up_for.is_some_and(|time| time >= policy.restart_window) {
                    service.restarts.reset();
                }
                continue;
            };
            if service.retry_at.is_none() && service.restarts.has_budget(now) {
                let what = format!("the non-critical service {} was restarted: {why}", name());
                step.inform((UNIT_RESTARTED, &name()), what, "The other services were not touched.");
            } else {
                let what = format!("the non-critical service {} keeps failing: {why}", name());
                let advice = "It is retried with a growing delay and causes no failover. See its log (`docker logs`).";
                step.alarm((UNIT_FAILED, &name()), what, advice);
                if now < *service.retry_at.get_or_insert_with(|| service.restarts.back_off(now)) {
                    continue;
                }
            }
            service.restarts.record(now);
            (service.fault, service.retry_at) = (None, None);
            service.job = Some(restart(*id, step));
        }
    }

    pub(super) fn forget(&mut self) {
        self.0.clear();
    }
}
