//! The rules that turn the results of the network checks into alarms, a failover, or a fault of a standby.
//!
//! A *probe* is a unit's health probe, which the active node sends locally and the standbys send to the VIP. A *run* is
//! one unbroken series of local passes. A check is *steady* when it has passed three times in a row.
//!
//! 1. Only fresh evidence counts. A standby's probe must also belong to this term and to the current run.
//! 2. The active node has a fault if a critical probe passes locally, fails from both standbys, has passed from a
//!    standby before, and its port answers no other host. While one standby is away, another host whose request goes
//!    unanswered replaces it as the second witness. That needs zero calls, because the host may be a scanner. Anything
//!    less is only an alarm. A standby counts as away if it cannot send the probe, or if the probe has only ever passed
//!    from the other standby's network.
//! 3. The active node also has a fault if it fails to reach a gateway or target that a standby reaches steadily.
//! 4. A standby has a fault if another node reaches steadily what it does not.
//! 5. A standby needs the routes of the active node, and above all its default route.
//! 6. A check that has never passed causes no fault: a gateway may ignore pings, and a trunk may answer only the VIP. A
//!    BGP session is needed only once an active node has had one, because a routed VIP may be moved in another way.
//! 7. A node that has given up the role keeps its fault until `holdfast clear`, so a fault on all nodes causes at most
//!    two failovers. A fault of rule 3 can end in two more ways. If the check still fails when the node is a standby,
//!    rule 4 applies instead. If it is steady here and on the new active node, the fault is forgotten, but only once an
//!    hour.
//! 8. A check that the kernel refuses is only an alarm, and so are name servers that do not answer.

use std::time::Duration;

use holdfast_health::catalog::{Finding, Kind, Problem};
use holdfast_proto::control::ReachReport;
use holdfast_proto::control::reach_check::State;

use super::check::{Check, Subject};
use super::{Position, Reach, Routes, UnitProbe, find, state};
use crate::clock::{BootMs, Now};
use crate::raised_faults::RaisedFaults;

/// A failure is compared with the peers' results after this time. By then they have reported one that began on all
/// nodes at once.
const COMPARE_AFTER: Duration = Duration::from_secs(4);
/// Routes may differ for this long, because an operator changes them on one node after the other.
const ROUTES_DIFFER_AFTER: Duration = Duration::from_secs(10);
/// The default route may be missing for this long, because a network manager removes it for a moment when it applies
/// its configuration.
const NO_DEFAULT_ROUTE_AFTER: Duration = Duration::from_secs(1);
const FORGIVE_EVERY: Duration = Duration::from_secs(3600);

/// The failed check for which a node gives up the role.
pub(super) struct Cause {
    name: String,
    pub finding: Finding,
}

/// The result of applying the rules once.
#[derive(Default)]
pub(super) struct Verdict {
    /// Why the active node should give up the role.
    pub give_up_for: Option<Cause>,
    /// A probe passes locally, but fails from the standbys that send it.
    pub fails_from_outside: bool,
    /// The alarms to raise. One that has a finding also counts against this node as a standby.
    alarms: Vec<Problem>,
}

impl Verdict {
    fn add(&mut self, kind: Kind, subject: &str, what: String) -> &mut Problem {
        self.alarms.push(Problem::new(kind, what).about(subject));
        self.alarms.last_mut().expect("it has just been added")
    }

    /// Returns the faults that count against a standby, without their alarms, which `raise` reports.
    pub(super) fn with_findings(&self) -> impl Iterator<Item = Problem> {
        let found = self.alarms.iter().filter(|fault| fault.finding.is_some());
        found.cloned().map(|mut fault| {
            fault.is_listed = false;
            fault
        })
    }

    /// Raises this verdict's alarms, and clears those that only the `earlier` verdict had.
    pub(super) fn raise(&self, earlier: &Self, now: Now, faults: &mut RaisedFaults) {
        for old in &earlier.alarms {
            let is_still_raised = self
                .alarms
                .iter()
                .any(|new| new.kind == old.kind && new.subject == old.subject);
            if !is_still_raised {
                faults.clear((old.kind, &old.subject));
            }
        }
        for alarm in &self.alarms {
            faults.raise(
                now,
                (alarm.kind, &alarm.subject),
                alarm.summary.clone(),
                alarm.needs_action,
            );
        }
    }
}

