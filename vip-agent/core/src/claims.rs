//! Decides which VIPs are *new* to the cluster. A new VIP is not taken from another host that answers for it.
//!
//! The *record* is the value `Record::Vips` in the register, which the nodes share. It is normally a JSON list of
//! addresses.
//!
//! 1. The active node records the VIPs that are not new. A VIP that the record lacks is new until a node has added it.
//! 2. Without a record, the cluster has been upgraded and no VIP is new. The exception is a node that has started with
//!    an empty store and has not seen another node serve the VIP.
//! 3. `holdfast vip take` replaces the record with some other text, after which no VIP is new.
//! 4. If a PBX on another host answers at the VIP before this agent has seen the cluster serve it, the nodes may have
//!    been restored from VM snapshots. The cluster then *cedes* the VIP and records that. No VIP is added until rule 3
//!    applies or the VIP is changed, even while that host reboots. The test needs an answer of a PBX, because some
//!    networks answer ARP for absent hosts.

use std::net::IpAddr;

use holdfast_health::status::Record;

use crate::lease::Facts;

/// The record of rule 4 consists of this prefix and the first VIP.
const CEDED: &str = "ceded ";

struct Vip {
    address: IpAddr,
    /// This agent has added the VIP.
    is_added: bool,
}

#[derive(Default)]
pub(super) struct Claims {
    vips: Vec<Vip>,
    /// A new VIP may wait for another host. This is false if the network may answer for absent hosts.
    may_wait: bool,
    /// The first VIP is routed, so ARP cannot find another holder of it.
    pub is_routed: bool,
    /// This agent has seen a peer serve the VIP.
    is_served_elsewhere: bool,
    /// A PBX on another host has answered at the VIP.
    has_other_pbx: bool,
    /// This agent has seen the record of rule 3.
    is_overridden: bool,
}

impl Claims {
    pub(super) fn new(vips: &[IpAddr], may_wait: bool) -> Self {
        let vip = |&address: &IpAddr| Vip {
            address,
            is_added: false,
        };
        Self {
            vips: vips.iter().map(vip).collect(),
            may_wait,
            ..Self::default()
        }
    }

    pub(super) fn hear_added(&mut self, position: usize) {
        self.vips[position].is_added = true;
    }

    pub(super) fn hear_served_elsewhere(&mut self) {
        self.is_served_elsewhere = true;
    }

    pub(super) fn hear_other_pbx(&mut self) {
        self.has_other_pbx = true;
    }

    pub(super) fn hear_facts(&mut self, facts: &Facts) {
        self.is_overridden |=
            stored_record(facts).is_some_and(|text| !text.starts_with('[') && !text.starts_with(CEDED));
    }

    /// Returns true while rule 4 can apply.
    pub(super) fn yields_to_other_pbx(&self) -> bool {
        let is_first_vip_added = self.vips.first().is_some_and(|vip| vip.is_added);
        self.may_wait && !self.is_served_elsewhere && !self.is_overridden && !is_first_vip_added
    }

    /// Returns the record of rule 4 while that rule applies.
    pub(super) fn ceded_record(&self, facts: &Facts) -> Option<String> {
        let vip = self.vips.first().filter(|_| self.yields_to_other_pbx())?.address;
        let text = format!("{CEDED}{vip}");
        (self.has_other_pbx || stored_record(facts) == Some(&text)).then_some(text)
    }

    /// Returns whether each VIP is new.
    pub(super) fn are_new(&self, facts: &Facts) -> Vec<bool> {
        // These are the VIPs that are not new. `None` stands for all of them.
        let known: Option<Vec<IpAddr>> = match stored_record(facts) {
            _ if self.ceded_record(facts).is_some() => Some(Vec::new()),
            Some(text) if text.starts_with(CEDED) => Some(Vec::new()),
            Some(text) => serde_json::from_str(text).ok(),
            None => (facts.began_empty && !self.is_served_elsewhere).then(Vec::new),
        };
        let is_new = |vip: &Vip| {
            self.may_wait && !vip.is_added && known.as_ref().is_some_and(|known| !known.contains(&vip.address))
        };
        self.vips.iter().map(is_new).collect()
    }

    /// Returns the record's key and value if this node should write it.
    pub(super) fn changed_record(&self, facts: &Facts) -> Option<(String, String)> {
        let known = self.vips.iter().zip(self.are_new(facts)).filter(|(_, is_new)| !is_new);
        let known: Vec<IpAddr> = known.map(|(vip, _)| vip.address).collect();
        let text = serde_json::json!(known).to_string();
        let text = self.ceded_record(facts).unwrap_or(text);
        let is_due = facts.writable && !facts.orders.unconfirmed && stored_record(facts) != Some(&text);
        is_due.then(|| (Record::Vips.to_string(), text))
    }
}

fn stored_record(facts: &Facts) -> Option<&String> {
    facts.records.get(&Record::Vips.to_string())
}
