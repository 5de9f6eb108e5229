//! Reports another host that uses the VIP, and defends the VIP with announcements as in RFC 5227, section 2.4 (c).
//!
//! The VIP is never given up. A failover would not help, because the other host would conflict with the next node too.

use holdfast_health::catalog::Kind;

use std::time::Duration;

use crate::clock::{BootMs, Now};
use crate::raised_faults::RaisedFaults;

/// The pause between defensive announcements doubles from here, so that a single claim is corrected at once.
const DEFEND_INTERVAL_FIRST: Duration = Duration::from_secs(1);
/// The RFC's DEFEND_INTERVAL. It keeps two hosts that both defend the address from flooding the network.
const DEFEND_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A conflict ends after this time without a claim. A host that still has the VIP answers several probes within it.
const OVER_AFTER: Duration = Duration::from_secs(12);

#[derive(Default)]
pub(super) struct Conflict {
    /// The MAC address of the other host, and when it last claimed the VIP.
    claim: Option<(String, BootMs)>,
    /// Other hosts may have cached the wrong MAC address since the last defence.
    needs_defence: bool,
    /// The earliest time of the next defensive announcement.
    defend_at: BootMs,
    /// The pause after the last defensive announcement.
    interval: Duration,
}

impl Conflict {
    pub(super) fn hear_claim(&mut self, now: Now, mac: String, faults: &mut RaisedFaults) {
        let what = format!("another host, with the MAC address {mac}, is using the VIP");
        let advice = "Phones may reach that host instead of the PBX. Find it in the switch's MAC table and remove the \
                      address from it, or turn its proxy ARP off. The active node keeps announcing the VIP.";
        faults.alarm(now, (Kind::VipConflict, ""), what).advise(advice);
        self.claim = Some((mac, now.boot));
        self.needs_defence = true;
    }

    /// Turns the alarm into an event about the past once the other host has been silent for long enough.
    pub(super) fn expire(&mut self, now: Now, faults: &mut RaisedFaults) {
        if let Some((mac, _)) = self.claim.take_if(|(_, at)| now.boot.since(*at) >= OVER_AFTER) {
            let what = format!("another host, with the MAC address {mac}, used the VIP and has stopped");
            let advice = "Make sure that the VIP is outside every DHCP range and is configured on no other host.";
            faults.inform(now, (Kind::VipConflict, ""), what).advise(advice);
            self.interval = Duration::ZERO;
        }
    }

    /// Returns true if a defensive announcement is due, and counts it as sent.
    pub(super) fn take_due_defence(&mut self, now: BootMs) -> bool {
        let is_due = self.needs_defence && now >= self.defend_at;
        if is_due {
            self.interval = (self.interval * 2).clamp(DEFEND_INTERVAL_FIRST, DEFEND_INTERVAL_MAX);
            self.needs_defence = false;
            self.defend_at = now.plus(self.interval);
        }
        is_due
    }
}
