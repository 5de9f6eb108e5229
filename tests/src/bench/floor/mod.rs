//! Measures the "floor": the lowest possible cost, on this machine, of a write that is durable on two of three hosts.
//! It is measured with and without FUSE. This code does not order changes, encrypt or handle failures.

mod fuse;
mod hosts;
mod relay;

use std::fs;
use std::io::Read;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Subcommand;

use crate::clock::wait_for;
use crate::lab::{Lab, Node, mounts};
use crate::process::run_ok;
use fuse::Replicated;
use hosts::Hosts;
use relay::Relay;

/// The time limit for a helper process to start or to exit.
const LIMIT: Duration = Duration::from_secs(30);

/// Internal subcommands for the helper processes that run on the lab's hosts.
#[derive(Debug, Clone, Subcommand)]
pub enum Part {
    /// Writes and syncs each record that arrives, and replies with the number of synced records.
    Peer { listen: Ipv4Addr, log: PathBuf },
    /// Keeps `at_once` records in flight, and prints the mean interval between durable records in microseconds.
    Writer {
        log: PathBuf,
        size: usize,
        at_once: u64,
        seconds: f64,
        peers: Vec<Ipv4Addr>,
    },
    /// Serves a FUSE file system whose `fsync` makes one record durable on two hosts.
    Mount {
        path: PathBuf,
        log: PathBuf,
        size: usize,
        peers: Vec<Ipv4Addr>,
    },
    /// Answers each write that arrives, without storing it.
    Standby { listen: Ipv4Addr },
    /// Serves a FUSE file system whose writes wait until the standby has received them.
    ReplicatedMount { path: PathBuf, standby: Ipv4Addr },
}

impl Part {
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Peer { listen, log } => hosts::peer(*listen, log),
            Self::Writer {
                log,
                size,
                at_once,
                seconds,
                peers,
            } => {
                let length = Duration::from_secs_f64(*seconds);
                println!("{}", Hosts::reach(log, *size, peers)?.pace(*at_once, length)?);
                Ok(())
            }
            Self::Mount { path, log, size, peers } => {
                fuse::serve(path, Replicated::Syncs(Hosts::reach(log, *size, peers)?))
            }
            Self::Standby { listen } => relay::standby(*listen),
            Self::ReplicatedMount { path, standby } => fuse::serve(path, Replicated::Writes(Relay::start(*standby)?)),
        }
    }
}

/// A running helper process. Dropping this value kills it.
struct Running(Child);

impl Running {
    /// Starts the process on `node` and waits until it reports that it is ready.
    fn start(node: &Node, words: &[String]) -> Result<Self> {
        let program = std::env::current_exe().context("locating this executable")?;
        let mut command = node.command(&program)?;
        let child = command.arg("floor").args(words).stdout(Stdio::piped()).spawn();
        let mut running = Self(child.context("starting a part of the floor")?);
        let mut ready = [0; 6];
        let output = running.0.stdout.as_mut().context("it has an output")?;
        output
            .read_exact(&mut ready)
            .with_context(|| format!("the floor's {} has ended", words[0]))?;
        Ok(running)
    }

    fn ended(mut self) -> Result<()> {
        let status = wait_for("a part of the floor to end", LIMIT, || Ok(self.0.try_wait()?))?;
        if !status.success() {
            bail!("a part of the floor ended with {status}");
        }
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Peer processes on two of the lab's hosts, which wait for records from the remaining one, `host`.
struct Peers<'a> {
    host: &'a Node,
    own_log: PathBuf,
    running: Vec<Running>,
    addresses: Vec<String>,
    logs: Vec<PathBuf>,
}

impl<'a> Peers<'a> {
    fn start(lab: &'a Lab, dir: &Path) -> Result<Self> {
        let [host, others @ ..] = lab.nodes() else {
            bail!("a lab has nodes")
        };
        let own_log = dir.join("floor-own");
        let mut peers = Self {
            host,
            logs: vec![own_log.clone()],
            own_log,
            running: Vec::new(),
            addresses: Vec::new(),
        };
        for node in others {
            let address = lab.id().address(node.name()).to_string();
            let log = dir.join(format!("floor-{}", node.name()));
            let words = ["peer".to_owned(), address.clone(), log.display().to_string()];
            peers.running.push(Running::start(node, &words)?);
            peers.addresses.push(address);
            peers.logs.push(log);
        }
        Ok(peers)
    }