impl Reach {
    /// Applies all rules to the present evidence.
    pub(super) fn judge(&mut self, now: BootMs) -> Verdict {
        let mut verdict = Verdict::default();
        if self.situation.position == Position::Neither {
            return verdict;
        }
        self.judge_past(now, &mut verdict);
        if let Some((name, why)) = self
            .checks
            .iter()
            .find_map(|check| Some((&check.name, check.refusal.as_ref()?)))
        {
            verdict.add(
                Kind::KernelQueryFailed,
                "reach",
                format!("this node cannot check {name}: {why}"),
            );
        }
        for check in &self.checks {
            if check.subject == Subject::NameServers {
                self.judge_dns(now, check, &mut verdict);
                continue;
            }
            let is_better_elsewhere = match self.probes.iter().find(|probe| probe.name == check.name) {
                Some(probe) => self.is_active() && self.judge_probe(now, probe, &mut verdict),
                None => self.judge_target(now, check, &mut verdict),
            };
            if is_better_elsewhere && self.is_active() {
                let name = check.name.clone();
                let finding = self.finding_for(check);
                let is_worst = verdict
                    .give_up_for
                    .as_ref()
                    .is_none_or(|known| known.finding.grade() < finding.grade());
                if is_worst {
                    verdict.give_up_for = Some(Cause { name, finding });
                }
            }
        }
        self.judge_routes(now, &mut verdict);
        if let Some(why) = self.container_source_error.as_ref().filter(|_| self.is_active()) {
            let what = format!("NAT may give the PBX or its containers this node's address instead of the VIP: {why}");
            verdict.add(Kind::VipContainerSource, "", what);
        }
        verdict
    }

    fn judge_dns(&self, now: BootMs, check: &Check, verdict: &mut Verdict) {
        if self.is_active() && check.state(now) == State::Failing {
            let what = match self.is_dns_silent_everywhere(now) {
                true => "DNS answers no node within two seconds, so a slow start of the PBX gets up to 15 minutes",
                false => "the PBX starts slowly, and DNS keeps this node waiting, but not all others",
            };
            verdict.add(Kind::DnsSilent, "", what.to_owned());
        }
    }

    /// Returns the finding for a check that fails here and passes elsewhere.
    fn finding_for(&self, check: &Check) -> Finding {
        let mut defaults = self
            .routes
            .iter()
            .flat_map(Routes::for_phones)
            .filter(|route| route.prefix == 0);
        match &check.subject {
            _ if check.is_probe() => Finding::VipFailed,
            Subject::BgpSession => Finding::GatewayUnreachable,
            Subject::Gateway(gateways) if defaults.any(|route| route.gateways == *gateways) => {
                Finding::GatewayUnreachable
            }
            Subject::GatewayPing(gateway) if defaults.any(|route| route.gateways == [*gateway]) => {
                Finding::GatewayUnreachable
            }
            _ => Finding::TargetUnreachable,
        }
    }

    /// Returns the standbys that test this run of a probe's local passes.
    pub(super) fn witnesses(&self, name: &str, run: u64) -> Vec<&ReachReport> {
        let is_current = |peer: &&ReachReport| {
            peer.term == self.report.term && find(peer, name).is_some_and(|check| check.run == run)
        };
        self.standbys().filter(is_current).collect()
    }

    /// Returns how many standbys are not away for this probe, in the sense of rule 2.
    fn possible_witnesses(&self, name: &String) -> usize {
        self.standbys()
            .filter(|peer| !peer.no_witness_of.contains(name))
            .count()
    }

