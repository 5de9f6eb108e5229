//! Compares what the three nodes can reach, and decides whether another node would serve the phones better.
//!
//! `address::reachability` judges each VIP on its own link. This module judges what lies beyond: the firewall in front
//! of the PBX, the gateways, the routes and the targets of `vip.reach`. This file gathers the evidence, and `rules`
//! draws the conclusions.
//!
//! Each node runs its checks and publishes their states in a `ReachReport`, which the daemons pass to the peers. A
//! *probe* here is one of a unit's health probes. The active node sends it locally, and the standbys send it to the VIP
//! from outside, which makes them its *witnesses*. A *run* is one unbroken series of local passes. docs/networks.md,
//! "Reachability", describes the checks for the operator.

mod audience;
mod check;
mod routes;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use holdfast_config::{Health, ReachTarget};
use holdfast_health::catalog::{Finding, Problem};
use holdfast_proto::control::reach_check::State;
use holdfast_proto::control::{ReachCheck, ReachReport};

pub use check::{Job, Subject};
pub use routes::{Gateway, Route, Routes};

use super::raised_faults::RaisedFaults;
use crate::clock::{BootMs, Now};
use audience::Audience;
use check::{Check, EVERY, FRESH_FOR, passes, round};
use rules::{Cause, Verdict};

/// Without new input, the rules are applied this often.
const JUDGE_EVERY: Duration = Duration::from_secs(1);

/// The name under which the check of the name servers is reported.
const DNS: &str = "DNS";

/// A unit's network probe that a standby can send to a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitProbe {
    pub name: String,
    pub vip: IpAddr,
    /// The probe with the host that the configuration names.
    pub as_configured: Health,
    /// The same probe with the VIP as its host.
    pub to_vip: Health,
    pub is_critical: bool,
}

/// What the agent tells the network checks.
#[derive(Debug)]
pub enum Input {
    /// The entries of `vip.reach` with their names.
    Targets(Vec<(String, ReachTarget)>),
    Probes(Vec<UnitProbe>),
    Routes(Routes),
    /// The latest reports of the peers that answer the daemon.
    Peers(Vec<ReachReport>),
    Result {
        job: u64,
        error: Option<String>,
    },
    /// The kernel has refused a check, so it has no result.
    Refused {
        job: u64,
        why: String,
    },
    /// A host that is not a node has sent a request to this probe's port, or has been answered.
    Traffic {
        probe: String,
        host: IpAddr,
        is_answer: bool,
    },
    /// A PBX has answered at the VIP, which this node does not have.
    OtherPbx,
    /// A packet has arrived for the first VIP, or none has for `VIP_SILENT_AFTER`.
    VipTraffic {
        is_silent: bool,
    },
    /// The VIP is routed, no command moves it, and this node may have to serve it.
    MayNeedBgp,
    /// Why containers on a bridge network do not send from the VIP.
    ContainerSource(Option<String>),
}

/// The part that this node has in the checks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Position {
    /// The role is changing, or the VIP has a more basic fault. Only the name servers may be checked.
    #[default]
    Neither,
    Standby,
    Active {
        term: u64,
    },
}

/// The state of the rest of the core, as far as the checks depend on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Situation {
    pub position: Position,
    pub pbx_is_up: bool,
    pub has_slow_start: bool,
    /// Repeating `acquire` may still bring the traffic back.
    pub may_reacquire: bool,
    /// Maintenance is off, and the operator has not stopped the PBX.
    pub may_move: bool,
}

#[derive(Default)]
pub(super) struct Reach {
    situation: Situation,
    targets: Vec<(String, ReachTarget)>,
    probes: Vec<UnitProbe>,
    routes: Option<Routes>,
    container_source_error: Option<String>,
    may_need_bgp: bool,
    checks: Vec<Check>,
    /// On the active node: whether other hosts are served, by the name of each probe that no standby confirms.
    audiences: BTreeMap<String, Audience>,
    /// On a standby: the term in which each failing probe's port has served other hosts. A new agent on the active node
    /// gets this evidence back from the standbys.
    served_in: BTreeMap<String, u64>,
    /// The fresh reports of the peers.
    peers: Vec<ReachReport>,
    /// Each peer's latest `ReachReport::round`, and when it first arrived. A report whose round stops changing is
    /// stale.
    rounds: BTreeMap<String, (u64, BootMs)>,
    /// The last report of another active node. Its routes must still count in the election after it has failed.
    last_active: Option<ReachReport>,
    /// The names of the checks that are known to have passed on a standby.
    passed_on_standby: BTreeSet<String>,
    /// The names of the checks that are known to have passed on an active node.
    passed_on_active: BTreeSet<String>,
    /// On a standby: true for a check that has passed here, and false for one that has passed only on the other
    /// standby.
    has_path: BTreeMap<String, bool>,
    /// Since when each route has differed. `None` means that the operator has accepted the difference.
    differences: BTreeMap<String, Option<BootMs>>,
    /// The failed check for which this node has given up the role.
    gave_up_for: Option<Cause>,
    /// When this node was last trusted again without proof of a repair.
    forgiven_at: Option<BootMs>,
    verdict: Verdict,
    /// The period of `JUDGE_EVERY` in which the rules were last applied. New input resets it.
    judged_period: Option<u64>,
    last_job: u64,
    /// The number of calls, if the PBX reports it.
    pub calls: Option<u64>,
    /// The checks that the agent has yet to begin.
    pub jobs: Vec<Job>,
    /// This node's report for its peers.
    pub report: ReachReport,
}

