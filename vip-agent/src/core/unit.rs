//! What the core knows about a unit, what it can ask of one, and what comes back.

use std::time::Duration;

use holdfast_config::{Unit, UnitControl};

use crate::clock::UnixMs;

/// The part of a unit's configuration that decisions depend on. `holdfast_config::Unit` describes the fields.
#[derive(Debug, Clone)]
pub struct UnitPolicy {
    pub name: String,
    pub health_every: Duration,
    pub health_timeout: Duration,
    pub health_grace: Duration,
    pub health_failures: u32,
    pub start_timeout: Duration,
    pub stop_timeout: Duration,
    /// Has no effect.
    pub internal: bool,
    /// The unit has a `revive` command.
    pub can_revive: bool,
    pub critical: bool,
    pub restarts: u32,
    pub restart_window: Duration,
    pub after: Option<Vec<String>>,
    pub needs_vip: bool,
}

impl UnitPolicy {
    /// The policy of a unit whose configuration sets nothing but a name.
    pub fn named(name: &str) -> Self {
        Self::from(&Unit::new(name, UnitControl::Systemd { unit: String::new() }))
    }
}

impl From<&Unit> for UnitPolicy {
    fn from(unit: &Unit) -> Self {
        Self {
            name: unit.name.clone(),
            health_every: unit.health_every,
            health_timeout: unit.health_timeout,
            health_grace: unit.health_grace,
            health_failures: unit.health_failures.max(1),
            start_timeout: unit.start_timeout,
            stop_timeout: unit.stop_timeout,
            internal: unit.internal,
            can_revive: matches!(&unit.control, UnitControl::Command { revive, .. } if !revive.is_empty()),
            critical: unit.critical,
            restarts: unit.restarts,
            restart_window: unit.restart_window,
            after: unit.after.clone(),
            needs_vip: unit.needs_vip,
        }
    }
}

/// What the core can ask of a unit. Each verb answers with an `Outcome`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verb {
    Start,
    /// Runs the unit's `revive` command.
    Revive,
    /// Stops the unit gracefully.
    Stop,
    /// Sends SIGKILL and uses no file system. Any job under way for the unit is abandoned.
    Kill,
    /// Kills a unit that is dead or hung, then runs its stop action to clean up. Answers with `Outcome::Stopped`.
    Abort,
    /// Restarts the critical services that made a check answer `Seen::Broken`, and the services that depend on them.
    RestartBroken,
    /// Restarts the non-critical service with this id. It runs beside the unit's other jobs.
    RestartService(u16),
    /// Asks whether anything of the unit runs.
    Look,
    /// Asks whether the unit runs and is healthy.
    Check,
    /// Keeps every process of the unit from running. It runs beside a start that is under way.
    Freeze,
    Thaw,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A start, revive or restart has succeeded. A command that stays in the foreground has no outcome until it ends.
    Started,
    StartFailed(String),
    Stopped(Result<(), String>),
    Killed(Result<(), String>),
    /// The answer to `Freeze` and to `Thaw`.
    Freezer(Result<(), String>),
    Seen(Seen),
    /// A check of a unit that has services: the state of the unit, and that of each non-critical service.
    Services {
        seen: Seen,
        services: Vec<ServiceSeen>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen {
    NotRunning,
    Running,
    /// The unit exists and needs a thaw. Only `Look` answers this.
    Frozen,
    Healthy,
    /// A probe failed. It takes `health_failures` of these in a row to count.
    Unhealthy(String),
    /// A critical service of the unit is dead or confirmed unhealthy, while others still run. It counts at once.
    Broken(String),
    /// The question itself failed, which says nothing about the unit.
    Unclear(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSeen {
    /// The same for a service in every check.
    pub id: u16,
    pub name: String,
    /// Why the service needs a restart. `None` if it is starting, healthy or has completed.
    pub fault: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Not looked at yet.
    Unknown,
    Stopped,
    Starting,
    Healthy,
    Stopping,
    Killing,
    /// The unit has used up its restarts and waits for the next retry.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitReport {
    pub name: String,
    pub state: &'static str,
    pub detail: String,
    pub since: UnixMs,
    pub critical: bool,
}
