//! A model of three nodes, a PBX and its data, on which the runner performs the product's own steps.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_host::procedures::Request;
use holdfast_status::orders::{STOP, drain, local_stop};

use crate::outcome::State;
use crate::procedures::drill::Tour;
use crate::runner::{Action, Check, Procedure, Superseded, System};

pub(super) const NAMES: [&str; 3] = ["n1", "n2", "n3"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Moment {
    Before,
    Halfway,
    After,
}

/// What happens at one action. The procedure runs on node 0.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Fails,
    /// This action fails until the operator fixes the cause.
    KeepsFailing,
    Repeats,
    Killed,
    /// Before the daemon takes over, somebody starts the old PBX.
    KilledAndStarted,
    /// The third node is lost at the same time.
    KilledAndLosesPeer,
    CtrlC,
    Aborted,
    /// The progress cannot be saved from now on.
    DiskFull,
    /// The node is down until the operator brings it back.
    Loses(usize),
    Reboots,
}

/// The end of the process that runs the procedure.
pub(super) struct Death;

#[derive(Clone, Default)]
pub(super) struct Node {
    pub is_down: bool,
    pub instance: u64,
    pub is_outdated: bool,
    pub is_prepared: bool,
    /// The daemon has started with the VIP and the units.
    pub has_units: bool,
    pub is_unlinked: bool,
    pub backs_up: bool,
    /// Holdfast no longer runs there.
    pub is_out: bool,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    pub nodes: [Node; 3],
    pub active: Option<usize>,
    pub orders: BTreeSet<String>,
    pub record: Option<Procedure>,
    pub request: Option<Request>,

    pub old_runs: bool,
    pub old_is_enabled: bool,
    pub is_set_aside: bool,
    pub is_configured: bool,
    pub has_binds: bool,
    /// How many calls the old directory and its copy in the cluster have.
    pub old_data: u64,
    pub copy: u64,

    pub has_marker: bool,
    pub is_half_restored: bool,
    pub tour: Option<Tour>,
    pub has_some_files: bool,
    pub is_installed: bool,

    /// How many calls the cluster has taken, and how many of them the copy of `holdfast leave` has.
    pub calls: u64,
    pub copied_out: Option<u64>,
    pub is_read_only: bool,
    pub has_left: bool,
    pub is_copy_installed: bool,
    pub runs_alone: bool,

    /// The fault, with the number of the action at which it strikes.
    pub fault: Option<(usize, Moment, Fault)>,
    pub failing: Option<Action>,
    pub is_disk_full: bool,
    pub actions: usize,
    pub now: Duration,
    pub broken: Option<&'static str>,
}

impl Model {
    fn has_quorum(&self) -> bool {
        self.nodes.iter().filter(|node| !node.is_down && !node.is_out).count() >= 2
    }

    pub(super) fn cluster_serves(&self) -> bool {
        let runs = |node: usize| self.nodes[node].has_units && !self.orders.contains(&local_stop(NAMES[node]));
        self.active.is_some_and(runs) && !self.orders.contains(STOP) && !self.has_marker
    }

    pub(super) fn serves(&self) -> bool {
        self.cluster_serves() || self.runs_alone || (self.old_runs && !self.is_set_aside)
    }

    fn elect(&mut self, except: Option<usize>) {
        let can = |node: &usize| {
            !self.nodes[*node].is_down && !self.nodes[*node].is_out && !self.orders.contains(&drain(NAMES[*node]))
        };
        let order = (1..=3).map(|step| (except.unwrap_or(2) + step + self.actions % 2) % 3);
        let winner = order.filter(|node| Some(*node) != except).find(can);
        self.active = winner.filter(|_| self.has_quorum());
    }

    /// Lets the cluster react and the PBX take a call, and checks the promises.
    pub(super) fn settle(&mut self) {
        if self
            .active
            .is_none_or(|node| self.nodes[node].is_down || self.nodes[node].is_out)
            || !self.has_quorum()
        {
            self.elect(None);
        }
        self.old_data += u64::from(self.old_runs);
        self.calls += u64::from(self.cluster_serves());
        let is_unprepared = self.active.is_some_and(|node| !self.nodes[node].is_prepared);
        let broken = match self.cluster_serves() {
            _ if self.runs_alone && self.active.is_some() => Some("two servers have the address"),
            _ if self.runs_alone && (!self.is_copy_installed || self.copied_out != Some(self.calls)) => {
                Some("calls are missing after leaving")
            }
            true if self.old_runs => Some("two PBXs run"),
            true if self.copy != self.old_data => Some("calls are missing in the cluster"),
            true if self.is_half_restored => Some("the PBX runs on half-restored data"),
            true if is_unprepared => Some("the PBX runs on a node that was not prepared"),
            _ => None,
        };
        self.broken = self.broken.or(broken);
    }