impl Reach {
    pub(super) fn hear(&mut self, now: BootMs, input: Input) {
        self.judged_period = None;
        match input {
            Input::OtherPbx | Input::VipTraffic { .. } => {}
            Input::MayNeedBgp => self.may_need_bgp = true,
            Input::Targets(targets) => self.targets = targets,
            Input::Probes(probes) => self.probes = probes,
            Input::Routes(routes) => self.routes = Some(routes),
            Input::ContainerSource(error) => self.container_source_error = error,
            Input::Result { job, error } => self
                .checks
                .iter_mut()
                .for_each(|check| check.hear(now, job, error.as_ref())),
            Input::Refused { job, why } => self
                .checks
                .iter_mut()
                .for_each(|check| check.hear_refusal(now, job, &why)),
            Input::Traffic { probe, host, is_answer } => {
                self.audiences
                    .entry(probe)
                    .and_modify(|audience| audience.hear(now, host, is_answer));
            }
            Input::Peers(peers) => {
                for peer in &peers {
                    let known = self.rounds.get(&peer.node);
                    if known.is_none_or(|(round, _)| *round != peer.round) {
                        self.rounds.insert(peer.node.clone(), (peer.round, now));
                    }
                }
                self.peers = peers;
            }
        }
    }

    /// Requests a test of whether a PBX on another host answers at the VIP. It prefers a SIP probe.
    pub(super) fn look_for_other_pbx(&mut self) {
        let probe = self
            .probes
            .iter()
            .min_by_key(|probe| !matches!(probe.to_vip, Health::Sip(_)));
        self.jobs.push(Job {
            id: 0,
            subject: Subject::OtherPbx(probe.map(|probe| probe.to_vip.clone())),
            within: check::TIMEOUT,
        });
    }

    /// Forgets past faults and accepts the network as it is now, for `holdfast clear`.
    pub(super) fn forget(&mut self) {
        self.passed_on_standby.clear();
        self.passed_on_active.clear();
        self.has_path.clear();
        self.differences.values_mut().for_each(|since| *since = None);
        self.gave_up_for = None;
        self.forgiven_at = None;
        self.judged_period = None;
    }

    /// Returns the finding of the active node if a standby would serve the phones better.
    pub(super) fn fault(&self) -> Option<Finding> {
        self.verdict.give_up_for.as_ref().map(|cause| cause.finding)
    }

    /// Returns true if a probe passes only on this node.
    pub(super) fn fails_from_outside(&self) -> bool {
        self.verdict.fails_from_outside
    }

    /// Returns true if the active node asks for a failover. It does not while an order keeps the PBX in place.
    pub(super) fn gives_up(&self) -> bool {
        self.fault().is_some() && self.situation.may_move
    }

    /// Returns what this standby cannot reach, or could not when it was active.
    pub(super) fn faults_as_standby(&self) -> impl Iterator<Item = Problem> {
        self.verdict.with_findings()
    }