    /// Waits for the peers to exit and removes the logs. Call this after the writer has disconnected.
    fn end(self) -> Result<()> {
        for peer in self.running {
            peer.ended()?;
        }
        for log in self.logs {
            fs::remove_file(&log).with_context(|| format!("removing {}", log.display()))?;
        }
        Ok(())
    }
}

/// Returns the mean interval in microseconds between durable writes of `size` bytes on the lab's three hosts, with
/// `at_once` writes in flight. The logs are created in `dir`.
pub fn measure(lab: &Lab, dir: &Path, size: usize, at_once: usize, length: Duration) -> Result<f64> {
    let peers = Peers::start(lab, dir)?;
    let mut command = peers.host.command(std::env::current_exe()?)?;
    command.args(["floor", "writer"]).arg(&peers.own_log);
    command.args([size.to_string(), at_once.to_string(), length.as_secs_f64().to_string()]);
    command.args(&peers.addresses);
    let said = run_ok(&mut command, length + LIMIT)?;
    peers.end()?;
    said.trim()
        .parse()
        .with_context(|| format!("unexpected output from the floor's writer: {said:?}"))
}

/// Runs `load` on a FUSE file system whose `fsync` syncs a record of `size` bytes on two of the lab's three hosts.
pub fn behind_fuse<T>(lab: &Lab, dir: &Path, size: usize, load: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    behind_fuse_with_processes(lab, dir, size, |path, _| load(path))
}

/// Like `behind_fuse`. `load` also gets the directories in `/proc` of the FUSE server and of its two peers.
pub(super) fn behind_fuse_with_processes<T>(
    lab: &Lab,
    dir: &Path,
    size: usize,
    load: impl FnOnce(&Path, &[String]) -> Result<T>,
) -> Result<T> {
    let peers = Peers::start(lab, dir)?;
    let path = dir.join("floor-mount");
    fs::create_dir(&path)?;
    let mut words = vec!["mount".to_owned(), path.display().to_string()];
    words.extend([peers.own_log.display().to_string(), size.to_string()]);
    words.extend(peers.addresses.iter().cloned());
    let mount = Running::start(peers.host, &words)?;
    let outcome = run_and_unmount(mount, &path, &peers.running, load);
    peers.end()?;
    outcome
}

/// Runs `load` on a FUSE file system whose writes wait for one standby. `load` also gets the directories in `/proc` of
/// the FUSE server and of that standby.
pub(super) fn with_replicated_writes<T>(
    lab: &Lab,
    dir: &Path,
    load: impl FnOnce(&Path, &[String]) -> Result<T>,
) -> Result<T> {
    let [active, standby, ..] = lab.nodes() else {
        bail!("a lab has three nodes")
    };
    let address = lab.id().address(standby.name()).to_string();
    let standby = Running::start(standby, &["standby".to_owned(), address.clone()])?;
    let path = dir.join("floor-mount");
    fs::create_dir(&path)?;
    let words = ["replicated-mount".to_owned(), path.display().to_string(), address];
    let mount = Running::start(active, &words)?;
    let outcome = run_and_unmount(mount, &path, std::slice::from_ref(&standby), load);
    standby.ended()?;
    outcome
}

fn run_and_unmount<T>(
    mount: Running,
    path: &Path,
    peers: &[Running],
    load: impl FnOnce(&Path, &[String]) -> Result<T>,
) -> Result<T> {
    let processes = [&mount].into_iter().chain(peers);
    let processes: Vec<_> = processes.map(|running| format!("/proc/{}", running.0.id())).collect();
    let outcome = load(path, &processes);
    mounts::remove_below(path, LIMIT)?;
    mount.ended()?;
    fs::remove_dir(path)?;
    outcome
}