    /// Returns true while a standby could confirm that a critical probe passes from outside, and none has.
    pub(super) fn awaits_witness(&self, now: BootMs) -> bool {
        let lacks_confirmation = |Check { name, error, since, .. }: &Check| {
            error.is_none()
                && self.possible_witnesses(name) > 0
                && !self.serves_others(now, name)
                && self.passed_on_standby.contains(name)
                && self.probes.iter().any(|probe| probe.name == *name && probe.is_critical)
                && !self
                    .witnesses(name, since.0)
                    .iter()
                    .any(|peer| super::check::passes(state(peer, name)))
        };
        self.is_active() && self.checks.iter().any(lacks_confirmation)
    }

    /// Returns true if the check has ever passed on a standby. Their reports preserve that through a restart of this
    /// agent.
    pub(super) fn has_passed_outside(&self, name: &str) -> bool {
        self.passed_on_standby.contains(name)
            || self
                .standbys()
                .any(|peer| find(peer, name).is_some_and(|check| check.has_passed_on_standby))
    }

    pub(super) fn serves_others(&self, now: BootMs, name: &str) -> bool {
        self.audiences.get(name).is_some_and(|audience| audience.is_served(now))
    }

    /// Applies rules 1 and 2. Returns true if the PBX should fail over.
    fn judge_probe(&self, now: BootMs, probe: &UnitProbe, verdict: &mut Verdict) -> bool {
        let name = &probe.name;
        let Some(local) = find(&self.report, name).filter(|check| check.state() == State::Steady) else {
            return false;
        };

        let witnesses = self.witnesses(name, local.run);
        if witnesses.is_empty() || witnesses.iter().any(|peer| state(peer, name) != State::Failing) {
            return false;
        }
        let counts = |peer: &&&ReachReport| !peer.no_witness_of.contains(name);
        let counted = witnesses.iter().filter(counts).count();
        verdict.fails_from_outside |= counted > 0;
        let from = names(&witnesses);
        if !self.has_passed_outside(name) {
            let what =
                format!("{name} answers on this node, but has never answered {from}, so phones may not reach it");
            verdict.add(Kind::VipServiceUnverified, name, what);
            return false;
        }
        if self.serves_others(now, name) {
            verdict.add(
                Kind::VipProbesBlocked,
                name,
                format!("{name} answers other hosts, but no longer answers {from}"),
            );
            return false;
        }
        let what = format!("{name} answers on this node, but no longer answers {from}");
        verdict.add(Kind::VipServiceBlocked, name, what);
        let has_stand_in = counted == 1
            && self.possible_witnesses(name) == 1
            && self.audiences.get(name).is_some_and(|audience| audience.was_asked(now));
        probe.is_critical && !self.situation.may_reacquire && (counted == 2 || (has_stand_in && self.calls == Some(0)))
    }

    /// Applies rules 3, 4 and 6 to a gateway or target. Returns true if a standby is steadily better.
    fn judge_target(&self, now: BootMs, check: &Check, verdict: &mut Verdict) -> bool {
        let name = &check.name;
        let fails = check.state(now) == State::Failing && now.since(check.since) >= COMPARE_AFTER;
        // The active node is failing this check, and the daemon must not choose a standby that passes it only now and
        // then.
        let is_needed = !self.is_active()
            && self
                .active_peer()
                .is_some_and(|peer| state(peer, name) == State::Failing);
        if !fails && (!is_needed || check.state(now) == State::Steady) {
            return false;
        }
        // A failover should wait for a standby that is just recovering, or a second one would follow.
        let defers = is_needed && check.error.is_some();
        let is_better = |theirs| theirs == State::Steady || (defers && theirs == State::Passing);
        let better: Vec<&ReachReport> = self.peers.iter().filter(|peer| is_better(state(peer, name))).collect();
        let on_active = self.passed_on_active.contains(name);
        let on_standby = self.passed_on_standby.contains(name);
        // Apply rule 6. A failed ping is also left out if the gateway's own check already reports it as dead.
        let counts = match check.subject {
            _ if better.is_empty() && !self.is_active() => false,
            Subject::GatewayPing(gateway) => {
                let is_dead = |other: &Check| {
                    other.state(now) != State::Steady
                        && matches!(&other.subject, Subject::Gateway(all) if all.contains(&gateway))
                };
                let has_passed = if self.is_active() { on_active } else { on_standby };
                has_passed && !better.is_empty() && !self.checks.iter().any(is_dead)
            }
            Subject::Target(_) if !self.is_active() && !on_standby => {
                let what = format!("{name} answers the active node, but has never answered a standby");
                verdict.add(Kind::VipTargetUnverified, name, what);
                false
            }
            Subject::Target(_) => true,
            Subject::BgpSession => on_active,
            _ => on_active || on_standby,
        };
        if !counts {
            return false;
        }
        let why = check
            .refusal
            .as_deref()
            .or(check.error.as_deref())
            .unwrap_or("it has only just begun to answer");
        let others = if better.is_empty() {
            "and no standby is known to do better".to_owned()
        } else {
            format!("but {} can", names(&better))
        };
        let what = format!("this node cannot reach {name} ({why}), {others}");
        verdict.add(Kind::VipTargetUnreachable, name, what).finding = Some(self.finding_for(check));
        better.iter().any(|peer| !peer.active)
    }

