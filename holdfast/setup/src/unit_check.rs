//! Runs the units' `check_command` and probes for `holdfast migrate`, `holdfast config update` and `holdfast doctor`.
//!
//! A *profile* describes one kind of PBX, with its units and the scripts that they run; see
//! docs/units.md#write-a-profile. A *critical* unit is one whose failure can cause a failover.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use holdfast_cluster::server::{ANSWER_WITHIN, files};
use holdfast_config::{Config, Unit, defaults};
use holdfast_proto::control::SharedFile;
use holdfast_system::{Limit, Program, escape};
use tempfile::TempDir;

/// Copies files that are not installed yet into a temporary directory, so that they can be run. A hardened server runs
/// no program from /tmp, so that directory is created next to the configuration, where the files will be later.
fn copy_to_run(config: &Config, future_files: &[SharedFile]) -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    let copy = match config.file.parent() {
        Some(directory) if !future_files.is_empty() => builder.prefix(".trial").tempdir_in(directory),
        _ => builder.tempdir(),
    };
    let copy = copy.context("creating a temporary directory for the profile's files")?;
    files::install(copy.path(), future_files)?;
    Ok(copy)
}

/// Runs a unit's `check_command`, and returns the lines that it prints. `future_files` are a profile's files that are
/// not installed yet.
pub(crate) fn run(config: &Config, unit: &Unit, future_files: &[SharedFile]) -> Result<Vec<String>> {
    if unit.check_command.is_empty() {
        return Ok(Vec::new());
    }
    let copy = copy_to_run(config, future_files)?;
    // A word of the command that names one of those files must name its temporary copy instead.
    let in_copy = |word: &String| {
        let file = future_files
            .iter()
            .find(|file| Path::new(defaults::CONFIG_FILE).with_file_name(&file.path) == Path::new(word));
        file.map_or_else(
            || word.clone(),
            |file| copy.path().join(&file.path).display().to_string(),
        )
    };
    let mut program = Program::from_words(
        &Vec::from_iter(unit.check_command.iter().map(in_copy)),
        Limit::Total(ANSWER_WITHIN),
    );
    let output = program
        .current_dir("/")
        .envs(config.unit_variables())
        .env("HOLDFAST_UNIT", &unit.name)
        .output()?;
    Ok(output
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(escape::printable)
        .collect())
}

/// Runs a critical unit's probes against the running PBX. `text` is the future configuration.
pub(crate) fn probe(future: &Config, text: &str, future_files: &[SharedFile], unit: &Unit) -> Result<()> {
    let copy = copy_to_run(future, future_files)?;
    // vip-agent runs the probes, with a copy of the configuration that refers to the temporary files.
    let mut text = text.to_owned();
    for file in future_files {
        let installed = Path::new(defaults::CONFIG_FILE).with_file_name(&file.path);
        let in_copy = copy.path().join(&file.path);
        text = text.replace(&*installed.to_string_lossy(), &in_copy.to_string_lossy());
    }
    let config = files::file("future.toml", 0o600, text);
    files::install(copy.path(), std::slice::from_ref(&config))?;
    let mut agent = Program::new(
        std::env::current_exe()?.with_file_name("vip-agent"),
        Limit::Total(unit.health_timeout + ANSWER_WITHIN),
    );
    agent.env("RUST_BACKTRACE", "0");
    agent.args(["--probe", "--unit", &unit.name, "--config"]);
    let ended = agent.arg(copy.path().join(&config.path)).capture()?;
    let complaint = String::from_utf8_lossy(&ended.errors);
    ensure!(
        ended.status.success(),
        "unit {} fails its probe: {}",
        unit.name,
        complaint.trim().trim_start_matches("Error: ")
    );
    Ok(())
}

/// Describes what a migration changes in the units' services, and what the operator must change in the PBX.
pub(crate) fn describe_changes(future: &Config, future_files: &[SharedFile]) -> Vec<String> {
    let mut lines = Vec::new();
    for unit in &future.units {
        let name = &unit.name;
        if !unit.drop_in.is_empty() {
            lines.push(format!(
                "Until `holdfast leave`, the service of unit {name} gets these settings:"
            ));
            let settings = unit.drop_in.lines().filter(|line| !line.starts_with(['#', '[']));
            lines.extend(settings.map(|line| format!("  {}", escape::printable(line))));
        }
        match run(future, unit, future_files) {
            Ok(found) if found.is_empty() => {}
            Ok(found) => {
                lines.push(format!(
                    "\nWARNING: unit {name} needs these changes. Make them now, and its restart applies them:"
                ));
                lines.extend(found.iter().map(|line| format!("  {line}")));
            }
            Err(error) => lines.push(escape::printable(&format!(
                "WARNING: the settings of unit {name} cannot be checked: {error:#}"
            ))),
        }
    }
    lines
}
