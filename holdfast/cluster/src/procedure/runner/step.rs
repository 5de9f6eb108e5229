//! Procedures and their steps as plain values. The parent module explains guards, evidence and the point of no return.
//!
//! These types are stored with serde, and a later release must be able to finish what an earlier one has begun. No
//! field or variant may therefore be renamed or removed.
//!
//! An *order* is an instruction that stays in force on all nodes until it is ended, such as a stop of the PBX or the
//! drain of a node. `Key` names the orders.

use std::time::Duration;

use holdfast_health::status::Key;
use holdfast_health::status::procedures::Progress;
use serde::{Deserialize, Serialize};

use super::takeover::WithoutQuorum;

/// A change that a step makes. Every action can be repeated, because a later run repeats a step that was interrupted. A
/// number is a node's position in the configuration, and a single string is a node's name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Tells the operator what will happen, and asks for a confirmation.
    Confirm,
    /// Gives the orders with these keys.
    Give(Vec<String>),
    /// Ends those of these orders that the procedure itself has given.
    Release(Vec<String>),
    /// Restarts Holdfast on a node.
    Restart(usize),
    SwitchTo(String),
    /// Switches over to the best standby if the named node is active.
    SwitchFrom(String),
    /// Waits until the PBX has no calls.
    AwaitIdle,

    /// Adds the classes that the PBX's directories need to the cluster's configuration.
    ApplyClasses,
    /// Copies the files and images that the PBX will need to a node's server.
    #[serde(rename = "Equip")]
    Provision(usize),
    /// Copies the PBX's data into the mount while the PBX still runs.
    Import,
    /// Examines again what the old PBX consists of and which parts run. The old PBX is the one before the migration.
    SurveyOldPbx,
    /// Puts `holdfast if-active` in front of this server's cron jobs and timers that use the PBX's data.
    GuardJobs,
    UnguardJobs,
    /// Gives a node's server those jobs.
    InstallJobs(usize),
    /// Keeps the old PBX's services from starting at boot. That is slow, so it is done while they still run.
    DisableOldPbx,
    StopOldPbx,
    StartOldPbx,
    /// Copies the remaining changes into the mount while the PBX is stopped.
    FinalPass,
    /// Disables the PBX's own services on a node, sets its directories aside and writes its new mount path.
    Prepare(usize),
    /// Removes the marks of an unfinished import from the copied directories.
    EndImport,
    /// Applies the migration's new configuration to the cluster.
    Configure,
    /// Replaces a node's links with local directories.
    Unlink(usize),

    /// Makes a node fail that has not been drilled yet.
    Drill,

    /// Writes the marker that keeps every node from starting the PBX during a restore.
    MarkRestore,
    UnmarkRestore,
    /// Downloads the backup of a restore that another node has begun.
    Download,
    /// Copies the downloaded files into the mount, and then removes the marker.
    CopyBackup,
    DeleteDownload,

    /// Writes the configuration and the other files of a new node.
    WriteFiles,
    RemoveFiles,
    StartServices,
    /// Prints a token for each other server, and waits until those servers have joined.
    Enrol,
    /// Removes the secret with which this machine could repeat its `holdfast join`.
    RemoveJoinKey,

    /// Records the images that the edited compose files name as those of the data.
    AcceptEdits,

    /// Gives all nodes the files of a profile's new version.
    InstallProfileFiles,
    RestoreProfileFiles,
    /// Applies the configuration that has the profile's new units.
    ApplyProfile,

    /// Copies the data out of the mount. With `true`, this is the final pass, which leaves the mount read-only.
    CopyOut(bool),
    /// Makes the mount writable again after the final pass.
    AllowWrites,
    DeleteCopy,
    /// Starts the service that continues the procedure once the daemon has gone.
    StartStandIn,
    /// Does what `StartStandIn` does unless that has been done, and checks that the copy is still current.
    InstallStandIn,
    /// Keeps Holdfast from ever starting on this server again.
    MarkAsLeft,
    /// Takes a standby out of the cluster, or tells the operator how to.
    Dismiss(usize),
    StopHoldfast,
    /// Puts the local copies in the places of the replicated directories.
    PlaceCopy,
    /// Gives this server the VIP's address, and starts the PBX without Holdfast.
    StartHere,
    /// Does what `StartHere` does unless that has been done, and makes it last beyond a reboot.
    StartAlone,

    /// Creates the repository unless it exists, and opens it from every node.
    TestRepository,
    InstallBackups(usize),
    ScheduleBackups(usize),
    BackUp,
}

