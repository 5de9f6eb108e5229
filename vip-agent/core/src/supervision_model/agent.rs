//! Carries out the core's verbs on the modelled services, in the same steps as `vip-agent`, and with a delay before
//! each.

use std::collections::BTreeSet;

use holdfast_config::Unit;
use holdfast_health::catalog::Kind;

use super::service::Service;
use super::{DATABASE, PBX, PROGRAMS_ERROR, Random};
use crate::pbx::Limits;
use crate::raised_faults::RaisedFaults;
use crate::unit::observation::{Observation, ProbeFailure};
use crate::unit::{Ends, ProbeCause};
use crate::world::at;
use crate::{BootMs, Duty, Goal, Outcome, Pbx, Seen, Verb};

const TICK_MS: u64 = 20;

/// What a verb does next.
enum Stage {
    Begin(Verb),
    AwaitStart,
    Probe(Observation, u64),
    AddHistory(Observation),
    Answer(Outcome),
}

struct Task {
    unit: usize,
    job: u64,
    is_question: bool,
    due: u64,
    stage: Stage,
}

pub(super) struct Node {
    pub(super) services: Vec<Service>,
    pub(super) maintenance: bool,
    pub(super) writes_wait: bool,
    /// If set, the PBX hangs while its database does not serve, and for this long afterwards.
    pub(super) reconnect_ms: Option<u64>,
    /// If set, the PBX crashes when it has run for this long while its database does not serve.
    pub(super) crashes_without_database_ms: Option<u64>,
    /// The time of each event `unit-restarted`, by unit.
    pub(super) events: Vec<BTreeSet<u64>>,
    /// How long the node has asked for a failover.
    pub(super) failed_ms: u64,
    probe_timeouts_ms: Vec<u64>,
    pbx: Pbx,
    raised_faults: RaisedFaults,
    ends: Vec<Ends>,
    tasks: Vec<Task>,
    database_down_at: u64,
    latency_ms_max: u64,
    random: Random,
    now: u64,
}

