//! Injects random faults into a lab's nodes, links and individual daemons. A seed determines the choices.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use crate::clock::{pause, wait_for};
use crate::lab::{Lab, net};
use crate::process::run_ok;

const SWITCH_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq)]
pub enum Act {
    Kill(String),
    /// The node is killed and its store is deleted.
    NewDisk(String),
    KillDaemon(String, &'static str),
    PauseDaemon(String, &'static str),
    Pause(String),
    Cut(String),
    CutBetween(String, String),
    CutAll,
    /// All nodes lose contact with each other for `ms`, which is at most about twice the sum of the lease and the grace
    /// period.
    Outage {
        active: String,
        is_silent: bool,
        ms: u64,
    },
    Switch(String),
}

impl Act {
    /// Returns the name under which faults of this kind are counted.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Kill(_) => "node killed",
            Self::NewDisk(_) => "disk replaced",
            Self::KillDaemon(..) => "daemon killed",
            Self::PauseDaemon(..) => "daemon paused",
            Self::Pause(_) => "node paused",
            Self::Cut(_) => "node cut off",
            Self::CutBetween(..) => "link between two nodes cut",
            Self::CutAll => "all nodes cut off",
            Self::Outage { .. } => "short outage",
            Self::Switch(_) => "switchover",
        }
    }

    /// Returns whether this fault makes a node lose the data that it had not synced.
    pub fn loses_memory(&self) -> bool {
        matches!(self, Self::Kill(_) | Self::NewDisk(_) | Self::KillDaemon(..))
    }

    /// Describes the fault for the user. `active` is the node that was active when the fault began.
    pub fn told(&self, active: &str) -> String {
        let role = |node: &str| if node == active { " (active)" } else { "" };
        match self {
            Self::Kill(node) => format!("{node}{} killed", role(node)),
            Self::NewDisk(node) => format!("{node}{} killed, its disk replaced", role(node)),
            Self::KillDaemon(node, daemon) => format!("{daemon} of {node}{} killed", role(node)),
            Self::PauseDaemon(node, daemon) => format!("{daemon} of {node}{} paused", role(node)),
            Self::Pause(node) => format!("{node}{} paused", role(node)),
            Self::Cut(node) => format!("{node}{} cut off", role(node)),
            Self::CutBetween(one, other) => {
                format!("link {one}{} to {other}{} cut", role(one), role(other))
            }
            Self::CutAll => "all nodes cut off".into(),
            Self::Outage { ms, .. } => format!("outage of {ms} ms between all nodes"),
            Self::Switch(node) => format!("switchover from {node}"),
        }
    }
}