    pub(super) fn boot(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        (node.is_down, node.is_outdated, node.has_units) = (false, false, self.is_configured);
        node.instance += 1;
        if index == 0 {
            node.is_out |= self.has_left;
            self.old_runs = self.old_is_enabled;
            self.request = self.request.or(self.record.as_ref().map(|_| Request::Undo));
        }
        self.settle();
    }

    fn lose(&mut self, index: usize) {
        self.nodes[index].is_down = true;
        self.old_runs &= index != 0;
        self.settle();
    }

    fn strike(&mut self, fault: Fault, action: &Action) -> Result<()> {
        match fault {
            Fault::Fails => bail!("a fault"),
            Fault::KeepsFailing => {
                self.failing = Some(action.clone());
                bail!("a lasting fault")
            }
            Fault::Repeats => return self.perform(action, false),
            Fault::Aborted => self.request = Some(Request::Abort),
            Fault::DiskFull => self.is_disk_full = true,
            Fault::Loses(node) => self.lose(node),
            Fault::Reboots => {
                self.lose(0);
                self.boot(0);
            }
            Fault::Killed => {}
            Fault::KilledAndStarted => self.old_runs |= self.old_is_enabled,
            Fault::KilledAndLosesPeer => self.lose(2),
            Fault::CtrlC => self.request = Some(Request::Undo),
        }
        if !matches!(fault, Fault::Aborted | Fault::DiskFull | Fault::Loses(1..)) {
            self.settle();
            std::panic::resume_unwind(Box::new(Death));
        }
        Ok(())
    }

    fn position(name: &str) -> usize {
        NAMES.iter().position(|it| *it == name).unwrap()
    }

    fn writable_here(&self) -> Result<()> {
        ensure!(self.active == Some(0), "this node is not active");
        Ok(())
    }

    fn perform(&mut self, action: &Action, only_half: bool) -> Result<()> {
        match action {
            Action::StopOldPbx => self.old_runs = false,
            Action::Prepare(0) if only_half => (self.old_is_enabled, self.old_runs) = (false, false),
            Action::WriteFiles if only_half => self.has_some_files = true,
            Action::MarkRestore | Action::UnmarkRestore | Action::CopyBackup => {
                if self.active.is_some_and(|node| node != 0) {
                    return Err(Superseded("another node is active".into()).into());
                }
                self.writable_here()?;
                self.is_half_restored = match action {
                    Action::CopyBackup if self.has_marker => only_half,
                    _ => self.is_half_restored,
                };
                self.has_marker = *action == Action::MarkRestore || (only_half && self.has_marker);
            }
            _ if only_half => {}

            Action::Give(keys) | Action::Release(keys) => {
                let is_given = matches!(action, Action::Give(_));
                ensure!(self.has_quorum() && !self.nodes[0].is_out, "there is no quorum");
                ensure!(
                    is_given || !self.has_marker || !keys.contains(&STOP.into()),
                    "a restore is unfinished"
                );
                self.orders.retain(|key| !keys.contains(key));
                self.orders.extend(keys.iter().filter(|_| is_given).cloned());
            }
            Action::Restart(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                let is_dispensable = self.nodes.iter().all(|it| !it.is_down) && self.active != Some(*node);
                ensure!(is_dispensable || self.orders.contains(STOP), "the daemon refuses");
                let node = &mut self.nodes[*node];
                (node.instance, node.is_outdated, node.has_units) = (node.instance + 1, false, self.is_configured);
            }
            Action::SwitchTo(name) => {
                ensure!(
                    !self.nodes[Self::position(name)].is_down && self.has_quorum(),
                    "it cannot take over"
                );
                self.active = Some(Self::position(name));
            }
            Action::SwitchFrom(name) if self.active == Some(Self::position(name)) => self.elect(self.active),
            Action::Import | Action::FinalPass => {
                self.writable_here()?;
                self.broken = self
                    .broken
                    .or(self.is_set_aside.then_some("a pass runs after the point of no return"));
                self.copy = self.old_data;
            }
            Action::StartOldPbx => (self.old_is_enabled, self.old_runs) = (true, true),
            Action::Prepare(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                self.nodes[*node].is_prepared = true;
                if *node == 0 {
                    (self.old_is_enabled, self.old_runs, self.is_set_aside) = (false, false, true);
                }
            }
            Action::Configure => {
                ensure!(self.has_quorum(), "there is no quorum");
                (self.is_configured, self.has_binds) = (true, true);
            }
            Action::ScheduleBackups(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                self.nodes[*node].backs_up = true;
            }
            Action::Equip(node) | Action::InstallBackups(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
            }
            Action::Unlink(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                self.nodes[*node].is_unlinked = true;
                self.broken = self
                    .broken
                    .or((!self.has_binds).then_some("a node has neither links nor binds"));
            }
            Action::Drill => {
                let Some(active) = self.active.filter(|_| self.nodes.iter().all(|it| !it.is_down)) else {
                    bail!("the daemon refuses")
                };
                let tour = self.tour.as_mut().unwrap();
                if let Some(node) = tour.next(NAMES[active]).cloned() {
                    tour.pass(&node);
                    self.elect(Some(Self::position(&node)));
                }
            }
            Action::WriteFiles => (self.has_some_files, self.is_installed) = (true, true),
            Action::RemoveFiles => (self.has_some_files, self.is_installed) = (false, false),
            Action::Enrol => {
                for node in self.nodes.iter_mut().filter(|node| node.instance == 0) {
                    (node.is_down, node.instance) = (false, 1);
                }
            }
            Action::AllowWrites => self.is_read_only = false,
            Action::CopyOut(is_final) => {
                self.writable_here()?;
                self.is_read_only |= is_final;
                self.copied_out = Some(self.calls);
            }
            Action::DeleteCopy => self.copied_out = None,
            Action::MarkAsLeft => {
                self.writable_here()?;
                self.has_left = true;
            }
            Action::Dismiss(node) => self.nodes[*node].is_out |= !self.nodes[*node].is_down,
            Action::StopHoldfast => self.nodes[0].is_out = true,
            Action::PlaceCopy => self.is_copy_installed = self.nodes[0].is_out,
            Action::StartAlone => self.runs_alone = true,
            Action::ApplyClasses => self.nodes.iter_mut().for_each(|node| node.is_outdated = true),
            Action::Confirm
            | Action::InstallStandIn
            | Action::AwaitIdle
            | Action::TestRepository
            | Action::BackUp
            | Action::SurveyOldPbx
            | Action::SwitchFrom(_)
            | Action::EndImport
            | Action::DeleteDownload
            | Action::StartServices => {}
        }
        self.settle();
        Ok(())
    }

