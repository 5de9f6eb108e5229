//! Released methods that the product no longer calls. Each returns a part of what `Core::faults` leads to.

use holdfast_placement::Findings;
use holdfast_status::Kind;
use holdfast_status::internal::findings_of;

use crate::{BootMs, Core, Notice, Now, Pbx, Standing, role_report};

impl Core {
    #[doc(hidden)]
    pub fn findings(&self, now: Now) -> Findings {
        findings_of(&role_report(self, now))
    }

    /// Returns why this node should not become or stay active.
    pub fn not_eligible_because(&self, now: Now) -> Vec<String> {
        role_report(self, now).not_eligible_because
    }

    /// Returns true if this standby has objections, but could be tried if no other node can serve.
    pub fn is_last_resort(&self, now: Now) -> bool {
        role_report(self, now).last_resort
    }

    /// Returns true if nothing that this active node's agent did has brought a unit or the VIP up.
    pub fn gives_up(&self, now: Now) -> bool {
        role_report(self, now).gives_up
    }

    /// Returns true if a critical unit has failed on this active node.
    pub fn pbx_failed(&self, now: Now) -> bool {
        role_report(self, now).pbx_failed
    }

    #[doc(hidden)]
    pub fn route_differences(&self) -> Vec<String> {
        let differences = self
            .reach
            .faults_as_standby()
            .filter(|it| it.kind == Kind::VipRoutesDiffer);
        differences.map(|fault| fault.what).collect()
    }

    pub fn notices(&self) -> Vec<Notice> {
        self.notices.iter().map(|(_, notice)| notice.clone()).collect()
    }

    /// Returns each notice with its problem id and subject.
    pub fn identified_notices(&self) -> impl Iterator<Item = ((&str, &str), &Notice)> {
        self.notices.iter()
    }
}

impl Pbx {
    pub fn not_eligible_because(&self, now: BootMs, standing: Standing) -> Vec<String> {
        self.faults(now, standing).into_iter().map(|fault| fault.what).collect()
    }
}
