//! The one configuration file of a node, parsed once into valid types.
//!
//! `holdfast serve`, `vip-agent` and the operator's commands read the same file. Every configuration that this crate
//! loads has been checked: it has exactly three distinct nodes, and timers that keep the VIP from being on two nodes at
//! once (see `vip.rs`). `load` also checks that the TLS files exist and that the key is private.
//!
//! Loading does no I/O beyond reading the file and the TLS files. Other modules edit the file (`edit`), check the
//! machine against it (`preflight`), detach the units' binds (`binds`) and own the systemd drop-ins of the units'
//! services (`service_files`).

pub mod agent_arguments;
pub mod assignments;
pub mod atomic_file;
pub mod binds;
mod check;
mod classes;
mod cluster;
pub mod compose;
pub mod defaults;
mod document;
pub mod edit;
mod editable;
mod error;
mod floors;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod key;
pub mod limits;
mod lint;
mod merge;
pub mod monitoring;
pub mod nesting;
mod network;
mod paths;
pub mod preflight;
mod priority;
mod quantity;
mod raw;
pub mod recordings;
pub mod redact;
mod render;
mod replacement;
mod review;
mod schema;
pub mod service_files;
pub mod settings;
pub mod summary;
mod syntax;
pub mod text;
mod timers;
pub mod tls;
pub mod tls_files;
mod types;
mod units;
pub mod used_files;
pub mod version;
mod vip;
mod watchdog;
mod writer;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use document::Document;
pub use error::ConfigError;
pub use network::same_network;
pub use paths::link_target;
pub use priority::Priorities;
pub use render::render;
pub use review::{Finding, Review, Severity};
pub use schema::keys;
pub use summary::units_summary;
pub use units::units_fingerprint;
pub use vip::{ReachTarget, VIPS_MAX, is_routed, renew_min_lease_limit};

/// Reads and checks a node's configuration, with the certificate and the key that it names.
#[expect(
    clippy::disallowed_methods,
    reason = "an edge: the wall clock is asked once and passed down"
)]
pub fn load(path: &Path) -> Result<Config, ConfigError> {
    let document = Document::read(path)?;
    let config = check::config(&document)?;
    tls_files::check(&document, &config, SystemTime::now());
    document.finish()?;
    Ok(config)
}

/// Reads and checks a node's configuration without opening the certificate and the key. It is for local commands, which
/// must work for a user who cannot read the key, and after the certificate has expired.
pub fn load_without_keys(path: &Path) -> Result<Config, ConfigError> {
    check::config(&Document::read(path)?)
}

/// Checks `text` as if it were the contents of the file at `path`, without opening the certificate and the key.
pub fn parse_without_keys(path: &Path, text: &str) -> Result<Config, ConfigError> {
    check::config(&Document::of(path, text))
}

/// Loads the configuration as `load_without_keys` does, and returns `[web]` and `[alerts]` from the same reading of the
/// file.
pub fn load_with_monitoring(path: &Path) -> Result<(Config, monitoring::Monitoring), ConfigError> {
    check::complete(&Document::read(path)?)
}

/// One node's validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The file from which the configuration was read.
    pub file: PathBuf,
    pub cluster: Cluster,
    pub priorities: Priorities,
    /// The index of this machine in `cluster.nodes`.
    pub this: usize,
    pub tls: Tls,
    pub store: Store,
    pub floors: Floors,
    pub mount: Mount,
    pub scrub: Scrub,
    /// The sections `[recordings]` and `[archive]`.
    pub recordings: recordings::Recordings,
    /// The directories that get a class when they are created, sorted by path.
    pub classes: Vec<ClassRule>,
    pub timers: Timers,
    /// `None` means that no VIP is managed.
    pub vip: Option<Vip>,
    /// Without a watchdog, a PBX that cannot be killed after its node has lost the active role keeps running until an
    /// operator intervenes.
    pub watchdog: Option<Watchdog>,
    /// Unix socket on which the daemon answers local callers and vip-agent.
    pub socket: PathBuf,
    /// The parts of the PBX, in the order in which they start.
    pub units: Vec<Unit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub name: String,
    /// The id that `holdfast init` generates. Nodes with another id are refused.
    pub id: String,
    /// Counts the membership changes made by `holdfast node`. Nodes adopt the membership with the highest revision.
    pub revision: u64,
    /// Exactly three nodes. The Raft id of a node is its index in this list plus one.
    pub nodes: Vec<Node>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// The static address of the machine. Replication binds to it, so that the VIP never becomes a source address.
    pub address: IpAddr,
    pub replication_port: u16,
    pub control_port: u16,
    /// True if the node was removed from the cluster. The other nodes neither connect to it nor accept its connections
    /// until it is replaced.
    pub removed: bool,
}