/// Disconnects all three nodes from each other for `length`. With `is_silent`, the switch drops the frames silently;
/// otherwise the standbys' links lose their carrier. Clients still reach the active node.
pub fn outage(lab: &Lab, active: &str, is_silent: bool, length: Duration) -> Result<()> {
    let standbys: Vec<String> = lab.others(active).iter().map(|node| node.name().to_owned()).collect();
    if is_silent {
        // The standbys are separated first, so that they cannot elect a new leader between the cuts.
        for (one, other) in [
            (&*standbys[0], &standbys[1]),
            (active, &standbys[0]),
            (active, &standbys[1]),
        ] {
            net::cut_between(lab.id(), one, other)?;
        }
    } else {
        net::cut_together(lab.id(), &standbys)?;
    }
    pause(length);
    net::heal(lab.id())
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

    fn draw(&mut self, active: &str) -> Act {
        let names: Vec<String> = self.lab.nodes().iter().map(|node| node.name().to_owned()).collect();
        // The active node is chosen two times out of three, because the second branch can also pick it.
        let node = if self.random.random_bool(0.5) {
            active.to_owned()
        } else {
            names[self.random.random_range(0..names.len())].clone()
        };
        let other = names.iter().find(|name| **name != node).cloned();
        let other = other.expect("there are three nodes");
        let daemon = ["holdfast", "vip-agent"][self.random.random_range(0..2)];
        match self.random.random_range(0..130) {
            0..16 => Act::Kill(node),
            16..22 => Act::NewDisk(node),
            22..30 => Act::KillDaemon(node, daemon),
            30..38 => Act::PauseDaemon(node, daemon),
            38..53 => Act::Pause(node),
            53..70 => Act::Cut(node),
            70..79 => Act::CutBetween(node, other),
            79..83 => Act::CutAll,
            83..98 => Act::KillDaemon(active.to_owned(), "holdfast"),
            98..113 => Act::Outage {
                active: active.to_owned(),
                is_silent: self.random.random_bool(0.5),
                ms: self.random.random_range(500..8000),
            },
            _ => Act::Switch(active.to_owned()),
        }
    }

    fn strike(&self, act: &Act) -> Result<()> {
        match act {
            Act::Kill(node) => self.lab.node(node).kill(),
            Act::NewDisk(node) => {
                let node = self.lab.node(node);
                node.kill()?;
                let store = node.dir().join("store");
                std::fs::remove_dir_all(&store).with_context(|| format!("removing {}", store.display()))
            }
            Act::KillDaemon(node, daemon) => self.lab.node(node).kill_daemon(daemon),
            Act::PauseDaemon(node, daemon) => self.lab.node(node).signal_daemon(daemon, Signal::STOP),
            Act::Pause(node) => self.lab.node(node).pause(),
            Act::Cut(node) => self.lab.cut(node),
            Act::CutBetween(one, other) => self.lab.cut_between(one, other),
            Act::CutAll => self.lab.nodes().iter().try_for_each(|node| self.lab.cut(node.name())),
            Act::Outage { active, is_silent, ms } => outage(self.lab, active, *is_silent, Duration::from_millis(*ms)),
            // A standby that has just returned may not be ready to take over. The command then fails and is retried.
            Act::Switch(node) => wait_for("a switchover", SWITCH_LIMIT, || {
                let mut command = self.lab.node(node).command("holdfast")?;
                run_ok(command.args(["switchover", "--no-wait"]), SWITCH_LIMIT).map(Some)
            })
            .map(drop),
        }
    }

    /// Undoes all faults, and restarts the daemons that were killed.
    fn mend(&self, acts: &[Act]) -> Result<()> {
        self.lab.heal()?;
        for act in acts {
            match act {
                Act::Kill(node) | Act::NewDisk(node) | Act::KillDaemon(node, _) => {
                    self.lab.node(node).start().map(drop)?;
                }
                Act::PauseDaemon(node, daemon) => {
                    // The daemon may have exited in the meantime, or its watchdog may have killed it.
                    drop(self.lab.node(node).signal_daemon(daemon, Signal::CONT));
                    self.lab.node(node).start()?;
                }
                Act::Pause(node) => self.lab.node(node).resume()?,
                Act::Cut(_) | Act::CutBetween(..) | Act::CutAll | Act::Outage { .. } | Act::Switch(_) => {}
            }
        }
        Ok(())
    }

    /// Injects one fault, and sometimes a second one during it, waits for a random time and undoes them. At most one
    /// node loses its unsynced data in a round. Even unsynced writes must therefore survive, provided that all three
    /// nodes were up to date before.
    ///
    /// # Errors
    /// Returns the lab's error if a fault cannot be injected or undone.
    pub fn round(&mut self, active: &str) -> Result<Vec<Act>> {
        let first = self.draw(active);
        let mut acts = vec![first.clone()];
        self.strike(&first)?;
        if !first.loses_memory() && self.random.random_bool(0.3) {
            let second = self.draw(active);
            if !second.loses_memory() && !matches!(second, Act::Switch(_)) && second != first {
                self.pause(0, 3000);
                self.strike(&second)?;
                acts.push(second);
            }
        }
        // These limits, in ms, give faults that end within the grace period, around its end, and long after it.
        let longest = [300, 2000, 6000, 15_000][self.random.random_range(0..4)];
        self.pause(100, longest);
        self.mend(&acts)?;
        Ok(acts)
    }

    /// Sleeps for a random time between `from_ms` and `to_ms`.
    pub fn pause(&mut self, from_ms: u64, to_ms: u64) {
        pause(Duration::from_millis(self.random.random_range(from_ms..=to_ms)));
    }
}
