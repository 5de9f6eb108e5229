//! A lab is a real three-node cluster on one machine. Each node runs the shipped daemons in its own network namespace,
//! with real mounts. A virtual switch connects the nodes, and its links can be cut.
//!
//! Every lab has a directory. The names of everything that it creates outside that directory are derived from the
//! directory's path (see `names`). Several labs can therefore run at once, and each can be taken down even after the
//! process that created it has crashed.

pub mod cgroups;
pub mod cluster_status;
pub mod configure;
pub(crate) mod delay;
pub mod disk;
pub mod mounts;
pub mod names;
pub mod net;
pub mod netns;
pub mod node;
pub mod options;
pub mod program;
pub mod router;
pub mod state;
pub mod take_down;
pub(crate) mod usage;

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

pub use cluster_status::{CheckOutcome, CheckVerdict};
use names::{LabId, NODES};
use netns::Netns;
pub use node::Node;
pub use options::LabOptions;
use state::{Phase, State};

use crate::clock::{wait_for, wait_for_status};
use crate::process::{ProcessId, run};
use crate::signals;

/// How long a command given to `exec` or `client` may take.
const EXEC_LIMIT: Duration = Duration::from_secs(60);
const CHECK_LIMIT: Duration = Duration::from_secs(900);
const TEMPORARY: &str = "/var/tmp";
const TEMPORARY_PREFIX: &str = "holdfast-lab-";

/// A running lab. Dropping the value takes down a lab that `up` created. A lab from `open` keeps running.
#[derive(Debug)]
pub struct Lab {
    state: State,
    nodes: Vec<Node>,
    owned: bool,
}