impl Node {
    pub fn replication(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.replication_port)
    }
    pub fn control(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.control_port)
    }
}

/// The files for mutual TLS. The node's name must be the certificate's common name and its only DNS name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Store {
    pub path: PathBuf,
    /// The size of the preallocated replicated log on disk. The same amount of space is kept free for redo.
    pub log_bytes: u64,
}

/// Amounts of free space above the store's reserve, in descending order. Zero turns a floor off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floors {
    /// Below this floor, snapshots end and kept versions are deleted.
    pub snapshots_bytes: u64,
    /// Below this floor, the class `logs` gets ENOSPC.
    pub logs_bytes: u64,
    /// Below this floor, new recordings get ENOSPC.
    pub recordings_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub path: PathBuf,
    /// The deadline of every file system request. A request whose outcome is unknown by then fails with EIO.
    pub request_deadline: Duration,
}

/// The settings of the scrub, which periodically reads the whole replica to find corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scrub {
    /// The time from the start of one scrub to the start of the next.
    pub every: Duration,
    /// The rate limit, in bytes read per second.
    pub rate: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassRule {
    /// The directory, relative to the mount's root and without `.` and `..`.
    pub path: PathBuf,
    /// One of `CLASSES`.
    pub class: String,
}

/// The names of all classes. The storage crate defines what they mean.
pub const CLASSES: [&str; 6] = ["default", "database", "recordings", "logs", "prompts", "durable"];

/// The Raft timers and the timeouts. `vip.rs` lists the inequalities that they must satisfy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timers {
    pub tick: Duration,
    pub heartbeat_ticks: u32,
    pub election_ticks: u32,
    /// The maximum difference between the clock rates of two machines, in parts per thousand.
    pub drift_permille: u32,
    /// How long a suspended active node keeps the PBX running without the VIP.
    pub grace: Duration,
    /// How long an active node without a quorum keeps the PBX frozen after the grace period instead of killing it.
    /// Zero turns the hold off.
    pub hold: Duration,
    /// How long nodes that may have lost unsynced entries in an unclean shutdown wait for the third node. After that,
    /// they elect a leader from their durable logs alone.
    pub unclean_wait: Duration,
    /// If a write to the store's disk takes longer than this, an active node hands its role over.
    pub disk_stall: Duration,
}

impl Timers {
    /// Returns the length of a lease, counted from the sending of the heartbeat that a quorum answered. It is one tick
    /// less than the shortest election timeout, less the allowance for clock drift.
    pub fn lease(&self) -> Duration {
        let promised = self.tick * (self.election_ticks - 1);
        promised - promised * self.drift_permille / 1000
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub address: IpAddr,
    pub prefix: u8,
    /// `None` means the interface that has a static address in the same network.
    pub interface: Option<String>,
    /// The lifetime that each renewal gives the address. The kernel removes the address automatically after that. An
    /// idle kernel is at most `KERNEL_SLACK` late.
    pub valid: Duration,
    pub renew_every: Duration,
    /// The address is renewed only while at least this much of the lease remains. `vip.rs` calls this value R.
    pub renew_min_lease: Duration,
    /// Further addresses that move together with `address`.
    pub additional: Vec<VipAddress>,
    /// Whether the kernel silences the addresses when the lease ends, so that a failover need not wait for them to
    /// expire.
    pub gate: bool,
    /// Whether the agents probe the network for the addresses.
    pub probe: bool,
    pub commands: VipCommands,
    /// The targets that the active node must reach, in addition to its gateways.
    pub reach: Vec<ReachTarget>,
}

/// One of the addresses that move with the active role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VipAddress {
    pub address: IpAddr,
    pub prefix: u8,
    /// `None` means the interface that has a static address in the same network.
    pub interface: Option<String>,
}

/// The commands that move an address through an API. An empty command is not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VipCommands {
    pub acquire: Vec<String>,
    pub release: Vec<String>,
    /// Exits with 0 if the address still leads to this node.
    pub check: Vec<String>,
    /// The deadline of each attempt.
    pub timeout: Duration,
    pub attempts: u32,
}

/// How much longer than its lifetime an idle kernel may keep an address. Lifetimes of 1, 2 and 3 s were measured to
/// last 1.02, 2.04 and 3.13 s. A busy kernel may take longer, so a new owner also probes the network for the address
/// (docs/internals/adr/0006-lease-and-address.md).
pub const KERNEL_SLACK: Duration = Duration::from_millis(300);

