//! Decides whether phones can reach the VIP on this node. That the kernel has the address is not enough: the link, the
//! routes and the switch must work too.
//!
//! Some faults show only while the node has the VIP. It remembers those as a standby, because a fault that all nodes
//! share would otherwise cause failovers for ever.

use holdfast_health::catalog::{Finding, Kind, Problem};

use std::time::Duration;

use super::witness::Witness;
use crate::clock::{BootMs, Now};
use crate::raised_faults::RaisedFaults;

/// A problem with the routes counts after this time. They are briefly incomplete while a network manager applies its
/// configuration.
const FAULT_AFTER: Duration = Duration::from_secs(1);
/// The standbys' reports count once this node has had the VIP for this long. Until then they may be about the previous
/// holder, because they lag by a probe interval and a round of status.
const STANDBYS_COUNT_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Failure {
    /// The routes with the VIP as their source cannot be changed.
    Source(String),
    /// The kernel has no usable route for the VIP's traffic.
    Route(String),
    DefaultRouteLost,
    /// The standbys get no answer from the VIP.
    Unanswered,
}

impl Failure {
    fn id(&self) -> Kind {
        match self {
            Self::Source(_) => Kind::VipSourceError,
            Self::Route(_) | Self::DefaultRouteLost => Kind::VipNoRoute,
            Self::Unanswered => Kind::VipUnreachable,
        }
    }

    /// Returns the finding for this failure. A lost default route has its own, because the phones in the VIP's network
    /// are still served. Every other failure gets `otherwise`.
    fn finding(&self, otherwise: Finding) -> Finding {
        if *self == Self::DefaultRouteLost {
            Finding::GatewayUnreachable
        } else {
            otherwise
        }
    }