impl Lab {
    /// Creates a lab and waits for its active node. The lab is taken down when the value is dropped. If the thread is
    /// panicking then, the last lines of the daemons' logs are printed first.
    #[allow(
        clippy::needless_pass_by_value,
        reason = "made for this call alone, and reads best so in a test"
    )]
    pub fn up(options: LabOptions) -> Result<Self> {
        let lab = Self::make(&options, ProcessId::own())?;
        lab.wait_ready(options.wait)
            .with_context(|| format!("the lab's logs:\n{}", lab.log_tails(25)))?;
        Ok(lab)
    }

    /// Like `up`, but does not wait for an active node.
    pub fn up_without_waiting(options: &LabOptions) -> Result<Self> {
        Self::make(options, ProcessId::own())
    }

    /// Creates a lab that outlives this process, for `holdfast-lab up`. If that fails, the partial lab is taken down.
    pub fn up_to_stay(options: &LabOptions) -> Result<Self> {
        let mut lab = Self::make(options, None)?;
        lab.owned = false;
        Ok(lab)
    }

    /// Opens the running lab in `dir`.
    pub fn open(dir: &Path) -> Result<Self> {
        let Ok(dir) = dir.canonicalize() else {
            bail!("{}", state::no_lab(dir))
        };
        let state = State::load(&dir)?.with_context(|| state::no_lab(&dir))?;
        match state.phase {
            Phase::Up => Self::from_state(state, false),
            Phase::Kept => bail!(
                "the lab at {0} is down; `holdfast-lab up --dir {0}` starts it again",
                dir.display()
            ),
            Phase::Making => bail!(
                "the lab at {0} is incomplete; remove it with `holdfast-lab down --dir {0}`",
                dir.display()
            ),
        }
    }

    /// Takes over a lab that another program started in a temporary directory. Dropping the value removes both.
    pub fn adopt(dir: &Path) -> Result<Self> {
        let state = State::update(dir, |state| {
            state.owner = ProcessId::own();
            state.made_dir = true;
        })?;
        Self::from_state(state, true)
    }

    fn from_state(state: State, owned: bool) -> Result<Self> {
        let nodes = NODES
            .into_iter()
            .map(|name| Node::new(&state, name))
            .collect::<Result<_>>()?;
        Ok(Self { state, nodes, owned })
    }

    fn make(options: &LabOptions, owner: Option<ProcessId>) -> Result<Self> {
        let _whole = signals::before_cleaning_up()?;
        preflight()?;
        let binaries = options::find_binaries(options.binaries.as_deref())?;
        let (dir, made_dir) = match &options.dir {
            Some(dir) => own_directory(dir)?,
            None => (temporary_directory()?, true),
        };
        let mut state = State::new(&dir, binaries);
        refuse_what_stands(&state, &dir)?;
        state.made_dir = made_dir;
        state.agent = options.agent;
        state.environment.clone_from(&options.environment);
        state.owner = owner;
        state.save()?;
        // From here on, an error drops `lab`, which removes everything that has been created.
        let mut lab = Self::from_state(state, true)?;
        net::make(&lab.state.id).context("creating the lab's network")?;
        configure::init_with(&dir, &lab.state.id, &lab.state.binaries, &options.init_arguments)?;
        for node in &lab.nodes {
            configure::write_node(&dir, node.name(), options, &lab.state.binaries)?;
        }
        for (node, kind) in lab.nodes.iter().zip(options.disks.into_iter().flatten()) {
            disk::Disk::of(node.files())
                .make(kind)
                .with_context(|| format!("creating the disk of {}", node.name()))?;
        }
        configure::confirm_bootstrap(&lab.nodes)?;
        for node in &lab.nodes {
            node.start()?;
        }
        lab.state = State::update(&dir, |state| state.phase = Phase::Up)?;
        Ok(lab)
    }

    pub fn dir(&self) -> &Path {
        &self.state.dir
    }
    pub fn id(&self) -> &LabId {
        &self.state.id
    }
    pub fn vip(&self) -> std::net::Ipv4Addr {
        self.state.id.vip()
    }
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }
    pub fn has_agent(&self) -> bool {
        self.state.agent
    }

    /// Returns the node with this name. Panics if there is none, since tests pass the names as literals.
    pub fn node(&self, name: &str) -> &Node {
        self.find(name).unwrap_or_else(|error| panic!("{error}"))
    }

    pub fn find(&self, name: &str) -> Result<&Node> {
        let named = self.nodes.iter().find(|node| node.name() == name);
        named.with_context(|| format!("there is no node `{name}`; the nodes are {}", NODES.join(", ")))
    }

    /// Returns all nodes except the named one.
    pub fn others(&self, name: &str) -> Vec<&Node> {
        self.nodes.iter().filter(|node| node.name() != name).collect()
    }

    /// Disconnects the node from the switch.
    pub fn cut(&self, node: &str) -> Result<()> {
        // The cut is recorded first. Saving the state file may take longer than a lease, and the caller needs to act
        // right after the cut.
        self.note_cut(self.find(node)?.name())?;
        net::cut(&self.state.id, node)
    }

    /// Limits the rate at which each node sends, in Mbit/s, for the rest of the lab's life.
    pub fn slow_down(&self, mbit: u32) -> Result<()> {
        let mut nodes = self.nodes.iter();
        nodes.try_for_each(|node| net::slow_down(&self.state.id, node.name(), mbit))
    }

    /// Disconnects several nodes from the switch at the same moment.
    pub fn cut_together(&self, nodes: &[String]) -> Result<()> {
        State::update(self.dir(), |state| state.cuts.extend(nodes.iter().cloned()))?;
        net::cut_together(&self.state.id, nodes)
    }

    /// Recreates a node's network as after a reboot, connected to the switch. The node's processes must have exited.
    pub fn reboot_network(&self, node: &str) -> Result<()> {
        net::reboot(&self.state.id, self.find(node)?.name()).with_context(|| format!("reconnecting {node}"))?;
        State::update(self.dir(), |state| state.cuts.retain(|cut| cut != node)).map(drop)
    }

    /// Drops all traffic between the two nodes. Both can still reach all other machines.
    pub fn cut_between(&self, one: &str, other: &str) -> Result<()> {
        net::cut_between(&self.state.id, self.find(one)?.name(), self.find(other)?.name())?;
        self.note_cut(&format!("{one}:{other}"))
    }

    fn note_cut(&self, what: &str) -> Result<()> {
        State::update(self.dir(), |state| state.cuts.push(what.to_owned())).map(drop)
    }

    /// Undoes all cuts.
    pub fn heal(&self) -> Result<()> {
        net::heal(&self.state.id)?;
        State::update(self.dir(), |state| state.cuts.clear()).map(drop)
    }

    /// Returns the current cuts: a node's name for a disconnected node, and `one:other` for a cut between two nodes.
    pub fn cuts(&self) -> Result<Vec<String>> {
        Ok(State::load(self.dir())?.map(|state| state.cuts).unwrap_or_default())
    }

    /// Runs a command in a node's network namespace, for at most a minute.
    pub fn exec(&self, node: &str, words: &[impl AsRef<OsStr>]) -> Result<Output> {
        self.find(node)?.exec_within(words, EXEC_LIMIT)
    }

    /// Runs a command in the client's network namespace, which is on the nodes' network but belongs to no node.
    pub fn client(&self, words: &[impl AsRef<OsStr>]) -> Result<Output> {
        let (program, arguments) = words.split_first().context("no command given")?;
        run(self.client_command(program)?.args(arguments), EXEC_LIMIT)
    }

    /// Returns a command that will run in the client's network namespace. The caller starts it.
    pub fn client_command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = Command::new(program);
        command.env("PATH", node::path_with(&self.state.binaries));
        self.client_netns().enter(&mut command)?;
        Ok(command)
    }

    pub fn client_netns(&self) -> Netns {
        Netns::named(self.state.id.namespace("client"))
    }

    /// Returns the cluster status from the live node with the most recent view (see `cluster_status::best`).
    pub fn status(&self) -> Result<Value> {
        cluster_status::best(&self.nodes).map(|(_, view)| view)
    }

    /// Waits until the status shows an active node with a writable file system, and returns that node's name.
    pub fn wait_active(&self, limit: Duration) -> Result<String> {
        wait_for_status("an active node", limit, || {
            let view = self.status()?;
            let Some(name) = cluster_status::active(&view) else {
                return Ok(None);
            };
            let entry = cluster_status::entry(&view, name);
            let serves = entry["role"] == "active" && entry["writable"] != Value::Bool(false);
            Ok(serves.then(|| name.to_owned()))
        })
    }

    /// Like `wait_active`, but waits for a node other than `former`.
    pub fn wait_active_other_than(&self, former: &str, limit: Duration) -> Result<String> {
        wait_for_status(&format!("an active node other than {former}"), limit, || {
            Ok(Some(self.wait_active(Duration::ZERO)?).filter(|name| name != former))
        })
    }

    /// Waits until each node is active or a standby and has applied everything that was committed when the wait began.
    pub fn wait_all_up_to_date(&self, limit: Duration) -> Result<()> {
        Self::wait_up_to_date_in(limit, || self.status())
    }

    /// Like `wait_all_up_to_date`, but asks only `node` for the status.
    pub fn wait_up_to_date_with(&self, node: &str, limit: Duration) -> Result<()> {
        Self::wait_up_to_date_in(limit, || cluster_status::of_node(self.find(node)?))
    }

    fn wait_up_to_date_in(limit: Duration, status: impl Fn() -> Result<Value>) -> Result<()> {
        let mut goal = None;
        wait_for_status("all three nodes up to date", limit, || {
            let view = status()?;
            let active = cluster_status::active(&view).context("no node is active")?;
            let committed = cluster_status::entry(&view, active)["committed"].as_u64().unwrap_or(0);
            cluster_status::all_applied(&view, *goal.get_or_insert(committed))?;
            Ok(Some(()))
        })
    }

    /// Waits until an application can write to the node's mount.
    pub fn wait_writable(&self, node: &str, limit: Duration) -> Result<()> {
        let node = self.find(node)?;
        let file = node.mnt().join(format!(".lab-probe-{}", std::process::id()));
        let script = "echo probe > \"$0\" && rm -f \"$0\"";
        wait_for(
            &format!("a write into {} to succeed", node.mnt().display()),
            limit,
            || {
                let words = [OsStr::new("sh"), OsStr::new("-c"), OsStr::new(script), file.as_os_str()];
                let output = node.exec_within(&words, Duration::from_secs(5))?;
                ensure!(
                    output.status.success(),
                    "{}",
                    String::from_utf8_lossy(&output.stderr).trim()
                );
                Ok(Some(()))
            },
        )
    }

    /// Waits until a node is active and its mount accepts a write. Returns that node's name.
    pub fn wait_ready(&self, limit: Duration) -> Result<String> {
        let deadline = crate::clock::Deadline::after(limit);
        let active = self.wait_active(limit)?;
        self.wait_writable(&active, deadline.left())?;
        Ok(active)
    }

    /// Runs `holdfast check`, which compares the three replicas.
    pub fn check(&self) -> Result<CheckOutcome> {
        cluster_status::check(&self.nodes, CHECK_LIMIT)
    }

    /// Returns the last lines of all nodes' log files.
    pub fn log_tails(&self, lines: usize) -> String {
        self.nodes.iter().map(|node| node.log_tails(lines)).collect()
    }

    /// Takes the lab down. With `keep`, its files remain for the next `up`.
    pub fn down(mut self, keep: bool) -> Result<()> {
        self.owned = false;
        take_down::take_down(self.dir(), keep)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !self.owned || signals::are_cleaning_up() {
            return;
        }
        if std::thread::panicking() {
            eprintln!("{}", self.log_tails(40));
        }
        let keep = std::env::var_os("HOLDFAST_LAB_KEEP").is_some();
        if let Err(error) = take_down::take_down(self.dir(), keep) {
            eprintln!("taking down the lab at {}: {error:#}", self.dir().display());
        }
    }
}

