//! Checks `[timers]`: the length of a Raft tick, and the timeouts.

use std::time::Duration;

use crate::document::Document;
use crate::{Timers, raw};

pub(crate) fn check(document: &Document, raw: &raw::Timers) -> Timers {
    let default = Timers::default();
    let ms = |name: &str, value, default, range| document.millis(&format!("timers.{name}"), value, default, range);
    let count = |name: &str, value, default, range| document.number(&format!("timers.{name}"), value, default, range);
    let timers = Timers {
        tick: ms("tick_ms", raw.tick_ms, default.tick, 10..=1000),
        heartbeat_ticks: count("heartbeat_ticks", raw.heartbeat_ticks, default.heartbeat_ticks, 1..=100),
        election_ticks: count("election_ticks", raw.election_ticks, default.election_ticks, 5..=1000),
        drift_permille: count("drift_permille", raw.drift_permille, default.drift_permille, 1..=100),
        grace: ms("grace_ms", raw.grace_ms, default.grace, 0..=60_000),
        hold: ms("hold_ms", raw.hold_ms, default.hold, 0..=3_600_000),
        unclean_wait: ms(
            "forgetful_wait_ms",
            raw.unclean_wait_ms,
            default.unclean_wait,
            1000..=600_000,
        ),
        disk_stall: ms("disk_stall_ms", raw.disk_stall_ms, default.disk_stall, 500..=60_000),
    };
    // One lost heartbeat, followed by a late one, must not start an election.
    let (heartbeat, key) = (timers.heartbeat_ticks, "timers.election_ticks");
    if timers.election_ticks <= 3 * heartbeat && document.is_valid(key) && document.is_valid("timers.heartbeat_ticks") {
        let what = format!(
            "at least {}, which is more than three times heartbeat_ticks ({heartbeat})",
            3 * heartbeat + 1
        );
        document.reject(key, what, timers.election_ticks);
    }
    timers
}

impl Timers {
    /// This election timeout outlasts the usual pauses of a virtual machine.
    pub const FOR_VIRTUAL_MACHINES: Duration = Duration::from_secs(8);
    /// A PBX that restores its calls loses little by a needless failover, and more by a slow one.
    pub const FOR_RESTORED_CALLS: Duration = Duration::from_secs(3);

    /// Returns how long the active node may be silent before it is replaced.
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }

    /// Returns the timeout for a watchdog of one of Holdfast's processes, so that it does not fire in a pause of the
    /// machine that these timers tolerate. It is at least `configured`, and assumes a feed at least once a second.
    pub fn service_watchdog(&self, configured: Duration) -> Duration {
        configured.max(self.election_timeout() + Duration::from_secs(2))
    }

    /// Works like `service_watchdog`, for the watchdog that resets the machine. It gives systemd the time to restart a
    /// hung agent first.
    pub fn machine_watchdog(&self, configured: Duration) -> Duration {
        configured.max(self.service_watchdog(Duration::ZERO) + Duration::from_secs(5))
    }

    /// Returns these timers with this election timeout. A disk may then stall a little longer than a machine may pause.
    #[must_use]
    pub fn with_election_timeout(&self, timeout: Duration) -> Self {
        let ticks = timeout.as_millis().div_ceil(self.tick.as_millis());
        let margin = Duration::from_secs(2);
        let mut disk_stall = timeout + margin;
        if self.disk_stall > self.election_timeout() + margin {
            // The operator has raised it for slow disks.
            disk_stall = disk_stall.max(self.disk_stall);
        }
        Self {
            election_ticks: ticks.try_into().unwrap_or(u32::MAX),
            disk_stall,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_watchdog_fires_within_a_tolerated_pause() {
        let seconds = Duration::from_secs;
        for (election_s, agent_s, daemon_s, machine_s) in
            [(1, 5, 10, 10), (3, 5, 10, 10), (8, 10, 10, 15), (30, 32, 32, 37)]
        {
            let timers = Timers::default().with_election_timeout(seconds(election_s));
            assert_eq!(timers.service_watchdog(seconds(5)), seconds(agent_s));
            assert_eq!(timers.service_watchdog(seconds(10)), seconds(daemon_s));
            assert_eq!(timers.machine_watchdog(seconds(10)), seconds(machine_s));
        }
    }
}