    /// Begins the checks that are due, renews this node's report and applies the rules.
    pub(super) fn update(&mut self, now: Now, situation: Situation, faults: &mut RaisedFaults) {
        let before = std::mem::replace(&mut self.situation, situation);
        let second = round(now.boot, JUDGE_EVERY);
        if self.judged_period.replace(second) == Some(second) && before == situation {
            return;
        }
        if before.position != situation.position {
            // The results do not carry over, because the node now sends from another address.
            self.checks.clear();
            self.audiences.clear();
            self.gave_up_for = self.verdict.give_up_for.take().or(self.gave_up_for.take());
        }

        // Drop the stale reports before anything uses them as evidence.
        self.peers.retain(|peer| {
            let (_, arrived_at) = self.rounds[&peer.node];
            now.boot.since(arrived_at) <= FRESH_FOR
        });
        if self.is_active() {
            self.gave_up_for = None;
            self.last_active = None;
        } else if let Some(active) = self.active_peer() {
            self.last_active = Some(active.clone());
        }

        // The report is written before the steps after it, because they read this node's results from it like a peer's.
        self.plan(now.boot);
        self.write_report(now.boot);
        self.note_passes();
        self.note_paths(now.boot);
        self.watch_traffic(now.boot);
        self.report.awaits_witness = self.awaits_witness(now.boot);
        let verdict = self.judge(now.boot);
        verdict.raise(&self.verdict, now, faults);
        self.verdict = verdict;
    }

    /// Returns true if the name servers are silent here, and no other node is known to get answers.
    pub(super) fn is_dns_silent_everywhere(&self, now: BootMs) -> bool {
        self.checks
            .iter()
            .any(|check| check.subject == Subject::NameServers && check.state(now) == State::Failing)
            && !self.peers.iter().any(|peer| passes(state(peer, DNS)))
    }

    fn is_active(&self) -> bool {
        matches!(self.situation.position, Position::Active { .. })
    }

    fn active_peer(&self) -> Option<&ReachReport> {
        self.peers
            .iter()
            .filter(|peer| peer.active)
            .max_by_key(|peer| peer.term)
    }

    fn standbys(&self) -> impl Iterator<Item = &ReachReport> {
        self.peers.iter().filter(|peer| !peer.active)
    }

    /// Lists the name and the subject of each check that this node should run. A check whose failure can explain the
    /// failure of others comes before them.
    fn subjects(&self) -> Vec<(String, Subject)> {
        let asks_dns =
            self.situation.has_slow_start || self.active_peer().is_some_and(|peer| find(peer, DNS).is_some());
        let mut all = Vec::new();
        if asks_dns {
            all.push((DNS.to_owned(), Subject::NameServers));
        }
        let Some(routes) = self
            .routes
            .as_ref()
            .filter(|_| self.situation.position != Position::Neither)
        else {
            return all;
        };
        for route in routes.for_phones().filter(|route| !route.gateways.is_empty()) {
            all.push((route.gateway_name(), Subject::Gateway(route.gateways.clone())));
            if let [gateway] = route.gateways[..] {
                all.push((
                    format!("gateway {} by ping", gateway.address),
                    Subject::GatewayPing(gateway),
                ));
            }
        }
        if self.may_need_bgp {
            all.push(("a BGP router".to_owned(), Subject::BgpSession));
        }
        all.extend(
            self.targets
                .iter()
                .map(|(name, target)| (name.clone(), Subject::Target(target.clone()))),
        );
        all.extend(
            self.probes
                .iter()
                .filter_map(|probe| Some((probe.name.clone(), self.subject_of(probe, routes)?))),
        );
        all
    }

    /// Returns how this node should check a unit's probe, if at all. A standby sends it only while it passes on the
    /// active node.
    fn subject_of(&self, probe: &UnitProbe, routes: &Routes) -> Option<Subject> {
        if self.is_active() {
            // Until a standby has had an answer, the probe goes to the VIP. A service that listens only on loopback
            // never passes there, so the standbys leave it alone.
            let is_public = self.passed_on_standby.contains(&probe.name);
            let local = if is_public { &probe.as_configured } else { &probe.to_vip };
            return self.situation.pbx_is_up.then(|| Subject::LocalProbe(local.clone()));
        }
        let active = self.active_peer().filter(|_| routes.can_probe(probe.vip))?;
        let local = find(active, &probe.name).filter(|check| passes(check.state()))?;
        Some(Subject::OutsideProbe {
            probe: probe.to_vip.clone(),
            term: active.term,
            run: local.run,
        })
    }

    /// Brings `checks` in line with `subjects`, and begins those that are due. A check whose subject has changed loses
    /// its results.
    fn plan(&mut self, now: BootMs) {
        let mut known = std::mem::take(&mut self.checks);
        for (name, subject) in self.subjects() {
            if self.checks.iter().any(|check| check.name == name) {
                continue;
            }
            let at = known
                .iter()
                .position(|check| check.name == name && check.subject == subject);
            let mut check = at.map_or_else(|| Check::new(name, subject), |at| known.swap_remove(at));
            self.last_job += 1;
            self.jobs.extend(check.begin_if_due(now, self.last_job));
            self.checks.push(check);
        }
    }

