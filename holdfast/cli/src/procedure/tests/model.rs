//! A model of three nodes, a PBX and its data, on which the runner performs the product's own steps.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_cluster::client::outcome::State;
use holdfast_cluster::procedure::drill::Tour;
use holdfast_cluster::procedure::files::Request;
use holdfast_cluster::procedure::runner::{Action, Check, KnownEnd, Procedure, Superseded, System};
use holdfast_health::status::{End, Key, Owner};
use holdfast_proto::control::{Order, Orders};

use super::faults::{Fault, Moment};

pub(super) const NAMES: [&str; 3] = ["n1", "n2", "n3"];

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
    pub has_new_scripts: bool,
    /// Holdfast no longer runs there.
    pub is_out: bool,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    pub nodes: [Node; 3],
    pub active: Option<usize>,
    pub orders: Orders,
    /// The orders that the operator has given and not ended.
    pub operators_orders: BTreeSet<String>,
    /// The target of an operator's switchover that has not happened yet.
    pub switchover: Option<usize>,

    /// The node on which the procedure runs. It is 0, unless a restore has been inherited.
    pub here: usize,
    /// The procedure's id.
    pub id: u64,
    /// The owner that the procedure's orders name, if it marks them.
    pub owner: Option<String>,
    pub record: Option<Procedure>,
    pub request: Option<Request>,
    /// The last end, as the node's own disk has it and as a quorum has it.
    pub own_end: Option<End>,
    pub recorded_end: Option<End>,

    /// The PBX works until it is stopped, and never afterwards.
    pub cannot_start: bool,
    /// The guards cannot see that the PBX would not start again.
    pub hides_that_it_cannot_start: bool,
    pub has_been_stopped: bool,
    pub has_new_images: bool,
    /// The configuration has the units of the profile's new version.
    pub has_new_units: bool,

    pub has_old_pbx: bool,
    pub old_runs: bool,
    pub old_is_enabled: bool,
    pub are_jobs_guarded: bool,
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
    pub has_address_alone: bool,
    pub leaves_pbx_stopped: bool,
    pub runs_alone: bool,

    /// The fault, with the number of the action at which it strikes.
    pub fault: Option<(usize, Moment, Fault)>,
    /// The action that fails each time.
    pub failing: Option<Action>,
    pub is_disk_full: bool,
    /// How many actions have begun.
    pub actions: usize,
    pub now: Duration,
    /// The first promise that was broken.
    pub broken: Option<&'static str>,
}

impl Model {
    pub(super) fn has_quorum(&self) -> bool {
        self.nodes.iter().filter(|node| !node.is_down && !node.is_out).count() >= 2
    }

    pub(super) fn has_order(&self, key: &str) -> bool {
        self.orders.by_key.get(key).is_some_and(|order| order.on)
    }

    pub(super) fn orders_in_force(&self) -> BTreeSet<String> {
        let keys = self.orders.by_key.keys();
        keys.filter(|key| self.has_order(key)).cloned().collect()
    }

    /// Does what the daemon does with a request. An operator's has no owner.
    pub(super) fn set_order(&mut self, key: &str, on: bool, owner: Option<&str>) {
        let parsed = Key::parse(key).unwrap();
        if owner.is_none_or(|owner| Owner::parse(owner).unwrap().may_set(&self.orders, parsed, on)) {
            let revision = if matches!(parsed, Key::LocalStop(_)) { "0 " } else { "" };
            let order = Order {
                on,
                value: format!("{revision}{}", owner.unwrap_or_default()),
                ..Order::default()
            };
            self.orders.by_key.insert(key.to_owned(), order);
        }
    }

    /// Returns true if the cluster wants the PBX to run on the active node.
    fn is_wanted(&self) -> bool {
        let runs =
            |node: usize| self.nodes[node].has_units && !self.has_order(&Key::LocalStop(NAMES[node]).to_string());
        self.active.is_some_and(runs) && !self.has_order(&Key::Stop.to_string()) && !self.has_marker
    }

    fn is_broken(&self) -> bool {
        self.cannot_start && self.has_been_stopped
    }

    pub(super) fn cluster_serves(&self) -> bool {
        self.is_wanted() && !self.is_broken()
    }

    pub(super) fn serves(&self) -> bool {
        self.cluster_serves() || self.runs_alone || (self.old_runs && !self.is_set_aside)
    }

    pub(super) fn can_take_over(&self, node: usize) -> bool {
        !self.nodes[node].is_down && !self.nodes[node].is_out && !self.has_order(&Key::Drain(NAMES[node]).to_string())
    }

    fn successor(&self, except: Option<usize>) -> Option<usize> {
        let order = (1..=3).map(|step| (except.unwrap_or(2) + step + self.actions % 2) % 3);
        let mut others = order.filter(|node| Some(*node) != except);
        others.find(|node| self.can_take_over(*node) && self.has_quorum())
    }

    fn elect(&mut self, except: Option<usize>) {
        self.active = self.successor(except);
    }

