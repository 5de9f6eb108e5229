//! Derives from the operator's orders whether the PBX should run. `place` reports this intent, and vip-agent follows
//! it.

use serde::Serialize;

use crate::placement::facts::Orders;

/// What Holdfast does with the PBX on the active node. JSON has only the names of the first three variants, and the
/// others are serialized as one of those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    /// Holdfast starts the PBX and supervises it.
    Run,
    /// Holdfast stops whatever part of the PBX runs.
    Stopped,
    /// Holdfast neither restarts nor stops anything. A node that takes over starts the PBX once.
    Untouched,
    /// Holdfast stops the PBX once and starts nothing, so that the vendor's scripts can start it during maintenance.
    #[serde(rename = "stopped")]
    StoppedOnce,
    /// Holdfast runs the PBX, except for a critical part that somebody has stopped or whose upgrade is unfinished.
    #[serde(rename = "stopped")]
    StoppedByHand,
    /// Holdfast runs the PBX, except for a critical part that somebody is restarting or updating. A failover ends this.
    #[serde(rename = "untouched")]
    LeftAlone,
}

impl Intent {
    /// Returns true if vip-agent starts no unit.
    pub fn forbids_starts(self) -> bool {
        matches!(self, Self::Stopped | Self::StoppedOnce)
    }

    /// Returns true if vip-agent only watches the PBX.
    pub fn suspends_supervision(self) -> bool {
        matches!(self, Self::Untouched | Self::StoppedOnce)
    }

    /// Rebuilds the intent from the two flags in which every release sends it to vip-agent. The agent itself knows
    /// which parts somebody has stopped, so it receives `StoppedByHand` and `LeftAlone` as `Run`.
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
    /// Returns what these orders mean for the PBX. Only `place` returns `LeftAlone`, which depends on a finding.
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
