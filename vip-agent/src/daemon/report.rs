//! What the core knows, as the daemon hears it.

use std::time::Duration;

use holdfast_config::{Config, Vip, units_fingerprint, units_summary};
use holdfast_placement::Finding;
use holdfast_proto::control::{AgentReport, Notice, UnitStatus, UnitsConfig};
use tokio::sync::watch;
use vip_agent_core::internal::COMMAND_PAUSE;
use vip_agent_core::role_report;

use crate::clock::Now;
use crate::core::Core;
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
    units: UnitsConfig,
}

impl Reporter {
    pub(crate) fn new(config: &Config, units: &UnitSet, inventory: watch::Receiver<Inventory>) -> Self {
        let commands = config
            .vip
            .as_ref()
            .map(|vip| &vip.commands)
            .filter(|it| !it.release.is_empty());
        Self {
            vips: config
                .vip
                .iter()
                .flat_map(Vip::addresses)
                .map(|vip| vip.to_string())
                .collect(),
            release_within: commands.map_or(Duration::ZERO, |it| (it.timeout + COMMAND_PAUSE) * it.attempts),
            pid: u64::from(std::process::id()),
            inventory,
            units: units_config(units),
        }
    }

    /// Notes that a reload has been applied or refused.
    pub(crate) fn reloaded(&mut self, revision: u64, result: Result<&UnitSet, String>) {
        match result {
            Ok(units) => self.units = units_config(units),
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
        let findings = (core.findings(now))
            .with_if(!inventory.obstacles.is_empty(), Finding::ProgramMissing)
            .with_if(inventory.lacks_image(), Finding::ImageMissing)
            .with_if(inventory.has_other_version, Finding::OtherVersion)
            .with_if(inventory.is_updating, Finding::Updating);
        AgentReport {
            units: core.units(now.boot).into_iter().map(unit_status).collect(),
            part_restarts: core.part_restarts(),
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
            log_lines_dropped: holdfast_logging::dropped_lines(),
            notices: [notices(core), inventory.notices, inventory.bind_notices].concat(),
            images: inventory.images,
            versions: inventory.versions,
            unbound: inventory.unbound,
            pbx_stable: core.pbx_stable(now.boot),
            restart_revision: core.restart_revision(),
            software: inventory.software,
            obstacles: [inventory.obstacles, core.route_differences()].concat(),
            listeners: inventory.listeners,
            software_fingerprint: inventory.fingerprint,
            units_config: Some(UnitsConfig {
                stop_timeout_ms: self.stop_timeout().as_millis() as u64,
                ..self.units.clone()
            }),
            vip_unanswered: core.vip_unanswered(),
            reach: core.reach_report(),
            findings: Some(findings.bits()),
            ..role_report(core, now)
        }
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

fn unit_status(unit: crate::core::UnitReport) -> UnitStatus {
    UnitStatus {
        name: unit.name,
        state: unit.state.to_owned(),
        detail: unit.detail,
        since_unix_ms: unit.since.0,
        non_critical: !unit.critical,
        services: unit.services.into_iter().map(unit_status).collect(),
    }
}

fn notices(core: &Core) -> Vec<Notice> {
    let notice = |((id, subject), notice): ((&str, &str), &crate::core::Notice)| Notice {
        id: id.to_owned(),
        subject: subject.to_owned(),
        what: notice.what.clone(),
        advice: notice.advice.clone(),
        since_unix_ms: notice.since.0,
        serious: notice.serious,
    };
    core.identified_notices().map(notice).collect()
}
