//! A simulated kernel, PBX and daemon for the tests. `World` carries out the core's duties, and checks the invariants
//! for each duty and after each step.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_config::{Health, Probe, UnitControl};

use super::*;
use crate::lease::Orders;

const LEASE_MIN: Duration = Duration::from_millis(400);
const GRACE: Duration = Duration::from_secs(3);
const VALID_MS: u64 = 1000;

#[derive(Debug, Clone, Default)]
pub(super) struct Service {
    pub(super) seen: ServiceSeen,
    pub(super) is_hung: bool,
    /// The service exits after each start. Like `never_starts`, this outlasts a restart.
    pub(super) crashes: bool,
    pub(super) never_starts: bool,
}

impl Service {
    fn start(&mut self) {
        (self.seen.fault, self.is_hung) = (self.crashes.then(|| "it has exited".to_owned()), false);
        (self.seen.is_starting, self.seen.intervention) = (self.never_starts, None);
    }
}

/// One node. Each `Vec` of facts about the units is indexed by the unit's id.
#[derive(Default)]
pub(super) struct World {
    pub(super) core: Core,
    pub(super) now: u64,
    /// When the kernel lets the VIP expire, or `None` if the VIP is absent.
    pub(super) address_until: Option<u64>,
    pub(super) running: Vec<bool>,
    /// The unit runs, but fails its checks.
    pub(super) sick: Vec<bool>,
    /// The unit survives every stop and kill.
    pub(super) immortal: Vec<bool>,
    /// How many of the unit's next stops fail and do nothing.
    pub(super) stop_fails: Vec<u32>,
    /// How many of the unit's next starts fail although a part of it runs.
    pub(super) start_fails: Vec<u32>,
    /// The unit's state cannot be determined.
    pub(super) unclear: Vec<bool>,
    /// The unit's `revive` command makes it healthy.
    pub(super) revives: Vec<bool>,
    /// The unit exits as soon as it is started.
    pub(super) refuses: Vec<bool>,
    /// The services of unit 0. Each has a probe if the policy names it.
    pub(super) services: Vec<Service>,
    pub(super) has_calls: bool,
    pub(super) cause: ProbeCause,
    pub(super) began_empty: bool,
    pub(super) mount_is_scanned: bool,
    pub(super) is_full: bool,
    pub(super) follows_loss: bool,
    pub(super) are_calls_unknown: bool,
    pub(super) is_engine_down: bool,
    /// What systemd reports about each unit.
    pub(super) interventions: Vec<Option<Intervention>>,
    pub(super) frozen: Vec<bool>,
    pub(super) node: String,
    pub(super) records: HashMap<String, String>,
    pub(super) part_restarts: HashMap<String, u64>,
    probes: Vec<Probe>,
    pub(super) orders: Orders,
    pub(super) stable_elsewhere: bool,
    /// For how many milliseconds the thread is paused before the next add or renewal reaches the kernel.
    pub(super) stall: u64,
    /// How many milliseconds each job on a unit takes.
    pub(super) unit_takes: u64,
    /// From when and until when another machine answers for the VIP.
    pub(super) other: (u64, u64),
    /// When the first probe for another holder was sent in this role, since the VIP was last here.
    asking_since: Option<u64>,
    /// A suspended role continues long after the previous holder's time, so the next add needs no probes.
    is_resuming: bool,
    pub(super) has_link: bool,
    pub(super) route_problem: Option<String>,
    /// Why the kernel refuses to make the VIP the source of its routes.
    pub(super) source_error: Option<String>,
    pub(super) is_kernel_slow: bool,
    pub(super) has_default_route: bool,
    /// The duties since the last `take`, in order.
    pub(super) done: Vec<Duty>,
    needs_vip: Vec<bool>,
    /// The jobs under way, by the time of their end, their unit and their id.
    pending: BTreeMap<(u64, usize, u64), Verb>,
}

pub(super) fn probe(service: Option<String>) -> Probe {
    let health = Health::Command(Vec::new());
    Probe { health, service }
}

pub(super) fn commands(can_revive: bool) -> UnitControl {
    UnitControl::Command {
        start: Vec::new(),
        stop: Vec::new(),
        status: Vec::new(),
        kill: Vec::new(),
        revive: Vec::from_iter(can_revive.then(String::new)),
    }
}

pub(super) fn unit(name: &str) -> Unit {
    Unit {
        health_grace: Duration::ZERO,
        health_every: Duration::from_millis(500),
        health_failures: 2,
        start_timeout: Duration::from_secs(2),
        stop_timeout: Duration::from_secs(2),
        ..Unit::named(name)
    }
}

