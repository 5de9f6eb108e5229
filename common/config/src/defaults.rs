//! The default values of the keys that a configuration file omits.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::{ClassRule, Floors, Mount, Node, Scrub, Store, Timers, Unit, UnitControl, Vip, VipCommands, Watchdog};

/// The default path of the configuration, for the daemon and the operator's commands.
pub const CONFIG_FILE: &str = "/etc/holdfast/holdfast.toml";
/// The directory at the top of the mount into which a restore moves what it would delete or replace.
pub const SET_ASIDE: &str = ".holdfast-before-restore";
/// The default path of the Unix socket on which the daemon answers local callers.
pub const SOCKET: &str = "/run/holdfast/holdfast.sock";
pub const REPLICATION_PORT: u16 = 7400;
pub const CONTROL_PORT: u16 = 7401;
pub const MIB: u64 = 1 << 20;

impl Default for Floors {
    fn default() -> Self {
        Self {
            snapshots_bytes: 8192 * MIB,
            logs_bytes: 6144 * MIB,
            recordings_bytes: 4096 * MIB,
        }
    }
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks: 20,
            drift_permille: 10,
            grace: Duration::from_secs(3),
            hold: Duration::from_secs(300),
            unclean_wait: Duration::from_secs(10),
            disk_stall: Duration::from_secs(3),
        }
    }
}

impl Default for Store {
    fn default() -> Self {
        Self {
            path: PathBuf::from("/var/lib/holdfast"),
            log_bytes: 1024 * MIB,
        }
    }
}

impl Default for Scrub {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(24 * 3600),
            rate: 32 * MIB,
        }
    }
}

impl Default for Mount {
    fn default() -> Self {
        Self {
            path: PathBuf::from("/var/lib/portsip"),
            request_deadline: Duration::from_secs(10),
        }
    }
}

/// The directories in which a PBX keeps prompts and logos among its recordings. The list covers the PBXs for which
/// Holdfast ships a profile (a ready-made configuration).
pub const MIXED_DIRECTORIES: [&str; 1] = ["pbx/storage"];

/// The directories in which the PBX of a built-in profile keeps voicemail and call records. PortSIP needs no entry,
/// because its voicemail is among its recordings.
pub(crate) const RESTORE_KEEPS_NEWER: [&str; 6] = [
    "var/lib/freeswitch/storage/voicemail",
    "var/log/asterisk/cdr-csv",
    "var/log/asterisk/cdr-custom",
    "var/log/freeswitch/cdr-csv",
    "var/log/freeswitch/xml_cdr",
    "var/spool/asterisk/voicemail",
];

/// Returns the classes for the directories of PortSIP PBX. NATS and ClickHouse have no rule: they acknowledge a write
/// before they call fsync, so they need the default class.
pub fn classes() -> Vec<ClassRule> {
    [
        ("im-postgresql", "database"),
        ("pbx/log", "logs"),
        ("pbx/prompts", "prompts"),
        ("pbx/recordings", "recordings"),
        // This directory has uploaded files as well as recordings. PortSIP's installer can mount a separate volume
        // here.
        ("pbx/storage", "recordings"),
        ("postgresql", "database"),
    ]
    .map(|(path, class)| ClassRule {
        path: PathBuf::from(path),
        class: class.to_owned(),
    })
    .into()
}

impl Node {
    /// Returns a node with the default ports.
    pub fn new(name: &str, address: IpAddr) -> Self {
        let name = name.to_owned();
        Self {
            name,
            address,
            replication_port: REPLICATION_PORT,
            control_port: CONTROL_PORT,
            removed: false,
        }
    }
}

impl Vip {
    /// Returns a VIP with the default lifetime and renewal settings.
    pub fn new(address: IpAddr, prefix: u8) -> Self {
        Self {
            address,
            prefix,
            interface: None,
            valid: Duration::from_secs(1),
            renew_every: Duration::from_millis(200),
            renew_min_lease: Duration::from_millis(550),
            additional: Vec::new(),
            gate: true,
            probe: true,
            commands: VipCommands::default(),
            reach: Vec::new(),
        }
    }
}

impl Default for VipCommands {
    fn default() -> Self {
        Self {
            acquire: Vec::new(),
            release: Vec::new(),
            check: Vec::new(),
            timeout: Duration::from_secs(10),
            attempts: 3,
        }
    }
}

impl Watchdog {
    pub fn new(device: &str) -> Self {
        Self {
            device: PathBuf::from(device),
            timeout: Duration::from_secs(10),
        }
    }
}

impl Unit {
    /// Returns the unit of the systemd service with this name, with all defaults.
    pub fn named(name: &str) -> Self {
        let unit = format!("{name}.service");
        Self::new(name, UnitControl::Systemd { unit })
    }

    /// Returns a unit without a health check, with the default timeouts.
    pub fn new(name: &str, control: UnitControl) -> Self {
        Self {
            name: name.to_owned(),
            control,
            probes: Vec::new(),
            health_every: Duration::from_secs(1),
            health_timeout: Duration::from_secs(5),
            health_grace: Duration::from_secs(10),
            health_failures: 3,
            start_timeout: Duration::from_secs(60),
            stop_timeout: Duration::from_secs(30),
            internal: false,
            critical: true,
            restarts: 1,
            restart_window: Duration::from_secs(600),
            after: None,
            needs_vip: true,
            calls_command: Vec::new(),
            compare: Vec::new(),
            requires: Vec::new(),
            links: Vec::new(),
            binds: Vec::new(),
            keep_local: Vec::new(),
            local_data: Vec::new(),
            version_command: Vec::new(),
            restores_calls: false,
            check_command: Vec::new(),
            drop_in: String::new(),
            cluster_only: false,
            manual_stop_limit: None,
            health_overload: None,
            user: None,
        }
    }
}

/// The maximum time by which a start timeout is extended while the mount shows progress. It is limited because the
/// activity on the mount may come from another program.
pub const START_EXTENSION_MAX: Duration = Duration::from_secs(600);