impl Action {
    /// Returns true if the action waits for a person or for the cluster. The watchdog does not take that for a hang.
    pub fn waits(&self) -> bool {
        use Action::*;
        matches!(
            self,
            Confirm
                | SwitchTo(_)
                | SwitchFrom(_)
                | AwaitIdle
                | Provision(_)
                | Drill
                | StartServices
                | Enrol
                | ApplyProfile
        )
    }
}

/// A condition that the runner can observe, which serves as a step's guard or evidence. As in `Action`, a number is
/// usually a node's position in the configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Check {
    /// This condition always holds.
    Always,
    NoOtherProcedure,
    /// No other procedure keeps the PBX down.
    NoOtherOutage,
    NoMaintenance,
    /// The nodes' configuration files have the same shared settings, and no node is marked as removed.
    FilesAgree,
    Answers(usize),
    /// All nodes are up and ready. The list has the nodes that await a restart, each with its daemon's instance, a
    /// number that changes with each start. Such a node need not be ready while it still has that instance.
    NodesUp(Vec<(usize, u64)>),
    NodesReady,
    /// The node is ready, runs the installed release and configuration, and no longer has the given instance.
    Restarted(usize, Option<u64>),
    IsActive(String),
    /// A node other than the named one is active.
    IsStandby(String),
    PbxStopped,
    /// The PBX works at this moment. Only `State::Failed` shows that it does not; any other state counts as working.
    Working,
    /// The PBX could start again after a stop, or does not work anyway.
    CanStart,
    /// The PBX has become healthy, or an operator keeps it stopped.
    HasStarted,
    /// The definition of success: the PBX serves at the VIP, unless an operator keeps it stopped or there is none.
    Serving,
    /// `Action::AcceptEdits` has recorded at least the first of the new images.
    EditsAreAccepted,
    /// This node no longer has the configuration from before the update of its profile.
    ConfigurationHasChanged,

    /// The node's own checks find no obstacle to the migration.
    AcceptsMigration(usize),
    /// A dry run of applying the migration's new configuration succeeds.
    AcceptsConfiguration,
    /// No other host has the address that is to become the VIP.
    VipIsAvailable,
    /// No program but the old PBX uses its data, and no other service would stop with it.
    OnlyPbxUsesData,
    DataIsUnused,
    OldPbxRuns,
    /// The first of the old PBX's directories has been renamed.
    DataIsSetAside,
    /// The node runs with the new mount path and the VIP.
    Migrated(usize),
    /// This node's configuration has the binds that replace the links.
    HasBinds,

    DrillIsPossible,
    /// This many nodes have passed their drill.
    Drilled(usize),

    /// The machine is fit to become a node. Only a dry run tests this; otherwise `Action::WriteFiles` does.
    MachineIsReady,
    /// This node's configuration file exists.
    Installed,
    /// All nodes of the new cluster answer.
    Joined,

    CanLeave,
    HasLeft,
    /// This server has the VIP's address and runs the PBX without Holdfast, unless the PBX is to stay stopped.
    ServesAlone,

    HasRestic(usize),
}

/// What a step does to the telephone service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    #[default]
    None,
    /// The step interrupts calls, and the cluster recovers automatically.
    Interrupts,
    /// The PBX is down from the beginning of this step until it is undone, or until one that `Starts` is done.
    Stops,
    Starts,
}

