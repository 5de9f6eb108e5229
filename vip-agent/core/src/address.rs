//! The state of one virtual IP address (VIP) on this node, and the duties that follow from it.
//!
//! `Core` derives a `Want` from the lease and the role. This module compares it with what the kernel was last known to
//! have, and decides when to probe for the VIP, and when to add, announce, renew or remove it. It decides nothing about
//! roles. docs/internals/adr/0006-lease-and-address.md has the design.
//!
//! * A *probe* is an ARP request or a neighbour solicitation that asks whether another host has the VIP.
//! * The *source* is the source address of the node's routes. It is set to the VIP, so that the PBX sends from the VIP.
//! * A VIP is *new* if this cluster has never held it. `claims` decides that.

mod conflict;
mod reachability;
mod witness;

use std::time::Duration;

use super::raised_faults::RaisedFaults;
use super::{Duty, VipPolicy};
use crate::clock::{BootMs, Now, UnixMs};
use conflict::Conflict;
use holdfast_health::catalog::{Finding, Kind, Problem};
use reachability::Reachability;

/// What the lease and the role require of a VIP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// Add the VIP if it is absent, and renew it.
    Hold,
    /// Renew the VIP if it is present, but do not add it.
    Keep,
    /// The VIP must not be here yet, but will be wanted shortly. Begin to probe whether its previous holder still has
    /// it.
    Soon,
    /// Neither renew nor remove the VIP, as when too little of the lease is left. The kernel lets it expire.
    Lapse,
    /// Remove the VIP.
    Drop,
}

/// The result of a duty on a VIP, or news about it from the kernel, the network or the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressEvent {
    /// The kernel has accepted an add or a renewal that was requested at the time `asked`.
    Renewed { asked: BootMs },
    /// The kernel's addresses were read.
    Read {
        present: bool,
        /// The name of the interface on which the VIP belongs, or why there is none.
        interface: Result<String, String>,
        /// That interface has a link.
        has_link: bool,
    },
    /// A probe was sent. `other` is the MAC address of a host that has claimed the VIP since the previous probe.
    Asked { other: Option<String> },
    /// The VIP could not be added, renewed, removed or read.
    Failed { what: String },
    /// `Duty::SetSource` has succeeded.
    SourceSet,
    /// `Duty::ClearSource` has succeeded.
    SourceCleared,
    /// The routes could not be changed.
    SourceFailed { what: String },
    /// The kernel was too slow or too short of resources to list or change the routes.
    SourceUnknown { what: String },
    /// The kernel was too slow or too short of resources to list the addresses.
    ReadUnknown { what: String },
    /// The kernel was asked how it routes the VIP's traffic.
    RoutesChecked {
        problem: Option<String>,
        has_default_route: bool,
    },
    /// The routing tables were checked. `problem` is the reason why some routes do not send from the VIP.
    TablesChecked { problem: Option<String> },
    /// The kernel has reported a change of its interfaces, addresses or routes.
    Changed {
        /// Somebody other than this agent has changed a route or a rule.
        routing: bool,
    },
    /// The VIP now belongs on another interface, or its interface has another MAC address.
    Moved,
    /// Another host has sent a frame in which it claims the VIP.
    Claimed {
        mac: String,
        /// The frame was an answer to this node's probe.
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

/// Whether the kernel has the VIP, as far as this agent knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Unknown,
    Held,
    Gone,
}

/// Whether the node's routes have the VIP as their source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Source {
    #[default]
    Unknown,
    Set,
    Clear,
    /// The source is cleared while the `acquire` command is repeated, and the PBX keeps running. See `reacquire`.
    Lifted,
    /// The kernel did not answer. The duty is repeated, but neither a start nor a switchover waits for it.
    Unanswered,
}

