//! Compares a configuration with the settings that this node's daemon and agent use.

use std::sync::Arc;

use holdfast_cluster::node::local::LocalNode;
use holdfast_config::monitoring::Monitoring;
use holdfast_config::settings::{self, Settings};
use holdfast_config::{Config, Unit, units_fingerprint};
use holdfast_proto::configure::Change;
use parking_lot::Mutex;

use crate::agent::AgentLink;

/// Determines the configuration in effect. The agent reports only a fingerprint of its units, so this type remembers
/// the last list of units that matched the fingerprint.
pub(super) struct InEffect {
    local: Arc<LocalNode>,
    agent: Arc<AgentLink>,
    units: Mutex<Vec<Unit>>,
}

impl InEffect {
    pub(super) fn new(local: Arc<LocalNode>, agent: Arc<AgentLink>) -> Self {
        Self {
            local,
            agent,
            units: Mutex::default(),
        }
    }

    /// Returns the configuration in use, and whether its units are known. To find the agent's units, it tries those of
    /// `candidate`, the remembered ones and the daemon's own against the agent's fingerprint. If none match, the units
    /// are unknown. If the agent reports no fingerprint, the daemon's own units count as known.
    pub(super) fn config(&self, candidate: &Config) -> (Config, bool) {
        let mut config = self.local.live.current().config.clone();
        let Some(reported) = self.agent.units_config() else {
            return (config, true);
        };
        let mut remembered = self.units.lock();
        let lists = [&candidate.units, &*remembered, &config.units];
        let matching = lists
            .into_iter()
            .find(|units| units_fingerprint(units) == reported.fingerprint)
            .cloned();
        let is_known = matching.is_some();
        if let Some(units) = matching {
            *remembered = units;
        }
        config.units.clone_from(&remembered);
        (config, is_known)
    }

    /// Returns the changes that are needed for `wanted` to be in effect. The daemon reloads `[web]` and `[alerts]` from
    /// the file automatically, so they are never pending.
    pub(super) fn pending(&self, wanted: &Config) -> Vec<Change> {
        // `running` is the configuration with the daemon's reloaded settings and the agent's units.
        let (running, knows_units) = self.config(wanted);
        // The daemon also reloads `[recordings]` and `[archive]`. It reloads the priorities too, unless this node's
        // priority changes to or from 0.
        let running = Config {
            recordings: wanted.recordings.clone(),
            priorities: if wanted.never_serves() == running.never_serves() {
                wanted.priorities
            } else {
                running.priorities
            },
            ..running
        };
        let flatten = |config| settings::of(config, &Monitoring::default());
        let mut pending = changes(&flatten(&running), &flatten(wanted));
        if !knows_units {
            pending.retain(|change| settings::section(&change.key) != "unit");
            pending.push(Change {
                key: "unit".to_owned(),
                from: "other settings".to_owned(),
                to: "those in the file".to_owned(),
                needs_restart: false,
            });
        }
        // Changed units take effect without a restart only if an agent reloads them. That rules out a daemon that
        // started without a VIP and units, which does not wait for an agent.
        let reloads_units = self.local.needs_agent();
        let own = format!("cluster.nodes.{}.", self.local.node().name);
        for change in &mut pending {
            change.needs_restart = match settings::section(&change.key) {
                "unit" => !reloads_units,
                // The daemon reloads the certificates, and `holdfast config apply` puts the classes into effect.
                "tls" | "classes" => false,
                // Priorities differ here only if this node's changes to or from 0; see above.
                "cluster" if settings::is_priority(&change.key) => true,
                // The daemon reloads the other nodes' addresses, but not its own.
                "cluster" => change.key == "cluster.name" || change.key.starts_with(&own),
                _ => true,
            };
        }
        pending
    }
}

/// Lists the keys whose values differ. An absent value is shown as an empty string, and `needs_restart` is left false.
pub(super) fn changes(from: &Settings, to: &Settings) -> Vec<Change> {
    let change = |key: &String| Change {
        key: key.clone(),
        from: from.get(key).cloned().unwrap_or_default(),
        to: to.get(key).cloned().unwrap_or_default(),
        needs_restart: false,
    };
    settings::differing(from, to).map(change).collect()
}
