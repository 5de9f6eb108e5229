//! The values of `UnitStatus::state`, which is text on the wire and in JSON.

use crate::control::UnitStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitState {
    Unknown,
    Stopped,
    Starting,
    Healthy,
    Unhealthy,
    Stopping,
    Failed,
    /// It is frozen, because there is no quorum.
    Held,
}

impl UnitState {
    pub const ALL: [Self; 8] = {
        use UnitState::*;
        [Unknown, Stopped, Starting, Healthy, Unhealthy, Stopping, Failed, Held]
    };

    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
            Self::Held => "held",
        }
    }

    pub fn is_starting_or_stopping(self) -> bool {
        matches!(self, Self::Starting | Self::Stopping)
    }
}

impl UnitStatus {
    /// The state of a newer release counts as unknown.
    pub fn state(&self) -> UnitState {
        let known = UnitState::ALL.into_iter().find(|state| state.name() == self.state);
        known.unwrap_or(UnitState::Unknown)
    }
}
