//! One node of a lab: its files, its daemons, and the faults that can be injected into it.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::configure::NodeFiles;
use super::mounts;
use super::names::NODES;
use super::netns::Netns;
use super::state::{Daemon, State, no_lab};
use crate::clock::{Deadline, pause};
use crate::process::{ProcessId, ProcessInfo, collect, run};

/// How long processes may take to exit after SIGKILL. A process that is syncing to a busy disk finishes the sync first.
const DEATH_LIMIT: Duration = Duration::from_secs(60);

/// A handle to a node. It borrows nothing, so each thread can have its own clone.
#[derive(Debug, Clone)]
pub struct Node {
    name: String,
    lab: PathBuf,
    binaries: PathBuf,
    files: NodeFiles,
    netns: Netns,
}

impl Node {
    pub fn new(state: &State, name: &str) -> Result<Self> {
        if !NODES.contains(&name) {
            bail!("there is no node `{name}`; the nodes are {}", NODES.join(", "));
        }
        Ok(Self {
            name: name.to_owned(),
            lab: state.dir.clone(),
            binaries: state.binaries.clone(),
            files: NodeFiles::of(&state.dir, name),
            netns: Netns::named(state.id.namespace(name)),
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }
    pub fn dir(&self) -> PathBuf {
        self.files.dir.clone()
    }
    /// The mount point.
    pub fn mnt(&self) -> PathBuf {
        self.files.mount()
    }
    pub fn files(&self) -> &NodeFiles {
        &self.files
    }
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Returns a command that will run in this node's network namespace and under its host name, with `holdfast` on its
    /// PATH.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = Command::new(program);
        command
            .env("HOLDFAST_SOCKET", self.files.socket())
            // The lab has no name server. A program that looks up its own host name must not wait for one.
            .env("RES_OPTIONS", "attempts:0")
            .env("PATH", path_with(&self.binaries));
        self.netns.enter(&mut command)?;
        let name = self.name.clone();
        // SAFETY: between fork and exec, the closure makes two system calls and allocates nothing.
        unsafe {
            command.pre_exec(move || {
                rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWUTS)?;
                Ok(rustix::system::sethostname(name.as_bytes())?)
            });
        }
        Ok(command)
    }

    /// Runs a command in this node's network namespace. After `limit`, the command is killed and an error is returned.
    pub fn exec_within(&self, words: &[impl AsRef<OsStr>], limit: Duration) -> Result<Output> {
        let (program, arguments) = words.split_first().context("no command given")?;
        run(self.command(program)?.args(arguments), limit)
    }

    /// Sends SIGKILL to every process on the node. This simulates a crash of everything except the kernel.
    pub fn kill(&self) -> Result<()> {
        // All processes are stopped first, so that none can react to another's death. A machine crash is the same.
        self.netns.signal_all(Signal::STOP)?;
        self.netns
            .kill_all(DEATH_LIMIT, || mounts::abort_below(&self.files.dir))
    }

    /// Kills the node and deletes its store, as if its disk had been replaced.
    pub fn lose_store(&self) -> Result<()> {
        self.kill()?;
        let store = self.files.dir.join("store");
        fs::remove_dir_all(&store).with_context(|| format!("removing {}", store.display()))
    }

    pub fn pause(&self) -> Result<()> {
        self.netns.signal_all(Signal::STOP).map(drop)
    }

    pub fn resume(&self) -> Result<()> {
        self.netns.signal_all(Signal::CONT).map(drop)
    }

