//! The VIP as this agent knows it to be in the kernel, and the duties that follow. Decides nothing about roles.

mod conflict;
mod reachability;
mod witness;

use std::time::Duration;

use holdfast_placement::Finding;

use super::notices::Notices;
use super::{Duty, VipPolicy};
use crate::clock::{BootMs, Now, UnixMs};
use conflict::Conflict;
use holdfast_status::Kind;
use holdfast_status::internal::Fault;
use reachability::Reachability;

/// What lease and role ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// Add it if it isn't here, renew it.
    Hold,
    /// Renew it if it is here.
    Keep,
    /// Not here yet, but as soon as the former owner's time is over: ask in good time whether it is still there.
    Soon,
    /// Too little of the lease is left: neither renew nor remove, the kernel's lifetime runs out by itself.
    Lapse,
    Drop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressEvent {
    /// The kernel has taken an add or a renewal that was asked for at `asked`.
    Renewed {
        asked: BootMs,
    },
    /// Read back. `interface`: where the address belongs on this machine, if there is such a one.
    Read {
        present: bool,
        interface: Result<String, String>,
        /// Somebody may be reached by it.
        has_link: bool,
    },
    /// Asked whether another machine has the address; `other`: the one that has said so since the question before.
    Asked {
        other: Option<String>,
    },
    /// An address duty failed.
    Failed {
        what: String,
    },
    SourceSet,
    SourceCleared,
    SourceFailed {
        what: String,
    },
    /// The kernel was too slow or too short of resources to list or change the routes.
    SourceUnknown {
        what: String,
    },
    /// The same for a read of the addresses.
    ReadUnknown {
        what: String,
    },
    /// The kernel was asked how it routes the VIP's traffic.
    RoutesChecked {
        problem: Option<String>,
        has_default_route: bool,
    },
    /// `problem` tells why some routes do not send from the VIP.
    TablesChecked {
        problem: Option<String>,
    },
    /// The kernel has reported a change of its interfaces, addresses or routes.
    Changed {
        /// Somebody other than this agent has changed a route or a rule.
        routing: bool,
    },
    /// The VIP now belongs on another interface, or its interface has another MAC address.
    Moved,
    /// Another host has said that it has the VIP.
    Claimed {
        mac: String,
        /// It said so in answer to this node's probe.
        is_answer: bool,
    },
    /// Another node's probe for the VIP has arrived.
    ProbeHeard,
    /// What the daemon has heard from its peers.
    Peers {
        /// The active node is a peer that holds the VIP and knows of no fault.
        serve_vip: bool,
        /// Both peers report that the VIP has stopped answering their probes.
        get_no_answer: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kernel {
    Unknown,
    Held,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Unknown,
    Set,
    Clear,
    /// Cleared for a repeat of `acquire`, while the PBX goes on.
    Lifted,
    /// The kernel did not answer. The duty is repeated, but neither a start nor a switchover waits for it.
    Unanswered,
}

/// Five announcements over a second: a switch or a phone that misses one hears the next.
const ANNOUNCEMENTS: u32 = 5;
const ANNOUNCE_EVERY: Duration = Duration::from_millis(250);
/// From then on now and then, for those that were out of reach: a router may remember for hours where the address was before.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(100);
/// A duty that keeps failing is retried well within this time.
const ERROR_OVER_AFTER: Duration = Duration::from_secs(1);
/// A kernel answers within milliseconds.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The questions that decide whether the address is added follow each other with the loop's ticks.
const ASK_AGAIN_UNANSWERED: Duration = Duration::from_millis(15);
/// Any device may have a VIP that is new to the cluster, so it gets more time to answer.
const ASK_NEW_EVERY: Duration = Duration::from_millis(200);
const ASK_OWNER_EVERY: Duration = Duration::from_secs(2);
/// The first only empties the ear; after the third two have had their time to be answered.
const QUESTIONS: u32 = 3;
/// So long another machine's answer stands against adding the address. A kernel looks for what has run out once a second
/// at most, and has to wait for its own locks; but some networks answer for machines that are gone, and a PBX without an
/// address helps nobody.
pub(super) const CONTESTED_MAX: Duration = Duration::from_secs(3);
/// Every node probes for the VIP: the active node to find a conflict, and the standbys to see that it answers.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// The kernel's notifications cause a check at once. These checks cover the changes that it does not report.
const READ_EVERY: Duration = Duration::from_millis(500);
const SOURCE_EVERY: Duration = Duration::from_secs(5);

pub struct Address {
    policy: VipPolicy,
    kernel: Kernel,
    /// When the kernel was last asked for a lifetime: its own count began then or later.
    renewed: BootMs,
    since: Option<UnixMs>,
    /// A renewal came too late to be safe; dropped whatever else is wanted.
    late: bool,
    read_at: Option<BootMs>,
    acted_at: Option<BootMs>,
    dropped_at: Option<BootMs>,
    /// Questions in a row that nobody answered, and when the last one was asked.
    unanswered: u32,
    asked_at: Option<BootMs>,
    /// Since when it would be here, but for what the network answers.
    wanted_since: Option<BootMs>,
    announce_left: u32,
    announce_at: BootMs,
    source: Source,
    source_at: Option<BootMs>,
    /// The routes keep their own source, because the network would drop what this node sends from the VIP.
    defers_source: bool,
    /// The routes get their own source back, because the VIP has gone elsewhere.
    lifts_source: bool,
    /// The routes are checked after the next read, which finds the interface that they depend on.
    routes_stale: bool,
    /// The VIP is renewed at once, because its interface is another one.
    moved: bool,
    probed_at: Option<BootMs>,
    failed_at: Option<BootMs>,
    /// When and why the kernel last failed to answer.
    unanswered_query: Option<(BootMs, String)>,
    /// The cluster has never held this address, so it must not take it from another host.
    is_new: bool,
    /// Another PBX has had the address, so it is not added even while nobody answers for it.
    is_ceded: bool,
    /// The address is routed, so only a probe can find another PBX before it is added.
    pub(super) awaits_probe: bool,
    /// The MAC address of the host for which a new address waits.
    owner: Option<String>,
    conflict: Conflict,
    reachability: Reachability,
}

impl Address {
    pub fn new(policy: VipPolicy) -> Self {
        Self {
            policy,
            kernel: Kernel::Unknown,
            renewed: BootMs(0),
            since: None,
            late: false,
            read_at: None,
            acted_at: None,
            dropped_at: None,
            unanswered: 0,
            asked_at: None,
            wanted_since: None,
            announce_left: 0,
            announce_at: BootMs(0),
            source: Source::Unknown,
            source_at: None,
            defers_source: false,
            lifts_source: false,
            routes_stale: false,
            moved: false,
            probed_at: None,
            failed_at: None,
            unanswered_query: None,
            is_new: false,
            is_ceded: false,
            awaits_probe: false,
            owner: None,
            conflict: Conflict::default(),
            reachability: Reachability::default(),
        }
    }

    pub fn held(&self) -> bool {
        self.kernel == Kernel::Held
    }

    /// Read back as not there.
    pub fn gone(&self) -> bool {
        self.kernel == Kernel::Gone && matches!(self.source, Source::Clear | Source::Unanswered)
    }

    /// Here, and used as source: the PBX may be started.
    pub fn ready(&self) -> bool {
        let is_source = matches!(self.source, Source::Set | Source::Lifted | Source::Unanswered);
        self.kernel == Kernel::Held && (is_source || self.defers_source)
    }

    pub(super) fn set_claim(&mut self, is_new: bool, is_ceded: bool) {
        (self.is_new, self.is_ceded) = (is_new, is_ceded);
    }

    /// Returns true while another host keeps a new address from being added. No other node could do better.
    pub(super) fn is_in_use(&self) -> bool {
        self.owner.is_some() || (self.is_ceded && self.wanted_since.is_some())
    }

    /// Returns true if another host still answers for an address that a former active node would have lost by now,
    /// or if that is not known yet.
    pub(super) fn is_contested(&self, now: BootMs) -> bool {
        if self.awaits_probe {
            return self.wanted_since.is_some() && !self.is_ceded;
        }
        !self.is_new
            && self
                .wanted_since
                .is_some_and(|since| now.since(since) >= CONTESTED_MAX / 3)
    }

    pub(super) fn is_absent(&self) -> bool {
        self.kernel == Kernel::Gone
    }

    pub(super) fn defer_source(&mut self, is_deferred: bool) {
        self.defers_source = is_deferred;
    }

    pub(super) fn lift_source(&mut self, is_lifted: bool) {
        if std::mem::replace(&mut self.lifts_source, is_lifted) != is_lifted {
            self.source_at = None;
        }
    }

    pub(super) fn is_source_lifted(&self) -> bool {
        self.source == Source::Lifted
    }

    pub fn since(&self) -> Option<UnixMs> {
        if self.held() { self.since } else { None }
    }

    pub fn interface(&self) -> Option<&str> {
        self.reachability.interface()
    }

    /// Why no interface matches the configuration.
    pub fn trouble(&self) -> Option<&str> {
        self.reachability.interface_problem()
    }

    /// The VIP's interface, if it has no link.
    pub fn lacks_link(&self) -> Option<&str> {
        self.interface().filter(|_| !self.reachability.has_link())
    }

    /// Whether phones cannot reach the VIP on this node.
    pub(super) fn is_unreachable(&self) -> bool {
        (self.trouble().is_some() && !self.held()) || self.reachability.is_faulty()
    }

    /// Returns what is wrong with the VIP on the active node.
    pub(super) fn fault(&self) -> Option<Finding> {
        match self.reachability.finding() {
            _ if self.lacks_carrier() => Some(Finding::LinkDown),
            finding => finding.or(self.is_unreachable().then_some(Finding::VipFailed)),
        }
    }

    pub(super) fn lacks_carrier(&self) -> bool {
        self.interface().is_some() && !self.reachability.has_link()
    }

    /// Why this node, as a standby, should take over only if no other can.
    pub(super) fn objection(&self) -> Option<Fault> {
        self.reachability.objection()
    }

    /// Whether the VIP on another node has stopped answering this node's probes.
    pub(super) fn gets_no_answer(&self) -> bool {
        self.reachability.witness.answers_have_stopped()
    }

    pub(super) fn forget_failures(&mut self) {
        self.reachability.forget();
    }

    /// Keeps the alarms about the VIP raised for as long as their causes last.
    pub(super) fn update_alarms(&mut self, now: Now, notices: &mut Notices) {
        self.conflict.expire(now, notices);
        let what = self.is_in_use().then(|| match &self.owner {
            Some(mac) if self.is_ceded => format!("another PBX has answered at the VIP, from the MAC address {mac}"),
            Some(mac) => {
                format!("the VIP is new to this cluster, and the host with the MAC address {mac} answers for it")
            }
            None => "another PBX has answered at the VIP".to_owned(),
        });
        notices.set_alarm(now, (Kind::VipInUse, ""), what);
        self.unanswered_query
            .take_if(|(at, _)| now.boot.since(*at) >= SOURCE_EVERY);
        let what = self
            .unanswered_query
            .as_ref()
            .map(|(_, why)| format!("the state of the VIP or its routes is unknown: {why}"));
        notices.set_alarm(now, (Kind::KernelQueryFailed, ""), what);
        self.reachability.update(now, notices);
    }

    /// On an active node: how long no duty that must be punctual will be due.
    pub(super) fn calm_for(&self, now: BootMs) -> Duration {
        if !self.ready() || self.announce_left > 0 {
            return Duration::ZERO;
        }
        self.renewed.plus(self.policy.renew_every).since(now)
    }

    pub fn renew_min_lease(&self) -> Duration {
        self.policy.renew_min_lease
    }

    pub fn hear(&mut self, now: Now, event: AddressEvent, lease_left: Duration, notices: &mut Notices) {
        match event {
            AddressEvent::Renewed { asked } => self.hear_renewed(now, asked, lease_left),
            AddressEvent::Read {
                present,
                interface,
                has_link,
            } => {
                self.hear_read(now, present, notices);
                if self.reachability.hear_interface(interface, has_link) {
                    // A switch forgets its MAC addresses with the link.
                    self.announce_afresh(now.boot);
                }
            }
            AddressEvent::Asked { other } => self.hear_asked(now, other, notices),
            AddressEvent::Failed { what } => {
                self.kernel = Kernel::Unknown;
                let what = format!("the VIP could not be changed or read: {what}");
                // A missing interface has an alarm of its own.
                let what = self.trouble().is_none().then_some(what);
                notices.set_alarm(now, (Kind::VipError, ""), what);
                self.failed_at = Some(now.boot);
            }
            AddressEvent::ReadUnknown { what } => self.unanswered_query = Some((now.boot, what)),
            AddressEvent::SourceUnknown { what } => {
                (self.source, self.unanswered_query) = (Source::Unanswered, Some((now.boot, what)));
                self.reachability.hear_routes_unknown();
            }
            // The routes are checked beside the loop, so the VIP may have gone meanwhile.
            AddressEvent::RoutesChecked { .. } if !self.held() => {}
            AddressEvent::SourceSet => self.hear_source(now, Source::Set, None),
            AddressEvent::SourceCleared => {
                notices.clear((Kind::VipSourceDiffers, ""));
                let is_lifted = self.lifts_source && self.held();
                self.hear_source(now, if is_lifted { Source::Lifted } else { Source::Clear }, None);
            }
            AddressEvent::TablesChecked { problem } => {
                let what = problem.map(|why| format!("some traffic is not sent from the VIP: {why}"));
                notices.set_alarm(now, (Kind::VipSourceDiffers, ""), what);
            }
            AddressEvent::SourceFailed { what } => self.hear_source(now, Source::Unknown, Some(what)),
            AddressEvent::RoutesChecked {
                problem,
                has_default_route,
            } => self.reachability.hear_routes(now.boot, problem, has_default_route),
            AddressEvent::Changed { routing } => {
                (self.read_at, self.routes_stale) = (None, true);
                if routing {
                    self.reachability.hear_routes_changed();
                }
            }
            AddressEvent::Moved => self.moved = self.held(),
            AddressEvent::Claimed { mac, .. } if self.is_live(now.boot) => self.conflict.hear_claim(now, mac, notices),
            AddressEvent::Claimed { is_answer: true, .. } => self.reachability.witness.hear_answer(),
            AddressEvent::Claimed { .. } => {}
            AddressEvent::ProbeHeard => self.reachability.witness.hear_probe(),
            AddressEvent::Peers {
                serve_vip,
                get_no_answer,
            } => {
                self.reachability.witness.expect_answers(serve_vip);
                self.reachability.hear_standbys(get_no_answer);
            }
        }
    }

    fn hear_source(&mut self, now: Now, source: Source, error: Option<String>) {
        self.source = source;
        self.reachability.hear_source(now.boot, error);
    }

    /// Asked for in time, but the thread may have been stopped before the kernel heard it: then a lifetime was given
    /// that may outlast the wait of a new owner.
    fn hear_renewed(&mut self, now: Now, asked: BootMs, lease_left: Duration) {
        if self.kernel != Kernel::Held || self.expired(asked) {
            self.since = Some(now.unix);
            self.announce_afresh(now.boot);
            self.source = Source::Unknown;
            self.source_at = None;
            self.probed_at = Some(now.boot);
        }
        if std::mem::take(&mut self.moved) {
            self.announce_afresh(now.boot);
            self.source_at = None;
        }
        self.reachability.hold(now.boot);
        self.kernel = Kernel::Held;
        self.renewed = asked;
        self.acted_at = None;
        self.dropped_at = None;
        self.late = lease_left < self.policy.renew_min_lease;
    }

    fn hear_asked(&mut self, now: Now, other: Option<String>, notices: &mut Notices) {
        // The answers to the periodic probes are heard as `Claimed`.
        if self.asked_at.is_none() {
            return;
        }
        let Some(mac) = other else {
            // Without a link, no question was sent.
            self.unanswered += u32::from(!self.is_new || self.reachability.has_link());
            if self.unanswered == QUESTIONS {
                notices.clear((Kind::VipConflict, ""));
                self.conflict = Conflict::default();
            }
            return;
        };
        self.unanswered = 0;
        if self.is_new {
            self.owner = Some(mac);
        } else {
            self.conflict.hear_claim(now, mac, notices);
        }
    }

    fn hear_read(&mut self, now: Now, present: bool, notices: &mut Notices) {
        match (self.kernel, present) {
            (Kernel::Gone, true) => {
                let what = "something other than vip-agent added the VIP to this node";
                notices.alarm(now, (Kind::VipStray, ""), what);
            }
            (Kernel::Held, false) => {
                let what = "the VIP expired, or something other than vip-agent removed it";
                notices.inform(now, (Kind::VipVanished, ""), what);
            }
            _ => {}
        }
        if std::mem::take(&mut self.routes_stale) && present {
            self.source_at = None;
        }
        if present && self.kernel != Kernel::Held {
            // Found, not set by us: its lifetime isn't known, so it counts as run out and is set anew or removed.
            self.since = Some(now.unix);
            self.renewed = BootMs(0);
            self.source = Source::Unknown;
        }
        self.kernel = if present { Kernel::Held } else { Kernel::Gone };
        if !present {
            self.late = false;
            self.announce_left = 0;
        }
        self.read_at = Some(now.boot);
        if due(self.failed_at, ERROR_OVER_AFTER, now.boot) {
            notices.clear((Kind::VipError, ""));
        }
    }

    pub fn duties(&mut self, now: Now, want: Want, duties: &mut Vec<Duty>) {
        let want = if self.late { Want::Drop } else { want };
        match want {
            Want::Hold | Want::Soon => {}
            // A lease that is short for a moment doesn't begin the waiting anew.
            Want::Keep | Want::Lapse => (self.unanswered, self.asked_at) = (0, None),
            Want::Drop => self.stop_asking(),
        }
        match want {
            Want::Hold if self.is_live(now.boot) => self.renew(now.boot, duties),
            Want::Hold if self.idle(now.boot) => {
                if self.nobody_else_has_it(now.boot) {
                    self.stop_asking();
                    self.acted_at = Some(now.boot);
                    duties.push(Duty::AddVip);
                } else {
                    self.ask(now.boot, duties);
                }
            }
            Want::Keep if self.is_live(now.boot) => self.renew(now.boot, duties),
            Want::Hold | Want::Keep | Want::Lapse => {}
            Want::Drop => self.drop_it(now.boot, duties),
            Want::Soon => {
                self.drop_it(now.boot, duties);
                self.ask(now.boot, duties);
            }
        }
        if !matches!(want, Want::Drop | Want::Soon) && self.is_live(now.boot) {
            self.announce(now.boot, duties);
            self.set_source(now.boot, duties);
        }
        self.probe(now.boot, duties);
        if due(self.read_at, READ_EVERY, now.boot) && !duties.contains(&Duty::DropVip) {
            self.read_at = Some(now.boot);
            duties.push(Duty::ReadVip);
        }
    }

    /// As far as the network says, or long enough though it says otherwise.
    fn nobody_else_has_it(&mut self, now: BootMs) -> bool {
        let since = *self.wanted_since.get_or_insert(now);
        if self.awaits_probe && now.since(since) < CONTESTED_MAX / 3 {
            return false;
        }
        (self.unanswered >= QUESTIONS && !self.is_ceded) || (!self.is_new && now.since(since) >= CONTESTED_MAX)
    }

    fn ask(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        let every = match self.unanswered {
            _ if self.is_in_use() => ASK_OWNER_EVERY,
            _ if self.is_new => ASK_NEW_EVERY,
            1..QUESTIONS => ASK_AGAIN_UNANSWERED,
            _ => ASK_EVERY,
        };
        if due(self.asked_at, every, now) {
            let anew = self.asked_at.is_none();
            self.asked_at = Some(now);
            duties.push(Duty::AskForVip { anew });
        }
    }

    fn probe(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if self.asked_at.is_none() && self.reachability.has_link() && due(self.probed_at, PROBE_EVERY, now) {
            self.probed_at = Some(now);
            self.reachability.witness.probe_sent();
            duties.push(Duty::AskForVip { anew: true });
        }
    }

    /// Skips the probes after a suspension. No other node was active meanwhile, so only the holder before this role
    /// could answer, and only shortly after the role began.
    pub(super) fn resume(&mut self, now: BootMs, vip_not_before: BootMs) {
        if !self.is_new && now.since(vip_not_before) >= CONTESTED_MAX {
            self.unanswered = QUESTIONS;
        }
    }

    fn stop_asking(&mut self) {
        (self.unanswered, self.asked_at, self.wanted_since, self.owner) = (0, None, None, None);
    }

    fn renew(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if (self.moved || now.since(self.renewed) >= self.policy.renew_every) && self.idle(now) {
            self.acted_at = Some(now);
            duties.push(Duty::RenewVip);
        }
    }

    fn drop_it(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        self.announce_left = 0;
        self.reachability.release();
        if self.kernel != Kernel::Gone && due(self.dropped_at, RETRY, now) {
            self.dropped_at = Some(now);
            self.kernel = Kernel::Unknown;
            duties.push(Duty::DropVip);
        }
        if self.source != Source::Clear && due(self.source_at, RETRY, now) {
            self.source_at = Some(now);
            duties.push(Duty::ClearSource);
        }
    }

    fn announce_afresh(&mut self, now: BootMs) {
        (self.announce_left, self.announce_at) = (ANNOUNCEMENTS, now);
    }

    fn announce(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if self.conflict.take_defence(now) || now >= self.announce_at {
            self.announce_left = self.announce_left.saturating_sub(1);
            let next = if self.announce_left > 0 {
                ANNOUNCE_EVERY
            } else {
                ANNOUNCE_AGAIN
            };
            self.announce_at = now.plus(next);
            duties.push(Duty::Announce);
        }
    }

    fn set_source(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        let every = match self.source {
            Source::Set | Source::Lifted if self.lifts_source != self.is_source_lifted() => RETRY,
            Source::Set if self.reachability.has_routing_fault() => READ_EVERY,
            Source::Unanswered => READ_EVERY,
            Source::Set | Source::Lifted => SOURCE_EVERY,
            Source::Unknown | Source::Clear => RETRY,
        };
        if !self.defers_source && due(self.source_at, every, now) {
            self.source_at = Some(now);
            duties.push(if self.lifts_source {
                Duty::ClearSource
            } else {
                Duty::SetSource
            });
        }
    }

    /// The kernel has the VIP with a lifetime that this agent gave it.
    fn is_live(&self, now: BootMs) -> bool {
        self.kernel == Kernel::Held && !self.expired(now)
    }

    /// The kernel may have dropped it by itself since.
    fn expired(&self, now: BootMs) -> bool {
        now.since(self.renewed) >= self.policy.valid
    }

    fn idle(&self, now: BootMs) -> bool {
        due(self.acted_at, RETRY, now)
    }
}

fn due(last: Option<BootMs>, every: Duration, now: BootMs) -> bool {
    last.is_none_or(|last| now.since(last) >= every)
}
