//! A network namespace, which represents one machine. This module enters it, and finds and signals its processes.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::clock::{Deadline, pause};
use crate::process::{ProcessInfo, collect, look_at_all};

#[derive(Debug, Clone)]
pub struct Netns {
    name: String,
}

impl Netns {
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.name)
    }

    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    /// Returns the namespace's inode number, which distinguishes it from a later namespace with the same name. Returns
    /// `None` if the namespace does not exist.
    pub fn inode(&self) -> Option<u64> {
        fs::metadata(self.path()).ok().map(|found| found.ino())
    }

    fn open(&self) -> Result<File> {
        File::open(self.path()).with_context(|| format!("opening network namespace {}; is the lab up?", self.name))
    }

    /// Makes the command run in this network namespace, but in the caller's mount namespace, which has the lab's
    /// mounts. `ip netns exec` would create a new mount namespace, whose copies of the mounts would keep them in use.
    pub fn enter(&self, command: &mut Command) -> Result<()> {
        let namespace = self.open()?;
        // SAFETY: between fork and exec only setns(2) is called; nothing is allocated and no lock is taken.
        unsafe {
            command.pre_exec(move || {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
                Ok(())
            });
        }
        Ok(())
    }

    /// Moves only the calling thread into this network namespace.
    pub fn enter_thread(&self) -> Result<()> {
        move_into_link_name_space(self.open()?.as_fd(), Some(LinkNameSpaceType::Network))
            .with_context(|| format!("entering network namespace {}", self.name))
    }

    /// Runs `work` on a new thread in this network namespace. Sockets that it opens stay in the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| self.enter_thread().and_then(|()| work()));
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Returns all live processes in this namespace. They are matched by the namespace's inode, so the children of a
    /// dead parent are included.
    pub fn processes(&self) -> Vec<ProcessInfo> {
        let Ok(own) = fs::metadata(self.path()) else {
            return Vec::new();
        };
        let (inode, device) = (own.ino(), own.dev());
        let here = move |pid: i32| {
            let theirs = fs::metadata(format!("/proc/{pid}/ns/net")).ok()?;
            (theirs.ino() == inode && theirs.dev() == device)
                .then(|| ProcessInfo::read(pid))
                .flatten()
        };
        look_at_all(here).0
    }

    /// Sends a signal to every process in this namespace, and returns their number. A process may fork meanwhile, so
    /// this repeats until it finds no new process.
    pub fn signal_all(&self, signal: Signal) -> Result<usize> {
        let mut done = Vec::new();
        for _round in 0..20 {
            let fresh: Vec<_> = self
                .processes()
                .into_iter()
                .filter(|info| !done.contains(&info.id))
                .collect();
            if fresh.is_empty() {
                break;
            }
            for info in fresh {
                info.id.signal(signal)?;
                done.push(info.id);
            }
        }
        Ok(done.len())
    }

    /// Sends SIGKILL to every process in this namespace until none is left. After five seconds, `unblock` is called
    /// repeatedly to release processes that wait for a file system.
    pub fn kill_all(&self, limit: Duration, mut unblock: impl FnMut()) -> Result<()> {
        let (deadline, patience) = (Deadline::after(limit), Deadline::after(Duration::from_secs(5)));
        // Processes are remembered, because an exiting process leaves its namespace before it closes its sockets.
        let mut met: Vec<ProcessInfo> = Vec::new();
        loop {
            met.retain(|info| info.id.alive());
            for info in self.processes() {
                if met.iter().all(|known| known.id != info.id) {
                    met.push(info);
                }
            }
            let left = &met;
            if left.is_empty() {
                return Ok(());
            }
            for info in left {
                info.id.signal(Signal::KILL)?;
                collect(info.id.pid);
            }
            if patience.passed() {
                unblock();
            }
            if deadline.passed() {
                let names: Vec<_> = left
                    .iter()
                    .map(|info| format!("{} {} ({})", info.id.pid, info.name, info.state))
                    .collect();
                bail!(
                    "processes in {} outlived SIGKILL by {limit:?}: {}",
                    self.name,
                    names.join(", ")
                );
            }
            pause(Duration::from_millis(5));
        }
    }
}