    /// Starts the node's daemons that are not running, and returns their names.
    pub fn start(&self) -> Result<Vec<&'static str>> {
        let state = State::load(&self.lab)?.with_context(|| no_lab(&self.lab))?;
        let mut started = Vec::new();
        if !self.runs("holdfast")? {
            self.spawn(&state, "holdfast", "holdfast", &["serve", "--config"])?;
            started.push("holdfast");
        }
        if state.agent && !self.runs("vip-agent")? {
            self.spawn(&state, "vip-agent", "vip-agent", &["--config"])?;
            started.push("vip-agent");
        }
        Ok(started)
    }

    /// Returns the process of the named daemon if it exists, even if it is stopped by SIGSTOP.
    pub fn daemon(&self, name: &str) -> Option<ProcessInfo> {
        let noted = self.noted_daemons().ok()?;
        let mut alive = noted.iter().filter(|daemon| daemon.name == name && daemon.id.alive());
        alive.next_back().and_then(|daemon| ProcessInfo::read(daemon.id.pid))
    }

    pub fn processes_named(&self, name: &str) -> Vec<ProcessId> {
        let processes = self.netns.processes().into_iter();
        let named = processes.filter(|process| process.name == name);
        named.map(|process| process.id).collect()
    }

    /// Returns whether the daemon is running. If it is exiting, this waits until it is gone, since it still holds its
    /// ports.
    fn runs(&self, name: &str) -> Result<bool> {
        let deadline = Deadline::after(DEATH_LIMIT);
        loop {
            match self.daemon(name) {
                Some(found) if found.state == 'Z' => {}
                found => return Ok(found.is_some()),
            }
            if deadline.passed() {
                bail!("the {name} of {} has not exited after {DEATH_LIMIT:?}", self.name);
            }
            pause(Duration::from_millis(5));
        }
    }

    fn noted_daemons(&self) -> Result<Vec<Daemon>> {
        let state = State::load(&self.lab)?.with_context(|| no_lab(&self.lab))?;
        Ok(state
            .daemons
            .into_iter()
            .filter(|daemon| daemon.node == self.name)
            .collect())
    }

    /// Sends SIGKILL to one daemon only, to simulate its crash. Waits until it has exited, since `start` could
    /// otherwise consider it still running.
    pub fn kill_daemon(&self, name: &str) -> Result<()> {
        let daemon = self.running(name)?;
        daemon.id.signal(Signal::KILL)?;
        let deadline = Deadline::after(DEATH_LIMIT);
        while daemon.id.alive() && !deadline.passed() {
            collect(daemon.id.pid);
            pause(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Does what `systemctl restart vip-agent` does.
    pub fn restart_agent(&self) -> Result<()> {
        self.signal_daemon("vip-agent", Signal::USR2)?;
        crate::clock::wait_for("vip-agent to exit", Duration::from_secs(10), || {
            Ok(self.daemon("vip-agent").is_none().then_some(()))
        })?;
        self.start().map(drop)
    }

    /// Sends a signal to one daemon only.
    pub fn signal_daemon(&self, name: &str, signal: Signal) -> Result<()> {
        self.running(name)?.id.signal(signal).map(drop)
    }

    fn running(&self, name: &str) -> Result<ProcessInfo> {
        self.daemon(name)
            .with_context(|| format!("{name} is not running on {}", self.name))
    }

    /// Starts `program` and records it in the state file as the daemon `name`. The two names may differ.
    fn spawn(&self, state: &State, name: &str, program: &str, words: &[&str]) -> Result<()> {
        let log = self.files.log(name);
        let out = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("opening {}", log.display()))?;
        let mut command = self.command(self.binaries.join(program))?;
        command
            .args(words)
            .arg(self.files.config())
            .current_dir("/")
            .env_remove("NOTIFY_SOCKET");
        let value = |value: &String| value.replace("{node}", &self.name);
        command.envs(state.environment.iter().map(|(name, text)| (name, value(text))));
        command.stdin(Stdio::null()).stderr(out.try_clone()?).stdout(out);
        // SAFETY: between fork and exec only system calls are made; nothing is allocated and no lock is taken.
        unsafe {
            command.pre_exec(begin_daemon);
        }
        let child = command
            .spawn()
            .with_context(|| format!("starting {name} on {}", self.name))?;
        let pid = i32::try_from(child.id())?;
        let id = ProcessId::of(pid).with_context(|| format!("{name} on {} exited immediately", self.name))?;
        let daemon = Daemon {
            node: self.name.clone(),
            name: name.to_owned(),
            id,
        };
        State::update(&self.lab, |state| {
            state.daemons.retain(|known| known.id.alive());
            state.daemons.push(daemon);
        })
        .map(drop)
    }

    /// Returns the last lines of each daemon's log file, for an error message.
    pub fn log_tails(&self, lines: usize) -> String {
        let tail = |name: &str| {
            let text = fs::read(self.files.log(name)).unwrap_or_default();
            let text = String::from_utf8_lossy(&text).into_owned();
            let all: Vec<&str> = text.lines().collect();
            let from = all.len().saturating_sub(lines);
            let last = all.get(from..).unwrap_or_default().join("\n  ");
            format!("{} of {}:\n  {last}\n", name, self.name)
        };
        ["holdfast", "vip-agent"].into_iter().map(tail).collect()
    }
}

/// Prepares a daemon's process as an init system would. The daemon gets its own session, so that Ctrl-C in the lab's
/// terminal does not reach it. Signals that the caller blocks or ignores are reset; for example, a shell's background
/// jobs ignore SIGINT.
fn begin_daemon() -> std::io::Result<()> {
    rustix::process::setsid()?;
    // SAFETY: sigemptyset fills in the set before it is read; the signals are valid; all are async-signal-safe.
    unsafe {
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
        for signal in [libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGHUP] {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
    Ok(())
}

/// Returns the caller's PATH with the directory of the lab's binaries in front.
pub fn path_with(binaries: &Path) -> std::ffi::OsString {
    let rest = std::env::var_os("PATH").unwrap_or_else(|| "/usr/sbin:/usr/bin:/sbin:/bin".into());
    let mut path = binaries.as_os_str().to_owned();
    path.push(":");
    path.push(rest);
    path
}
