//! The one configuration file of a node, parsed once into valid types.
//!
//! `holdfast serve`, `vip-agent` and the operator's commands read the same file. Whatever leaves this
//! crate has been checked: exactly three distinct nodes, timers that keep the VIP inequality, files
//! that exist with the right modes. No I/O beyond reading the file and the certificates belongs here.

pub mod agent_arguments;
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
#[doc(hidden)]
pub mod fuzzing;
mod key;
pub mod limits;
mod lint;
mod merge;
pub mod monitoring;
mod network;
mod paths;
pub mod preflight;
mod priority;
mod privacy;
mod quantity;
mod raw;
pub mod recordings;
mod render;
mod replacement;
mod review;
mod schema;
pub mod settings;
pub mod summary;
mod syntax;
pub mod text;
mod timers;
pub mod tls;
pub mod tls_files;
mod types;
mod units;
pub mod version;
mod vip;
mod watchdog;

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
pub use units::{units_fingerprint, units_summary};
pub use vip::{ReachTarget, VIPS_MAX, renew_min_lease_limit};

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

/// Like `load`, without opening the certificate and the key: for commands that stay on this machine, which
/// must work for a user who can't read the key, and after the certificate has expired.
pub fn load_without_keys(path: &Path) -> Result<Config, ConfigError> {
    check::config(&Document::read(path)?)
}

/// Like `load_without_keys`, as if `text` were the contents of the file.
pub fn parse_without_keys(path: &Path, text: &str) -> Result<Config, ConfigError> {
    check::config(&Document::of(path, text))
}

/// Like `load_without_keys`, with the sections `[web]` and `[alerts]` from the same reading of the file.
pub fn load_with_monitoring(path: &Path) -> Result<(Config, monitoring::Monitoring), ConfigError> {
    check::complete(&Document::read(path)?)
}

/// One node's configuration, checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The file that it came from.
    pub file: PathBuf,
    pub cluster: Cluster,
    pub priorities: Priorities,
    /// This machine: an index into `cluster.nodes`.
    pub this: usize,
    pub tls: Tls,
    pub store: Store,
    pub floors: Floors,
    pub mount: Mount,
    pub scrub: Scrub,
    /// The sections `[recordings]` and `[archive]`.
    pub recordings: recordings::Recordings,
    /// Directories that get a class when they are made, in the order of their paths.
    pub classes: Vec<ClassRule>,
    pub timers: Timers,
    /// Absent: no address is managed.
    pub vip: Option<Vip>,
    /// Absent: a PBX that outlives its role and can't be killed stays until somebody comes.
    pub watchdog: Option<Watchdog>,
    /// Unix socket on which the daemon answers local callers and vip-agent.
    pub socket: PathBuf,
    /// The PBX, in the order of starting.
    pub units: Vec<Unit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub name: String,
    /// Made by `holdfast init`; nodes of another id are refused.
    pub id: String,
    /// Counts the changes of addresses made by `holdfast node`: nodes that meet go by the highest.
    pub revision: u64,
    /// Exactly three; the Raft id of a node is its position here plus one.
    pub nodes: Vec<Node>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// Static address of the machine. Replication binds it, so that the VIP never becomes a source address.
    pub address: IpAddr,
    pub replication_port: u16,
    pub control_port: u16,
    /// Gone for good: neither called nor heard until another one takes its place.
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

/// Files of the mutual TLS; the certificate's common name and only DNS name is the node's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Store {
    pub path: PathBuf,
    /// Length of the replicated log on disk, preallocated; as much again is kept free for redo.
    pub log_bytes: u64,
}

/// Amounts of free space above the store's reserve, in descending order. Zero turns a floor off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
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
    /// Every request ends by then, with EIO if its outcome isn't known.
    pub request_deadline: Duration,
}

/// How everything that is stored is read from time to time, to find what has rotted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scrub {
    /// From the beginning of one to that of the next.
    pub every: Duration,
    /// Bytes read in a second, at most.
    pub rate: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassRule {
    /// Relative to the mount's root, without `.` and `..`.
    pub path: PathBuf,
    /// One of `CLASSES`.
    pub class: String,
}

/// Names of all classes; what they mean is the store's to know.
pub const CLASSES: [&str; 6] = ["default", "database", "recordings", "logs", "prompts", "durable"];

/// See `vip.rs` for the inequality that they must keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timers {
    pub tick: Duration,
    pub heartbeat_ticks: u32,
    pub election_ticks: u32,
    /// How far two machines' clocks may drift apart in rate, in parts per thousand.
    pub drift_permille: u32,
    /// How long a suspended active node keeps the PBX running without the address.
    pub grace: Duration,
    /// How long an active node without a quorum keeps the PBX frozen after the grace period instead of killing it.
    /// Zero turns the hold off.
    pub hold: Duration,
    /// How long nodes that lost unsynced entries wait for the third before the durable logs alone decide.
    pub forgetful_wait: Duration,
    /// A write that the store's disk hasn't done after this long: an active node gives its role away.
    pub disk_stall: Duration,
}

