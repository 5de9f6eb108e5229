//! Procedures and their steps as values. They are stored as they are, so no field or variant may be renamed or removed.

use std::time::Duration;

use holdfast_status::internal::Key;
use holdfast_status::procedures::Progress;
use serde::{Deserialize, Serialize};

use super::takeover::WithoutQuorum;

/// A change, which can be repeated. A number is a node's position in the configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Tells the operator what follows, and asks.
    Confirm,
    /// Gives the orders with these keys.
    Give(Vec<String>),
    /// Ends those of these orders that are the procedure's own.
    Release(Vec<String>),
    Restart(usize),
    SwitchTo(String),
    /// Switches over if this node is active.
    SwitchFrom(String),
    AwaitIdle,

    ApplyClasses,
    /// Gives a node's server what the PBX will need there.
    Equip(usize),
    Import,
    /// Notes again what the old PBX consists of and which parts run.
    SurveyOldPbx,
    /// Keeps the old PBX's services from starting at boot. That is slow, so it is done while they still run.
    DisableOldPbx,
    StopOldPbx,
    StartOldPbx,
    FinalPass,
    /// Disables the PBX's own services on a node, sets its directories aside and writes its new mount path.
    Prepare(usize),
    EndImport,
    Configure,
    /// Replaces a node's links with local directories.
    Unlink(usize),

    /// Makes a node fail that has not had its turn.
    Drill,

    MarkRestore,
    UnmarkRestore,
    /// Downloads the backup of a restore that another node has begun.
    Download,
    CopyBackup,
    DeleteDownload,

    WriteFiles,
    RemoveFiles,
    StartServices,
    Enrol,
    /// Removes the secret with which this machine could repeat its `holdfast join`.
    RemoveJoinKey,

    /// Records the images that the edited compose files name as those of the data.
    AcceptEdits,

    /// Copies the data out of the mount. With `true`, this is the final pass, which leaves the mount read-only.
    CopyOut(bool),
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
    PlaceCopy,
    /// Gives this server the address, and starts the PBX without Holdfast.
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
    /// Returns true if it waits for a person or for the cluster, which may rightly take long.
    pub(crate) fn waits(&self) -> bool {
        use Action::*;
        matches!(
            self,
            Confirm | SwitchTo(_) | SwitchFrom(_) | AwaitIdle | Equip(_) | Drill | StartServices | Enrol
        )
    }
}

