//! What Holdfast does with the PBX. `place` reports this, and vip-agent follows it.

use serde::Serialize;

use crate::facts::Orders;

/// What Holdfast does with the PBX on the node that has the role. JSON has only the first three names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    Run,
    /// It stops whatever runs.
    Stopped,
    /// It neither restarts nor stops anything. A node that takes over starts the PBX once.
    Untouched,
    /// It stops the PBX once and starts nothing, so that the vendor's scripts can start it during maintenance.
    #[serde(rename = "stopped")]
    StoppedOnce,
    /// It runs the PBX, except for a critical part that somebody has stopped or whose upgrade is unfinished.
    #[serde(rename = "stopped")]
    StoppedByHand,
    /// It runs the PBX, except for a critical part that somebody is restarting or updating. A failover ends this.
    #[serde(rename = "untouched")]
    LeftAlone,
}

#[doc(hidden)]
impl Intent {
    /// Returns true if vip-agent starts no unit.
    pub fn forbids_starts(self) -> bool {
        matches!(self, Self::Stopped | Self::StoppedOnce)
    }

    /// Returns true if vip-agent only watches the PBX.
    pub fn suspends_supervision(self) -> bool {
        matches!(self, Self::Untouched | Self::StoppedOnce)
    }

    /// Every release sends the intent to vip-agent as the two flags above. The agent itself knows which parts somebody
    /// has stopped, so it treats `StoppedByHand` and `LeftAlone` as `Run`.
    pub fn from_flags(forbids_starts: bool, suspends_supervision: bool) -> Self {
        match (forbids_starts, suspends_supervision) {
            (true, true) => Self::StoppedOnce,
            (true, false) => Self::Stopped,
            (false, true) => Self::Untouched,
            (false, false) => Self::Run,
        }
    }
}

impl Orders {
    #[doc(hidden)]
    pub fn intent(&self) -> Intent {
        match (self.stop, self.maintenance) {
            // Nothing may run on half-restored data, not even during maintenance.
            _ if self.is_restoring => Intent::Stopped,
            (Some(_), Some(_)) => Intent::StoppedOnce,
            (Some(_), None) => Intent::Stopped,
            (None, Some(_)) => Intent::Untouched,
            (None, None) if self.is_stopped_by_hand => Intent::StoppedByHand,
            (None, None) => Intent::Run,
        }
    }
}
