//! Simulates vip-agent on one machine: its real core drives a simulated kernel and a PBX of one unit. Operations on the
//! VIP complete at once, and operations on the unit take simulated time.

use super::random::Random;
use super::timers;
use super::vip_mix::AgentKind;
use holdfast_config::Unit;
use holdfast_proto::control::AgentReport;
use std::collections::VecDeque;
use std::time::Duration;
use vip_agent_core::{
    AddressEvent, BootMs, Core, Duty, Event, Facts, Now, Outcome, Policy, Seen, UnixMs, Verb, VipPolicy,
};

/// The kernel state that concerns the agent. The kernel removes the VIP a little after the address's lifetime expires.
#[derive(Default)]
pub struct Kernel {
    /// When the kernel removes the VIP, in true time. `None` if the VIP was never added, or the agent has removed it.
    until_us: Option<u64>,
    /// When the gate (the packet filter that silences the VIP) closes, by the machine's clock. Zero if there is no gate
    /// or nothing to silence.
    gate_ms: u64,
    /// The cgroup of the PBX is frozen.
    pub is_unit_frozen: bool,
}

/// The longest delay with which an idle kernel removes an expired address.
const OVERSHOOT_US: u64 = 250_000;
/// A gate stops filtering this long after it has closed.
const GATE_CLOSED_MS: u64 = 60_000;

impl Kernel {
    pub fn is_silenced(&self, now_ms: u64) -> bool {
        self.gate_ms > 0 && (self.gate_ms..self.gate_ms + GATE_CLOSED_MS).contains(&now_ms)
    }

    pub fn holds(&self, now_us: u64) -> bool {
        self.until_us.is_some_and(|until| now_us < until)
    }

    fn put(&mut self, now_us: u64, valid_us: u64, random: &mut Random) {
        self.until_us = Some(now_us + valid_us + random.between(0, OVERSHOOT_US));
    }

    pub(super) fn drop_it(&mut self) {
        self.until_us = None;
    }
}

pub struct Agent {
    core: Core,
    pub kind: AgentKind,
    running: bool,
    report: Option<AgentReport>,
}

/// The current state of the agent's machine, and the results of handling one event.
pub struct Around<'a> {
    pub now_us: u64,
    pub now_ms: u64,
    /// The lifetime of the VIP, converted from the machine's clock to true time.
    pub valid_us: u64,
    pub kernel: &'a mut Kernel,
    /// Another reachable machine answers for the VIP.
    pub other_has_it: bool,
    /// Every start of the PBX fails on this machine.
    pub pbx_is_broken: bool,
    pub random: &'a mut Random,
    /// The unit jobs that the agent has started, each as (duration in µs, unit, job, verb).
    pub later: Vec<(u64, usize, u64, Verb)>,
    pub added: bool,
}

fn at(now_ms: u64) -> Now {
    Now {
        boot: BootMs(now_ms),
        unix: UnixMs(1_700_000_000_000),
    }
}

fn policy() -> Policy {
    Policy {
        vip: Some(VipPolicy {
            valid: Duration::from_millis(timers::VALID_MS),
            renew_every: Duration::from_millis(timers::RENEW_EVERY_MS),
            renew_min_lease: Duration::from_millis(timers::RENEW_MIN_LEASE_MS),
        }),
        additional_vips: Vec::new(),
        vip_command_attempts: 0,
        units: vec![Unit {
            health_every: Duration::from_secs(2),
            health_failures: 2,
            start_timeout: Duration::from_secs(5),
            stop_timeout: Duration::from_millis(timers::UNITS_STOP_MS),
            ..Unit::named("pbx")
        }],
        grace: holdfast_config::Timers::default().grace,
    }
}

impl Agent {
    pub fn start(now_ms: u64, running: bool, kind: AgentKind) -> Self {
        Self {
            core: Core::new(policy(), at(now_ms)),
            kind,
            running,
            report: None,
        }
    }

    pub fn runs_unit(&self) -> bool {
        self.running
    }

    /// Simulates a crash of the PBX.
    pub fn loses_unit(&mut self) {
        self.running = false;
    }

    /// Handles one event and all duties that follow from it, as `vip_agent::agent` does.
    pub fn happen(&mut self, event: Event, around: &mut Around<'_>) {
        let works = match self.kind {
            AgentKind::Gated => true,
            AgentKind::Ungated => false,
            AgentKind::Flaky => self.core.is_gated() != around.random.chance(5),
        };
        // The simulated agent notices a lost gate at once. If a real agent is frozen when it loses its gate, only the
        // next active node's probe for the VIP prevents a duplicate address.
        if works != self.core.is_gated() {
            self.handle(Event::Gate { works }, around);
        }
        self.handle(event, around);
        match self.core.gate_closes_at() {
            Some(closes_at) if works => around.kernel.gate_ms = closes_at.0,
            Some(_) => around.kernel.gate_ms = 0,
            None => {}
        }
    }