/// An observation, which serves as a guard or as evidence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Check {
    Always,
    NoOtherProcedure,
    /// No other procedure keeps the PBX down.
    NoOtherOutage,
    NoMaintenance,
    FilesAgree,
    Answers(usize),
    /// All nodes are up. Each is also ready, unless it still runs as the listed instance and so awaits its restart.
    NodesUp(Vec<(usize, u64)>),
    NodesReady,
    /// The node is ready and runs what is installed, as another instance than this one.
    Restarted(usize, Option<u64>),
    IsActive(String),
    /// Another node is active.
    IsStandby(String),
    PbxStopped,
    /// The PBX works now. Only `State::Failed` shows that it does not.
    Working,
    /// The PBX could start again after a stop, or does not work anyway.
    CanStart,
    /// The PBX has become healthy, or an operator keeps it stopped.
    HasStarted,
    /// The definition of success: the PBX serves at the VIP, unless an operator keeps it stopped or there is none.
    Serving,
    EditsAreAccepted,

    AcceptsMigration(usize),
    AcceptsConfiguration,
    VipIsAvailable,
    OnlyPbxUsesData,
    DataIsUnused,
    OldPbxRuns,
    DataIsSetAside,
    /// The node runs with the new mount path and the VIP.
    Migrated(usize),
    /// This node's configuration has the binds that replace the links.
    HasBinds,

    DrillIsPossible,
    /// This many nodes have passed their drill.
    Drilled(usize),

    MachineIsReady,
    Installed,
    Joined,

    CanLeave,
    HasLeft,
    ServesAlone,

    HasRestic(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Effect {
    #[default]
    None,
    /// The step interrupts calls, and the cluster recovers automatically.
    Interrupts,
    /// The PBX is down from the beginning of this step until it is undone, or until one that `Starts` is done.
    Stops,
    Starts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Mark {
    #[default]
    New,
    Begun,
    Done,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Step {
    pub title: String,
    /// These must hold before the procedure begins, before it interrupts service, and before this step.
    pub guards: Vec<Check>,
    pub actions: Vec<Action>,
    /// Without it, the step is done when its actions have succeeded.
    pub evidence: Option<Check>,
    pub undo: Vec<Action>,
    pub undo_evidence: Option<Check>,
    pub effect: Effect,
    /// This step is the point of no return. While it has only begun, the check tells whether that has been passed.
    pub commits: Option<Check>,
    /// After the point of no return, the procedure goes on without this node if the step fails.
    pub node: Option<usize>,
    /// The evidence alone shows that nothing needs to be done.
    pub is_skipped_if_evident: bool,
    /// The evidence is awaited, but the procedure also goes on without it.
    pub is_optional: bool,
    /// A terminal shows the title only while the step is under way.
    #[serde(default)]
    pub is_minor: bool,
    /// What the step has achieved may be lost while nobody watches, so a later run repeats it.
    pub is_volatile: bool,
    /// After the point of no return, a failure is left to the daemon only after this many further attempts.
    pub retries: usize,
    /// How long guards and evidence may make no progress.
    pub patience_s: u64,
    pub mark: Mark,
}

impl Step {
    pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

    pub(crate) fn new(title: impl Into<String>, actions: impl Into<Vec<Action>>) -> Self {
        Self {
            title: title.into(),
            actions: actions.into(),
            patience_s: Self::PATIENCE.as_secs(),
            ..Self::default()
        }
    }

    /// Returns a step that is done as soon as the evidence holds, with or without its actions.
    pub(crate) fn until(title: impl Into<String>, actions: impl Into<Vec<Action>>, evidence: Check) -> Self {
        Self {
            evidence: Some(evidence),
            is_skipped_if_evident: true,
            ..Self::new(title, actions)
        }
    }

    /// Returns the step that confirms the success of every procedure.
    pub(crate) fn check_service() -> Self {
        Self {
            evidence: Some(Check::Serving),
            ..Self::new("Checking the service", [])
        }
    }

    /// Returns a step that lets the PBX start before the procedure goes on with work that can wait.
    pub(crate) fn await_start(evidence: Check) -> Self {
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
pub(crate) struct Procedure {
    /// It is higher than that of every earlier procedure of this kind on this node. Release 0.3.0 has none, which is 0.
    pub id: u64,
    /// The orders that it gives name it as their owner. Otherwise an earlier release is involved, and every order that
    /// was given on this node counts as its own.
    pub marks_orders: bool,
    /// Whether the PBX worked before the procedure interrupted it. If that is unknown, it counts as having worked.
    pub was_working: Option<bool>,
    /// The command, without the program's name.
    pub command: String,
    pub steps: Vec<Step>,
    pub undo_because: Option<String>,
    /// Why the last run has left work undone.
    pub failure: Option<String>,
}

impl Procedure {
    /// Every step gets these guards until the point of no return, in addition to its own. A step that stops the PBX
    /// also asks whether it could start again.
    pub(crate) fn new(command: impl Into<String>, guards: &[Check], mut steps: Vec<Step>) -> Self {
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

    fn has(&self, action: &Action) -> bool {
        (self.steps.iter()).any(|step| step.actions.contains(action) || step.undo.contains(action))
    }

    /// Returns what may be done with this procedure's record while no quorum can tell whether it has ended.
    pub(super) fn without_quorum(&self) -> WithoutQuorum {
        if self.has(&Action::WriteFiles) || self.has(&Action::MarkAsLeft) {
            WithoutQuorum::Continue
        } else if self.has(&Action::StartOldPbx) {
            WithoutQuorum::Undo
        } else {
            WithoutQuorum::Wait
        }
    }

    /// Returns true if the operator has yet to be asked.
    pub(crate) fn will_ask(&self) -> bool {
        (self.steps.iter()).any(|step| step.mark != Mark::Done && step.actions.contains(&Action::Confirm))
    }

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

    pub(crate) fn is_down(&self) -> bool {
        let has_started = |step: &Step| step.effect == Effect::Starts && step.mark == Mark::Done;
        self.begun().any(|step| step.effect == Effect::Stops) && !self.steps.iter().any(has_started)
    }

    /// Returns the nodes that are being restarted, and those that have been taken out of the cluster.
    fn absent_nodes(&self) -> Vec<usize> {
        let actions = self
            .begun()
            .flat_map(|step| step.actions.iter().map(|it| (step.mark, it)));
        let absent = actions.filter_map(|(mark, action)| match action {
            Action::Restart(node) if mark == Mark::Begun => Some(*node),
            _ => None,
        });
        // A node that leaves stops its daemon before it has told its peers.
        match self.begun().any(|step| step.actions.contains(&Action::MarkAsLeft)) {
            true => Vec::from_iter(0..3),
            false => absent.collect(),
        }
    }

    /// Returns what status shows.
    pub(crate) fn progress(&self) -> Progress {
        let at = match self.undo_because {
            Some(_) => self.steps.iter().rposition(|step| step.mark != Mark::New),
            None => (self.steps.iter().rposition(|step| step.mark == Mark::Begun))
                .or(self.steps.iter().position(|step| step.mark == Mark::New)),
        };
        let at = at.unwrap_or(self.steps.len().saturating_sub(1));
        let mut orders = Vec::new();
        for (step, action) in self
            .begun()
            .flat_map(|step| step.actions.iter().map(move |it| (step, it)))
        {
            match action {
                Action::Give(keys) => orders.extend_from_slice(keys),
                Action::Release(keys) if step.mark == Mark::Done => orders.retain(|key| !keys.contains(key)),
                _ => {}
            }
        }
        // Status shows a stop on the active node as the cluster's, and `holdfast pbx start` would end it.
        if orders
            .iter()
            .any(|key| matches!(Key::parse(key), Some(Key::LocalStop(_))))
        {
            orders.push(Key::Stop.to_string());
        }
        // An order to stop that outlasts the step that `Starts` is meant for the operator to end.
        if self
            .steps
            .iter()
            .any(|step| step.effect == Effect::Starts && step.mark == Mark::Done)
        {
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
            // The PBX starts on the new node during the step after a switchover.
            interrupts: self
                .steps
                .iter()
                .take(at + 1)
                .rev()
                .take(2)
                .any(|it| it.mark != Mark::New && it.interrupts()),
            absent: self.absent_nodes(),
            reconfigures: self.has(&Action::Configure),
            orders,
            failure: self.failure.clone(),
        }
    }
}