/// Checks that this machine can run a lab, so that a problem is reported before anything is created.
fn preflight() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "the lab creates network namespaces and mounts; run it as root"
    );
    ensure!(
        Path::new("/dev/fuse").exists(),
        "/dev/fuse does not exist; run `modprobe fuse`"
    );
    for program in ["ip", "tc"] {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
        ensure!(
            found,
            "there is no `{program}` on the PATH: install the package iproute2"
        );
    }
    Ok(())
}

/// Creates the lab's directory if necessary. Returns its canonical path, and true if a lab (this one or an earlier one)
/// created it.
fn own_directory(dir: &Path) -> Result<(PathBuf, bool)> {
    let fresh = !dir.exists();
    fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    let dir = dir
        .canonicalize()
        .with_context(|| format!("resolving {}", dir.display()))?;
    // The state file records whether an earlier lab created the directory.
    let made = fresh || State::load(&dir)?.is_some_and(|state| state.made_dir);
    Ok((dir, made))
}

/// Creates a temporary directory on a real disk. Labs that dead test processes left behind are removed first.
pub fn temporary_directory() -> Result<PathBuf> {
    sweep_orphans();
    let dir = tempfile::Builder::new()
        .prefix(TEMPORARY_PREFIX)
        .tempdir_in(TEMPORARY)
        .with_context(|| format!("creating a directory in {TEMPORARY}"))?
        .keep();
    // PBX units run as other users and must be able to traverse this directory.
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).with_context(|| format!("opening {}", dir.display()))?;
    dir.canonicalize()
        .with_context(|| format!("resolving {}", dir.display()))
}