    /// Applies rule 7 to the fault for which this node has given up the role.
    fn judge_past(&mut self, now: BootMs, verdict: &mut Verdict) {
        let Some(cause) = self.gave_up_for.take() else { return };
        let name = &cause.name;
        if cause.finding == Finding::VipFailed {
            let what = format!("{name} stopped answering the standbys when this node was active");
            verdict.add(Kind::VipServiceBlocked, name, what).finding = Some(Finding::FailedBefore);
        } else {
            let check = self.checks.iter().find(|check| check.name == *name);
            if check.is_some_and(|check| check.state(now) == State::Failing && now.since(check.since) >= COMPARE_AFTER)
            {
                self.passed_on_standby.insert(cause.name);
                return;
            }
            let is_steady = |node| state(node, name) == State::Steady;
            let may_forgive = self.forgiven_at.is_none_or(|at| now.since(at) >= FORGIVE_EVERY);
            if may_forgive && is_steady(&self.report) && self.active_peer().is_some_and(is_steady) {
                self.forgiven_at = Some(now);
                return;
            }
            let what = format!("this node could not reach {name} when it was active, and may need `holdfast clear`");
            verdict.add(Kind::VipTargetUnreachable, name, what).finding = Some(cause.finding);
        }
        self.gave_up_for = Some(cause);
    }

    /// Applies rule 5. The active node only reports a route that it lacks and every standby has, because the operator
    /// may be removing that route.
    fn judge_routes(&mut self, now: BootMs, verdict: &mut Verdict) {
        let mut known = std::mem::take(&mut self.differences);
        let references: Vec<&ReachReport> = if self.is_active() {
            self.standbys().collect()
        } else {
            self.last_active.iter().collect()
        };
        let (Some(routes), Some(reference)) = (&self.routes, references.first()) else {
            self.differences = known;
            return;
        };
        let mut current = Vec::new();
        for route in reference
            .routes
            .iter()
            .filter(|route| references.iter().all(|peer| peer.routes.contains(route)))
        {
            let network = format!("{}/{}", route.network, route.prefix);
            let Some(what) = routes.difference(&reference.node, route) else {
                known.remove(&network);
                continue;
            };
            let since = known.get(&network).copied().unwrap_or(Some(now));
            let (finding, patience) = match routes.lacks_default(route) {
                true => (Finding::GatewayUnreachable, NO_DEFAULT_ROUTE_AFTER),
                false => (Finding::OtherRoutes, ROUTES_DIFFER_AFTER),
            };
            if since.is_some_and(|since| now.since(since) >= patience) {
                verdict.add(Kind::VipRoutesDiffer, &network, what).finding = Some(finding);
            }
            current.push((network, since));
        }
        // Keep the differences that the operator has accepted, and those that still exist.
        known.retain(|_, since| since.is_none());
        known.extend(current);
        self.differences = known;
    }
}

fn names(nodes: &[&ReachReport]) -> String {
    let names: Vec<&str> = nodes.iter().map(|report| report.node.as_str()).collect();
    names.join(" and ")
}
