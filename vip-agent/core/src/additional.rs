//! The additional VIPs, which are those after the first. Each follows the lease like the first VIP. A fault of one
//! never keeps the PBX from running on the others, and only lowers the node's grade to `Partial`
//! (docs/internals/placement.md).

use std::time::Duration;

use holdfast_health::catalog::Finding;

use super::raised_faults::RaisedFaults;
use super::{Address, AddressEvent, Duty, VipPolicy, Want};
use crate::clock::{BootMs, Now};

/// An address that is still not ready after this time has failed. This is longer than the wait for another holder.
const READY_WITHIN: Duration = Duration::from_secs(5);

/// One additional VIP.
struct Member {
    /// `ADDRESS/PREFIX`, which is the subject of its faults.
    name: String,
    address: Address,
    /// Since when the VIP has been wanted but not ready.
    missing_since: Option<BootMs>,
    /// The VIP was not ready within `READY_WITHIN`. This stays set when the node becomes a standby.
    has_failed: bool,
}

impl Member {
    fn is_faulty(&self) -> bool {
        self.address.is_unreachable() || (self.has_failed && self.missing_since.is_some())
    }
}

#[derive(Default)]
pub(super) struct Additional {
    members: Vec<Member>,
    /// The duties that have not been taken yet, each with the position of its address. The first VIP has position 0.
    duties: Vec<(usize, Duty)>,
}

impl Additional {
    pub(super) fn new(policy: VipPolicy, names: Vec<String>) -> Self {
        let member = |name| Member {
            name,
            address: Address::new(policy),
            missing_since: None,
            has_failed: false,
        };
        Self {
            members: names.into_iter().map(member).collect(),
            duties: Vec::new(),
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.members.iter().map(|member| &member.address)
    }

    pub(super) fn addresses_mut(&mut self) -> impl Iterator<Item = &mut Address> {
        self.members.iter_mut().map(|member| &mut member.address)
    }

    /// Passes the event to the VIP at this position, or to all additional VIPs if there is no position.
    pub(super) fn hear(
        &mut self,
        now: Now,
        position: Option<usize>,
        event: &AddressEvent,
        lease_left: Duration,
        faults: &mut RaisedFaults,
    ) {
        for (own, Member { name, address, .. }) in (1..).zip(&mut self.members) {
            if position.is_none_or(|position| position == own) {
                faults.about(name, |faults| address.hear(now, event.clone(), lease_left, faults));
            }
        }
    }

    /// Decides the duties and alarms of each VIP. `take_duties` returns the duties.
    pub(super) fn decide(&mut self, now: Now, want: Want, faults: &mut RaisedFaults) {
        for (position, member) in (1..).zip(&mut self.members) {
            let mut duties = Vec::new();
            member.address.duties(now, want, &mut duties);
            self.duties.extend(duties.into_iter().map(|duty| (position, duty)));
            faults.about(&member.name, |faults| member.address.update_alarms(now, faults));
            if member.address.ready() || member.address.is_in_use() {
                member.missing_since = None;
                member.has_failed = false;
            } else if want == Want::Hold {
                let since = *member.missing_since.get_or_insert(now.boot);
                member.has_failed = now.boot.since(since) >= READY_WITHIN;
            } else if want == Want::Drop {
                member.missing_since = None;
            }
        }
    }

    pub(super) fn take_duties(&mut self) -> Vec<(usize, Duty)> {
        std::mem::take(&mut self.duties)
    }

    /// Returns true if no additional VIP is worth waiting for any longer, so that the PBX may start.
    pub(super) fn are_ready_or_faulty(&self) -> bool {
        self.members
            .iter()
            .all(|member| member.address.ready() || member.address.is_in_use() || member.is_faulty())
    }

    pub(super) fn has_fault(&self) -> bool {
        self.members.iter().any(Member::is_faulty)
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = Finding> {
        let faulty = self.members.iter().filter(|member| member.is_faulty());
        faulty.map(|member| match member.address.lacks_carrier() {
            true => Finding::AdditionalLinkDown,
            false => Finding::AdditionalVipFailed,
        })
    }

    /// Returns the reasons why this node, as a standby, should take over only if no other can.
    pub(super) fn objections(&self) -> impl Iterator<Item = String> {
        self.members.iter().filter_map(|member| {
            let failed =
                "the VIP could not be added here when this node was active; fix the cause, then run `holdfast clear`";
            let trouble = member.address.trouble().map(str::to_owned);
            let why = trouble.or_else(|| Some(member.address.objection()?.summary));
            let why = why.or_else(|| member.has_failed.then(|| failed.to_owned()))?;
            Some(format!("{}: {why}", member.name))
        })
    }

    pub(super) fn forget_failures(&mut self) {
        for member in &mut self.members {
            member.address.forget_failures();
            member.has_failed = false;
        }
    }
}