impl Vip {
    /// Returns how long a new owner must wait after the end of the previous lease before it adds the address.
    pub fn wait_after_lease(&self) -> Duration {
        (self.valid + KERNEL_SLACK).saturating_sub(self.renew_min_lease)
    }
}

/// A timer that resets this machine unless vip-agent feeds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watchdog {
    pub device: PathBuf,
    pub timeout: Duration,
}

/// One part of the PBX.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    pub name: String,
    pub control: UnitControl,
    /// The unit is healthy only while all of these pass.
    pub probes: Vec<Probe>,
    pub health_every: Duration,
    /// A probe that has not answered within this time has failed.
    pub health_timeout: Duration,
    /// Failed probes do not count for this long after the unit became healthy.
    pub health_grace: Duration,
    /// Consecutive failures before the unit counts as unhealthy.
    pub health_failures: u32,
    pub start_timeout: Duration,
    pub stop_timeout: Duration,
    /// Has no effect. 0.5.0 compares it in an upgrade, through `settings` and `units_fingerprint`.
    pub internal: bool,
    /// Whether the role moves to another node when restarts do not help.
    pub critical: bool,
    /// How many times within `restart_window` the unit is restarted without delay.
    pub restarts: u32,
    pub restart_window: Duration,
    /// The earlier units that must be healthy before this one starts. `None` means every earlier critical unit.
    pub after: Option<Vec<String>>,
    /// Whether the unit waits for the VIP before it starts.
    pub needs_vip: bool,
    /// The command that prints the number of calls in progress. It is empty if the unit does not count calls.
    pub calls_command: Vec<String>,
    /// Files and directories whose contents must be equal on all nodes.
    pub compare: Vec<PathBuf>,
    /// Programs and other paths that each node needs, in any version.
    pub requires: Vec<PathBuf>,
    /// Those of `binds` that the file lists under their former key. They are ordinary binds; see `as_written`.
    pub links: Vec<PathBuf>,
    /// Local directories over which the active node binds the replicated ones; see `link_target`.
    pub binds: Vec<PathBuf>,
    /// Directories inside `binds` that belong to the installed software, and so show each node's own files.
    pub keep_local: Vec<PathBuf>,
    /// The files, directories and Docker volumes outside the mount to which the unit may write.
    pub local_data: Vec<String>,
    /// The command that prints the version of the data format that the installed software uses. It is empty if it is
    /// not set.
    pub version_command: Vec<String>,
    /// How long a stop through systemd or Docker stays in force. `None` means until the next start.
    pub manual_stop_limit: Option<Duration>,
    /// While `calls_command` reports calls, failing probes are a fault only after this time.
    pub health_overload: Option<Duration>,
    /// The unit restores its calls at a start, unless a graceful stop has hung them up.
    pub restores_calls: bool,
    /// The command that prints a line about each thing that would spoil a failover. It is empty if it is not set.
    pub check_command: Vec<String>,
    /// Settings for the unit's systemd service, which apply while it belongs to the cluster.
    pub drop_in: String,
    /// The unit does not run before a migration or after `holdfast leave`.
    pub cluster_only: bool,
    /// See `daemon_user`.
    pub user: Option<String>,
}

impl Config {
    /// Returns the environment variables that every unit of this node gets.
    pub fn unit_variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("HOLDFAST_NODE", self.cluster.nodes[self.this].name.clone()),
            (
                "HOLDFAST_NODE_ADDRESS",
                self.cluster.nodes[self.this].address.to_string(),
            ),
            ("HOLDFAST_MOUNT", self.mount.path.display().to_string()),
        ];
        if let Some(vip) = &self.vip {
            let all = Vec::from_iter(vip.addresses().iter().map(ToString::to_string));
            variables.extend([
                ("HOLDFAST_VIP", vip.address.to_string()),
                ("HOLDFAST_VIP_PREFIX", vip.prefix.to_string()),
                ("HOLDFAST_VIPS", all.join(" ")),
            ]);
        }
        variables
    }
}

impl Unit {
    /// Returns the unit without its `links` among its `binds`, as the file has it and as 0.5.0 reads it. The programs
    /// of both releases compare this form during an upgrade.
    pub(crate) fn as_written(&self) -> Self {
        let mut unit = self.clone();
        unit.binds.retain(|path| !self.links.contains(path));
        unit
    }

