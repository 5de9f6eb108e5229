//! What this agent has found wrong with its node. The daemon decides what follows from that.

use holdfast_placement::{Finding, Findings};

use super::{Address, Core};
use crate::clock::Now;
use crate::lease::{Role, Standing};

/// A finding, and a clause with its details.
pub(super) type Objection = (Finding, String);

impl Core {
    #[doc(hidden)]
    pub fn findings(&self, now: Now) -> Findings {
        let mut findings = Findings::from_iter(self.objections(now).into_iter().map(|(finding, _)| finding));
        if self.is_standby(now) {
            findings = findings.union(self.reach.route_differences().map(|(finding, _)| finding).collect());
        }
        if self.is_supervising() {
            let faults = [self.address.as_ref().and_then(Address::fault), self.reach.fault()];
            findings = findings
                .union(faults.into_iter().flatten().collect())
                .union(self.additional.faults().collect())
                .with_if(self.commands.has_given_up(), Finding::VipFailed)
                .with_if(self.pbx.is_left_alone(), Finding::LeftAlone);
        }
        findings
    }

    /// Returns the findings that status shows with their details. The faults of a held VIP have alarms instead.
    fn objections(&self, now: Now) -> Vec<Objection> {
        let stopping = self
            .shutdown
            .then(|| (Finding::AgentStopping, "vip-agent is being stopped".to_owned()));
        let no_interface = self.address.as_ref().and_then(Address::trouble);
        let no_interface = no_interface.map(|why| (Finding::NoInterface, why.to_owned()));
        let mut objections = Vec::from_iter(stopping.into_iter().chain(no_interface));
        if self.is_standby(now) {
            objections.extend(self.vip_objections());
        }
        objections.extend(self.pbx.objections(now.boot, self.standing(now.boot)));
        objections
    }

    /// Returns what speaks against holding the VIPs on this standby.
    pub(super) fn vip_objections(&self) -> impl Iterator<Item = Objection> {
        let failures = self
            .commands
            .objection()
            .into_iter()
            .chain(self.earlier_vip_failures.iter().cloned());
        (self.address.as_ref().and_then(Address::objection).into_iter())
            .chain(
                self.additional
                    .objections()
                    .map(|why| (Finding::AdditionalVipFailed, why)),
            )
            .chain(failures.map(|why| (Finding::FailedBefore, why)))
            .chain(self.reach.objections())
    }

    fn is_standby(&self, now: Now) -> bool {
        matches!(self.standing(now.boot), Standing::Idle | Standing::Waiting)
    }

    fn is_supervising(&self) -> bool {
        !self.shutdown && self.facts.as_ref().is_some_and(|facts| facts.role == Role::Active)
    }
}

/// The sentences and flags of the report, for status and for the daemon of an older release.
impl Core {
    /// Returns why this node should not become or stay active.
    pub fn not_eligible_because(&self, now: Now) -> Vec<String> {
        self.objections(now).into_iter().map(|(_, why)| why).collect()
    }

    /// Returns true if this standby has objections, but could be tried if no other node can serve.
    pub fn is_last_resort(&self, now: Now) -> bool {
        let worst = self.objections(now).iter().map(|(finding, _)| finding.grade()).max();
        self.is_standby(now) && worst.is_some_and(|grade| grade < holdfast_placement::Grade::Unable)
    }

    /// Returns true if nothing that this active node's agent did has brought a unit or the VIP up.
    pub fn gives_up(&self, now: Now) -> bool {
        self.is_supervising() && (self.pbx.has_given_up(now.boot) || self.is_vip_unreachable())
    }

    /// Returns true if a critical unit has failed on this active node.
    pub fn pbx_failed(&self, now: Now) -> bool {
        self.is_supervising() && self.pbx.has_given_up(now.boot)
    }
}