    fn handle(&mut self, event: Event, around: &mut Around<'_>) {
        let mut duties = VecDeque::from(self.core.step(at(around.now_ms), event));
        while let Some(duty) = duties.pop_front() {
            for event in self.perform(duty, around) {
                let urgent = self.core.step(at(around.now_ms), Event::Address(event));
                urgent.into_iter().rev().for_each(|duty| duties.push_front(duty));
            }
        }
    }

    fn perform(&mut self, duty: Duty, around: &mut Around<'_>) -> Vec<AddressEvent> {
        match duty {
            Duty::AddVip | Duty::RenewVip => {
                around.kernel.put(around.now_us, around.valid_us, around.random);
                around.added |= duty == Duty::AddVip;
                vec![AddressEvent::Renewed {
                    asked: BootMs(around.now_ms),
                }]
            }
            Duty::DropVip => {
                around.kernel.drop_it();
                vec![read(around)]
            }
            Duty::ReadVip => vec![read(around)],
            Duty::AskForVip { .. } => {
                let other = around.other_has_it.then(|| "02:00:00:00:00:08".to_owned());
                vec![AddressEvent::Asked { other }]
            }
            Duty::Announce | Duty::VipCommand { .. } => Vec::new(),
            Duty::SetSource => vec![AddressEvent::SourceSet],
            Duty::ClearSource => vec![AddressEvent::SourceCleared],
            Duty::Unit { unit, job, verb } => {
                if matches!(verb, Verb::Freeze | Verb::Thaw) {
                    around.kernel.is_unit_frozen = verb == Verb::Freeze;
                }
                let most = match verb {
                    Verb::Start
                    | Verb::Revive
                    | Verb::RestartService(_)
                    | Verb::RestartServiceGracefully(_)
                    | Verb::Stop => 400_000,
                    Verb::Kill | Verb::Abort => 100_000,
                    Verb::Look | Verb::Check | Verb::Freeze | Verb::Thaw => 10_000,
                };
                around.later.push((around.random.between(1000, most), unit, job, verb));
                Vec::new()
            }
        }
    }

    pub fn unit_done(&mut self, unit: usize, job: u64, verb: Verb, around: &mut Around<'_>) {
        let outcome = match verb {
            Verb::Start if around.pbx_is_broken => Outcome::StartFailed("it is broken".to_owned()),
            Verb::Start | Verb::Revive | Verb::RestartService(_) | Verb::RestartServiceGracefully(_) => {
                self.running = true;
                Outcome::Started
            }
            Verb::Stop | Verb::Abort => {
                self.running = false;
                Outcome::Stopped(Ok(()))
            }
            Verb::Kill => {
                self.running = false;
                Outcome::Killed(Ok(()))
            }
            Verb::Freeze | Verb::Thaw => Outcome::Freezer(Ok(())),
            Verb::Look if self.running && around.kernel.is_unit_frozen => Outcome::Seen(Seen::Frozen),
            Verb::Check if self.running && around.kernel.is_unit_frozen => {
                Outcome::Seen(Seen::Unhealthy("it is frozen".to_owned()))
            }
            Verb::Look if self.running => Outcome::Seen(Seen::Running),
            Verb::Check if self.running => Outcome::Seen(Seen::Healthy),
            Verb::Look | Verb::Check => Outcome::Seen(Seen::NotRunning),
        };
        self.happen(Event::Unit { unit, job, outcome }, around);
    }

    /// Returns the report for the daemon, or `None` if it has not changed since the last call.
    pub fn report(&mut self, now_ms: u64) -> Option<AgentReport> {
        let report = vip_agent_core::role_report(&self.core, at(now_ms));
        if self.report.as_ref() == Some(&report) {
            return None;
        }
        self.report = Some(report.clone());
        Some(report)
    }

    pub fn take_exit_notice(&mut self, now_ms: u64) -> Option<vip_agent_core::ExitNotice> {
        self.core.take_exit_notice(BootMs(now_ms))
    }

    /// Describes why this node is not eligible to serve, for failure messages.
    pub fn objections(&self, now_ms: u64) -> String {
        let report = vip_agent_core::role_report(&self.core, at(now_ms));
        let last_resort = report.last_resort;
        let reasons = report.not_eligible_because.join(", ");
        format!(
            "[{reasons}] last resort {last_resort}, {}",
            self.core.phase(BootMs(now_ms))
        )
    }

    /// Makes the agent send its report again, as it does when it connects to a daemon.
    pub fn connected(&mut self) {
        self.report = None;
    }

    pub fn hear(&mut self, mut facts: Facts, around: &mut Around<'_>) {
        facts.heard = BootMs(around.now_ms);
        self.happen(Event::Facts(facts), around);
    }
}

fn read(around: &Around<'_>) -> AddressEvent {
    AddressEvent::Read {
        present: around.kernel.holds(around.now_us),
        interface: Ok("eth0".to_owned()),
        has_link: true,
    }
}
