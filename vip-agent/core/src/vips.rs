//! The decisions of `Core` about all VIPs together: when their gate closes, which of them are new, whether phones can
//! reach them, and how long the agent's loop may sleep.
//!
//! The *gate* is the packet filter with which the kernel silences the VIPs when the lease ends
//! (docs/internals/adr/0030-vip-gate.md).

use std::net::IpAddr;
use std::time::Duration;

use holdfast_proto::control::ReachReport;

use super::claims::Claims;
use super::reach::{Input, Job, Position, Situation, Subject};
use super::{Address, AddressEvent, Core, Duty, Event, VipCommand, Want};
use crate::clock::{BootMs, Now};
use crate::lease::LeaseState;

/// The interval of the ticks while anything is changing. A duty that depends on time alone is at most this late.
const TICK: Duration = Duration::from_millis(20);
/// The interval while nothing is changing. It must be shorter than `PAUSE_THRESHOLD`, or it would count as a pause.
const IDLE_TICK: Duration = Duration::from_millis(200);

/// A closed gate stops filtering after a minute, so a hold closes it again at this interval.
const CLOSE_AGAIN_MS: u64 = 10_000;

impl Core {
    /// Returns the duties on the additional addresses that the steps since the last call have decided. Each comes with
    /// the position of its address in `Vip::addresses`.
    pub fn take_additional_duties(&mut self) -> Vec<(usize, Duty)> {
        self.additional.take_duties()
    }

    /// Returns whether the kernel has each VIP, in the order of `Vip::addresses`.
    pub fn vips_held(&self) -> impl Iterator<Item = bool> {
        self.addresses().map(Address::held)
    }

    /// Returns true if this node has the lease, and is not waiting for its `acquire` command.
    pub fn is_serving(&self, now: BootMs) -> bool {
        matches!(self.lease_state(now), LeaseState::Holding | LeaseState::Handover)
            && !self.commands.is_pending(VipCommand::Acquire)
    }

    /// Returns true if an add or a renewal that was decided in an earlier step is still allowed.
    pub fn may_renew(&self, now: BootMs) -> bool {
        !self.lacks_gate(now) && matches!(self.want_address(now, self.lease_state(now)), Want::Hold | Want::Keep)
    }

    /// Gives the core the VIPs in the order of `Vip::addresses`, so that it can tell which are new to the cluster. With
    /// `may_wait`, a new VIP waits for another host that answers for it.
    pub fn name_vips(&mut self, vips: &[IpAddr], may_wait: bool) {
        self.claims = Some(Claims::new(vips, may_wait));
    }

    /// Tells the core how the VIP is moved. Call this after `name_vips`.
    pub fn describe_vip(&mut self, vip: &holdfast_config::Vip) {
        self.commands.reacquire.configure(&vip.commands);
        if let Some(claims) = &mut self.claims {
            claims.is_routed = holdfast_config::is_routed(vip.address, vip.prefix);
        }
    }

    /// Updates which VIPs are new or ceded to another PBX, by the rules in `claims`.
    pub(super) fn follow_claims(&mut self, event: &Event) {
        let Some(claims) = &mut self.claims else { return };
        match event {
            Event::Address(AddressEvent::Renewed { .. }) => claims.hear_added(0),
            Event::AdditionalAddress {
                position,
                event: AddressEvent::Renewed { .. },
            } => claims.hear_added(*position),
            Event::Address(AddressEvent::Peers { serve_vip: true, .. }) => claims.hear_served_elsewhere(),
            Event::Facts(facts) => {
                claims.hear_facts(facts);
                if let Some(address) = &mut self.address {
                    address.awaits_probe = claims.is_routed && claims.yields_to_other_pbx() && address.is_absent();
                }
                if claims.yields_to_other_pbx()
                    && self
                        .address
                        .as_ref()
                        .is_some_and(|address| address.is_contested(facts.heard))
                {
                    self.reach.look_for_other_pbx();
                }
                let are_new = claims.are_new(facts);
                let is_ceded = claims.ceded_record(facts).is_some();
                self.addresses_mut()
                    .zip(are_new)
                    .for_each(|(address, is_new)| address.set_claim(is_new, is_ceded));
            }
            _ => {}
        }
    }

    pub(crate) fn is_vip_in_use(&self) -> bool {
        self.address.as_ref().is_some_and(Address::is_in_use)
    }

    /// Returns true if the VIPs have gone to another node, so that no connection from them can continue here.
    pub fn is_succeeded(&self, now: BootMs) -> bool {
        let has_successor = self
            .facts
            .as_ref()
            .is_some_and(|facts| !facts.active.is_empty() && facts.active != facts.node);
        has_successor && self.lease_state(now) == LeaseState::Idle && self.address_gone()
    }

    pub(crate) fn lacks_carrier(&self) -> bool {
        self.addresses().any(Address::lacks_carrier)
    }

    /// Returns true if the gate covered the VIPs at its last check.
    pub fn is_gated(&self) -> bool {
        self.is_gated
    }

    /// Returns when the gate must close. The gate has to be set before the duties of a step are carried out. Zero means
    /// that there is nothing to silence, and `None` that the gate of an earlier agent stays as it is.
    pub fn gate_closes_at(&self) -> Option<BootMs> {
        self.gate_closes_at
    }

