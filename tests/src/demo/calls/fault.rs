//! Injects faults during calls, and measures the recovery from each.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::site::{Line, Site, count_audible};
use crate::clock::{now, pause, wait_for};
use crate::lab::{Lab, Node};
use crate::phones::Call;
use crate::process::{ProcessId, run_ok};

const OUTAGE: Duration = Duration::from_secs(20);
const SWITCHOVER_LIMIT: Duration = Duration::from_secs(90);
/// Audio that has returned must still be there after this time.
const OBSERVE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash,
    Cut,
    Switchover,
    HungMediaServer,
    SwitchOutage,
    AgentRestart,
}

/// What the phones experienced during one fault.
#[derive(Debug)]
pub struct Recovery {
    pub fault: Fault,
    /// The active node before and after the fault.
    pub from: String,
    pub to: String,
    pub began: Instant,
    pub ended: Instant,
    /// The calls that had audio in both directions again.
    pub recovered: usize,
    /// The longest silence in each call, in ascending order.
    pub silences: Vec<Duration>,
    /// The time from the fault until a new call was answered.
    pub first_new_call: Duration,
}

impl Fault {
    /// The faults that restart the media server.
    pub const ALL: [Self; 4] = [Self::Crash, Self::Cut, Self::Switchover, Self::HungMediaServer];

    /// The faults that must not restart the PBX's processes.
    pub const HARMLESS: [Self; 2] = [Self::SwitchOutage, Self::AgentRestart];

    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Cut => "link cut",
            Self::Switchover => "switchover",
            Self::HungMediaServer => "hung media server",
            Self::SwitchOutage => "switch outage",
            Self::AgentRestart => "agent restart",
        }
    }

    pub(super) fn describe(self, node: &str) -> String {
        match self {
            Self::Crash => format!("Crash: killing every process on {node}."),
            Self::Cut => format!("Link cut: disconnecting {node} from the switch."),
            Self::Switchover => format!("Switchover: running `holdfast switchover` on {node}."),
            Self::HungMediaServer => format!("Hung media server: stopping rtpengine on {node} with SIGSTOP."),
            Self::SwitchOutage => format!("Switch outage: disconnecting all nodes for {} s.", OUTAGE.as_secs()),
            Self::AgentRestart => format!("Agent restart: restarting vip-agent on {node}."),
        }
    }

    /// Applies the fault to the active node `from` and waits for the recovery. `spare` is the line for the new call.
    pub(super) fn measure(self, site: &Site<'_>, from: &str, calls: &[Call], spare: &Line) -> Result<Recovery> {
        let node = site.lab.node(from);
        let servers = ["kamailio", "rtpengine", "redis-server"]
            .map(|name| processes_named(node, name))
            .concat();
        let (began, answered) = self.inject(site.lab, node, || site.make_new_call(spare))?;
        count_audible(calls);
        pause(OBSERVE);
        let (recovered, ended) = (count_audible(calls), now());
        let mut silences: Vec<_> = calls.iter().map(|call| call.longest_silence(began, ended)).collect();
        silences.sort_unstable();
        let to = site.wait_healthy()?;
        if Self::HARMLESS.contains(&self) {
            ensure!(
                to == from && servers.iter().all(|server| server.alive()),
                "the PBX on {from} was restarted"
            );
        } else {
            ensure!(
                to != from || self == Self::HungMediaServer,
                "{from} is still the active node"
            );
        }
        Ok(Recovery {
            fault: self,
            from: from.to_owned(),
            to,
            began,
            ended,
            recovered,
            silences,
            first_new_call: answered - began,
        })
    }

    /// Causes the fault and runs `then` as soon as the old PBX can take no more calls, or, for a `HARMLESS` fault, as
    /// soon as the fault is over. Returns the time at which the fault began, and the result of `then`.
    fn inject<T>(self, lab: &Lab, node: &Node, then: impl FnOnce() -> Result<T>) -> Result<(Instant, T)> {
        let kamailio = processes_named(node, "kamailio");
        let rtpengine = *processes_named(node, "rtpengine")
            .first()
            .context("rtpengine is not running")?;
        let began = now();
        thread::scope(|scope| {
            let mut command = None;
            match self {
                Self::Crash => node.kill()?,
                Self::SwitchOutage => {
                    lab.cut_together(&Vec::from_iter(lab.nodes().iter().map(|node| node.name().to_owned())))?;
                    pause(OUTAGE);
                    lab.heal()?;
                }
                Self::AgentRestart => node.restart_agent()?,
                Self::Cut => lab.cut(node.name())?,
                Self::HungMediaServer => ensure!(rtpengine.signal(Signal::STOP)?, "rtpengine has already ended"),
                Self::Switchover => {
                    let switchover = || {
                        run_ok(
                            node.command("holdfast")?.args(["switchover", "--no-wait"]),
                            SWITCHOVER_LIMIT,
                        )
                    };
                    let running = command.insert(scope.spawn(switchover));
                    wait_for("Kamailio to stop", SWITCHOVER_LIMIT, || {
                        let has_stopped = !kamailio.iter().any(|process| process.alive());
                        Ok((has_stopped || running.is_finished()).then_some(()))
                    })?;
                }
            }
            let result = then();
            if let Some(command) = command {
                command
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            Ok((began, result?))
        })
    }

    /// Brings the affected node back as a standby.
    pub(super) fn repair(self, lab: &Lab, node: &str) -> Result<()> {
        match self {
            Self::Crash => lab.node(node).start().map(drop),
            Self::Cut => lab.heal(),
            Self::Switchover | Self::HungMediaServer | Self::SwitchOutage | Self::AgentRestart => Ok(()),
        }
    }
}

pub(super) fn processes_named(node: &Node, name: &str) -> Vec<ProcessId> {
    let named = node
        .netns()
        .processes()
        .into_iter()
        .filter(|process| process.name == name);
    named.map(|process| process.id).collect()
}
