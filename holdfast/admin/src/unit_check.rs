//! Runs a unit's `check_command` for `holdfast migrate` and `holdfast doctor`.

use std::path::Path;

use anyhow::Result;
use holdfast_config::{Config, Unit, defaults};
use holdfast_host::{ANSWER_WITHIN, files};
use holdfast_proto::control::SharedFile;
use holdfast_system::{Limit, Program};

use crate::escape;

/// Returns the lines that the command prints. `future_files` are a profile's files that are not installed yet.
pub(crate) fn run(config: &Config, unit: &Unit, future_files: &[SharedFile]) -> Result<Vec<String>> {
    if unit.check_command.is_empty() {
        return Ok(Vec::new());
    }
    let copy = tempfile::tempdir()?;
    files::install(copy.path(), future_files, &mut Vec::new())?;
    let in_copy = |word: &String| {
        let file = future_files
            .iter()
            .find(|it| Path::new(defaults::CONFIG_FILE).with_file_name(&it.path) == Path::new(word));
        file.map_or_else(|| word.clone(), |it| copy.path().join(&it.path).display().to_string())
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
        .filter(|it| !it.trim().is_empty())
        .map(escape::printable)
        .collect())
}

/// Describes what a migration changes in the units' services, and what the operator must change in the PBX.
pub(crate) fn describe_changes(future: &Config, future_files: &[SharedFile]) -> Vec<String> {
    let mut lines = Vec::new();
    for unit in &future.units {
        let name = &unit.name;
        if !unit.drop_in.is_empty() {
            lines.push(format!(
                "\nUntil `holdfast leave`, the service of unit {name} gets these settings:"
            ));
            lines.extend(
                unit.drop_in
                    .lines()
                    .map(|line| format!("  {}", escape::printable(line))),
            );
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
