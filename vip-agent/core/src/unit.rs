//! The types with which the core and the agent talk about a *unit*, a part of the PBX (docs/units.md): the actions that
//! the core requests (`Verb`), and their results (`Outcome`). `holdfast_config::Unit` has its settings.

pub(crate) mod observation;

use crate::clock::UnixMs;
use observation::Observation;

/// Whether a unit is started again after its stop. A unit that restores its calls after a crash is killed if so,
/// because a graceful stop hangs them up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum AfterStop {
    #[default]
    StaysDown,
    /// Holdfast starts the unit again, here or on another node.
    Starts,
    /// The daemon may still find a successor, so a unit that restores its calls keeps running.
    Undecided,
}

/// An action that the core requests on a unit. Each is answered with an `Outcome`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verb {
    Start,
    /// Runs the unit's `revive` command.
    Revive,
    /// Stops the unit gracefully.
    Stop,
    /// Sends SIGKILL and uses no file system. Any job under way for the unit is abandoned.
    Kill,
    /// Kills a unit that is dead, is hung or must not hang up its calls, then runs its stop action to clean up. Answers
    /// with `Outcome::Stopped`.
    Abort,
    /// Kills the faulty service with this id and the dependents that must restart with it, and starts them again.
    RestartService(u16),
    /// Stops only the service with this id gracefully, and starts it again.
    RestartServiceGracefully(u16),
    /// Asks whether anything of the unit runs.
    Look,
    /// Asks whether the unit runs and is healthy.
    Check,
    /// Keeps every process of the unit from running. It does not cancel a start that is under way.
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
    Checked(Check),
    /// The agent's answer to `Look` and `Check`, which the core turns into `Checked`.
    Observed(Box<Observation>),
}

/// Everything that one `Verb::Look` or `Verb::Check` has found out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The state of the unit, apart from its probes and services.
    pub seen: Seen,
    /// Why each probe has failed, in the order of `Unit::probes`. It is empty if they were not run.
    pub probes: Vec<Option<String>>,
    /// The cause of each of these failures, in the same order. A missing entry means `ProbeCause::Unit`.
    pub causes: Vec<ProbeCause>,
    /// Why the unit is not running, if it is certain that nothing is about to start it.
    pub death: Option<String>,
    pub ends: Ends,
    pub services: Vec<ServiceSeen>,
    /// Why Docker or systemd does not answer. The other fields then come from the kernel.
    pub engine_error: Option<String>,
    /// The unit's `calls_command` has reported calls. It is run only if a probe fails or is slow.
    pub has_calls: bool,
    /// The unit has no `calls_command`, or that has given no count.
    pub are_calls_unknown: bool,
    pub intervention: Option<Intervention>,
    /// What runs of the unit belongs to a vendor's script that has not ended, such as the converter of an upgrade.
    pub is_script_at_work: bool,
}

/// How often a unit's program has ended although nobody had asked systemd or the agent for that.
///
/// These are totals since the agent has known the unit, so a check that is lost or out of date loses no crash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ends {
    /// The ends by a signal or with an error.
    pub crashes: u64,
    /// The orderly ends.
    pub exits: u64,
    /// Describes the last end.
    pub why: String,
    /// The program has exited in order, which its service has not noticed, and nothing has started it again.
    pub is_gone: bool,
}

impl Ends {
    pub fn record(&mut self, is_crash: bool, why: String) {
        if is_crash {
            self.crashes += 1;
        } else {
            self.exits += 1;
        }
        self.why = why;
    }
}

/// Why a probe has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ProbeCause {
    /// The unit has not passed the probe, and neither of the other causes applies.
    #[default]
    Unit,
    /// The unit has answered a SIP probe with 503, or a probe's command has exited with 75.
    Busy,
    /// The kernel has refused the probe, for this reason.
    Kernel(String),
}

/// What somebody other than this agent has asked of systemd or Docker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intervention {
    /// A stop or a start is under way, or a start has ended since the last check.
    Restart,
    /// A package update has stopped the unit or service, and is still running.
    Update,
    /// The unit or service was stopped. The number distinguishes one stop from the next.
    Stop(u64),
    /// A systemd job has found the unit down and left it down. A `try-restart` looks the same, so this counts as a stop
    /// only while the unit has failed and waits for its retry.
    StopWhileDown(u64),
}

impl From<Seen> for Check {
    fn from(seen: Seen) -> Self {
        Self {
            seen,
            probes: Vec::new(),
            causes: Vec::new(),
            death: None,
            ends: Ends::default(),
            services: Vec::new(),
            engine_error: None,
            has_calls: false,
            are_calls_unknown: false,
            is_script_at_work: false,
            intervention: None,
        }
    }
}

/// The state of a unit as one check has found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen {
    NotRunning,
    /// Something of the unit runs, and its health was not checked.
    Running,
    /// The unit exists and needs a thaw. Only `Look` answers this.
    Frozen,
    Healthy,
    /// A probe failed. It takes `health_failures` of these in a row to count.
    Unhealthy(String),
    /// The check itself has failed, so the unit's state is unknown.
    Unclear(String),
}

/// The state of one service of a compose unit, as one check has found it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSeen {
    /// Identifies the service. It is the same in every check.
    pub id: u16,
    pub name: String,
    /// Why the service needs a restart. `None` if it is starting, healthy or has completed.
    pub fault: Option<String>,
    /// The service waits for its start, or has yet to pass its Docker health check.
    pub is_starting: bool,
    pub critical: bool,
    /// The critical services that it depends on, directly or through others.
    pub depends_on: Vec<u16>,
    pub intervention: Option<Intervention>,
    /// Its health check does not end in time.
    pub is_slow: bool,
}

/// Where a unit is in its life cycle, as the core sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The unit has not been checked yet.
    Unknown,
    Stopped,
    Starting,
    Healthy,
    Stopping,
    Killing,
    /// The unit has used up its restarts and waits for the next retry.
    Failed,
}

/// The state of a unit or service as status shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitReport {
    pub name: String,
    pub state: &'static str,
    pub detail: String,
    pub since: UnixMs,
    pub critical: bool,
    pub services: Vec<UnitReport>,
}
