//! The context that the supervision of each unit gets for one call of `Core::step`.

use super::Duty;
use super::raised_faults::{Key, RaisedFault, RaisedFaults};
use crate::clock::Now;

/// The time of one step of the core, and where its results go.
pub(super) struct Step<'a> {
    pub(super) now: Now,
    pub(super) faults: &'a mut RaisedFaults,
    pub(super) duties: &'a mut Vec<Duty>,
}

impl Step<'_> {
    /// Reports an event that needs no action.
    pub(super) fn inform(&mut self, key: Key<'_>, what: String) -> &mut RaisedFault {
        self.faults.inform(self.now, key, what)
    }

    /// Reports a state that needs an operator.
    pub(super) fn alarm(&mut self, key: Key<'_>, what: String) -> &mut RaisedFault {
        self.faults.alarm(self.now, key, what)
    }
}