impl Timers {
    /// Length of a lease, from the sending of the heartbeat that a majority answered: one tick less than
    /// the shortest election timeout, less the drift.
    pub fn lease(&self) -> Duration {
        let promised = self.tick * (self.election_ticks - 1);
        promised - promised * self.drift_permille / 1000
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub address: IpAddr,
    pub prefix: u8,
    /// Absent: the interface that has a static address in the same network.
    pub interface: Option<String>,
    /// Lifetime that each renewal gives the address; the kernel drops it by itself after that, plus `KERNEL_SLACK`.
    pub valid: Duration,
    pub renew_every: Duration,
    /// R: the address is renewed only while at least so much of the lease remains.
    pub renew_min_lease: Duration,
    /// Further addresses that move together with `address`.
    pub additional: Vec<VipAddress>,
    /// Whether the kernel silences the addresses when the lease ends, so that a failover need not wait for them.
    pub gate: bool,
    /// Whether the agents probe the network for the addresses.
    pub probe: bool,
    pub commands: VipCommands,
    /// What the active node must reach, in addition to its gateways.
    pub reach: Vec<ReachTarget>,
}

/// One of the addresses that move with the active role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VipAddress {
    pub address: IpAddr,
    pub prefix: u8,
    /// Absent: the interface that has a static address in the same network.
    pub interface: Option<String>,
}

/// The commands that move an address through an API. An empty command is not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VipCommands {
    pub acquire: Vec<String>,
    pub release: Vec<String>,
    /// The deadline of each attempt.
    pub timeout: Duration,
    pub attempts: u32,
}

/// A kernel with nothing else to do keeps an address up to so much longer than its lifetime (measured: 1 → 1.02 s, 2 → 2.04,
/// 3 → 3.13). It may be later, so a new owner also asks the network (docs/adr/0006-lease-and-address.md).
pub const KERNEL_SLACK: Duration = Duration::from_millis(300);

impl Vip {
    /// How long after the former lease's end a new owner must wait before it adds the address.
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
    /// The first probe. `probes` returns all of them.
    pub health: Option<Health>,
    /// The probes after the first.
    pub more_health: Vec<Health>,
    /// The compose service that a probe tests, by the probe's position in `probes`.
    pub probe_services: BTreeMap<usize, String>,
    pub health_every: Duration,
    /// A probe that has not answered within this time has failed.
    pub health_timeout: Duration,
    /// Failed probes do not count for this long after the unit became healthy.
    pub health_grace: Duration,
    /// Consecutive failures before the unit counts as unhealthy.
    pub health_failures: u32,
    pub start_timeout: Duration,
    pub stop_timeout: Duration,
    /// Has no effect: every critical unit can cause a failover, whether or not callers use it directly.
    pub internal: bool,
    /// Whether the role moves to another node when restarts do not help.
    pub critical: bool,
    /// How often the unit is restarted at once within `restart_window`.
    pub restarts: u32,
    pub restart_window: Duration,
    /// The earlier units that must be healthy before this one starts. `None` means every earlier critical unit.
    pub after: Option<Vec<String>>,
    /// Whether the unit waits for the VIP before it starts.
    pub needs_vip: bool,
    /// Prints the number of calls in progress. It is empty if the unit counts none.
    pub calls_command: Vec<String>,
    /// Files and directories whose contents must be equal on all nodes.
    pub compare: Vec<PathBuf>,
    /// Paths that must be symbolic links into the mount; see `link_target`.
    pub links: Vec<PathBuf>,
    /// Local directories over which the active node binds the replicated ones; see `link_target`.
    pub binds: Vec<PathBuf>,
    /// The directories and Docker volumes outside the mount to which the unit's containers may write.
    pub local_data: Vec<String>,
    /// Prints the version of the data format that the installed software uses. It is empty if it is not set.
    pub version_command: Vec<String>,
    /// How long a stop through systemd or Docker stays in force. `None` means until the next start.
    pub manual_stop_limit: Option<Duration>,
    /// While `calls_command` reports calls, failing probes are a fault only after this time.
    pub health_overload: Option<Duration>,
}

impl Config {
    /// Returns the environment variables that every unit of this node gets.
    pub fn unit_variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("HOLDFAST_NODE", self.cluster.nodes[self.this].name.clone()),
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
    /// Every command of the unit, including its probes, with the name of its key.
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
        for probe in self.probes() {
            if let Health::Command(command) = probe {
                commands.push(("health_command", command));
            }
        }
        commands.push(("calls_command", &self.calls_command));
        commands.push(("version_command", &self.version_command));
        commands.retain(|(_, command)| !command.is_empty());
        commands
    }

    /// Every probe of the unit. The unit is healthy only while all of them pass.
    pub fn probes(&self) -> impl Iterator<Item = &Health> {
        self.health.iter().chain(&self.more_health)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitControl {
    /// A systemd unit, by D-Bus.
    Systemd { unit: String },
    /// Commands, each a program and its arguments, run without a shell. Every command but `start` may be empty.
    Command {
        start: Vec<String>,
        stop: Vec<String>,
        /// Exits with 0 while the unit runs.
        status: Vec<String>,
        /// Kills what the unit started outside its cgroup.
        kill: Vec<String>,
        /// Starts the parts of the unit that have ended and leaves the others alone.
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
    /// The Unix socket of the Docker engine. `None` means `DOCKER_HOST`, or else Docker's default.
    pub docker_socket: Option<PathBuf>,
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
pub enum Health {
    /// Exit code 0 is healthy.
    Command(Vec<String>),
    /// A connection that succeeds is healthy.
    Tcp(SocketAddr),
    /// `http://host:port/path`: status 200 to 299 is healthy.
    Http(String),
    /// An answer to a SIP OPTIONS request is healthy.
    Sip(SipTarget),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SipTarget {
    pub transport: SipTransport,
    /// A host name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
    /// The probe cancels an unknown transaction instead of sending OPTIONS.
    pub sends_cancel: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SipTransport {
    Udp,
    Tcp,
    Tls,
}