/// A new holder announces the VIP five times in a second, so that a switch or a phone that misses one gets the next.
const ANNOUNCEMENTS: u32 = 5;
const ANNOUNCE_EVERY: Duration = Duration::from_millis(250);
/// The interval of the later announcements. They reach devices that were cut off during the first ones, because a
/// router may cache the previous MAC address for hours.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(10);
/// A duty whose success has not been reported is repeated after this time.
const RETRY: Duration = Duration::from_millis(100);
/// The alarm about a failed duty ends after this time without a failure. A duty that keeps failing is retried sooner.
const ERROR_OVER_AFTER: Duration = Duration::from_secs(1);
/// The usual interval of the probes before the VIP is added. Another host's kernel answers within milliseconds.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The interval after an unanswered probe. It is shorter than the loop's tick, so that each tick sends the next probe.
const ASK_AGAIN_UNANSWERED: Duration = Duration::from_millis(15);
/// The interval for a new VIP. Any kind of device may have that address, so it gets more time to answer.
const ASK_NEW_EVERY: Duration = Duration::from_millis(200);
/// The interval while a new VIP waits for another host to give it up.
const ASK_OWNER_EVERY: Duration = Duration::from_secs(2);
/// The VIP is added when this many probes in a row have reported no other holder. Each probe reports the answers to the
/// one before it, and the first only discards older answers. Two probes have therefore had time to be answered.
const PROBES_BEFORE_ADD: u32 = 3;
/// How long another host's answers can delay adding a VIP that is not new.
///
/// The previous holder's kernel may remove the VIP late, because it looks for expired addresses at most once a second
/// and has to wait for its own locks. The wait is limited because some networks answer for machines that are gone, and
/// a PBX without its VIP serves nobody.
pub(super) const CONTESTED_MAX: Duration = Duration::from_secs(3);
/// Every node probes for the VIP: the active node to find a conflict, and the standbys to see that it answers.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// How often the VIP is read. A notification from the kernel causes a read at once, so this interval only covers the
/// changes that it does not report.
const READ_EVERY: Duration = Duration::from_millis(500);
/// How often working routes are checked, likewise for the changes that the kernel does not report.
const SOURCE_EVERY: Duration = Duration::from_secs(5);

