//! Tracks the processes that a unit has started, so that all of them can be killed at once, even by a later agent.
//!
//! Every start command runs in its unit's cgroup (v2), below the cgroup of this agent. Its descendants stay there,
//! whatever sessions they create. Where no cgroup v2 can be written, the agent remembers the sessions of the start
//! commands instead. That misses a process that has created its own session, and everything that an earlier agent has
//! started. Only the unit's `status`, `stop` and `kill` commands can reach those.
//!
//! This module reads nothing from the /proc directories of other processes. Such a read can block for ever if the
//! process is stuck on a mount that does not answer, which is when this module is needed most.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use holdfast_system::processes::Process;
pub(super) use holdfast_system::processes::members_below;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tracing::warn;

use crate::error::{Error, Result};

pub(super) struct Cgroup {
    /// The cgroup's directory, or `None` if no cgroup v2 can be written here.
    directory: Option<PathBuf>,
    /// The sessions of the start commands that may still have processes.
    sessions: Mutex<Vec<Pid>>,
}

impl Cgroup {
    /// Creates the cgroup `agent/unit` below this process's own, or takes over the existing one.
    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    pub(super) fn of_unit(agent: &str, unit: &str) -> Self {
        let directory = own_cgroup().map(|own| own.join(agent).join(unit));
        let made = directory.filter(|directory| fs::create_dir_all(directory).is_ok());
        if made.is_none() {
            warn!(
                unit,
                "cannot create a cgroup v2, so a process that leaves the unit's session cannot be killed; run vip-agent with Delegate=yes"
            );
        }
        Self {
            directory: made,
            sessions: Mutex::default(),
        }
    }

    /// Makes the command run inside the cgroup from its first instruction on.
    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    pub(super) fn attach(&self, command: &mut Command) -> Result<()> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        // An empty cgroup may still be frozen, if its processes ended during a hold while no agent was running.
        if !self.populated() {
            super::freezer::thaw(directory)?;
        }
        let members = directory.join("cgroup.procs");
        let file = OpenOptions::new().write(true).open(&members);
        let mut file = file.map_err(Error::io(format!("opening {}", members.display())))?;
        // The child moves itself between fork and exec: "0" stands for the writer.
        // SAFETY: write is async-signal-safe, and the file stays open in the closure until the child has used it.
        unsafe {
            command.pre_exec(move || file.write_all(b"0"));
        }
        Ok(())
    }

    /// Moves a running process into the cgroup.
    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    pub(super) fn adopt(&self, process: Pid) -> io::Result<()> {
        let directory = self.directory.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        // An empty cgroup may still be frozen; see `attach`.
        if !self.populated() {
            super::freezer::thaw(directory).map_err(io::Error::other)?;
        }
        fs::write(directory.join("cgroup.procs"), process.to_string())
    }

    /// Remembers the session of a start command. The command leads its own session, so its process id is the session's.
    pub(super) fn remember_session(&self, process: Option<u32>) {
        let session = process.and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        self.sessions.lock().extend(session);
    }

    pub(super) fn populated(&self) -> bool {
        !self.members().is_empty()
    }

    pub(super) fn directory(&self) -> Option<PathBuf> {
        self.directory.clone()
    }

    /// Returns the directory of the cgroup, if there is one and it has processes.
    pub(super) fn occupied(&self) -> Option<PathBuf> {
        self.directory.clone().filter(|_| self.populated())
    }

    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    pub(super) fn kill(&self) -> Result<()> {
        if let Some(directory) = &self.directory {
            // Kernels before 5.14 have no such file. The signals below kill the processes one by one there.
            let _ = fs::write(directory.join("cgroup.kill"), "1");
        }
        self.signal(Signal::KILL)
    }

    pub(super) fn terminate(&self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        for pid in self.members() {
            match kill_process(pid, signal) {
                Ok(()) | Err(rustix::io::Errno::SRCH) => {}
                Err(error) => return Err(Error::io(format!("sending {signal:?} to process {pid}"))(error.into())),
            }
        }
        Ok(())
    }

    fn members(&self) -> Vec<Pid> {
        match &self.directory {
            Some(directory) => members_below(directory),
            None => self.members_by_session(),
        }
    }

    /// Returns the processes in the remembered sessions. It forgets the sessions that have ended, because their ids
    /// will be used again.
    fn members_by_session(&self) -> Vec<Pid> {
        let mut sessions = self.sessions.lock();
        if sessions.is_empty() {
            return Vec::new();
        }
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut members: Vec<(Pid, Pid)> = processes.filter_map(|entry| with_session(&entry.file_name())).collect();
        members.retain(|(_, session)| sessions.contains(session));
        sessions.retain(|session| members.iter().any(|(_, of)| of == session));
        members.into_iter().map(|(process, _)| process).collect()
    }
}

