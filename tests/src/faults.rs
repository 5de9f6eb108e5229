//! The faults that the demo, the failover report and the long tests inject into a lab, and a random choice of them that
//! a seed determines.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use crate::clock::{pause, wait_for};
use crate::lab::{Lab, Node, net};
use crate::process::{ProcessId, run_ok};

pub const SWITCHOVER_LIMIT: Duration = Duration::from_secs(90);
const RETRY_LIMIT: Duration = Duration::from_secs(60);
const SWITCH_OUTAGE: Duration = Duration::from_secs(20);

/// A fault of one node. A fault of all nodes is given the active one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash,
    /// The node is killed and its store is deleted.
    NewDisk,
    Pause,
    KillDaemon(&'static str),
    PauseDaemon(&'static str),
    AgentRestart,
    HungMediaServer,
    Cut,
    /// The node loses contact with one of its two peers.
    CutFromPeer,
    /// The nodes are disconnected one after the other.
    CutAll,
    /// All nodes are disconnected at once, for longer than the grace period.
    SwitchOutage,
    /// All nodes lose contact with each other, but clients still reach the active node. With `is_silent`, the switch
    /// drops the frames; otherwise the standbys' links lose their carrier.
    Outage {
        is_silent: bool,
        length: Duration,
    },
    Switchover,
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::NewDisk => "new disk",
            Self::Pause => "pause",
            Self::KillDaemon(_) => "daemon crash",
            Self::PauseDaemon(_) => "daemon pause",
            Self::AgentRestart => "agent restart",
            Self::HungMediaServer => "hung media server",
            Self::Cut => "link cut",
            Self::CutFromPeer => "partial cut",
            Self::CutAll => "total cut",
            Self::SwitchOutage => "switch outage",
            Self::Outage { .. } => "short outage",
            Self::Switchover => "switchover",
        }
    }

    /// Returns a sentence that tells the user what happens to `node`.
    pub fn describe(self, node: &str) -> String {
        let action = match self {
            Self::Crash => format!("killing every process on {node}"),
            Self::NewDisk => format!("killing {node} and deleting its store"),
            Self::Pause => format!("stopping every process on {node} with SIGSTOP"),
            Self::KillDaemon(daemon) => format!("killing {daemon} on {node}"),
            Self::PauseDaemon(daemon) => format!("stopping {daemon} on {node} with SIGSTOP"),
            Self::AgentRestart => format!("restarting vip-agent on {node}"),
            Self::HungMediaServer => format!("stopping rtpengine on {node} with SIGSTOP"),
            Self::Cut => format!("disconnecting {node} from the switch"),
            Self::CutFromPeer => format!("separating {node} from the first of its peers"),
            Self::CutAll => "disconnecting all nodes".to_owned(),
            Self::SwitchOutage => format!("disconnecting all nodes for {} s", SWITCH_OUTAGE.as_secs()),
            Self::Outage { length, .. } => format!("separating all nodes for {length:?}"),
            Self::Switchover => format!("running `holdfast switchover` on {node}"),
        };
        let (initial, rest) = self.name().split_at(1);
        format!("{}{rest}: {action}.", initial.to_uppercase())
    }

    /// Returns whether this fault makes a node lose the data that it had not synced.
    fn loses_memory(self) -> bool {
        matches!(self, Self::Crash | Self::NewDisk | Self::KillDaemon(_))
    }

    /// Causes the fault. An outage, a restart and a switchover are over when this returns, and the others last until
    /// `undo`. Cuts are not recorded in the lab's state file, because saving it would distort a measurement.
    pub fn inject(self, lab: &Lab, node: &Node) -> Result<()> {
        let mut names = lab.nodes().iter().map(Node::name);
        match self {
            Self::Crash => node.kill(),
            Self::NewDisk => node.lose_store(),
            Self::Pause => node.pause(),
            Self::KillDaemon(daemon) => node.kill_daemon(daemon),
            Self::PauseDaemon(daemon) => node.signal_daemon(daemon, Signal::STOP),
            Self::AgentRestart => node.restart_agent(),
            Self::HungMediaServer => {
                ensure!(media_server(node)?.signal(Signal::STOP)?, "rtpengine has already ended");
                Ok(())
            }
            Self::Cut => net::cut(lab.id(), node.name()),
            Self::CutFromPeer => net::cut_between(lab.id(), node.name(), lab.others(node.name())[0].name()),
            Self::CutAll => names.try_for_each(|name| net::cut(lab.id(), name)),
            Self::SwitchOutage => {
                net::cut_together(lab.id(), &Vec::from_iter(names.map(str::to_owned)))?;
                pause(SWITCH_OUTAGE);
                net::heal(lab.id())
            }
            Self::Outage { is_silent, length } => {
                separate_all(lab, node.name(), is_silent)?;
                pause(length);
                net::heal(lab.id())
            }
            Self::Switchover => {
                let mut command = node.command("holdfast")?;
                run_ok(command.args(["switchover", "--no-wait"]), SWITCHOVER_LIMIT).map(drop)
            }
        }
    }

    /// Causes the fault and then runs `measure`. The cluster reacts to a switchover or to a killed daemon before
    /// `inject` returns, so `measure` runs during those two.
    pub fn inject_and<T>(self, lab: &Lab, node: &Node, measure: impl FnOnce() -> Result<T>) -> Result<T> {
        if !matches!(self, Self::Switchover | Self::KillDaemon(_)) {
            self.inject(lab, node)?;
            return measure();
        }
        thread::scope(|scope| {
            let injection = scope.spawn(|| self.inject(lab, node));
            let result = measure();
            injection.join().expect("it does not panic").and(result)
        })
    }

    /// Ends the fault, and restarts the daemons that it has killed.
    pub fn undo(self, lab: &Lab, node: &Node) -> Result<()> {
        match self {
            Self::Crash | Self::NewDisk | Self::KillDaemon(_) => node.start().map(drop),
            Self::Pause => node.resume(),
            Self::PauseDaemon(daemon) => {
                // The daemon may have exited in the meantime, or its watchdog may have killed it.
                drop(node.signal_daemon(daemon, Signal::CONT));
                node.start().map(drop)
            }
            Self::Cut | Self::CutFromPeer | Self::CutAll => net::heal(lab.id()),
            // The agent must replace a hung media server without help.
            Self::HungMediaServer => Ok(()),
            Self::AgentRestart | Self::SwitchOutage | Self::Outage { .. } | Self::Switchover => Ok(()),
        }
    }
}