    /// Returns the user whose daemons belong to the unit even if a shell has started them. FreePBX has one by default,
    /// because its own command starts Asterisk outside its service.
    pub fn daemon_user(&self) -> Option<&str> {
        let is_freepbx = matches!(&self.control, UnitControl::Systemd { unit } if unit == "freepbx.service");
        self.user.as_deref().or(is_freepbx.then_some("asterisk"))
    }

    /// Only a change in what is started needs a restart. How a unit is watched and stopped can change while it runs.
    pub fn needs_restart_for(&self, new: &Self) -> bool {
        match (&self.control, &new.control) {
            (UnitControl::Command { start: old, .. }, UnitControl::Command { start: new, .. }) => old != new,
            (UnitControl::Compose(old), UnitControl::Compose(new)) => {
                (&old.file, &old.project, &old.docker_socket) != (&new.file, &new.project, &new.docker_socket)
            }
            (old, new) => old != new,
        }
    }

    /// Returns every command of the unit, including its probes, with the name of its key.
    pub fn commands(&self) -> Vec<(&'static str, &[String])> {
        let mut commands: Vec<(_, &[String])> = match &self.control {
            UnitControl::Command {
                start,
                stop,
                status,
                kill,
                revive,
            } => {
                vec![
                    ("start", start),
                    ("stop", stop),
                    ("status", status),
                    ("kill", kill),
                    ("revive", revive),
                ]
            }
            _ => Vec::new(),
        };
        for probe in &self.probes {
            if let Health::Command(command) = &probe.health {
                commands.push(("health_command", command));
            }
        }
        commands.push(("calls_command", &self.calls_command));
        commands.push(("version_command", &self.version_command));
        commands.push(("check_command", &self.check_command));
        commands.retain(|(_, command)| !command.is_empty());
        commands
    }

    /// Returns true if the unit has a `revive` command.
    pub fn can_revive(&self) -> bool {
        matches!(&self.control, UnitControl::Command { revive, .. } if !revive.is_empty())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitControl {
    /// A systemd unit, controlled through D-Bus.
    Systemd { unit: String },
    /// Commands, each a program and its arguments, run without a shell. Every command but `start` may be empty.
    Command {
        start: Vec<String>,
        stop: Vec<String>,
        /// The command that exits with 0 while the unit runs.
        status: Vec<String>,
        /// The command that kills the processes that the unit started outside its cgroup.
        kill: Vec<String>,
        /// The command that starts the parts of the unit that have exited, and leaves the others alone.
        revive: Vec<String>,
    },
    /// The containers of a Docker Compose project.
    Compose(Compose),
    /// An OCF resource agent, as Pacemaker runs them.
    Ocf(Ocf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compose {
    pub file: PathBuf,
    /// `None` means the name that Compose itself gives the project.
    pub project: Option<String>,
    /// Services whose failure never causes a failover.
    pub non_critical: Vec<String>,
    /// If this is not empty, only the failure of these services causes a failover.
    pub critical_services: Vec<String>,
    /// The Unix socket of the Docker engine. `None` means `DOCKER_HOST`, or else Docker's default.
    pub docker_socket: Option<PathBuf>,
}

impl Compose {
    /// Returns true if the failure of this service can cause a failover.
    pub fn is_critical(&self, service: &str) -> bool {
        let has_service = |names: &[String]| names.iter().any(|name| name == service);
        if self.critical_services.is_empty() {
            !has_service(&self.non_critical)
        } else {
            has_service(&self.critical_services)
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ocf {
    pub provider: String,
    /// The agent's type, which is its file name in the provider's directory.
    pub agent: String,
    /// The agent receives each of these as `OCF_RESKEY_name`.
    pub parameters: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub health: Health,
    /// The compose service that the probe tests. `None` means the whole unit.
    pub service: Option<String>,
}

impl From<Health> for Probe {
    fn from(health: Health) -> Self {
        Self { health, service: None }
    }
}

/// What a probe tests. The agents store a hash of its `Debug` text, by which they notice an edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// A command that must exit with 0.
    Command(Vec<String>),
    /// An address that must accept a TCP connection.
    Tcp(SocketAddr),
    /// A URL of the form `http://host:port/path` that must answer with a status from 200 to 299.
    Http(String),
    /// A server that must answer a SIP OPTIONS request.
    Sip(SipTarget),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SipTarget {
    pub transport: SipTransport,
    /// A host name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
    /// If true, the probe sends a CANCEL for an unknown transaction instead of OPTIONS.
    pub sends_cancel: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SipTransport {
    Udp,
    Tcp,
    Tls,
}