/// Returns the policy of a node with one VIP and no commands.
pub(super) fn policy(units: Vec<Unit>) -> Policy {
    Policy {
        vip: Some(VipPolicy {
            valid: Duration::from_millis(VALID_MS),
            renew_every: Duration::from_millis(200),
            renew_min_lease: LEASE_MIN,
        }),
        additional_vips: Vec::new(),
        vip_command_attempts: 0,
        units,
        grace: GRACE,
    }
}

impl World {
    pub(super) fn new(units: usize) -> Self {
        Self::of((0..units).map(|index| unit(&format!("u{index}"))).collect())
    }

    pub(super) fn of(policies: Vec<Unit>) -> Self {
        Self::with_spare_ids(policies, 0)
    }

    /// A world that has room for the units that a reload adds.
    pub(super) fn with_spare_ids(policies: Vec<Unit>, spare: usize) -> Self {
        let units = policies.len() + spare;
        let mut needs_vip: Vec<bool> = policies.iter().map(|policy| policy.needs_vip).collect();
        needs_vip.resize(units, true);
        let probes = policies.first().map(|it| it.probes.clone()).unwrap_or_default();
        let now = 1_000_000;
        Self {
            core: Core::new(policy(policies), at(now)),
            now,
            running: vec![false; units],
            sick: vec![false; units],
            immortal: vec![false; units],
            stop_fails: vec![0; units],
            start_fails: vec![0; units],
            unclear: vec![false; units],
            revives: vec![false; units],
            refuses: vec![false; units],
            interventions: vec![None; units],
            frozen: vec![false; units],
            probes,
            unit_takes: 30,
            has_link: true,
            needs_vip,
            ..Self::default()
        }
    }

    pub(super) fn facts(&self, role: Role, term: u64, lease_ms: u64) -> Facts {
        // A daemon keeps its mount if it is elected again during a suspension.
        let last = self.core.facts.as_ref();
        let kept = last.filter(|last| last.term == term || last.role == Role::Suspended);
        Facts {
            role,
            term,
            lease_until: (lease_ms > 0).then(|| BootMs(self.now + lease_ms)),
            writable: true,
            heard: BootMs(self.now),
            orders: self.orders,
            stable_elsewhere: self.stable_elsewhere,
            mount: kept.map_or((0, term), |last| last.mount),
            node: self.node.clone(),
            records: self.records.clone(),
            part_restarts: self.part_restarts.clone(),
            began_empty: self.began_empty,
            mount_is_scanned: self.mount_is_scanned,
            is_full: self.is_full,
            follows_loss: self.follows_loss,
            ..Facts::default()
        }
    }

    pub(super) fn hear(&mut self, role: Role, term: u64, lease_ms: u64) {
        self.records.extend(self.core.changed_records());
        let facts = self.facts(role, term, lease_ms);
        self.step(Event::Facts(facts));
    }

