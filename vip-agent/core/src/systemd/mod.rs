//! Interprets what systemd reports about one service: its present state (`Reading`), and its D-Bus signals (`History`).

mod history;

pub use history::{Asker, End, History, ServiceResult};

use crate::unit::Seen;
use crate::unit::observation::Reported;

/// The state and the job of a service at one moment.
///
/// They must come from one answer of systemd. A start can complete between two answers, and the service would then seem
/// to be inactive without a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// The property `ActiveState`.
    pub state: String,
    /// The property `SubState`.
    pub detail: String,
    /// The id of the start or stop that is queued or under way.
    pub job: Option<u32>,
}

impl Reading {
    pub fn is_up(&self) -> bool {
        is_up(&self.state)
    }

    pub fn is_down(&self) -> bool {
        is_down(&self.state)
    }

    /// Returns true if the service is down and systemd is not going to start it. Before each start, a service is down
    /// with a job while it waits for the agent to permit the start.
    pub fn stays_down(&self) -> bool {
        self.is_down() && self.job.is_none()
    }

    /// Returns true if the service's program has been launched, and its start is not complete.
    pub fn is_launched(&self) -> bool {
        matches!(self.detail.as_str(), "start" | "start-post")
    }

    /// Returns the state of the service with this name in the core's terms.
    pub fn report(&self, service: &str) -> Reported {
        if self.is_up() {
            Reported::Seen(Seen::Healthy)
        } else if self.stays_down() {
            Reported::Dead(format!(
                "systemd reports that {service} is {}; see `systemctl status {service}`",
                self.state
            ))
        } else if self.is_down() {
            Reported::Seen(Seen::NotRunning)
        } else if self.is_launched() {
            Reported::Launched(format!("systemd reports that {service} is {}", self.state))
        } else {
            Reported::InTransition(format!("systemd reports that {service} is {}", self.state))
        }
    }
}

fn is_up(state: &str) -> bool {
    matches!(state, "active" | "reloading" | "refreshing")
}

fn is_down(state: &str) -> bool {
    matches!(state, "inactive" | "failed")
}