/// The state of one VIP.
#[derive(Default)]
pub struct Address {
    policy: VipPolicy,
    presence: Presence,
    /// When the last successful add or renewal was requested. The kernel's lifetime began then or later.
    renewed_at: BootMs,
    /// Since when this node has had the VIP, for status.
    held_since: Option<UnixMs>,
    /// The last renewal was confirmed too late to be safe. The VIP is removed, whatever the `Want` is.
    was_renewed_late: bool,
    read_at: Option<BootMs>,
    /// When an add or a renewal was requested that has not been confirmed yet.
    renewal_requested_at: Option<BootMs>,
    dropped_at: Option<BootMs>,
    /// How many probes in a row have reported no other holder while the VIP waits to be added.
    unanswered_probes: u32,
    /// When the last of the probes that precede an add was sent. It is `None` unless those probes are under way.
    asked_at: Option<BootMs>,
    /// Since when only the probes have kept the VIP from being added.
    wanted_since: Option<BootMs>,
    /// How many of the first `ANNOUNCEMENTS` have yet to be sent.
    announcements_left: u32,
    /// When the next announcement is due.
    announce_at: BootMs,
    source: Source,
    /// When the source was last asked to be set or cleared. `None` makes the next request due at once.
    source_requested_at: Option<BootMs>,
    /// The routes keep their own source until the `acquire` command has succeeded, because the network would drop what
    /// this node sends from the VIP.
    defers_source: bool,
    /// The routes get their own source back, because the network sends the VIP's traffic to another machine.
    lifts_source: bool,
    /// The routes are checked after the next read, which finds the interface that they depend on.
    are_routes_stale: bool,
    /// The VIP is renewed at once, because its interface or that interface's MAC address has changed.
    has_moved: bool,
    /// The next periodic probe is due `PROBE_EVERY` after this time.
    probed_at: Option<BootMs>,
    failed_at: Option<BootMs>,
    /// When and why the kernel last failed to answer.
    unanswered_query: Option<(BootMs, String)>,
    /// The cluster has never held this address, so it must not take it from another host.
    is_new: bool,
    /// Another PBX has answered at the VIP, so the VIP is not added even while nobody answers for it. See `claims`.
    is_ceded: bool,
    /// The VIP is routed, so ARP cannot find another holder. The add waits for a health probe, which can find another
    /// PBX.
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
            ..Self::default()
        }
    }

    /// Returns true if the kernel has the VIP.
    pub fn held(&self) -> bool {
        self.presence == Presence::Held
    }

    /// Returns true if the VIP has been read back as absent, and its routes need no more waiting for.
    pub fn gone(&self) -> bool {
        self.presence == Presence::Gone && matches!(self.source, Source::Clear | Source::Unanswered)
    }

    /// Returns true if the VIP is present and its routes need no more waiting for, so that the PBX may start.
    pub fn ready(&self) -> bool {
        let is_source = matches!(self.source, Source::Set | Source::Lifted | Source::Unanswered);
        self.presence == Presence::Held && (is_source || self.defers_source)
    }

    pub(super) fn set_claim(&mut self, is_new: bool, is_ceded: bool) {
        self.is_new = is_new;
        self.is_ceded = is_ceded;
    }

    /// Returns true while another host keeps a new address from being added. No other node could do better.
    pub(super) fn is_in_use(&self) -> bool {
        self.owner.is_some() || (self.is_ceded && self.wanted_since.is_some())
    }

    /// Returns true if another host still answers for a VIP that a former active node would have lost by now. For a
    /// routed VIP this cannot be seen, so it is true as soon as the VIP is wanted, until another PBX has been found.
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
        self.presence == Presence::Gone
    }

    pub(super) fn defer_source(&mut self, is_deferred: bool) {
        self.defers_source = is_deferred;
    }

    pub(super) fn lift_source(&mut self, is_lifted: bool) {
        if std::mem::replace(&mut self.lifts_source, is_lifted) != is_lifted {
            self.source_requested_at = None;
        }
    }

    pub(super) fn is_source_lifted(&self) -> bool {
        self.source == Source::Lifted
    }

    pub fn since(&self) -> Option<UnixMs> {
        if self.held() { self.held_since } else { None }
    }

    pub fn interface(&self) -> Option<&str> {
        self.reachability.interface()
    }

    /// Returns why no interface matches the configuration.
    pub fn trouble(&self) -> Option<&str> {
        self.reachability.interface_problem()
    }

    /// Returns true if phones cannot reach the VIP on this node.
    pub(super) fn is_unreachable(&self) -> bool {
        (self.trouble().is_some() && !self.held()) || self.reachability.is_faulty()
    }

    /// Returns what is wrong with the VIP on the active node.
    pub(super) fn fault(&self) -> Option<Finding> {
        if self.lacks_carrier() {
            return Some(Finding::LinkDown);
        }
        self.reachability
            .finding()
            .or(self.is_unreachable().then_some(Finding::VipFailed))
    }

    pub(super) fn lacks_carrier(&self) -> bool {
        self.interface().is_some() && !self.reachability.has_link()
    }

    /// Returns why this node, as a standby, should take over only if no other can.
    pub(super) fn objection(&self) -> Option<Problem> {
        self.reachability.objection()
    }

    /// Returns true if the VIP on another node has stopped answering this node's probes.
    pub(super) fn gets_no_answer(&self) -> bool {
        self.reachability.witness.answers_have_stopped()
    }

    pub(super) fn forget_failures(&mut self) {
        self.reachability.forget();
    }

    /// Keeps the alarms about the VIP raised for as long as their causes last.
    pub(super) fn update_alarms(&mut self, now: Now, faults: &mut RaisedFaults) {
        self.conflict.expire(now, faults);
        let what = self.is_in_use().then(|| match &self.owner {
            Some(mac) if self.is_ceded => format!("another PBX has answered at the VIP, from the MAC address {mac}"),
            Some(mac) => {
                format!("the VIP is new to this cluster, and the host with the MAC address {mac} answers for it")
            }
            None => "another PBX has answered at the VIP".to_owned(),
        });
        faults.set_alarm(now, (Kind::VipInUse, ""), what);
        self.unanswered_query
            .take_if(|(at, _)| now.boot.since(*at) >= SOURCE_EVERY);
        let what = self
            .unanswered_query
            .as_ref()
            .map(|(_, why)| format!("the state of the VIP or its routes is unknown: {why}"));
        faults.set_alarm(now, (Kind::KernelQueryFailed, ""), what);
        self.reachability.update(now, faults);
    }

    /// Returns how long the loop of an active node may sleep without delaying an urgent duty on this VIP.
    pub(super) fn may_sleep_for(&self, now: BootMs) -> Duration {
        if !self.ready() || self.announcements_left > 0 {
            return Duration::ZERO;
        }
        self.renewed_at.plus(self.policy.renew_every).since(now)
    }

    pub fn renew_min_lease(&self) -> Duration {
        self.policy.renew_min_lease
    }

    /// Updates the state from an event. `lease_left` is how much of the lease remains at `now`.
    pub fn hear(&mut self, now: Now, event: AddressEvent, lease_left: Duration, faults: &mut RaisedFaults) {
        match event {
            AddressEvent::Renewed { asked } => self.hear_renewed(now, asked, lease_left),
            AddressEvent::Read {
                present,
                interface,
                has_link,
            } => {
                self.hear_read(now, present, faults);
                if self.reachability.hear_interface(interface, has_link) {
                    // The link has come back. A switch forgets the MAC addresses of a port when its link goes down.
                    self.restart_announcements(now.boot);
                }
            }
            AddressEvent::Asked { other } => self.hear_asked(now, other, faults),
            AddressEvent::Failed { what } => {
                self.presence = Presence::Unknown;
                let what = format!("the VIP could not be changed or read: {what}");
                // A missing interface has an alarm of its own.
                let what = self.trouble().is_none().then_some(what);
                faults.set_alarm(now, (Kind::VipError, ""), what);
                self.failed_at = Some(now.boot);
            }
            AddressEvent::ReadUnknown { what } => self.unanswered_query = Some((now.boot, what)),
            AddressEvent::SourceUnknown { what } => {
                self.source = Source::Unanswered;
                self.unanswered_query = Some((now.boot, what));
                self.reachability.hear_routes_unknown();
            }
            // The routes are checked on another thread, so the VIP may have been removed meanwhile.
            AddressEvent::RoutesChecked { .. } if !self.held() => {}
            AddressEvent::SourceSet => self.hear_source(now, Source::Set, None),
            AddressEvent::SourceCleared => {
                faults.clear((Kind::VipSourceDiffers, ""));
                let is_lifted = self.lifts_source && self.held();
                self.hear_source(now, if is_lifted { Source::Lifted } else { Source::Clear }, None);
            }
            AddressEvent::TablesChecked { problem } => {
                let what = problem.map(|why| format!("some traffic is not sent from the VIP: {why}"));
                faults.set_alarm(now, (Kind::VipSourceDiffers, ""), what);
            }
            AddressEvent::SourceFailed { what } => self.hear_source(now, Source::Unknown, Some(what)),
            AddressEvent::RoutesChecked {
                problem,
                has_default_route,
            } => self.reachability.hear_routes(now.boot, problem, has_default_route),
            AddressEvent::Changed { routing } => {
                self.read_at = None;
                self.are_routes_stale = true;
                if routing {
                    self.reachability.hear_routes_changed();
                }
            }
            AddressEvent::Moved => self.has_moved = self.held(),
            // A claim is a conflict only while this node has the VIP. Otherwise an answer shows that the VIP works on
            // its holder.
            AddressEvent::Claimed { mac, .. } if self.is_live(now.boot) => self.conflict.hear_claim(now, mac, faults),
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

    /// Notes a successful add or renewal that was requested at the time `asked`.
    fn hear_renewed(&mut self, now: Now, asked: BootMs, lease_left: Duration) {
        // The VIP was absent or may have expired, so it needs announcements and its routes like a VIP that was just
        // added.
        if self.presence != Presence::Held || self.may_have_expired(asked) {
            self.held_since = Some(now.unix);
            self.restart_announcements(now.boot);
            self.source = Source::Unknown;
            self.source_requested_at = None;
            self.probed_at = Some(now.boot);
        }
        if std::mem::take(&mut self.has_moved) {
            self.restart_announcements(now.boot);
            self.source_requested_at = None;
        }
        self.reachability.hold(now.boot);
        self.presence = Presence::Held;
        self.renewed_at = asked;
        self.renewal_requested_at = None;
        self.dropped_at = None;

        // The renewal was requested in time, but the thread may have been paused before the request reached the kernel.
        // The new lifetime could then outlast the wait of the next holder, so the VIP must be removed.
        self.was_renewed_late = lease_left < self.policy.renew_min_lease;
    }

    /// Counts the result of a probe that precedes an add. `other` is the MAC address of a host that has answered.
    fn hear_asked(&mut self, now: Now, other: Option<String>, faults: &mut RaisedFaults) {
        // This was a periodic probe. The answers to those arrive as `AddressEvent::Claimed`.
        if self.asked_at.is_none() {
            return;
        }
        let Some(mac) = other else {
            // Without a link, no probe was sent. A new VIP must not take that silence as proof that it is free.
            if !self.is_new || self.reachability.has_link() {
                self.unanswered_probes += 1;
            }
            if self.unanswered_probes == PROBES_BEFORE_ADD {
                faults.clear((Kind::VipConflict, ""));
                self.conflict = Conflict::default();
            }
            return;
        };
        self.unanswered_probes = 0;
        if self.is_new {
            self.owner = Some(mac);
        } else {
            self.conflict.hear_claim(now, mac, faults);
        }
    }

    fn hear_read(&mut self, now: Now, present: bool, faults: &mut RaisedFaults) {
        // Report a change that this agent has not made, before the known state is overwritten.
        match (self.presence, present) {
            (Presence::Gone, true) => {
                let what = "something other than vip-agent added the VIP to this node";
                faults.alarm(now, (Kind::VipStray, ""), what);
            }
            (Presence::Held, false) => {
                let what = "the VIP expired, or something other than vip-agent removed it";
                faults.inform(now, (Kind::VipVanished, ""), what);
            }
            _ => {}
        }
        if std::mem::take(&mut self.are_routes_stale) && present {
            self.source_requested_at = None;
        }
        if present && self.presence != Presence::Held {
            // This agent has found the VIP instead of adding it. Its lifetime is unknown, so it counts as expired, and
            // is either added again or removed.
            self.held_since = Some(now.unix);
            self.renewed_at = BootMs(0);
            self.source = Source::Unknown;
        }
        self.presence = if present { Presence::Held } else { Presence::Gone };
        if !present {
            self.was_renewed_late = false;
            self.announcements_left = 0;
        }
        self.read_at = Some(now.boot);
        if is_due(self.failed_at, ERROR_OVER_AFTER, now.boot) {
            faults.clear((Kind::VipError, ""));
        }
    }

    /// Appends the duties that bring the VIP closer to `want`.
    pub fn duties(&mut self, now: Now, want: Want, duties: &mut Vec<Duty>) {
        let want = if self.was_renewed_late { Want::Drop } else { want };

        // Unanswered probes count only in an unbroken series, so discard them when the VIP is not about to be added.
        match want {
            Want::Hold | Want::Soon => {}
            // `wanted_since` stays, so that a lease that is short for a moment does not restart the wait for another
            // holder.
            Want::Keep | Want::Lapse => {
                self.unanswered_probes = 0;
                self.asked_at = None;
            }
            Want::Drop => self.stop_probing_before_add(),
        }

        // Add, renew or remove the VIP first, because only these duties have to meet the lease's deadlines.
        match want {
            Want::Hold if self.is_live(now.boot) => self.renew(now.boot, duties),
            Want::Hold if self.may_request_renewal(now.boot) => {
                if self.may_add(now.boot) {
                    self.stop_probing_before_add();
                    self.renewal_requested_at = Some(now.boot);
                    duties.push(Duty::AddVip);
                } else {
                    self.probe_before_add(now.boot, duties);
                }
            }
            Want::Keep if self.is_live(now.boot) => self.renew(now.boot, duties),
            Want::Hold | Want::Keep | Want::Lapse => {}
            Want::Drop => self.remove(now.boot, duties),
            Want::Soon => {
                self.remove(now.boot, duties);
                self.probe_before_add(now.boot, duties);
            }
        }

        // The announcements and the routes follow only once the kernel has confirmed the VIP.
        if !matches!(want, Want::Drop | Want::Soon) && self.is_live(now.boot) {
            self.announce(now.boot, duties);
            self.set_source(now.boot, duties);
        }
        self.probe_periodically(now.boot, duties);
        // A removal reads the VIP back anyway.
        if is_due(self.read_at, READ_EVERY, now.boot) && !duties.contains(&Duty::DropVip) {
            self.read_at = Some(now.boot);
            duties.push(Duty::ReadVip);
        }
    }

    /// Returns true if the probes have found no other holder, or if one has been waited for long enough. A new VIP
    /// waits without a limit. The first call begins the wait.
    fn may_add(&mut self, now: BootMs) -> bool {
        let since = *self.wanted_since.get_or_insert(now);
        // Give the health probe time to find another PBX at a routed VIP.
        if self.awaits_probe && now.since(since) < CONTESTED_MAX / 3 {
            return false;
        }
        let is_free = self.unanswered_probes >= PROBES_BEFORE_ADD && !self.is_ceded;
        let has_waited_long_enough = !self.is_new && now.since(since) >= CONTESTED_MAX;
        is_free || has_waited_long_enough
    }

    /// Sends the next of the probes that precede an add, if it is due.
    fn probe_before_add(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        let every = match self.unanswered_probes {
            _ if self.is_in_use() => ASK_OWNER_EVERY,
            _ if self.is_new => ASK_NEW_EVERY,
            1..PROBES_BEFORE_ADD => ASK_AGAIN_UNANSWERED,
            _ => ASK_EVERY,
        };
        if is_due(self.asked_at, every, now) {
            let anew = self.asked_at.is_none();
            self.asked_at = Some(now);
            duties.push(Duty::AskForVip { anew });
        }
    }

    /// Sends the periodic probe if it is due, unless the probes that precede an add are under way.
    fn probe_periodically(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if self.asked_at.is_none() && self.reachability.has_link() && is_due(self.probed_at, PROBE_EVERY, now) {
            self.probed_at = Some(now);
            self.reachability.witness.probe_sent();
            duties.push(Duty::AskForVip { anew: true });
        }
    }

    /// Skips the probes after a suspension. No other node was active meanwhile, so only the holder before this role
    /// could answer, and only shortly after the role began.
    pub(super) fn resume(&mut self, now: BootMs, vip_not_before: BootMs) {
        if !self.is_new && now.since(vip_not_before) >= CONTESTED_MAX {
            self.unanswered_probes = PROBES_BEFORE_ADD;
        }
    }

    fn stop_probing_before_add(&mut self) {
        self.unanswered_probes = 0;
        self.asked_at = None;
        self.wanted_since = None;
        self.owner = None;
    }

    fn renew(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if (self.has_moved || now.since(self.renewed_at) >= self.policy.renew_every) && self.may_request_renewal(now) {
            self.renewal_requested_at = Some(now);
            duties.push(Duty::RenewVip);
        }
    }

    /// Removes the VIP and clears the source. Both duties are repeated until their results confirm them.
    fn remove(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        self.announcements_left = 0;
        self.reachability.release();
        if self.presence != Presence::Gone && is_due(self.dropped_at, RETRY, now) {
            self.dropped_at = Some(now);
            self.presence = Presence::Unknown;
            duties.push(Duty::DropVip);
        }
        if self.source != Source::Clear && is_due(self.source_requested_at, RETRY, now) {
            self.source_requested_at = Some(now);
            duties.push(Duty::ClearSource);
        }
    }

    fn restart_announcements(&mut self, now: BootMs) {
        self.announcements_left = ANNOUNCEMENTS;
        self.announce_at = now;
    }

    /// Announces the VIP if that is due, or if the VIP must be defended against another host's claim.
    fn announce(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        if self.conflict.take_due_defence(now) || now >= self.announce_at {
            self.announcements_left = self.announcements_left.saturating_sub(1);
            let next = if self.announcements_left > 0 {
                ANNOUNCE_EVERY
            } else {
                ANNOUNCE_AGAIN
            };
            self.announce_at = now.plus(next);
            duties.push(Duty::Announce);
        }
    }

    /// Sets the source, or clears it while it is lifted. The duty also checks the routes, so it is repeated after a
    /// success too.
    fn set_source(&mut self, now: BootMs, duties: &mut Vec<Duty>) {
        let every = match self.source {
            Source::Set | Source::Lifted if self.lifts_source != self.is_source_lifted() => RETRY,
            Source::Set if self.reachability.has_routing_fault() => READ_EVERY,
            Source::Unanswered => READ_EVERY,
            Source::Set | Source::Lifted => SOURCE_EVERY,
            Source::Unknown | Source::Clear => RETRY,
        };
        if !self.defers_source && is_due(self.source_requested_at, every, now) {
            self.source_requested_at = Some(now);
            duties.push(if self.lifts_source {
                Duty::ClearSource
            } else {
                Duty::SetSource
            });
        }
    }

    /// Returns true if the kernel has the VIP with a lifetime that this agent gave it and that has not ended.
    fn is_live(&self, now: BootMs) -> bool {
        self.presence == Presence::Held && !self.may_have_expired(now)
    }

    /// Returns true if the lifetime of the last renewal may have ended, so that the kernel may have removed the VIP.
    fn may_have_expired(&self, now: BootMs) -> bool {
        now.since(self.renewed_at) >= self.policy.valid
    }

    /// Returns true unless an add or a renewal was requested within `RETRY` and is still unconfirmed.
    fn may_request_renewal(&self, now: BootMs) -> bool {
        is_due(self.renewal_requested_at, RETRY, now)
    }
}

/// Returns true if an action that was `last` done at that time, or never, is due again.
fn is_due(last: Option<BootMs>, every: Duration, now: BootMs) -> bool {
    last.is_none_or(|last| now.since(last) >= every)
}