/// Removes the cgroup if it is empty. One that has processes stays, so that the next agent finds them.
impl Drop for Cgroup {
    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    fn drop(&mut self) {
        if let Some(directory) = &self.directory {
            let _ = fs::remove_dir(directory);
            if let Some(parent) = directory.parent() {
                let _ = fs::remove_dir(parent);
            }
        }
    }
}

/// Kills every process in a cgroup that systemd or Docker has made. The caller must check whether that has worked.
#[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
pub(super) fn kill_all(directory: &Path) {
    if fs::write(directory.join("cgroup.kill"), "1").is_err() {
        for process in members_below(directory) {
            let _ = kill_process(process, Signal::KILL);
        }
    }
    // An earlier agent may have frozen it.
    let _ = super::freezer::thaw(directory);
}

/// Returns the same as `members_below`, for a caller that may read the processes' files in /proc.
pub(super) fn processes_below(directory: &Path) -> Vec<Process> {
    let members = members_below(directory).into_iter();
    members.map(|id| Process::with_id(id.as_raw_nonzero())).collect()
}

/// Returns the directory of this process's own cgroup v2.
pub(super) fn own_cgroup() -> Option<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    directory(groups.lines().find_map(|line| line.strip_prefix("0::"))?)
}

/// Returns the directory of the cgroup v2 with this absolute name.
pub(super) fn directory(name: &str) -> Option<PathBuf> {
    Some(holdfast_system::mounts::cgroups()?.join(name.strip_prefix('/')?))
}

/// Returns the process with this name in /proc, and its session. Returns `None` if there is no such process.
fn with_session(number: &OsStr) -> Option<(Pid, Pid)> {
    let process = Pid::from_raw(number.to_str()?.parse().ok()?)?;
    // SAFETY: getsid touches no memory. (rustix's would make a Pid of 0, the session of the kernel's threads.)
    let session = unsafe { libc::getsid(process.as_raw_nonzero().get()) };
    Some((process, Pid::from_raw(session.max(0))?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Runs a shell in a session of its own, which starts the command `behind` in the background and exits.
    async fn leave(cgroup: &Cgroup, behind: &str) {
        let mut command = Command::new("/usr/bin/setsid");
        command.args(["/bin/sh", "-c", &format!("{behind} & sleep 0.1")]);
        cgroup.attach(&mut command).unwrap();
        let mut child = command.spawn().unwrap();
        cgroup.remember_session(child.id());
        assert!(child.wait().await.unwrap().success());
    }

    async fn is_killed_at_once(cgroup: &Cgroup, behind: &str) {
        assert!(!cgroup.populated());
        leave(cgroup, behind).await;
        assert!(cgroup.populated());
        cgroup.kill().unwrap();
        // Dead processes count until process 1 has reaped them, which takes its time in some containers.
        for _ in 0..1000 {
            if !cgroup.populated() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("still there ten seconds after it was killed");
    }

    #[tokio::test]
    async fn what_a_start_command_left_behind_is_found_by_its_cgroup() {
        let cgroup = Cgroup::of_unit(&format!("vip-agent-test-{}", std::process::id()), "unit");
        assert!(
            cgroup.directory.is_some(),
            "this test needs root and a cgroup v2 hierarchy"
        );
        is_killed_at_once(&cgroup, "setsid sleep 1000").await;
        let directory = cgroup.directory.clone().unwrap();
        drop(cgroup);
        assert!(!directory.exists());
    }

    #[tokio::test]
    async fn without_a_cgroup_it_is_found_by_its_session() {
        let cgroup = Cgroup {
            directory: None,
            sessions: Mutex::default(),
        };
        is_killed_at_once(&cgroup, "sleep 1000").await;
        assert!(cgroup.sessions.lock().is_empty(), "ended sessions are forgotten");
    }
}