    /// Lets time pass, with the loop's ticks, while the lease stays as it is.
    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + millis;
        while self.now < end {
            self.now = (self.now + 20).min(end);
            self.kernel_clock();
            self.finish_jobs();
            self.step(Event::Tick);
        }
    }

    /// Lets time pass with a daemon that renews the lease.
    pub(super) fn pass_leased(&mut self, role: Role, term: u64, millis: u64) {
        for _ in 0..millis / 100 {
            self.hear(role, term, 1500);
            self.pass(100);
        }
    }

    /// Lets a long time pass in few steps, as an active node or as a standby.
    pub(super) fn pass_long(&mut self, role: Role, term: u64, millis: u64) {
        for _ in 0..millis / 200 {
            self.now += 200;
            self.kernel_clock();
            self.hear(role, term, if role == Role::Standby { 0 } else { 1500 });
            self.finish_jobs();
        }
    }

    /// Takes a world that has heard nothing yet through a promotion in term 7.
    pub(super) fn promote(&mut self) {
        self.pass(100);
        self.hear(Role::Standby, 6, 0);
        self.pass(100);
        self.pass_leased(Role::Promoting, 7, 1000);
        self.pass_leased(Role::Active, 7, 2000);
    }

    /// Promotes the node, and forgets the duties on the way.
    pub(super) fn activated(mut self) -> Self {
        self.promote();
        self.take();
        self
    }

    /// Gives unit 0 a service with the next id.
    pub(super) fn add_service(&mut self, name: &str, critical: bool, depends_on: &[u16]) -> &mut Service {
        let seen = ServiceSeen {
            id: self.services.len() as u16,
            name: name.to_owned(),
            critical,
            depends_on: depends_on.to_vec(),
            ..ServiceSeen::default()
        };
        self.services.push(Service {
            seen,
            ..Service::default()
        });
        self.services.last_mut().unwrap()
    }

    /// Gives the order of `holdfast pbx stop`, or ends it.
    pub(super) fn order_stop(&mut self, stopped: bool) {
        self.orders.stopped = stopped;
        self.orders.stop_revision += 1;
    }

    pub(super) fn has_failed(&self) -> bool {
        self.core.pbx_failed(at(self.now))
    }

    pub(super) fn has_alarm(&self, words: &str) -> bool {
        let mut all = self.core.raised_faults.iter();
        all.any(|raised| raised.needs_action && raised.summary.contains(words))
    }

    /// Returns the text of each alarm and event.
    pub(super) fn fault_texts(&self) -> Vec<&str> {
        self.core
            .raised_faults
            .iter()
            .map(|raised| raised.summary.as_str())
            .collect()
    }

    pub(super) fn reports(&self, id: &str) -> bool {
        self.core.raised_faults.iter().any(|raised| raised.kind.id() == id)
    }

    pub(super) fn take(&mut self) -> Vec<Duty> {
        std::mem::take(&mut self.done)
    }

    pub(super) fn state(&self, unit: usize) -> &'static str {
        self.core.units(BootMs(self.now))[unit].state
    }

    /// Takes the duties, and returns those on units, without `Look` and `Check`.
    pub(super) fn verbs(&mut self) -> Vec<(usize, Verb)> {
        let verbs = self.take().into_iter().filter_map(|duty| match duty {
            Duty::Unit { unit, verb, .. } => Some((unit, verb)),
            _ => None,
        });
        verbs
            .filter(|(_, verb)| !matches!(verb, Verb::Look | Verb::Check))
            .collect()
    }

    pub(super) fn step(&mut self, event: Event) {
        let mut duties = std::collections::VecDeque::from(self.decide(event));
        while let Some(duty) = duties.pop_front() {
            self.done.push(duty);
            for event in self.perform(duty) {
                let urgent = self.decide(event);
                urgent.into_iter().rev().for_each(|duty| duties.push_front(duty));
            }
        }
        self.assert_step_invariants();
    }

    fn decide(&mut self, event: Event) -> Vec<Duty> {
        if let (Event::Facts(facts), Some(last)) = (&event, &self.core.facts) {
            let resumes = last.role == Role::Suspended && self.now >= facts.vip_not_before.0 + 3000;
            self.is_resuming = (self.is_resuming || resumes) && !matches!(facts.role, Role::Standby | Role::Lost);
        }
        let duties = self.core.step(at(self.now), event);
        for duty in &duties {
            self.assert_duty_invariants(*duty);
            self.is_resuming &= *duty != Duty::AddVip;
            match duty {
                Duty::AskForVip { .. } => self.asking_since = self.asking_since.or(Some(self.now)),
                Duty::AddVip | Duty::RenewVip => self.asking_since = None,
                _ => {}
            }
        }
        if !matches!(
            self.core.lease_state(BootMs(self.now)),
            LeaseState::Holding | LeaseState::Handover
        ) {
            self.asking_since = None;
        }
        duties
    }

    fn perform(&mut self, duty: Duty) -> Vec<Event> {
        let event = match duty {
            Duty::AddVip | Duty::RenewVip => {
                let asked = BootMs(self.now);
                self.now += std::mem::take(&mut self.stall);
                self.kernel_clock();
                self.address_until = Some(self.now + VALID_MS);
                AddressEvent::Renewed { asked }
            }
            Duty::DropVip => {
                self.address_until = None;
                self.read()
            }
            Duty::ReadVip if self.is_kernel_slow => AddressEvent::ReadUnknown { what: "slow".into() },
            Duty::SetSource | Duty::ClearSource if self.is_kernel_slow => {
                AddressEvent::SourceUnknown { what: "slow".into() }
            }
            Duty::ReadVip => self.read(),
            Duty::AskForVip { .. } => AddressEvent::Asked {
                other: self.another_has_it().then(|| "02:00:00:00:00:08".to_owned()),
            },
            Duty::SetSource => {
                if let Some(what) = self.source_error.clone() {
                    return vec![Event::Address(AddressEvent::SourceFailed { what })];
                }
                let checked = AddressEvent::RoutesChecked {
                    problem: self.route_problem.clone(),
                    has_default_route: self.has_default_route,
                };
                return vec![Event::Address(AddressEvent::SourceSet), Event::Address(checked)];
            }
            Duty::ClearSource => AddressEvent::SourceCleared,
            Duty::Announce | Duty::VipCommand { .. } => return Vec::new(),
            Duty::Unit { unit, job, verb } => {
                if matches!(verb, Verb::Start | Verb::Stop | Verb::Kill | Verb::Abort) {
                    // A job that is under way is abandoned for the new one.
                    self.pending
                        .retain(|(_, of, _), verb| *of != unit || matches!(verb, Verb::Look | Verb::Check));
                }
                self.pending.insert((self.now + self.unit_takes, unit, job), verb);
                return Vec::new();
            }
        };
        vec![Event::Address(event)]
    }

    fn read(&self) -> AddressEvent {
        AddressEvent::Read {
            present: self.address_until.is_some(),
            interface: Ok("eth0".to_owned()),
            has_link: self.has_link,
        }
    }

    pub(super) fn another_has_it(&self) -> bool {
        (self.other.0..self.other.1).contains(&self.now)
    }

    fn kernel_clock(&mut self) {
        if self.address_until.is_some_and(|until| self.now >= until) {
            self.address_until = None;
        }
    }

    fn finish_jobs(&mut self) {
        while let Some(entry) = self.pending.first_entry() {
            let (due, unit, job) = *entry.key();
            if due > self.now {
                return;
            }
            let outcome = match entry.remove() {
                Verb::Start | Verb::Revive if self.start_fails[unit] > 0 => {
                    self.start_fails[unit] -= 1;
                    self.running[unit] = true;
                    Outcome::StartFailed("a part of it waits".to_owned())
                }
                Verb::Start => {
                    (self.running[unit], self.interventions[unit]) = (!self.refuses[unit], None);
                    for service in self.services.iter_mut().filter(|_| unit == 0) {
                        match self.records.get(&format!("stopped/u0/{}", service.seen.name)) {
                            Some(stop) if !stop.is_empty() => service.seen.fault = Some("not started".to_owned()),
                            _ => service.start(),
                        }
                    }
                    Outcome::Started
                }
                Verb::Revive => {
                    self.sick[unit] &= !self.revives[unit];
                    Outcome::Started
                }
                verb @ (Verb::Freeze | Verb::Thaw) => {
                    self.frozen[unit] = verb == Verb::Freeze;
                    Outcome::Freezer(Ok(()))
                }
                Verb::RestartService(id) | Verb::RestartServiceGracefully(id) => {
                    self.services[usize::from(id)].start();
                    Outcome::Started
                }
                Verb::Stop | Verb::Abort if self.stop_fails[unit] > 0 => {
                    self.stop_fails[unit] -= 1;
                    Outcome::Stopped(Err("nobody answers".to_owned()))
                }
                Verb::Stop | Verb::Abort => {
                    self.running[unit] &= self.immortal[unit];
                    Outcome::Stopped(Ok(()))
                }
                Verb::Kill => {
                    self.frozen[unit] = false;
                    self.running[unit] &= self.immortal[unit];
                    Outcome::Killed(Ok(()))
                }
                Verb::Look | Verb::Check if self.unclear[unit] => {
                    Outcome::Seen(Seen::Unclear("nobody answers".to_owned()))
                }
                Verb::Look if self.running[unit] && self.frozen[unit] => Outcome::Seen(Seen::Frozen),
                Verb::Look if self.running[unit] => Outcome::Seen(Seen::Running),
                Verb::Check
                    if self.running[unit] && unit == 0 && !(self.services.is_empty() && self.probes.is_empty()) =>
                {
                    Outcome::Checked(self.check())
                }
                Verb::Check if self.running[unit] && self.sick[unit] => {
                    Outcome::Seen(Seen::Unhealthy("sick".to_owned()))
                }
                Verb::Check if self.running[unit] => Outcome::Seen(Seen::Healthy),
                Verb::Look | Verb::Check => Outcome::Seen(Seen::NotRunning),
            };
            let outcome = match outcome {
                Outcome::Seen(seen) => Outcome::Checked(Check {
                    intervention: self.interventions[unit],
                    ..seen.into()
                }),
                other => other,
            };
            self.step(Event::Unit { unit, job, outcome });
        }
    }

    fn check(&self) -> Check {
        let fails = |probe: &Probe| {
            self.sick[0]
                || self
                    .services
                    .iter()
                    .any(|it| it.is_hung && probe.service.as_ref() == Some(&it.seen.name))
        };
        Check {
            probes: self
                .probes
                .iter()
                .map(|probe| fails(probe).then(|| "no answer".to_owned()))
                .collect(),
            services: self.services.iter().map(|it| it.seen.clone()).collect(),
            engine_error: self.is_engine_down.then(|| "no answer".to_owned()),
            has_calls: self.has_calls,
            causes: vec![self.cause.clone(); self.probes.len()],
            are_calls_unknown: self.are_calls_unknown,
            ..Seen::Healthy.into()
        }
    }

    /// Asserts the invariants of a duty, at the moment at which it is decided.
    fn assert_duty_invariants(&self, duty: Duty) {
        let now = BootMs(self.now);
        let lease_state = self.core.lease_state(now);
        let facts = self.core.facts.as_ref();
        match duty {
            Duty::AddVip | Duty::RenewVip => {
                let facts = facts.expect("an address without a word of the daemon");
                assert!(
                    facts.lease_left(now) >= LEASE_MIN,
                    "renewed with {:?} of the lease left",
                    facts.lease_left(now)
                );
                assert!(
                    now >= facts.vip_not_before,
                    "{duty:?} before the former owner's address is gone"
                );
                assert!(
                    matches!(lease_state, LeaseState::Holding | LeaseState::Handover)
                        || (lease_state == LeaseState::Suspended && facts.stalled),
                    "{duty:?} while {lease_state:?}"
                );
                // Another holder that has had time to answer the probes must be waited for, but only for a limited
                // time.
                let seen = self.another_has_it() && self.now >= self.other.0 + 150;
                let waited = self.asking_since.is_some_and(|since| self.now >= since + 3000);
                assert!(
                    duty == Duty::RenewVip || !seen || waited || self.is_resuming,
                    "added while another machine has it"
                );
            }
            Duty::Unit {
                unit,
                verb: Verb::Start | Verb::Revive | Verb::RestartService(_) | Verb::RestartServiceGracefully(_),
                ..
            } => {
                assert_eq!(lease_state, LeaseState::Holding, "started without the role");
                assert!(
                    facts.is_some_and(|facts| facts.writable),
                    "started without a file system"
                );
                assert!(
                    self.core.vip_held() || !self.needs_vip[unit],
                    "started before the address was here"
                );
                assert!(!self.core.orders.current().stopped, "started after `pbx stop`");
                assert!(!self.core.has_stale_units, "started beside units of an earlier role");
            }
            Duty::Unit {
                verb: Verb::Stop | Verb::Abort,
                ..
            } => {
                let leased = facts.is_some_and(|facts| facts.lease_left(now) > Duration::ZERO);
                assert!(leased, "stopped politely without a file system");
            }
            Duty::Unit {
                unit, verb: Verb::Kill, ..
            } if lease_state == LeaseState::Suspended => {
                let begun = matches!(self.state(unit), "stopping");
                assert!(
                    begun || self.core.has_stale_units || self.core.is_shutting_down,
                    "killed during the grace"
                );
            }
            _ => {}
        }
    }

    /// Asserts the invariants that must hold after every step.
    fn assert_step_invariants(&self) {
        let now = BootMs(self.now);
        let lease_state = self.core.lease_state(now);
        // The VIP stays through a stall of the disks, for as long as the lease lasts.
        let lacks_lease = lease_state == LeaseState::Suspended && !self.core.is_stalled(now);
        if matches!(lease_state, LeaseState::Idle | LeaseState::Lost) || lacks_lease {
            assert_eq!(self.address_until, None, "address still here while {lease_state:?}");
        }
        let is_catching_up = now < self.core.catching_up_until && self.core.is_lost_by_timeout();
        if matches!(lease_state, LeaseState::Idle | LeaseState::Lost) && !is_catching_up {
            for unit in self.core.units(BootMs(self.now)) {
                assert!(
                    matches!(unit.state, "unknown" | "stopped" | "stopping"),
                    "{} is {} while {lease_state:?}",
                    unit.name,
                    unit.state
                );
            }
        }
        if self.core.role_term > 0
            && self.core.released_term() >= self.core.role_term
            && lease_state != LeaseState::Idle
        {
            assert_eq!(self.address_until, None, "released with the address here");
            assert!(!self.running.contains(&true), "released with units running");
        }
    }
}

pub(super) fn at(millis: u64) -> Now {
    Now {
        boot: BootMs(millis),
        unix: UnixMs(1_700_000_000_000 + millis),
    }
}

/// Parts of the report that the daemon gets.
impl Core {
    pub(super) fn findings(&self, now: Now) -> holdfast_health::catalog::Findings {
        holdfast_health::status::agent_report::findings_of(&role_report(self, now))
    }

    pub(super) fn not_eligible_because(&self, now: Now) -> Vec<String> {
        role_report(self, now).not_eligible_because
    }

    pub(super) fn is_last_resort(&self, now: Now) -> bool {
        role_report(self, now).last_resort
    }
}
