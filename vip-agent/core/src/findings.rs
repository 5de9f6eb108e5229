//! Collects the faults that this agent has found on its node. The daemon decides from their findings where the PBX runs
//! (docs/internals/placement.md).

use holdfast_health::catalog::{Finding, Problem};

use super::{Address, Core};
use crate::clock::Now;
use crate::lease::{LeaseState, Role};

impl Core {
    /// Returns everything that is wrong. `holdfast_health::status::agent_report::report_of` turns the list into a
    /// report.
    pub fn faults(&self, now: Now) -> Vec<Problem> {
        let stopping =
            (self.is_shutting_down).then(|| Problem::unlisted(Finding::AgentStopping, "vip-agent is being stopped"));
        let no_interface = self.address.as_ref().and_then(Address::trouble);
        let no_interface = no_interface.map(|why| Problem::unlisted(Finding::NoInterface, why));
        let mut faults: Vec<Problem> = stopping.into_iter().chain(no_interface).collect();
        if self.is_standby(now) {
            faults.extend(self.vip_faults_as_standby());
        }
        faults.extend(self.faults_of_units(now));
        if self.is_supervising() {
            faults.extend(self.findings_of_held_vips().map(|(finding, _)| Problem::from(finding)));
            faults.extend(self.pbx.is_left_alone().then(|| Finding::LeftAlone.into()));
        }
        faults.extend(self.raised_faults.iter().cloned());
        faults
    }

    /// Returns true if a fault keeps the active node from serving, and nothing that this agent could do has helped.
    pub(super) fn gives_up(&self, now: Now) -> bool {
        self.is_supervising()
            && (!self.faults_of_units(now).is_empty() || self.findings_of_held_vips().any(|(_, gives_up)| gives_up))
    }

    /// Returns true if the agent gives up because a critical unit has used up its restarts.
    pub(super) fn pbx_failed(&self, now: Now) -> bool {
        self.is_supervising()
            && self
                .faults_of_units(now)
                .iter()
                .any(|fault| fault.finding == Some(Finding::PbxFailed))
    }

    fn faults_of_units(&self, now: Now) -> Vec<Problem> {
        self.pbx.faults(now.boot, self.lease_state(now.boot))
    }

    /// Returns the reasons why this standby should not take the VIPs.
    pub(super) fn vip_faults_as_standby(&self) -> impl Iterator<Item = Problem> {
        let additional = self.additional.objections();
        let failures = (self.commands.objection().into_iter()).chain(self.earlier_vip_failures.iter().cloned());
        (self.address.as_ref().and_then(Address::objection).into_iter())
            .chain(additional.map(|why| Problem::unlisted(Finding::AdditionalVipFailed, why)))
            .chain(failures.map(|why| Problem::unlisted(Finding::FailedBefore, why)))
            .chain(self.reach.faults_as_standby())
    }

    /// Returns the findings of the VIPs on the active node, each with whether the agent gives up for it. They need no
    /// text, because each has an alarm that describes it.
    fn findings_of_held_vips(&self) -> impl Iterator<Item = (Finding, bool)> {
        let first = self
            .address
            .as_ref()
            .and_then(|address| Some((address.fault()?, address.is_unreachable())));
        let reach = self.reach.fault().map(|finding| (finding, self.reach.gives_up()));
        let commands = self.commands.has_given_up().then_some((Finding::VipFailed, true));
        let additional = self.additional.faults().map(|finding| (finding, true));
        [first, reach, commands].into_iter().flatten().chain(additional)
    }

    pub(super) fn is_standby(&self, now: Now) -> bool {
        matches!(self.lease_state(now.boot), LeaseState::Idle | LeaseState::Waiting)
    }

    fn is_supervising(&self) -> bool {
        !self.is_shutting_down && self.facts.as_ref().is_some_and(|facts| facts.role == Role::Active)
    }
}