    /// Carries out the operator's switchover or drain, unless the procedure makes it wait by keeping the PBX down.
    fn obey_operator(&mut self) {
        let progress = self.record.as_ref().map(Procedure::progress);
        let is_held = progress.is_some_and(|progress| progress.holds_role()) && self.active == Some(self.here);
        let Some(active) = self.active.filter(|_| !is_held) else {
            return;
        };
        let wanted = self.switchover.take().filter(|node| self.can_take_over(*node));
        let drained = self.successor(self.active).filter(|_| !self.can_take_over(active));
        self.active = wanted.or(drained).or(self.active);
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
        self.obey_operator();
        if self.has_quorum() && !self.nodes[0].is_down && !self.nodes[0].is_out {
            self.recorded_end = self.recorded_end.max(self.own_end);
        }
        self.has_been_stopped |= !self.is_wanted() && !self.old_runs;
        self.old_data += u64::from(self.old_runs);
        self.calls += u64::from(self.cluster_serves());
        let is_unprepared = self.active.is_some_and(|node| !self.nodes[node].is_prepared);
        let broken = match self.cluster_serves() {
            _ if !self.operators_orders.is_subset(&self.orders_in_force()) => Some("an operator's order was ended"),
            _ if self.runs_alone && self.operators_orders.contains(&Key::Stop.to_string()) => {
                Some("an operator's stop was ignored")
            }
            _ if self.has_address_alone && self.active.is_some() => Some("two servers have the address"),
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
        node.is_down = false;
        node.is_outdated = false;
        node.has_units = self.is_configured;
        node.instance += 1;
        if index == 0 {
            node.is_out |= self.has_left;
            self.old_runs = self.old_is_enabled;
            self.request = self.request.or(self.record.as_ref().map(|_| Request::Undo));
        }
        self.settle();
    }

    pub(super) fn lose(&mut self, index: usize) {
        self.nodes[index].is_down = true;
        self.old_runs &= index != 0;
        self.settle();
    }

    fn position(name: &str) -> usize {
        NAMES.iter().position(|known| *known == name).unwrap()
    }

    fn writable_here(&self) -> Result<()> {
        ensure!(self.active == Some(self.here), "this node is not active");
        Ok(())
    }

    /// Applies an action to the model. With `only_half`, the action is interrupted halfway.
    pub(super) fn perform(&mut self, action: &Action, only_half: bool) -> Result<()> {
        match action {
            Action::DisableOldPbx => self.old_is_enabled = false,
            Action::StopOldPbx => self.old_runs = false,
            Action::Prepare(0) if only_half => (self.old_is_enabled, self.old_runs) = (false, false),
            Action::WriteFiles if only_half => self.has_some_files = true,
            Action::MarkRestore | Action::UnmarkRestore | Action::CopyBackup => {
                if self.active.is_some_and(|node| node != self.here) {
                    return Err(Superseded("another node is active".into()).into());
                }
                self.writable_here()?;
                self.is_half_restored = match action {
                    Action::CopyBackup if self.has_marker => only_half,
                    _ => self.is_half_restored,
                };
                self.has_marker = *action == Action::MarkRestore || (only_half && self.has_marker);
            }
            Action::InstallProfileFiles | Action::RestoreProfileFiles => {
                let reached = self.nodes.iter_mut().take(if only_half { 1 } else { 3 });
                for node in reached.filter(|node| !node.is_down) {
                    node.has_new_scripts = *action == Action::InstallProfileFiles;
                }
                ensure!(self.nodes.iter().all(|node| !node.is_down), "a node is down");
            }
            _ if only_half => {}

            Action::Give(keys) | Action::Release(keys) => {
                let is_given = matches!(action, Action::Give(_));
                ensure!(self.has_quorum() && !self.nodes[self.here].is_out, "there is no quorum");
                ensure!(
                    is_given || !self.has_marker || !keys.contains(&Key::Stop.to_string()),
                    "a restore is unfinished"
                );
                for key in keys {
                    self.set_order(key, is_given, self.owner.clone().as_deref());
                }
            }
            Action::Restart(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                let is_dispensable = self.nodes.iter().all(|other| !other.is_down) && self.active != Some(*node);
                ensure!(
                    is_dispensable || self.has_order(&Key::Stop.to_string()),
                    "the daemon refuses"
                );
                let node = &mut self.nodes[*node];
                node.instance += 1;
                node.is_outdated = false;
                node.has_units = self.is_configured;
            }
            Action::SwitchTo(name) => {
                let is_able = self.can_take_over(Self::position(name)) && self.has_quorum();
                ensure!(is_able, "it cannot take over");
                self.active = Some(Self::position(name));
            }
            Action::SwitchFrom(name) if self.active == Some(Self::position(name)) => {
                ensure!(self.successor(self.active).is_some(), "no node can take over");
                self.elect(self.active);
            }
            Action::Import | Action::FinalPass => {
                self.writable_here()?;
                self.broken = self
                    .broken
                    .or(self.is_set_aside.then_some("a pass runs after the point of no return"));
                self.copy = self.old_data;
            }
            Action::GuardJobs => self.are_jobs_guarded = true,
            Action::UnguardJobs => self.are_jobs_guarded = false,
            Action::StartOldPbx => (self.old_is_enabled, self.old_runs) = (true, true),
            Action::Prepare(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                self.nodes[*node].is_prepared = true;
                if *node == 0 {
                    self.old_is_enabled = false;
                    self.old_runs = false;
                    self.is_set_aside = true;
                }
            }
            Action::Configure => {
                ensure!(self.has_quorum(), "there is no quorum");
                self.is_configured = true;
                self.has_binds = true;
            }
            Action::ScheduleBackups(node) => {
                ensure!(!self.nodes[*node].is_down, "the node is down");
                self.nodes[*node].backs_up = true;
            }
            Action::Provision(node) | Action::InstallJobs(node) | Action::InstallBackups(node) => {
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
                let Some(active) = self.active.filter(|_| self.nodes.iter().all(|node| !node.is_down)) else {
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
                    node.is_down = false;
                    node.instance = 1;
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
                self.leaves_pbx_stopped = self.operators_orders.contains(&Key::Stop.to_string());
            }
            Action::Dismiss(node) => self.nodes[*node].is_out |= !self.nodes[*node].is_down,
            Action::StopHoldfast => self.nodes[0].is_out = true,
            Action::PlaceCopy => self.is_copy_installed = self.nodes[0].is_out,
            Action::StartHere | Action::StartAlone => {
                self.has_address_alone = true;
                self.runs_alone = !self.leaves_pbx_stopped && !self.is_broken();
            }
            Action::AcceptEdits => {
                ensure!(self.has_quorum() && !self.cluster_serves(), "the daemon refuses");
                self.has_new_images = true;
            }
            Action::ApplyProfile => {
                ensure!(self.has_quorum(), "there is no quorum");
                self.has_new_units = true;
            }
            Action::ApplyClasses => self.nodes.iter_mut().for_each(|node| node.is_outdated = true),
            Action::Confirm
            | Action::StartStandIn
            | Action::InstallStandIn
            | Action::Download
            | Action::RemoveJoinKey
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
            Check::NodesReady | Check::DrillIsPossible if !self.operators_orders.is_empty() => false,
            Check::Answers(node) | Check::HasRestic(node) | Check::AcceptsMigration(node) => is_up(*node),
            Check::NodesUp(_) | Check::NodesReady | Check::DrillIsPossible | Check::Joined => (0..3).all(is_up),
            Check::Restarted(node, before) => {
                is_up(*node) && !self.nodes[*node].is_outdated && Some(self.nodes[*node].instance) != *before
            }
            Check::IsActive(name) => self.active == Some(Self::position(name)),
            Check::IsStandby(name) => self.active.is_some_and(|node| NAMES[node] != name),
            Check::PbxStopped => self.active.is_some() && !self.is_wanted(),
            Check::Serving | Check::HasStarted => {
                let is_kept_down = self.has_order(&Key::Stop.to_string()) || !self.is_configured;
                self.cluster_serves() || (self.active.is_some() && is_kept_down)
            }
            Check::Working => self.serves(),
            Check::CanStart => !self.cannot_start || self.hides_that_it_cannot_start || !self.serves(),
            Check::EditsAreAccepted => self.has_new_images,
            Check::ConfigurationHasChanged => self.has_new_units,
            Check::NoMaintenance => !self.has_order(&Key::Maintenance.to_string()),
            Check::DataIsUnused => !self.old_runs,
            Check::OldPbxRuns => self.old_runs,
            Check::DataIsSetAside => self.is_set_aside,
            Check::HasBinds => self.has_binds,
            Check::Migrated(node) => is_up(*node) && self.nodes[*node].has_units,
            Check::Drilled(count) => self.tour.as_ref().unwrap().passed >= *count,
            Check::Installed => self.is_installed,
            Check::HasLeft => self.has_left,
            Check::ServesAlone => self.runs_alone || (self.has_address_alone && self.leaves_pbx_stopped),
            Check::Always
            | Check::CanLeave
            | Check::NoOtherProcedure
            | Check::NoOtherOutage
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
        match (self.holds(check), check) {
            (false, Check::Working | Check::CanStart | Check::NoMaintenance) => {
                State::Failed(format!("{check:?} fails"))
            }
            (false, Check::Restarted(node, _)) if self.nodes[*node].is_outdated => {
                State::Failed("the node was changed again".to_owned())
            }
            (holds, _) => State::once(holds, format!("{check:?} does not hold")),
        }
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
        if procedure.is_none() && self.here == 0 {
            self.own_end = Some(End {
                id: self.id,
                is_forgotten: false,
            });
        }
        Ok(())
    }

    fn known_end(&mut self) -> KnownEnd {
        let hears_peer = self.nodes[1..].iter().any(|node| !node.is_down && !node.is_out);
        KnownEnd {
            end: self.own_end.max(self.recorded_end.filter(|_| hears_peer)),
            no_quorum: (!self.has_quorum() || self.nodes[0].is_out).then(|| "there is no quorum".to_owned()),
        }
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
