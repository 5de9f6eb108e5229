//! Builds the runners for the units of a configuration, and decides which running units survive a reload.
//!
//! A *runner* starts, stops and checks one unit. A *reload* reads the units from the configuration file again while the
//! agent runs. A *bind* mounts a replicated directory over a local one.

use std::sync::Arc;
use std::time::Duration;

use holdfast_config::{Config, Unit};
use tracing::{info, warn};

use super::{Binds, ClusterView, Environment, Runner, UnitContext};

/// One unit of the configuration, with its runner.
#[derive(Clone)]
pub(crate) struct Member {
    /// The number by which the core's duties name the unit. A unit that keeps running through a reload keeps its id,
    /// and no id is used twice.
    pub id: usize,
    pub config: Unit,
    pub runner: Arc<Runner>,
    /// True if the last reload has added or changed the unit. Before the first reload, it is true for every unit.
    pub is_changed: bool,
}

/// The units in the order of the configuration.
#[derive(Clone, Default)]
pub(crate) struct UnitSet {
    pub members: Vec<Member>,
    /// A node with priority 0 has no members. It only sends the probes of these units to the VIP.
    pub probed_only: Vec<Unit>,
    pub binds: Arc<Binds>,
    pub cluster: Arc<ClusterView>,
}

impl UnitSet {
    pub(crate) fn configs(&self) -> Vec<Unit> {
        self.members
            .iter()
            .map(|member| member.config.clone())
            .chain(self.probed_only.clone())
            .collect()
    }

    /// How long the units may take to stop, one after the other.
    pub(crate) fn stop_timeout(&self) -> Duration {
        self.members.iter().map(|member| member.config.stop_timeout).sum()
    }
}

/// Builds the `UnitSet` at the start and for each reload. It creates files and cgroups, so it must not run on the
/// thread that renews the VIP.
pub(crate) struct UnitBuilder {
    context: UnitContext,
    environment: Environment,
    current: UnitSet,
    next_id: usize,
}

impl UnitBuilder {
    /// The ids of the first units are their positions. Must be called inside a runtime.
    pub(crate) fn new(config: &Config, cluster: Arc<ClusterView>) -> Self {
        let context = UnitContext::for_socket(&config.socket);
        let binds = Arc::new(Binds::new(&config.mount.path, &context.run, cluster.clone()));
        binds.set_units(config.own_units());
        let mut builder = Self {
            context: UnitContext {
                cluster: cluster.clone(),
                binds: binds.clone(),
                ..context
            },
            environment: Environment::of_node(config),
            current: UnitSet {
                binds,
                cluster,
                ..UnitSet::default()
            },
            next_id: 0,
        };
        let file = builder.context.run.join("environment");
        if let Err(error) = builder.environment.write_file(&file) {
            warn!(%error, "cannot write the units' environment to {}", file.display());
        }
        builder.current.members = config
            .own_units()
            .iter()
            .map(|unit| builder.add(unit.clone()))
            .collect();
        if config.never_serves() {
            builder.current.probed_only.clone_from(&config.units);
        }
        builder
    }

    pub(crate) fn current(&self) -> &UnitSet {
        &self.current
    }

    /// Returns the set for a reloaded configuration. A unit that needs no restart keeps its id and its runner, which
    /// takes over the new settings.
    pub(crate) fn rebuild(&mut self, mut units: Vec<Unit>, never_serves: bool) -> UnitSet {
        let old = std::mem::take(&mut self.current.members);
        self.current.probed_only = if never_serves {
            std::mem::take(&mut units)
        } else {
            Vec::new()
        };
        self.current.binds.set_units(&units);
        let is_removed = |member: &&Member| units.iter().all(|unit| unit.name != member.config.name);
        for member in old.iter().filter(is_removed) {
            info!(unit = member.config.name, "reload: the unit is removed");
        }
        for unit in units {
            let member = match old.iter().find(|member| member.config.name == unit.name) {
                Some(known) if !known.config.needs_restart_for(&unit) => keep(known, unit),
                Some(_) => {
                    info!(
                        unit = unit.name,
                        "reload: the unit is replaced, which restarts it if it runs"
                    );
                    self.add(unit)
                }
                None => {
                    info!(unit = unit.name, "reload: the unit is added");
                    self.add(unit)
                }
            };
            self.current.members.push(member);
        }
        self.current.clone()
    }

    fn add(&mut self, config: Unit) -> Member {
        self.next_id += 1;
        Member {
            id: self.next_id - 1,
            runner: Arc::new(Runner::new(&config, &self.environment, &self.context)),
            config,
            is_changed: true,
        }
    }
}

fn keep(known: &Member, config: Unit) -> Member {
    let is_changed = known.config != config;
    if is_changed {
        info!(
            unit = config.name,
            "reload: the unit gets new settings without a restart"
        );
        known.runner.reconfigure(&config);
    }
    Member {
        id: known.id,
        runner: known.runner.clone(),
        config,
        is_changed,
    }
}
