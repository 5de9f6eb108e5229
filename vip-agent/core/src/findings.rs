//! Collects the faults that this agent has found on its node. The daemon decides from their findings where the PBX runs
//! (docs/internals/placement.md).

use holdfast_health::catalog::{Fault, Finding};

use super::{Address, Core};
use crate::clock::Now;
use crate::lease::{Role, Standing};

impl Core {
    /// Returns everything that is wrong. `holdfast_health::status::agent_report::report_of` turns the list into a
    /// report.
    pub fn faults(&self, now: Now) -> Vec<Fault> {
        let stopping =
            (self.is_shutting_down).then(|| Fault::found(Finding::AgentStopping, "vip-agent is being stopped"));
        let no_interface = self.address.as_ref().and_then(Address::trouble);
        let no_interface = no_interface.map(|why| Fault::found(Finding::NoInterface, why));
        let mut faults: Vec<Fault> = stopping.into_iter().chain(no_interface).collect();
        if self.is_standby(now) {
            faults.extend(self.vip_faults_as_standby());
        }
        let of_units = self.pbx.faults(now.boot, self.standing(now.boot)).into_iter();
        faults.extend(of_units.map(|fault| fault.beyond_repair(self.is_supervising())));
        if self.is_supervising() {
            faults.extend(self.faults_of_held_vips());
            faults.extend(self.pbx.is_left_alone().then(|| Finding::LeftAlone.into()));
        }
        faults.extend(self.raised_faults.iter().map(|raised| raised.fault.clone()));
        faults
    }

    /// Returns the reasons why this standby should not take the VIPs.
    pub(super) fn vip_faults_as_standby(&self) -> impl Iterator<Item = Fault> {
        let additional = self.additional.objections();
        let failures = (self.commands.objection().into_iter()).chain(self.earlier_vip_failures.iter().cloned());
        (self.address.as_ref().and_then(Address::objection).into_iter())
            .chain(additional.map(|why| Fault::found(Finding::AdditionalVipFailed, why)))
            .chain(failures.map(|why| Fault::found(Finding::FailedBefore, why)))
            .chain(self.reach.faults_as_standby())
    }

    /// Returns the faults of the VIPs on the active node. They need no text, because each has an alarm that describes
    /// it.
    fn faults_of_held_vips(&self) -> impl Iterator<Item = Fault> {
        let first = self
            .address
            .as_ref()
            .and_then(|address| Some((address.fault()?, address.is_unreachable())));
        let reach = self.reach.fault().map(|finding| (finding, self.reach.gives_up()));
        let commands = self.commands.has_given_up().then_some((Finding::VipFailed, true));
        let additional = self.additional.faults().map(|finding| (finding, true));
        let all = [first, reach, commands].into_iter().flatten().chain(additional);
        all.map(|(finding, gives_up)| Fault::from(finding).beyond_repair(gives_up))
    }

    pub(super) fn is_standby(&self, now: Now) -> bool {
        matches!(self.standing(now.boot), Standing::Idle | Standing::Waiting)
    }

    fn is_supervising(&self) -> bool {
        !self.is_shutting_down && self.facts.as_ref().is_some_and(|facts| facts.role == Role::Active)
    }
}