    fn what(&self) -> String {
        match self {
            Self::Source(why) => format!("the routes for the VIP cannot be changed: {why}"),
            Self::Route(why) => format!("the VIP cannot exchange traffic with its network: {why}"),
            Self::DefaultRouteLost => "the default route has disappeared, so other networks get no answer".to_owned(),
            Self::Unanswered => "the VIP no longer answers the probes of either standby".to_owned(),
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Source(_) | Self::Route(_) => {
                "Check `ip route` and `ip rule`. The PBX fails over if a standby is ready."
            }
            Self::DefaultRouteLost => {
                "Restore the route, or run `holdfast clear` if it is not needed. The PBX fails over if a standby is ready."
            }
            Self::Unanswered => {
                "Check this node's switch port, VLAN and ARP or ICMPv6 filters. The PBX fails over if a standby is ready."
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Reachability {
    /// The VIP's interface, or why there is none. It is `None` until the first read.
    interface: Option<Result<String, String>>,
    has_link: bool,
    /// Since when this node has wanted and had the VIP.
    held_since: Option<BootMs>,
    /// The latest problem with the routes, and since when they have had any problem.
    routing: Option<(Failure, BootMs)>,
    /// There has been a default route while this node had the VIP. A node that never had one has no fault.
    had_default_route: bool,
    standbys_get_no_answer: bool,
    /// The fault that has lasted long enough to count.
    fault: Option<Failure>,
    /// The fault that this node had when it last held the VIP.
    former_fault: Option<Failure>,
    pub(super) witness: Witness,
}

impl Reachability {
    /// Notes the VIP's interface and its link. Returns true if the link has come up.
    pub(super) fn hear_interface(&mut self, interface: Result<String, String>, has_link: bool) -> bool {
        self.interface = Some(interface);
        let had_link = std::mem::replace(&mut self.has_link, has_link);
        has_link && !had_link
    }

    pub(super) fn hear_routes(&mut self, now: BootMs, problem: Option<String>, has_default_route: bool) {
        self.had_default_route |= has_default_route;
        let lost = (self.had_default_route && !has_default_route).then_some(Failure::DefaultRouteLost);
        self.set_routing(now, problem.map(Failure::Route).or(lost));
    }

    /// Notes the result of changing the routes' source. A success ends only an earlier failure of the same kind.
    pub(super) fn hear_source(&mut self, now: BootMs, error: Option<String>) {
        if error.is_some() || matches!(self.routing, Some((Failure::Source(_), _))) {
            self.set_routing(now, error.map(Failure::Source));
        }
    }

    /// Forgets the problem with the routes. The kernel has not answered, and the problem may have been repaired.
    pub(super) fn hear_routes_unknown(&mut self) {
        self.routing = None;
    }

    fn set_routing(&mut self, now: BootMs, fault: Option<Failure>) {
        let since = self.routing.as_ref().map_or(now, |(_, since)| *since);
        self.routing = fault.map(|fault| (fault, since));
    }

    /// Forgets a past fault of the routes, because somebody has changed the routes or rules and may have repaired it.
    pub(super) fn hear_routes_changed(&mut self) {
        self.former_fault.take_if(|fault| *fault != Failure::Unanswered);
    }

    pub(super) fn hear_standbys(&mut self, get_no_answer: bool) {
        self.standbys_get_no_answer = get_no_answer;
    }

    /// Forgets past faults and accepts the network as it is now, for `holdfast clear`.
    pub(super) fn forget(&mut self) {
        self.routing.take_if(|(fault, _)| *fault == Failure::DefaultRouteLost);
        self.former_fault = None;
        self.had_default_route = false;
        self.witness.forget();
    }

    /// Notes that the VIP has been added or renewed.
    pub(super) fn hold(&mut self, now: BootMs) {
        self.held_since.get_or_insert(now);
        self.former_fault = None;
        self.witness.suspend();
    }

    /// Notes that the VIP is being removed, and remembers the fault that it had.
    pub(super) fn release(&mut self) {
        if self.held_since.take().is_some() {
            self.former_fault = self.fault.clone();
            self.routing = None;
            self.had_default_route = false;
        }
    }

    /// Decides which fault counts now, and raises or clears the alarms.
    pub(super) fn update(&mut self, now: Now, faults: &mut RaisedFaults) {
        if !self.has_link {
            self.witness.suspend();
        }
        if self.witness.works_elsewhere() {
            self.former_fault.take_if(|fault| *fault == Failure::Unanswered);
        }
        let lasts = |since: BootMs, time| now.boot.since(since) >= time;
        let routing = self.routing.as_ref().filter(|(_, since)| lasts(*since, FAULT_AFTER));
        let is_settled = self.held_since.is_some_and(|since| lasts(since, STANDBYS_COUNT_AFTER));
        let unanswered = (is_settled && self.standbys_get_no_answer).then_some(Failure::Unanswered);
        // A missing link explains every other fault.
        let fault = routing.map(|(fault, _)| fault.clone()).or(unanswered);
        self.fault = fault.filter(|_| self.has_link);
        self.update_alarms(now, faults);
    }

    fn update_alarms(&self, now: Now, faults: &mut RaisedFaults) {
        faults.set_alarm(now, (Kind::VipLinkDown, ""), self.link_problem());
        let missing = self.interface_problem().map(str::to_owned);
        faults.set_alarm(now, (Kind::VipNoInterface, ""), missing);
        faults.set_alarm(now, (Kind::VipNetworkSilent, ""), self.silence());
        for id in [Kind::VipSourceError, Kind::VipNoRoute, Kind::VipUnreachable] {
            match self.fault.as_ref().filter(|fault| fault.id() == id) {
                Some(fault) => faults.alarm(now, (id, ""), fault.what()).advise(fault.advice()),
                None if id == Kind::VipUnreachable && self.witness.was_never_answered() => {
                    let what = "the VIP on the active node has never answered this standby's probes";
                    let advice = "Ping the VIP from another host. Check the active node's switch port, VLAN and ARP or \
                                  ICMPv6 filters.";
                    faults.alarm(now, (id, ""), what).advise(advice);
                }
                None => faults.clear((id, "")),
            }
        }
    }

    pub(super) fn interface(&self) -> Option<&str> {
        self.interface.as_ref()?.as_deref().ok()
    }

    /// Why no interface matches the configuration.
    pub(super) fn interface_problem(&self) -> Option<&str> {
        self.interface.as_ref()?.as_ref().err().map(String::as_str)
    }

    pub(super) fn has_link(&self) -> bool {
        self.has_link
    }

    fn link_problem(&self) -> Option<String> {
        let interface = self.interface().filter(|_| !self.has_link)?;
        Some(format!("the VIP's interface {interface} has no link"))
    }

    /// Describes an interface that has a link, but has stopped receiving the other nodes' frames.
    fn silence(&self) -> Option<String> {
        let interface = self.interface().filter(|_| self.witness.is_cut_off())?;
        Some(format!(
            "the VIP's interface {interface} has a link, but no longer receives anything from the other nodes"
        ))
    }

    /// Returns true if the routes have a problem, even one that is too recent to count. They are then checked more
    /// often.
    pub(super) fn has_routing_fault(&self) -> bool {
        self.routing.is_some()
    }

    /// Returns true if phones cannot reach the VIP here even if the kernel has it.
    pub(super) fn is_faulty(&self) -> bool {
        (self.interface.is_some() && !self.has_link) || self.fault.is_some()
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        self.fault.as_ref().map(|fault| fault.finding(Finding::VipFailed))
    }

    /// Returns why this standby should not take the VIP.
    pub(super) fn objection(&self) -> Option<Problem> {
        let former = self.former_fault.as_ref().map(|fault| {
            let why = format!(
                "the VIP failed here when this node was active ({}); fix the cause, then run `holdfast clear`",
                fault.what()
            );
            Problem::unlisted(fault.finding(Finding::FailedBefore), why)
        });
        let link = self.link_problem().map(|why| Problem::unlisted(Finding::LinkDown, why));
        link.or_else(|| Some(Problem::unlisted(Finding::VipFailed, self.silence()?)))
            .or(former)
    }
}
