//! Gives the PBX's units back to systemd and Docker when a server leaves its cluster, so that they run without
//! vip-agent.

use anyhow::{Result, ensure};
use holdfast_cluster::server::{output, run, services, words_of};
use holdfast_config::{Compose, Config, Unit, UnitControl};
use holdfast_system::systemctl::{self, properties};

use crate::migrate::old_pbx::{command, compose_words, control_limit, run_within};

/// Returns the command with the variables that vip-agent would give it.
pub(super) fn with_variables(config: &Config, words: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let variables = config.unit_variables();
    let assignments = variables.iter().map(|(name, value)| format!("{name}={value}"));
    command(&command(&["env"], assignments), words)
}

/// Returns a Compose command for this project, with the variables that vip-agent would give it.
fn compose(config: &Config, project: &Compose, arguments: &[&str]) -> Vec<String> {
    let environment = with_variables(config, [format!("PWD={}", project.directory().display())]);
    command(&command(&environment, compose_words(project)), arguments)
}

/// Fails if the unit would not work without Holdfast. `has_start` is true if the operator has passed `--start`.
pub(super) fn ensure_independent(config: &Config, unit: &Unit, has_start: bool) -> Result<()> {
    match &unit.control {
        _ if unit.cluster_only => {}
        UnitControl::Systemd { unit } => {
            ensure!(services::exists(unit), "{unit} is missing or masked");
            let is_ours = |word: &&String| {
                ["holdfast.service", "vip-agent.service"].contains(&word.as_str()) || word.starts_with("/run/holdfast/")
            };
            let needs = properties(unit, "Requires,Requisite,BindsTo,EnvironmentFiles")?;
            if let Some(need) = needs.iter().find(is_ours) {
                anyhow::bail!(
                    "{unit} needs {need}, which goes with Holdfast. Change that with `systemctl edit --full {unit}`"
                );
            }
        }
        UnitControl::Compose(project) => run(&compose(config, project, &["ps"]))?,
        _ => ensure!(
            has_start,
            "unit {} is neither a systemd service nor a Compose project. Pass the command that starts it with --start",
            unit.name
        ),
    }
    Ok(())
}

/// Lets the unit run without Holdfast, and with `starts` also starts it. A Compose project's containers are recreated,
/// unless `is_repeated` says that an earlier attempt has done so.
pub(super) fn give_back(config: &Config, unit: &Unit, starts: bool, is_repeated: bool) -> Result<()> {
    match &unit.control {
        UnitControl::Systemd { unit } if starts => Ok(systemctl::control(&["start"], &[unit])?),
        UnitControl::Compose(project) if !is_repeated => {
            // Recreated containers get the compose file's restart policy back. Compose 1 lacks --pull, and pulls only
            // what is missing.
            let mut arguments = vec!["up", "--force-recreate", if starts { "--detach" } else { "--no-start" }];
            if output(&compose(config, project, &["up", "--help"]))?.contains("--pull ") {
                arguments.push("--pull=never");
            }
            run_within(&compose(config, project, &arguments), control_limit(&config.units))
        }
        _ => Ok(()),
    }
}

/// Enables the unit's service, if it has one. Returns false if nothing will start the unit at the next boot.
pub(super) fn enable(unit: &Unit) -> Result<bool> {
    match &unit.control {
        UnitControl::Systemd { unit } => {
            systemctl::run(&["enable", "--", unit])?;
            Ok(properties(unit, "UnitFileState")? != ["static"])
        }
        control => Ok(unit.cluster_only || matches!(control, UnitControl::Compose(_))),
    }
}

/// Fails unless every critical unit runs and `vip-agent --probe` passes.
pub(super) fn ensure_serving(config: &Config) -> Result<()> {
    for unit in config.units.iter().filter(|unit| unit.critical) {
        let runs = match &unit.control {
            UnitControl::Systemd { unit } => properties(unit, "ActiveState")? == ["active"],
            UnitControl::Compose(project) => {
                let services = |filter| words_of(&compose(config, project, &["ps", "--services", "--filter", filter]));
                // Compose 1 refuses the filter `status=restarting`, so an error counts as no service restarting.
                !services("status=running")?.is_empty()
                    && services("status=restarting")
                        .unwrap_or_default()
                        .iter()
                        .all(|service| !project.is_critical(service))
            }
            _ => true,
        };
        ensure!(runs, "unit {} is not running", unit.name);
    }
    let agent = std::env::current_exe()?.with_file_name("vip-agent");
    run(&[
        "env",
        "RUST_BACKTRACE=0",
        &agent.to_string_lossy(),
        "--probe",
        "--config",
        &config.file.to_string_lossy(),
    ])
}