    /// Requests a watch of the port of each probe that no standby confirms. Watching costs time for every packet, so it
    /// lasts only while the standbys get no answer.
    fn watch_traffic(&mut self, now: BootMs) {
        for probe in &self.probes {
            let Some(local) = find(&self.report, &probe.name).filter(|_| self.is_active()) else {
                continue;
            };
            let witnesses = self.witnesses(&probe.name, local.run);
            let is_inherited = witnesses
                .iter()
                .any(|peer| find(peer, &probe.name).is_some_and(|check| check.serves_others));
            let new = if is_inherited {
                Audience::inherited(now)
            } else {
                Audience::default()
            };
            if witnesses.iter().any(|peer| passes(state(peer, &probe.name))) {
                self.audiences.remove(&probe.name);
            } else if !witnesses.is_empty()
                && self.has_passed_outside(&probe.name)
                && self.audiences.entry(probe.name.clone()).or_insert(new).take_period(now)
            {
                self.jobs.push(Job {
                    id: 0,
                    subject: Subject::Traffic(probe.clone()),
                    within: audience::PERIOD,
                });
            }
        }
    }

    fn write_report(&mut self, now: BootMs) {
        let report_of = |check: &Check| ReachCheck {
            name: check.name.clone(),
            state: check.state(now).into(),
            has_passed_on_standby: self.passed_on_standby.contains(&check.name),
            serves_others: match check.subject {
                Subject::OutsideProbe { term, .. } => self.served_in.get(&check.name) == Some(&term),
                _ => self.serves_others(now, &check.name),
            },
            run: match check.subject {
                Subject::LocalProbe(_) => check.since.0,
                Subject::OutsideProbe { run, .. } => run,
                _ => 0,
            },
        };
        self.report.checks = self.checks.iter().map(report_of).collect();
        self.report.round = round(now, EVERY);
        self.report.active = self.is_active();
        self.report.term = match self.situation.position {
            Position::Active { term } => term,
            _ => self.active_peer().map_or(0, |peer| peer.term),
        };
        let is_no_witness = |UnitProbe { name, vip, .. }: &&UnitProbe| {
            let is_witness = |routes: &Routes| {
                routes.is_connected_to(*vip) || (routes.can_probe(*vip) && self.has_path.get(name) != Some(&false))
            };
            !self.routes.as_ref().is_none_or(is_witness)
        };
        self.report.no_witness_of = self
            .probes
            .iter()
            .filter(is_no_witness)
            .map(|probe| probe.name.clone())
            .collect();
        // A route through a dead gateway is nothing that the other nodes should have.
        let works = |route: &&Route| route.gateways.is_empty() || passes(state(&self.report, &route.gateway_name()));
        let routes = self.routes.iter().flat_map(Routes::for_phones);
        self.report.routes = routes.filter(works).map(Route::report).collect();
    }

    /// Updates `has_path`.
    fn note_paths(&mut self, now: BootMs) {
        for check in self
            .checks
            .iter()
            .filter(|check| matches!(check.subject, Subject::OutsideProbe { .. }))
        {
            if passes(check.state(now)) {
                self.has_path.insert(check.name.clone(), true);
            } else if check.state(now) == State::Failing
                && self.standbys().any(|peer| state(peer, &check.name) == State::Steady)
            {
                self.has_path.entry(check.name.clone()).or_insert(false);
            }
        }
    }

    /// Updates `served_in`, `passed_on_standby` and `passed_on_active` from the reports.
    fn note_passes(&mut self) {
        for Check { name, subject, .. } in &self.checks {
            if passes(state(&self.report, name)) {
                self.served_in.remove(name);
            } else if let Some(active) = self
                .active_peer()
                .filter(|peer| find(peer, name).is_some_and(|check| check.serves_others))
            {
                self.served_in.insert(name.clone(), active.term);
            }
            // The pings of a gateway count only on the node that has sent them, because a firewall may drop those of
            // one node on purpose.
            let peers = self
                .peers
                .iter()
                .filter(|_| !matches!(subject, Subject::GatewayPing(_)));
            for node in peers.chain([&self.report]).filter(|node| passes(state(node, name))) {
                let passed = if node.active {
                    &mut self.passed_on_active
                } else {
                    &mut self.passed_on_standby
                };
                passed.insert(name.clone());
            }
        }
    }
}

fn find<'a>(report: &'a ReachReport, name: &str) -> Option<&'a ReachCheck> {
    report.checks.iter().find(|check| check.name == name)
}

fn state(report: &ReachReport, name: &str) -> State {
    find(report, name).map_or(State::Unknown, ReachCheck::state)
}
