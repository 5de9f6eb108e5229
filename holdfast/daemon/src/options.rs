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
    Options {
        store: config.store.path.clone(),
        beside: directory_of(config),
        log_bytes: config.store.log_bytes,
        floors: floors(config),
        cluster: config.cluster.clone(),
        this: config.this,
        tls: config.tls.clone(),
        timers: config.timers.clone(),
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