/// Returns the rtpengine of a node that runs the Kamailio profile.
pub fn media_server(node: &Node) -> Result<ProcessId> {
    let processes = node.processes_named("rtpengine");
    processes.first().copied().context("rtpengine is not running")
}

fn separate_all(lab: &Lab, active: &str, is_silent: bool) -> Result<()> {
    let standbys: Vec<String> = lab.others(active).iter().map(|node| node.name().to_owned()).collect();
    if !is_silent {
        return net::cut_together(lab.id(), &standbys);
    }
    // The standbys are separated first, so that they cannot elect a new leader between the cuts.
    net::cut_between(lab.id(), &standbys[0], &standbys[1])?;
    net::cut_between(lab.id(), active, &standbys[0])?;
    net::cut_between(lab.id(), active, &standbys[1])
}

/// Chooses random faults and injects them.
pub struct Faults<'a> {
    lab: &'a Lab,
    random: StdRng,
}

impl<'a> Faults<'a> {
    pub fn new(lab: &'a Lab, seed: u64) -> Self {
        Self {
            lab,
            random: StdRng::seed_from_u64(seed),
        }
    }

    fn draw(&mut self, active: &'a Node) -> (Fault, &'a Node) {
        let nodes = self.lab.nodes();
        // The active node is chosen two times out of three, because the second branch can also pick it.
        let node = if self.random.random_bool(0.5) {
            active
        } else {
            &nodes[self.random.random_range(0..nodes.len())]
        };
        let daemon = ["holdfast", "vip-agent"][self.random.random_range(0..2)];
        match self.random.random_range(0..130) {
            0..16 => (Fault::Crash, node),
            16..22 => (Fault::NewDisk, node),
            22..30 => (Fault::KillDaemon(daemon), node),
            30..38 => (Fault::PauseDaemon(daemon), node),
            38..53 => (Fault::Pause, node),
            53..70 => (Fault::Cut, node),
            70..79 => (Fault::CutFromPeer, node),
            79..83 => (Fault::CutAll, active),
            83..98 => (Fault::KillDaemon("holdfast"), active),
            98..113 => {
                let is_silent = self.random.random_bool(0.5);
                // The longest outage is about twice the sum of the lease and the grace period.
                let length = Duration::from_millis(self.random.random_range(500..8000));
                (Fault::Outage { is_silent, length }, active)
            }
            _ => (Fault::Switchover, active),
        }
    }

    /// Injects one fault, and sometimes a second one during it, waits for a random time and undoes them. At most one
    /// node loses its unsynced data in a round. Even unsynced writes must therefore survive, provided that all three
    /// nodes were up to date before.
    ///
    /// Returns the faults and their description, or the lab's error if one cannot be injected or undone.
    pub fn round(&mut self, active: &str) -> Result<(Vec<Fault>, String)> {
        let lab = self.lab;
        let (first, node) = self.draw(lab.node(active));
        if first == Fault::Switchover {
            // A standby that has just returned may not be ready to take over. The command then fails and is retried.
            wait_for("a switchover", RETRY_LIMIT, || first.inject(lab, node).map(Some))?;
        } else {
            first.inject(lab, node)?;
        }
        let mut faults = vec![(first, node)];
        if !first.loses_memory() && self.random.random_bool(0.3) {
            let (second, second_node) = self.draw(lab.node(active));
            let is_repeated = second == first && second_node.name() == node.name();
            if !second.loses_memory() && second != Fault::Switchover && !is_repeated {
                self.pause(0, 3000);
                second.inject(lab, second_node)?;
                faults.push((second, second_node));
            }
        }
        // These limits, in ms, give faults that end within the grace period, around its end, and long after it.
        let longest = [300, 2000, 6000, 15_000][self.random.random_range(0..4)];
        self.pause(100, longest);
        let mut story = format!("{active} is active.");
        for (fault, node) in &faults {
            fault.undo(lab, node)?;
            story += &format!(" {}", fault.describe(node.name()));
        }
        Ok((faults.into_iter().map(|(fault, _)| fault).collect(), story))
    }

    /// Sleeps for a random time between `from_ms` and `to_ms`.
    pub fn pause(&mut self, from_ms: u64, to_ms: u64) {
        pause(Duration::from_millis(self.random.random_range(from_ms..=to_ms)));
    }
}