    fn holds(&self, check: &Check) -> bool {
        let is_up = |node: usize| !self.nodes[node].is_down;
        match check {
            Check::Answers(node) | Check::HasRestic(node) | Check::AcceptsMigration(node) => is_up(*node),
            Check::NodesUp(_) | Check::NodesReady | Check::DrillIsPossible | Check::Joined => (0..3).all(is_up),
            Check::Restarted(node, before) => {
                is_up(*node) && !self.nodes[*node].is_outdated && Some(self.nodes[*node].instance) != *before
            }
            Check::IsActive(name) => self.active == Some(Self::position(name)),
            Check::IsStandby(name) => self.active.is_some_and(|node| NAMES[node] != name),
            Check::PbxStopped => self.active.is_some() && !self.cluster_serves(),
            Check::Serving => self.active.is_some() && (!self.has_marker || self.orders.contains(STOP)),
            Check::DataIsUnused => !self.old_runs,
            Check::OldPbxRuns => self.old_runs,
            Check::DataIsSetAside => self.is_set_aside,
            Check::HasBinds => self.has_binds,
            Check::Migrated(node) => is_up(*node) && self.nodes[*node].has_units,
            Check::Drilled(count) => self.tour.as_ref().unwrap().passed >= *count,
            Check::Installed => self.is_installed,
            Check::HasLeft => self.has_left,
            Check::ServesAlone => self.runs_alone,
            Check::Always
            | Check::CanLeave
            | Check::NoOtherProcedure
            | Check::NoMaintenance
            | Check::FilesAgree
            | Check::AcceptsConfiguration
            | Check::VipIsAvailable
            | Check::OnlyPbxUsesData
            | Check::MachineIsReady => true,
        }
    }
}

impl System for Model {
    fn check(&mut self, check: &Check) -> State {
        State::once(self.holds(check), format!("{check:?} does not hold"))
    }

    fn act(&mut self, action: &Action) -> Result<()> {
        self.actions += 1;
        ensure!(self.failing.as_ref() != Some(action), "a lasting fault");
        let Some((_, moment, fault)) = self.fault.take_if(|(at, ..)| *at == self.actions) else {
            return self.perform(action, false);
        };
        if moment != Moment::Before {
            self.perform(action, moment == Moment::Halfway)?;
        }
        self.strike(fault, action)?;
        match moment {
            Moment::After => Ok(()),
            _ => self.perform(action, false),
        }
    }

    fn save(&mut self, procedure: Option<&Procedure>) -> Result<()> {
        ensure!(!self.is_disk_full || procedure.is_none(), "the disk is full");
        self.record = procedure.cloned();
        Ok(())
    }

    fn request(&mut self) -> Option<Request> {
        self.request
    }

    fn withdraw_request(&mut self) {
        self.request = None;
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn pause(&mut self, time: Duration) {
        // Nothing changes in the model while the runner waits, so time may pass quickly.
        self.now += time * 100;
    }

    fn say(&mut self, _: &str) {}
}