/// Returns true if `dir` is named like a result of `temporary_directory`.
fn is_temporary(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.parent() == Some(Path::new(TEMPORARY)) && name.starts_with(TEMPORARY_PREFIX)
}

/// Takes down the labs that dead test processes left behind.
pub fn sweep_orphans() {
    let Ok(entries) = fs::read_dir(TEMPORARY) else { return };
    for dir in entries.flatten().filter(|entry| is_temporary(&entry.path())) {
        let Ok(Some(state)) = State::load(&dir.path()) else {
            continue;
        };
        if state.phase == Phase::Kept || state.owner.is_none_or(ProcessId::alive) {
            continue;
        }
        match take_down::take_down(&dir.path(), false) {
            // The directory is empty by now, unless somebody else has put files into it.
            Ok(()) => drop(fs::remove_dir(dir.path())),
            Err(error) => eprintln!("taking down the orphaned lab at {}: {error:#}", dir.path().display()),
        }
    }
}

fn refuse_what_stands(state: &State, dir: &Path) -> Result<()> {
    let shown = dir.display();
    match State::load(dir)?.map(|known| known.phase) {
        Some(Phase::Up) => {
            bail!("a lab is already up at {shown}; use it, or take it down: `holdfast-lab down --dir {shown}`")
        }
        Some(Phase::Making) => {
            bail!("the lab at {shown} is incomplete; remove it with `holdfast-lab down --dir {shown}`")
        }
        Some(Phase::Kept) => {}
        None => {
            for name in take_down::OWN_DIRECTORIES {
                ensure!(
                    !dir.join(name).exists(),
                    "{shown}/{name} exists and does not belong to a lab; choose another --dir"
                );
            }
        }
    }
    let left = state
        .id
        .namespaces()
        .into_iter()
        .find(|name| Netns::named(name).exists());
    if let Some(name) = left {
        bail!("the network namespace {name} is left over; remove it: `holdfast-lab down --dir {shown}`");
    }
    Ok(())
}
