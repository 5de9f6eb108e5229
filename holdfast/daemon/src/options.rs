//! Turns the configuration into the replicator's options.

use std::path::{Path, PathBuf};

use holdfast_cluster::node::local::floors;
use holdfast_config::Config;
use holdfast_replicator::Options;

/// Returns how long the units may take to stop, one after the other.
pub(crate) fn units_stop(config: &Config) -> std::time::Duration {
    config.units.iter().map(|unit| unit.stop_timeout).sum()
}

pub(crate) fn options(config: &Config) -> Options {
    let timers = &config.timers;
    Options {
        store: config.store.path.clone(),
        beside: directory_of(config),
        log_bytes: config.store.log_bytes,
        floors: floors(config),
        cluster_id: config.cluster.id.clone(),
        node: config.cluster.nodes[config.this].name.clone(),
        nodes: (1..)
            .zip(&config.cluster.nodes)
            .map(|(id, node)| (id, node.name.clone(), node.replication()))
            .collect(),
        removed: (1..)
            .zip(&config.cluster.nodes)
            .filter_map(|(id, node)| node.removed.then_some(id))
            .collect(),
        ca: config.tls.ca.clone(),
        cert: config.tls.cert.clone(),
        key: config.tls.key.clone(),
        tick: timers.tick,
        heartbeat_ticks: timers.heartbeat_ticks,
        election_ticks: timers.election_ticks,
        lease: timers.lease(),
        grace: timers.grace,
        hold: timers.hold,
        unclean_wait: timers.unclean_wait,
        disk_stall: timers.disk_stall,
        vip_wait: config
            .vip
            .as_ref()
            .map_or(std::time::Duration::ZERO, holdfast_config::Vip::wait_after_lease),
        units_stop: units_stop(config),
        needs_agent: config.vip.is_some() || !config.units.is_empty(),
        has_vip: config.vip.is_some(),
        never_serves: config.never_serves(),
    }
}

/// Returns the directory of the configuration file.
pub(crate) fn directory_of(config: &Config) -> PathBuf {
    config.file.parent().map_or_else(|| ".".into(), Path::to_path_buf)
}