/// How far a step has come. An undone step is `New` again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Mark {
    #[default]
    New,
    Begun,
    Done,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub title: String,
    /// The conditions that must hold before the procedure begins, before it first interrupts calls, and before this
    /// step.
    pub guards: Vec<Check>,
    pub actions: Vec<Action>,
    /// The condition that shows that the actions have worked. With `None`, the step is done when they have succeeded.
    pub evidence: Option<Check>,
    pub undo: Vec<Action>,
    pub undo_evidence: Option<Check>,
    pub effect: Effect,
    /// If this is set, the step is the point of no return. While the step has begun but is not done, the check tells
    /// whether that point has been passed.
    pub commits: Option<Check>,
    /// The node to which the step belongs. If the step fails after the point of no return, all steps of that node are
    /// left for a later run, and the procedure goes on with the others.
    pub node: Option<usize>,
    /// If the evidence holds before the step begins, the actions are skipped.
    pub is_skipped_if_evident: bool,
    /// The evidence is awaited, but the procedure also goes on without it.
    pub is_optional: bool,
    /// A terminal shows the title only while the step is under way.
    #[serde(default)]
    pub is_minor: bool,
    /// Only status shows the title, because the command has its own report.
    pub is_silent: bool,
    /// The step's result may be lost while no process runs the procedure; for example, a reboot may start a stopped
    /// PBX. Before the point of no return, a later run therefore repeats the step.
    pub is_volatile: bool,
    /// How often the step is tried again after the point of no return, before the run ends and leaves it to the daemon.
    pub retries: usize,
    /// How many seconds the runner waits for the guards, and for evidence that makes no progress.
    pub patience_s: u64,
    pub mark: Mark,
}

impl Step {
    pub const PATIENCE: Duration = Duration::from_secs(30);

    pub fn new(title: impl Into<String>, actions: impl Into<Vec<Action>>) -> Self {
        Self {
            title: title.into(),
            actions: actions.into(),
            patience_s: Self::PATIENCE.as_secs(),
            ..Self::default()
        }
    }

    /// Returns a step that is done as soon as the evidence holds, with or without its actions.
    pub fn until(title: impl Into<String>, actions: impl Into<Vec<Action>>, evidence: Check) -> Self {
        Self {
            evidence: Some(evidence),
            is_skipped_if_evident: true,
            ..Self::new(title, actions)
        }
    }

    /// Returns the step that confirms the success of a procedure with `Check::Serving`.
    pub fn check_service() -> Self {
        Self {
            evidence: Some(Check::Serving),
            ..Self::new("Checking the service", [])
        }
    }

    /// Returns a step that lets the PBX start before the procedure goes on with work that can wait.
    pub fn await_start(evidence: Check) -> Self {
        Self {
            evidence: Some(evidence),
            is_optional: true,
            patience_s: 10,
            ..Self::new("Waiting for the PBX", [])
        }
    }

    pub(super) fn patience(&self) -> Duration {
        Duration::from_secs(self.patience_s)
    }

