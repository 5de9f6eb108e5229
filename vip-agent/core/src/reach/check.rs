//! One recurring network check: when it is due, and which state follows from its recent results.

use std::time::Duration;

use holdfast_config::{Health, ReachTarget};
use holdfast_proto::control::reach_check::State;

use super::UnitProbe;
use super::routes::Gateway;
use crate::clock::BootMs;

pub(super) const EVERY: Duration = Duration::from_secs(2);
/// A result or a peer's report that is older than this is ignored.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(5);
const STEADY_AFTER_PASSES: u32 = 3;
/// A check is `Failing` when it has failed for this long. This exceeds `EVERY` plus `LOCAL_TIMEOUT`, so the active node
/// notices a hung PBX before a standby reports it.
const FAILING_AFTER: Duration = Duration::from_secs(3);
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a probe on the active node. It is shorter than the standbys' `TIMEOUT`, because a PBX that is too
/// slow for them must fail here too, or it would look like a firewall.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval of a local probe that keeps failing, so that a slow PBX gets few additional requests.
const LOCAL_BACKOFF: Duration = Duration::from_secs(10);

/// What a check tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// One of these gateways must answer ARP or neighbour discovery.
    Gateway(Vec<Gateway>),
    GatewayPing(Gateway),
    /// This node must have a BGP session, over which it can announce a routed VIP.
    BgpSession,
    /// The packets that arrive for the first VIP. It has no result, and reports `Input::VipTraffic` instead.
    VipTraffic,
    /// The system's resolver must answer in time, whatever it answers.
    NameServers,
    /// An entry of `vip.reach`.
    Target(ReachTarget),
    /// A unit's probe on the active node.
    LocalProbe(Health),
    /// The traffic of a probe's port on the active node. It has no result, and reports `Input::Traffic` instead.
    Traffic(UnitProbe),
    /// Whether a PBX on another host answers at the VIP, tested with a unit's probe or else with SIP at its usual port.
    /// It has no result, and reports `Input::OtherPbx` instead.
    OtherPbx(Option<Health>),
    /// A unit's probe that a standby sends to the VIP. Its results belong to one term, and to one unbroken series of
    /// passes on the active node, which `run` identifies.
    OutsideProbe {
        probe: Health,
        term: u64,
        run: u64,
    },
}

/// A check to run once, with `within` as its timeout. Its result must come back as `Input::Result`.
#[derive(Debug)]
pub struct Job {
    pub id: u64,
    pub subject: Subject,
    pub within: Duration,
}

pub(super) struct Check {
    /// The name by which the nodes match their checks.
    pub name: String,
    pub subject: Subject,
    /// Why the latest attempt failed.
    pub error: Option<String>,
    /// Why the kernel has refused the latest attempt.
    pub refusal: Option<String>,
    /// The number of passes or failures in a row.
    streak: u32,
    /// When the first attempt of that streak began.
    pub since: BootMs,
    /// When the latest attempt began.
    began: Option<BootMs>,
    /// When the latest result arrived.
    ended: BootMs,
    /// The id of the attempt that is under way.
    job: Option<u64>,
}

impl Check {
    pub(super) fn new(name: String, subject: Subject) -> Self {
        Self {
            name,
            subject,
            error: None,
            refusal: None,
            streak: 0,
            since: BootMs(0),
            began: None,
            ended: BootMs(0),
            job: None,
        }
    }

    pub(super) fn is_probe(&self) -> bool {
        matches!(self.subject, Subject::LocalProbe(_) | Subject::OutsideProbe { .. })
    }

    pub(super) fn state(&self, now: BootMs) -> State {
        match self.error {
            _ if self.streak == 0 || now.since(self.ended) > FRESH_FOR => State::Unknown,
            None if self.streak >= STEADY_AFTER_PASSES => State::Steady,
            None => State::Passing,
            Some(_) if self.streak > 1 && self.ended.since(self.since) >= FAILING_AFTER => State::Failing,
            Some(_) => State::Unknown,
        }
    }

    pub(super) fn begin_if_due(&mut self, now: BootMs, id: u64) -> Option<Job> {
        let (every, within) = match self.subject {
            Subject::LocalProbe(_) if self.error.is_some() && self.streak > 1 => (LOCAL_BACKOFF, LOCAL_TIMEOUT),
            Subject::LocalProbe(_) => (EVERY, LOCAL_TIMEOUT),
            Subject::Target(_) | Subject::NameServers => (EVERY, EVERY),
            _ if self.state(now) == State::Unknown => (TIMEOUT, TIMEOUT),
            _ => (EVERY, TIMEOUT),
        };
        // All checks begin at multiples of their interval, so that they wake the process together.
        if self.job.is_some() || self.began.is_some_and(|began| round(began, every) == round(now, every)) {
            return None;
        }
        self.job = Some(id);
        self.began = Some(now);
        Some(Job {
            id,
            subject: self.subject.clone(),
            within,
        })
    }

    /// Notes that the kernel has refused the attempt, which makes the state unknown. A local probe counts as passed
    /// instead, so that the standbys keep testing the VIP.
    pub(super) fn hear_refusal(&mut self, now: BootMs, job: u64, why: &str) {
        if matches!(self.subject, Subject::LocalProbe(_)) {
            self.hear(now, job, None);
        } else if self.job.take_if(|id| *id == job).is_some() {
            self.streak = 0;
            self.refusal = Some(why.to_owned());
        }
    }

    pub(super) fn hear(&mut self, now: BootMs, job: u64, error: Option<&String>) {
        if self.job.take_if(|id| *id == job).is_none() {
            return;
        }
        self.refusal = None;
        if self.streak == 0 || self.error.is_some() != error.is_some() {
            self.streak = 0;
            self.since = self.began.unwrap_or(now);
        }
        self.streak = self.streak.saturating_add(1);
        self.error = error.cloned();
        self.ended = now;
    }
}

/// Returns the number of the interval of the length `every` that contains `time`.
pub(super) fn round(time: BootMs, every: Duration) -> u64 {
    time.0 / every.as_millis() as u64
}

pub(super) fn passes(state: State) -> bool {
    matches!(state, State::Passing | State::Steady)
}
