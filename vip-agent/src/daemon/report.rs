//! Builds the agent's report to the daemon from the core's state, the configuration and the inventory of this node.
//!
//! The *core* is the agent's state machine (`vip_agent_core`). The *inventory* holds the results of the periodic checks
//! of this node's software and ports (`pbx::software`).

use std::time::Duration;

use holdfast_config::{Config, Health, Unit, Vip, units_fingerprint, units_summary};
use holdfast_proto::control::{AgentReport, UnitStatus, UnitsConfig};
use tokio::sync::watch;
use vip_agent_core::{COMMAND_PAUSE, Core, Now, UnitReport, role_report_with};

use crate::pbx::software::Inventory;
use crate::pbx::units::UnitSet;

/// The parts of a report that do not come from the core.
pub(crate) struct Reporter {
    /// Each VIP as `ADDRESS/PREFIX`.
    vips: Vec<String>,
    /// How long all attempts of the VIP's release command may take.
    release_within: Duration,
    pid: u64,
    inventory: watch::Receiver<Inventory>,
    /// The summary of `configs`. Its `stop_timeout_ms` covers only the units, and `report` adds `release_within`.
    units: UnitsConfig,
    /// The units in effect.
    configs: Vec<Unit>,
}

impl Reporter {
    pub(crate) fn new(config: &Config, units: &UnitSet, inventory: watch::Receiver<Inventory>) -> Self {
        let commands = config
            .vip
            .as_ref()
            .map(|vip| &vip.commands)
            .filter(|commands| !commands.release.is_empty());
        Self {
            vips: config
                .vip
                .iter()
                .flat_map(Vip::addresses)
                .map(|vip| vip.to_string())
                .collect(),
            release_within: commands.map_or(Duration::ZERO, |commands| {
                (commands.timeout + COMMAND_PAUSE) * commands.attempts
            }),
            pid: u64::from(std::process::id()),
            inventory,
            units: units_config(units),
            configs: units.configs(),
        }
    }

    /// Notes that a reload has been applied or refused.
    pub(crate) fn reloaded(&mut self, revision: u64, result: Result<&UnitSet, String>) {
        match result {
            Ok(units) => {
                self.units = units_config(units);
                self.configs = units.configs();
            }
            Err(why) => self.units.reload_error = why,
        }
        self.units.config_revision = revision;
    }

    /// How long the units in effect may take to stop, and the VIP to be released.
    pub(crate) fn stop_timeout(&self) -> Duration {
        Duration::from_millis(self.units.stop_timeout_ms) + self.release_within
    }

    pub(crate) fn report(&self, core: &Core, gate_problem: Option<&str>, now: Now) -> AgentReport {
        let inventory = self.inventory.borrow().clone();
        // The core fills in what concerns the role and the faults. The fields below complete that.
        let of_role = role_report_with(core, now, inventory.faults());
        AgentReport {
            units: core
                .units(now.boot)
                .into_iter()
                .map(|unit| self.unit_status(unit))
                .collect(),
            part_restarts: core.part_restarts(),
            // This tells the daemon that the agent supports `holdfast pbx restart NAME`. An older one does not.
            restarts_parts: true,
            failed_unit: core.unit_that_failed_here().unwrap_or_default().to_owned(),
            phase: core.phase(now.boot),
            vip_since_unix_ms: core.vip_since().map_or(0, |time| time.0),
            vip: self.vips.first().cloned().unwrap_or_default(),
            vips_held: self
                .vips
                .iter()
                .zip(core.vips_held())
                .filter(|(_, is_held)| *is_held)
                .map(|(vip, _)| vip.clone())
                .collect(),
            vip_gate_problem: gate_problem.unwrap_or_default().to_owned(),
            interface: core.interface().unwrap_or_default().to_owned(),
            pid: self.pid,
            version: holdfast_config::version::full().to_owned(),
            log_lines_dropped: holdfast_system::logging::dropped_lines(),
            rechecked: Some(inventory.rechecked.by_all()),
            images: inventory.images,
            versions: inventory.versions,
            surveyed_unix_ms: inventory.surveyed_unix_ms,
            unbound: inventory.unbound,
            pbx_stable: core.pbx_stable(now.boot),
            restart_revision: core.restart_revision(),
            software: inventory.software,
            listeners: inventory.listeners,
            tcp_ports: inventory.tcp_ports,
            server: inventory.server,
            software_fingerprint: inventory.fingerprint,
            units_config: Some(UnitsConfig {
                // The reported time includes the VIP's release command.
                stop_timeout_ms: self.stop_timeout().as_millis() as u64,
                ..self.units.clone()
            }),
            vip_unanswered: core.vip_unanswered(),
            reach: core.reach_report(),
            ..of_role
        }
    }

    fn unit_status(&self, unit: UnitReport) -> UnitStatus {
        let config = self.configs.iter().find(|config| config.name == unit.name);
        let has_probe = |service: Option<&String>| {
            let mut probes = config.iter().flat_map(|config| &config.probes);
            probes.any(|probe| matches!(probe.health, Health::Sip(_)) && probe.service.as_ref() == service)
        };
        let mut status = unit_status(unit);
        status.has_sip_probe = has_probe(None);
        for service in &mut status.services {
            service.has_sip_probe = has_probe(Some(&service.name));
        }
        status
    }
}

fn units_config(units: &UnitSet) -> UnitsConfig {
    let configs = units.configs();
    UnitsConfig {
        fingerprint: units_fingerprint(&configs),
        summary: units_summary(&configs),
        probes_only: !units.probed_only.is_empty(),
        stop_timeout_ms: units.stop_timeout().as_millis() as u64,
        ..UnitsConfig::default()
    }
}

fn unit_status(unit: UnitReport) -> UnitStatus {
    UnitStatus {
        name: unit.name,
        state: unit.state.to_owned(),
        detail: unit.detail,
        since_unix_ms: unit.since.0,
        non_critical: !unit.critical,
        services: unit.services.into_iter().map(unit_status).collect(),
        has_sip_probe: false,
    }
}