    pub(crate) fn interrupts(&self) -> bool {
        matches!(self.effect, Effect::Interrupts | Effect::Stops)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Procedure {
    /// The id is higher than that of every earlier procedure of this kind on this node. In a record of release 0.3.0,
    /// which has no ids, it is 0.
    pub id: u64,
    /// The orders that the procedure gives name it as their owner. This is false if 0.3.0 or older has begun it;
    /// every order that was given on this node then counts as the procedure's own.
    pub marks_orders: bool,
    /// Whether the PBX worked before the procedure interrupted it. If that is unknown, it counts as having worked.
    pub was_working: Option<bool>,
    /// The command, without the program's name.
    pub command: String,
    pub steps: Vec<Step>,
    /// Why the procedure is being undone. It is `None` while the procedure goes forward.
    pub undo_because: Option<String>,
    /// Why the last run has left work undone.
    pub failure: Option<String>,
}

impl Procedure {
    /// Creates a procedure. Every step up to and including the point of no return gets `guards` in addition to its own.
    /// A step that stops the PBX also gets the guard that the PBX could start again.
    pub fn new(command: impl Into<String>, guards: &[Check], mut steps: Vec<Step>) -> Self {
        let last = steps.iter().position(|step| step.commits.is_some());
        for step in steps.iter_mut().take(last.map_or(usize::MAX, |last| last + 1)) {
            step.guards.splice(0..0, guards.iter().cloned());
        }
        for step in steps.iter_mut().filter(|step| step.effect == Effect::Stops) {
            step.guards.push(Check::CanStart);
        }
        Self {
            command: command.into(),
            steps,
            ..Self::default()
        }
    }

    fn begun(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.mark != Mark::New)
    }

    /// Returns true if any step or its undo has this action.
    fn has_action(&self, action: &Action) -> bool {
        (self.steps.iter()).any(|step| step.actions.contains(action) || step.undo.contains(action))
    }

    /// Returns what may be done with this procedure's record while no quorum can tell whether it has ended.
    pub(super) fn without_quorum(&self) -> WithoutQuorum {
        // These actions identify `setup` and `join`, `leave`, and a migration.
        if self.has_action(&Action::WriteFiles) || self.has_action(&Action::MarkAsLeft) {
            WithoutQuorum::Continue
        } else if self.has_action(&Action::StartOldPbx) {
            WithoutQuorum::Undo
        } else {
            WithoutQuorum::Wait
        }
    }

    /// Returns true if the operator has yet to be asked.
    pub(crate) fn will_ask(&self) -> bool {
        (self.steps.iter()).any(|step| step.mark != Mark::Done && step.actions.contains(&Action::Confirm))
    }

    /// Returns true if a step that interrupts calls has begun and has not been undone.
    pub(crate) fn has_interrupted(&self) -> bool {
        self.begun().any(Step::interrupts)
    }

    /// Returns true if it is known that the point of no return has been passed.
    pub(super) fn is_committed(&self) -> bool {
        self.begun().any(|step| match step.commits {
            Some(Check::Always) => true,
            Some(_) => step.mark == Mark::Done,
            None => false,
        })
    }

    /// Returns true while the procedure keeps the PBX down.
    pub fn is_down(&self) -> bool {
        self.begun().any(|step| step.effect == Effect::Stops) && !self.has_started_pbx()
    }

    fn has_started_pbx(&self) -> bool {
        self.steps
            .iter()
            .any(|step| step.effect == Effect::Starts && step.mark == Mark::Done)
    }

    /// Returns the nodes that are being restarted, or all nodes once this server has begun to leave the cluster.
    fn absent_nodes(&self) -> Vec<usize> {
        let actions = self
            .begun()
            .flat_map(|step| step.actions.iter().map(|action| (step.mark, action)));
        let absent = actions.filter_map(|(mark, action)| match action {
            Action::Restart(node) if mark == Mark::Begun => Some(*node),
            _ => None,
        });
        // A node that leaves stops its daemon before it has told its peers, so all three nodes count as absent.
        match self.begun().any(|step| step.actions.contains(&Action::MarkAsLeft)) {
            true => (0..3).collect(),
            false => absent.collect(),
        }
    }

    /// Returns the summary of this procedure that the daemon publishes for `holdfast status` and for the other nodes.
    pub fn progress(&self) -> Progress {
        // Find the step to show. An undo works backwards from the last step that has begun.
        let at = match self.undo_because {
            Some(_) => self.steps.iter().rposition(|step| step.mark != Mark::New),
            None => (self.steps.iter().rposition(|step| step.mark == Mark::Begun))
                .or(self.steps.iter().position(|step| step.mark == Mark::New)),
        };
        let at = at.unwrap_or(self.steps.len().saturating_sub(1));
        // Collect the orders that the procedure has given and not yet ended.
        let mut orders = Vec::new();
        for (step, action) in self
            .begun()
            .flat_map(|step| step.actions.iter().map(move |action| (step, action)))
        {
            match action {
                Action::Give(keys) => orders.extend_from_slice(keys),
                Action::Release(keys) if step.mark == Mark::Done => orders.retain(|key| !keys.contains(key)),
                _ => {}
            }
        }
        // Status shows a stop on the active node as a stop of the whole cluster, and `holdfast pbx start` would end it.
        // The procedure therefore claims the cluster's stop too.
        if orders
            .iter()
            .any(|key| matches!(Key::parse(key), Some(Key::LocalStop(_))))
        {
            orders.push(Key::Stop.to_string());
        }
        // A stop that is still in force after the step that `Starts` is for the operator to end, so it is not claimed.
        if self.has_started_pbx() {
            orders.retain(|key| Key::parse(key) != Some(Key::Stop));
        }
        Progress {
            id: self.id,
            command: self.command.clone(),
            step: self.steps.get(at).map(|step| step.title.clone()).unwrap_or_default(),
            number: at + 1,
            total: self.steps.len(),
            is_undoing: self.undo_because.is_some(),
            is_committed: self.is_committed(),
            is_down: self.is_down(),
            down_since_unix_ms: 0,
            // The PBX starts on the new node during the step after a switchover, so the previous step counts too.
            interrupts: self
                .steps
                .iter()
                .take(at + 1)
                .rev()
                .take(2)
                .any(|step| step.mark != Mark::New && step.interrupts()),
            absent: self.absent_nodes(),
            reconfigures: self.has_action(&Action::Configure),
            orders,
            failure: self.failure.clone(),
        }
    }
}
