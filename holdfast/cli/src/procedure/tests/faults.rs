//! The faults that can strike the model while a procedure is at one of its actions. The procedure runs on node 0.

use std::time::Duration;

use anyhow::{Result, bail};
use holdfast_cluster::procedure::files::Request;
use holdfast_cluster::procedure::runner::hang::{Interruption, interruption};
use holdfast_cluster::procedure::runner::{Action, Procedure};
use holdfast_health::status::{Key, leaving_node};

use super::model::{Model, NAMES};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Moment {
    Before,
    Halfway,
    After,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Fails,
    /// This action fails until the operator fixes the cause.
    KeepsFailing,
    Repeats,
    /// The action never returns, and nobody intervenes.
    Hangs,
    HangsAndIsAborted,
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
    /// Somebody installs a package, so the node needs another restart.
    Installs(usize),
    Operator(Command),
    /// The operator gives an order, and then presses Ctrl-C.
    OperatorAndCtrlC(Command),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Command {
    Stop,
    Start,
    Maintenance,
    Drain(usize),
    Undrain(usize),
    Switchover(usize),
}

impl Fault {
    pub(super) fn all() -> Vec<Self> {
        use Fault::*;
        let mut commands = vec![Command::Stop, Command::Start, Command::Maintenance];
        let mut all = vec![
            Fails,
            KeepsFailing,
            Repeats,
            Hangs,
            HangsAndIsAborted,
            Killed,
            KilledAndStarted,
            KilledAndLosesPeer,
            CtrlC,
            Aborted,
            DiskFull,
            Reboots,
        ];
        for node in 0..3 {
            all.extend([Loses(node), Installs(node)]);
            commands.extend([Command::Drain(node), Command::Undrain(node), Command::Switchover(node)]);
        }
        all.extend(
            commands
                .into_iter()
                .flat_map(|command| [Operator(command), OperatorAndCtrlC(command)]),
        );
        all
    }

    /// Returns true if the remaining steps may be given up.
    pub(super) fn aborts(self) -> bool {
        matches!(self, Self::Aborted | Self::HangsAndIsAborted)
    }
}

/// The payload of the panic that simulates the end of the procedure's process.
pub(super) struct Death;

impl Model {
    /// Applies a fault during this action. If the fault ends the process, this unwinds with `Death`.
    pub(super) fn strike(&mut self, fault: Fault, action: &Action) -> Result<()> {
        match fault {
            Fault::Fails => bail!("a fault"),
            Fault::KeepsFailing => {
                self.failing = Some(action.clone());
                bail!("a lasting fault")
            }
            Fault::Repeats => return self.perform(action, false),
            Fault::Hangs => self.hang(None),
            Fault::HangsAndIsAborted => self.hang(Some(Request::Abort)),
            Fault::Aborted => self.request = Some(Request::Abort),
            Fault::DiskFull => self.is_disk_full = true,
            Fault::Loses(node) => self.lose(node),
            Fault::Reboots => {
                self.lose(0);
                self.boot(0);
            }
            Fault::Installs(node) => self.nodes[node].is_outdated = true,
            Fault::Killed => {}
            Fault::KilledAndStarted => self.old_runs |= self.has_old_pbx && !self.is_set_aside,
            Fault::KilledAndLosesPeer => self.lose(2),
            Fault::CtrlC => self.request = Some(Request::Undo),
            Fault::Operator(command) => self.command(command),
            Fault::OperatorAndCtrlC(command) => {
                self.command(command);
                self.request = Some(Request::Undo);
            }
        }
        if !matches!(
            fault,
            Fault::Aborted | Fault::DiskFull | Fault::Loses(1..) | Fault::Installs(_) | Fault::Operator(_)
        ) {
            self.settle();
            std::panic::resume_unwind(Box::new(Death));
        }
        Ok(())
    }

    /// Lets time pass until the watchdog ends the process.
    fn hang(&mut self, request: Option<Request>) {
        let limit_s = if request.is_some() { 10 } else { 600 };
        let mut ages = (0..limit_s).map(Duration::from_secs);
        match ages.find_map(|age| interruption(request.map(|request| (request, age)), age)) {
            Some(Interruption::Requested) => self.request = request,
            Some(Interruption::Stalled) => {
                self.record
                    .iter_mut()
                    .for_each(|record| record.failure = Some("stalled".into()));
                self.request = Some(Request::Undo);
            }
            None => self.broken = Some("an action hangs for ever"),
        }
    }

    /// Gives a command on a node that is up, unless the daemon would refuse it.
    fn command(&mut self, command: Command) {
        let (key, on) = match command {
            Command::Stop | Command::Start => (Key::Stop.to_string(), command == Command::Stop),
            Command::Maintenance => (Key::Maintenance.to_string(), true),
            Command::Drain(node) => (Key::Drain(NAMES[node]).to_string(), true),
            Command::Undrain(node) => (Key::Drain(NAMES[node]).to_string(), false),
            Command::Switchover(node) => {
                self.switchover = Some(node);
                return self.settle();
            }
        };
        let progress = self.record.as_ref().map(Procedure::progress);
        let is_needed = progress.is_some_and(|progress| progress.orders.contains(&key)) && !self.nodes[0].is_out;
        let is_refused = match command {
            _ if leaving_node(&self.orders, Key::parse(&key).unwrap(), on, 0).is_some() => true,
            Command::Drain(node) => {
                (0..3).all(|other| other == node || self.has_order(&Key::Drain(NAMES[other]).to_string()))
            }
            Command::Start => is_needed || self.has_marker,
            Command::Undrain(_) => is_needed,
            _ => false,
        };
        if self.has_quorum() && !is_refused {
            self.set_order(&key, on, None);
            self.operators_orders.extend(on.then_some(key));
        }
        self.settle();
    }
}