    /// Returns how long the next `Event::Tick` may wait.
    pub fn next_tick_in(&self, now: BootMs) -> Duration {
        let calm = match self.lease_state(now) {
            _ if self.is_shutting_down || self.exit_notice.is_some() => Duration::ZERO,
            _ if self.commands.reacquire.lifts_source(now) => Duration::ZERO,
            LeaseState::Idle | LeaseState::Lost if self.is_all_gone() => IDLE_TICK,
            LeaseState::Holding => {
                let lease_left = self.facts.as_ref().map(|facts| facts.lease_left(now));
                let addresses = self.addresses().map(|address| address.may_sleep_for(now));
                addresses
                    .chain(lease_left)
                    .fold(self.pbx.may_sleep_for(), Duration::min)
            }
            _ => Duration::ZERO,
        };
        calm.clamp(TICK, IDLE_TICK)
    }

    /// Takes an input of the network checks. It has its effect in the next step.
    pub fn hear_reach(&mut self, now: BootMs, input: Input) {
        if let (Input::OtherPbx, Some(claims)) = (&input, &mut self.claims) {
            claims.hear_other_pbx();
        }
        if let Input::VipTraffic { is_silent } = input {
            self.commands.reacquire.hear_traffic(is_silent);
        }
        self.reach.hear(now, input);
    }

    /// Takes the number of calls that the PBX reports, if it reports one.
    pub fn hear_calls(&mut self, count: Option<u64>) {
        self.reach.calls = count;
    }

    pub fn take_reach_jobs(&mut self) -> Vec<Job> {
        let watch = self.commands.reacquire.take_new_watch().map(|within| Job {
            id: 0,
            subject: Subject::VipTraffic,
            within,
        });
        self.reach.jobs.drain(..).chain(watch).collect()
    }

    pub fn reach_report(&self) -> Option<ReachReport> {
        (self.address.is_some() && !self.is_off_network()).then(|| self.reach.report.clone())
    }

    /// Returns true on a standby without an interface for the VIP, such as a remote one. What it reaches says nothing
    /// about the phones' network, so the other nodes treat it as absent.
    fn is_off_network(&self) -> bool {
        self.address
            .as_ref()
            .is_some_and(|address| address.trouble().is_some() && !address.held())
    }

    pub(super) fn update_reach(&mut self, now: Now, lease_state: LeaseState) {
        let is_serving = self.is_serving(now.boot) && self.address_ready() && !self.has_address_fault();
        let orders = self.orders.current();
        let situation = Situation {
            position: match lease_state {
                LeaseState::Idle if !self.lacks_carrier() && !self.is_off_network() => Position::Standby,
                LeaseState::Holding if is_serving => Position::Active { term: self.role_term },
                _ => Position::Neither,
            },
            may_reacquire: self.commands.reacquire.may_repair(now.boot),
            pbx_is_up: self.units_healthy_since().is_some(),
            has_slow_start: self.pbx.has_slow_start(now.boot),
            may_move: orders.intent() == holdfast_health::placement::Intent::Run && !orders.unconfirmed,
        };
        self.reach.update(now, situation, &mut self.raised_faults);
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.address.iter().chain(self.additional.addresses())
    }

    pub(super) fn addresses_mut(&mut self) -> impl Iterator<Item = &mut Address> {
        self.address.iter_mut().chain(self.additional.addresses_mut())
    }

    /// Keeps the VIPs from being the routes' source while `acquire` needs the node's own address to reach its API.
    pub(super) fn defer_sources(&mut self, now: BootMs) {
        if let Some(address) = &mut self.address {
            address.lift_source(self.commands.reacquire.lifts_source(now));
        }
        let is_deferred = !self.commands.is_acquired();
        self.addresses_mut()
            .for_each(|address| address.defer_source(is_deferred));
    }

    /// Returns true if the lease may be used only behind a gate that this node does not have. The next holder would
    /// then not wait for the VIPs to expire, so they must be removed at once.
    pub(super) fn lacks_gate(&self, now: BootMs) -> bool {
        let needed_after = self.facts.as_ref().and_then(|facts| facts.gate_needed_after);
        let least = self.address.as_ref().map_or(Duration::ZERO, Address::renew_min_lease);
        !self.is_gated && needed_after.is_some_and(|after| after.since(now) < least)
    }

    /// Decides when the gate closes. Without a lease it stays closed until the PBX is gone too, because NAT can send
    /// from an address that was removed.
    pub(super) fn update_gate(&mut self, now: BootMs, lease_state: LeaseState) {
        let lease_until = self.facts.as_ref().and_then(|facts| facts.lease_until);
        self.gate_closes_at = match lease_state {
            LeaseState::Waiting => None,
            LeaseState::Holding | LeaseState::Handover => lease_until,
            LeaseState::Suspended if self.is_stalled(now) => lease_until,
            // The time is never in the future, and never zero, which would open the gate.
            LeaseState::Held => Some(BootMs(now.0 - now.0 % CLOSE_AGAIN_MS).max(BootMs(1))),
            _ if self.is_all_gone() => Some(BootMs(0)),
            // Close the gate at once, or keep the earlier time at which it has closed.
            _ => Some(self.gate_closes_at.filter(|at| at.0 > 0).map_or(now, |at| at.min(now))),
        };
    }
}
