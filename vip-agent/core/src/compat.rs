//! Released items that the product no longer uses. Each method returns a part of what `Core::faults` leads to.

use holdfast_placement::Findings;
use holdfast_status::Kind;
use holdfast_status::internal::findings_of;

use crate::{BootMs, Core, Now, Pbx, Standing, UnixMs, role_report};

/// An alarm or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub what: String,
    pub advice: String,
    pub since: UnixMs,
    /// True for an alarm, which needs an operator.
    pub serious: bool,
}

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
        self.identified_notices().map(|(_, notice)| notice.clone()).collect()
    }

    /// Returns each notice with its problem id and subject.
    pub fn identified_notices(&self) -> impl Iterator<Item = ((&str, &str), &Notice)> {
        self.raised_faults.iter().filter_map(|raised| {
            let fault = &raised.fault;
            let alarm = fault.alarm.as_ref()?;
            let notice = raised.released_form.get_or_init(|| Notice {
                what: fault.what.clone(),
                advice: alarm.advice.clone(),
                since: UnixMs(alarm.since_unix_ms),
                serious: alarm.needs_action,
            });
            Some(((fault.kind.id(), fault.subject.as_str()), notice))
        })
    }
}

impl Pbx {
    pub fn not_eligible_because(&self, now: BootMs, standing: Standing) -> Vec<String> {
        self.faults(now, standing).into_iter().map(|fault| fault.what).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{World, at};

    #[test]
    fn the_released_notices_follow_the_raised_faults() {
        let mut core = World::new(1).core;
        let key = (Kind::UnitFailed, "pbx");
        core.raised_faults.alarm(at(1000), key, "first");
        assert_eq!(core.notices()[0].what, "first");

        core.raised_faults.alarm(at(2000), key, "second").advise("Repair it.");
        let expected = Notice {
            what: "second".to_owned(),
            advice: "Repair it.".to_owned(),
            since: at(1000).unix,
            serious: true,
        };
        let identified: Vec<_> = core.identified_notices().collect();
        assert_eq!(identified, [(("unit-failed", "pbx"), &expected)]);
        assert_eq!(core.notices(), [expected]);
    }
}