impl Node {
    pub(super) fn new(policies: Vec<Unit>, services: Vec<Service>, latency_ms_max: u64, random: Random) -> Self {
        Self {
            maintenance: false,
            writes_wait: false,
            reconnect_ms: None,
            crashes_without_database_ms: None,
            events: vec![BTreeSet::new(); services.len()],
            failed_ms: 0,
            probe_timeouts_ms: Vec::from_iter(policies.iter().map(|unit| unit.health_timeout.as_millis() as u64)),
            pbx: Pbx::new(policies, at(0)),
            raised_faults: RaisedFaults::default(),
            ends: vec![Ends::default(); services.len()],
            tasks: Vec::new(),
            database_down_at: 0,
            latency_ms_max,
            random,
            now: 0,
            services,
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        let reports = self.pbx.report(BootMs(self.now));
        reports.iter().all(|unit| unit.state == "healthy") && self.services.iter().all(Service::listens)
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.pbx.has_given_up(BootMs(self.now))
    }

    /// Returns what status shows about the PBX.
    pub(super) fn failure(&self) -> String {
        self.pbx.report(BootMs(self.now)).remove(PBX).detail
    }

    pub(super) fn kills(&self) -> u32 {
        self.services.iter().map(|service| service.kills).sum()
    }

    pub(super) fn is_untouched(&self) -> bool {
        self.kills() == 0 && self.failed_ms == 0 && self.events.iter().all(BTreeSet::is_empty)
    }

    pub(super) fn run(&mut self, millis: u64) {
        self.run_until(millis, |_| false);
    }

    /// Returns false if the condition has not held within this time.
    pub(super) fn run_until(&mut self, millis: u64, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + millis;
        while self.now < end {
            self.tick();
            if condition(self) {
                return true;
            }
        }
        false
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        for service in &mut self.services {
            service.advance(self.now);
        }
        if !self.services[DATABASE].listens() || self.services[DATABASE].is_frozen {
            self.database_down_at = self.now;
        }
        // A run that began before the database was back may end shortly afterwards.
        if let Some(after) = self.crashes_without_database_ms
            && self.services[PBX].is_running_since(self.database_down_at.min(self.now - after))
            && self.now <= self.database_down_at + after
        {
            self.services[PBX].crash();
        }
        while let Some(position) = self.tasks.iter().position(|task| task.due <= self.now) {
            let task = self.tasks.remove(position);
            self.resume(task);
        }
        self.decide();
        if self.has_given_up() {
            self.failed_ms += TICK_MS;
        }
    }

    fn decide(&mut self) {
        self.pbx.set_limits(Limits {
            maintenance: self.maintenance,
            writes_wait: self.writes_wait,
            ..Limits::default()
        });
        let mut duties = Vec::new();
        self.pbx
            .duties(at(self.now), Goal::Run, &mut self.raised_faults, &mut duties);
        for duty in duties {
            let Duty::Unit { unit, job, verb } = duty else {
                unreachable!("the PBX has only duties for its units");
            };
            let is_question = matches!(verb, Verb::Look | Verb::Check);
            // A new job takes the place of the one before it.
            self.tasks
                .retain(|task| is_question || task.is_question || task.unit != unit);
            self.tasks.push(Task {
                unit,
                job,
                is_question,
                due: self.now + TICK_MS,
                stage: Stage::Begin(verb),
            });
        }
        for fault in self.raised_faults.iter() {
            if fault.kind == Kind::UnitRestarted {
                let unit = if fault.subject == "pbx" { PBX } else { DATABASE };
                self.events[unit].insert(fault.since);
            }
        }
    }

    fn resume(&mut self, task: Task) {
        let unit = task.unit;
        let mut delay = self.random.between(1, self.latency_ms_max);
        let stage = match task.stage {
            Stage::Begin(verb) => self.begin(unit, verb),
            Stage::AwaitStart => self.await_start(unit),
            Stage::Probe(mut observation, began) => match self.probe(unit, began) {
                Some(result) => {
                    observation.probes.push(result);
                    Stage::AddHistory(observation)
                }
                None => {
                    delay = TICK_MS;
                    Stage::Probe(observation, began)
                }
            },
            Stage::AddHistory(mut observation) => {
                let service = &mut self.services[unit];
                observation.intervention = service.history.report(|job| service.own_jobs.contains(&job));
                self.record_ends(unit);
                observation.ends = self.ends[unit].clone();
                Stage::Answer(Outcome::Observed(Box::new(observation)))
            }
            Stage::Answer(outcome) => {
                self.pbx
                    .hear(at(self.now), unit, task.job, outcome, &mut self.raised_faults);
                return self.decide();
            }
        };
        self.tasks.push(Task {
            due: self.now + delay,
            stage,
            ..task
        });
    }

    fn begin(&mut self, unit: usize, verb: Verb) -> Stage {
        let service = &mut self.services[unit];
        match verb {
            Verb::Start => {
                service.start_for_agent();
                Stage::AwaitStart
            }
            Verb::Abort => {
                service.kill_for_agent();
                Stage::Answer(Outcome::Stopped(Ok(())))
            }
            Verb::Look if service.read().is_down() => Stage::AddHistory(Seen::NotRunning.into()),
            Verb::Look => Stage::AddHistory(Seen::Running.into()),
            Verb::Check => {
                let reported = service.read().report("the service");
                match reported.allows_probes() {
                    true => Stage::Probe(reported.into(), self.now),
                    false => Stage::AddHistory(reported.into()),
                }
            }
            // The slowest answers can let a stop time out.
            Verb::Kill => {
                service.kill_for_agent();
                Stage::Answer(Outcome::Killed(Ok(())))
            }
            _ => unreachable!("no story needs {verb:?}"),
        }
    }

    fn await_start(&mut self, unit: usize) -> Stage {
        let reading = self.services[unit].read();
        if reading.is_up() {
            return Stage::Answer(Outcome::Started);
        }
        if !reading.stays_down() {
            return Stage::AwaitStart;
        }
        self.record_ends(unit);
        Stage::Answer(Outcome::StartFailed(self.ends[unit].why.clone()))
    }

    fn record_ends(&mut self, unit: usize) {
        for end in self.services[unit].history.take_ends() {
            self.ends[unit].record(end.is_crash, format!("{}: {PROGRAMS_ERROR}", end.what));
        }
    }

    /// Returns `None` while the probe waits for its answer.
    fn probe(&self, unit: usize, began: u64) -> Option<Result<(), ProbeFailure>> {
        let service = &self.services[unit];
        let waits_for_database = self
            .reconnect_ms
            .is_some_and(|after| unit == PBX && self.now <= self.database_down_at + after);
        let why = if !service.listens() {
            "refused"
        } else if !service.is_frozen && !waits_for_database {
            return Some(Ok(()));
        } else if self.now >= began + self.probe_timeouts_ms[unit] {
            "no answer"
        } else {
            return None;
        };
        Some(Err(ProbeFailure {
            why: why.to_owned(),
            cause: ProbeCause::Unit,
            is_inconclusive: false,
        }))
    }
}
