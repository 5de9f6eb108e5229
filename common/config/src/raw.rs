//! The configuration file before validation. Every key is optional, so that a missing key is reported like any other
//! mistake. These types are private to this crate.
//!
//! `schema` derives the accepted keys from these structs. A field may be a `bool`, `u64`, `String`, `toml::Value`,
//! `Vec`, `BTreeMap` or another struct. A `u64` whose name ends in `_ms`, `_s`, `_h`, `_for` or `_mib` also accepts a
//! string with a unit, except for the rate `mib_s`.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) version: Option<u64>,
    pub(crate) node: Option<String>,
    pub(crate) socket: Option<String>,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) tls: Option<Tls>,
    pub(crate) store: Store,
    pub(crate) floors: Floors,
    pub(crate) mount: Mount,
    pub(crate) scrub: Scrub,
    pub(crate) classes: BTreeMap<String, String>,
    pub(crate) timers: Timers,
    pub(crate) vip: Option<Vip>,
    pub(crate) watchdog: Option<Watchdog>,
    pub(crate) unit: Vec<Unit>,
    pub(crate) web: crate::monitoring::RawWeb,
    pub(crate) alerts: crate::monitoring::RawAlerts,
    pub(crate) recordings: crate::recordings::RawRecordings,
    pub(crate) archive: Option<crate::recordings::RawArchive>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    pub(crate) name: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) revision: Option<u64>,
    pub(crate) remote_mbit_s: Option<u64>,
    pub(crate) failback: Option<bool>,
    pub(crate) failback_after_s: Option<u64>,
    #[serde(default)]
    pub(crate) nodes: Vec<Node>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Node {
    pub(crate) name: Option<String>,
    pub(crate) address: Option<String>,
    pub(crate) replication_port: Option<u64>,
    pub(crate) control_port: Option<u64>,
    pub(crate) removed: Option<bool>,
    pub(crate) priority: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tls {
    pub(crate) ca: Option<String>,
    pub(crate) cert: Option<String>,
    pub(crate) key: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Store {
    pub(crate) path: Option<String>,
    pub(crate) log_mib: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Floors {
    pub(crate) snapshots_mib: Option<u64>,
    pub(crate) logs_mib: Option<u64>,
    pub(crate) recordings_mib: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mount {
    pub(crate) path: Option<String>,
    pub(crate) request_deadline_ms: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scrub {
    pub(crate) every_h: Option<u64>,
    pub(crate) mib_s: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Timers {
    pub(crate) tick_ms: Option<u64>,
    pub(crate) heartbeat_ticks: Option<u64>,
    pub(crate) election_ticks: Option<u64>,
    pub(crate) drift_permille: Option<u64>,
    pub(crate) grace_ms: Option<u64>,
    pub(crate) hold_ms: Option<u64>,
    #[serde(rename = "forgetful_wait_ms")]
    pub(crate) unclean_wait_ms: Option<u64>,
    pub(crate) disk_stall_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Vip {
    pub(crate) address: Option<String>,
    pub(crate) interface: Option<String>,
    pub(crate) valid_s: Option<u64>,
    pub(crate) renew_every_ms: Option<u64>,
    pub(crate) renew_min_lease_ms: Option<u64>,
    pub(crate) additional_addresses: Option<Vec<String>>,
    pub(crate) gate: Option<bool>,
    pub(crate) probe: Option<bool>,
    pub(crate) acquire: Option<Vec<String>>,
    pub(crate) release: Option<Vec<String>>,
    pub(crate) command_timeout_ms: Option<u64>,
    pub(crate) check: Option<Vec<String>>,
    pub(crate) command_attempts: Option<u64>,
    pub(crate) reach: Option<toml::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watchdog {
    pub(crate) device: Option<String>,
    pub(crate) timeout_s: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Unit {
    pub(crate) name: Option<String>,
    pub(crate) systemd: Option<String>,
    pub(crate) start: Option<Vec<String>>,
    pub(crate) stop: Option<Vec<String>>,
    pub(crate) status: Option<Vec<String>>,
    pub(crate) kill: Option<Vec<String>>,
    pub(crate) revive: Option<Vec<String>>,
    pub(crate) compose: Option<String>,
    pub(crate) compose_project: Option<String>,
    pub(crate) non_critical: Option<Vec<String>>,
    pub(crate) critical_services: Option<Vec<String>>,
    pub(crate) docker_socket: Option<String>,
    pub(crate) ocf: Option<String>,
    pub(crate) parameters: Option<BTreeMap<String, toml::Value>>,
    pub(crate) health_command: Option<toml::Value>,
    pub(crate) health_tcp: Option<toml::Value>,
    pub(crate) health_http: Option<toml::Value>,
    pub(crate) health_sip: Option<toml::Value>,
    pub(crate) health_every_ms: Option<u64>,
    pub(crate) health_timeout_ms: Option<u64>,
    pub(crate) health_grace_ms: Option<u64>,
    pub(crate) health_failures: Option<u64>,
    pub(crate) start_timeout_ms: Option<u64>,
    pub(crate) stop_timeout_ms: Option<u64>,
    pub(crate) internal: Option<bool>,
    pub(crate) critical: Option<bool>,
    pub(crate) restarts: Option<u64>,
    pub(crate) restart_window_ms: Option<u64>,
    pub(crate) after: Option<Vec<String>>,
    pub(crate) needs_vip: Option<bool>,
    pub(crate) calls_command: Option<Vec<String>>,
    pub(crate) compare: Option<Vec<String>>,
    pub(crate) requires: Option<Vec<String>>,
    pub(crate) links: Option<Vec<String>>,
    pub(crate) binds: Option<Vec<String>>,
    pub(crate) keep_local: Option<Vec<String>>,
    pub(crate) local_data: Option<Vec<String>>,
    pub(crate) version_command: Option<Vec<String>>,
    pub(crate) manual_stop_limit_ms: Option<u64>,
    pub(crate) health_overload_ms: Option<u64>,
    pub(crate) restores_calls: Option<bool>,
    pub(crate) check_command: Option<Vec<String>>,
    pub(crate) drop_in: Option<String>,
    pub(crate) cluster_only: Option<bool>,
    pub(crate) user: Option<String>,
}
