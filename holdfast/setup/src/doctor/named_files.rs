//! Finds files that the PBX's settings name but that a standby may lack, because the settings have changed since the
//! migration.
//!
//! The profile lists the paths in the settings, and `migrate::named_files` decides whether each must be replicated,
//! compared between the nodes, or only present on each.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::shell_line;
use holdfast_config::Config;
use holdfast_system::directories::entries;
use holdfast_system::escape;

use super::Node;
use super::finding::Finding;
use super::site::Lack;
use super::units::UNITS;
use crate::migrate::named_files::{Common, is_shared};
use crate::paths::{list_paths, replicated_directories};
use crate::profile::{Directories, Profile};

/// Runs the check on the active node. A standby has no findings, because it does not see the PBX's settings.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let Some(config) = node.config().filter(|_| node.runs_unit_checks()) else {
        return Vec::new();
    };
    let Some(profile) = Profile::of_units(&config.units) else {
        return Vec::new();
    };
    match profile.directories() {
        Ok(named) => review(config, &named),
        Err(error) => vec![UNITS.warning(
            format!("The files that the PBX's settings name cannot be listed: {error:#}"),
            "Start the PBX, and run doctor again.",
        )],
    }
}

fn review(config: &Config, named: &Directories) -> Vec<Finding> {
    let replicated = replicated_directories(config);
    let common = Common {
        replicated: &replicated,
        units: &config.units,
    };
    let mut to_replicate = BTreeSet::new();
    let mut to_compare = BTreeSet::new();
    // A directory with a replicated part, such as Asterisk's data directory, is replicated part by part.
    let has_replicated_part = |directory: &Path| replicated.iter().any(|part| part.starts_with(directory));
    let directories =
        (named.replicated.iter()).filter(|directory| is_shared(directory) || !has_replicated_part(directory));
    for need in directories.chain(&named.files).filter_map(|path| common.need_of(path)) {
        match need.directory {
            Some(directory) => drop(to_replicate.insert(directory)),
            None => to_compare.extend(need.compared),
        }
    }

    let mut findings = Vec::new();
    for directory in to_replicate.iter().map(escape::path) {
        findings.push(UNITS.warning(
            format!("The PBX's settings name files in {directory}, which is not replicated."),
            format!(
                "Run `{}`. If each server needs its own, add it to the unit's `local_data`.",
                shell_line(&["holdfast", "migrate", "--add", &directory])
            ),
        ));
    }
    if !to_compare.is_empty() {
        findings.push(UNITS.warning(
            format!(
                "The PBX's settings name {}, which a standby may lack.",
                list_paths(&to_compare)
            ),
            "Add each path to the unit's `compare`, then run `holdfast config apply` and `holdfast pbx sync`. If each \
             server needs its own, add it to the unit's `local_data`.",
        ));
    }
    let required = common.required(named);
    if !required.is_empty() {
        findings.push(UNITS.warning(
            format!("The PBX needs {}, which a standby may lack.", list_paths(&required)),
            "Add each path to the unit's `requires`, and run `holdfast config apply`. Status then names a server without it.",
        ));
    }
    findings.extend(left_to_operator(config, named).map(|lack| UNITS.warning(lack.what, lack.advice)));
    if findings.is_empty() {
        findings.push(UNITS.ok("The files that the PBX's settings name are replicated or compared."));
    }
    findings
}

/// Returns the problems with the named files that no command can correct, so that the operator must.
pub(crate) fn left_to_operator(config: &Config, named: &Directories) -> impl Iterator<Item = Lack> + use<> {
    missing_certificates(named)
        .into_iter()
        .chain(machine_bound_files(config, named))
}

/// Reports the certificates and keys that the settings name and this node lacks. If an earlier release has migrated the
/// PBX, only the PBX's original server may have such a file.
fn missing_certificates(named: &Directories) -> Option<Lack> {
    let is_certificate = |file: &&PathBuf| {
        let extension = file.extension().unwrap_or_default();
        ["cer", "crt", "key", "pem"].iter().any(|known| extension == *known)
    };
    let missing = named.files.iter().filter(is_certificate).filter(|file| !file.exists());
    let missing: BTreeSet<PathBuf> = missing.cloned().collect();
    (!missing.is_empty()).then(|| Lack {
        what: format!(
            "The PBX's settings name {}, which this node lacks.",
            list_paths(&missing)
        ),
        advice: "Copy each from the server that has it, and run `holdfast config update`.".into(),
    })
}

/// Reports the files that are replicated although each server needs its own, such as licences. Only the operator can
/// supply those.
fn machine_bound_files(config: &Config, named: &Directories) -> Option<Lack> {
    let bound = binds(&config.units);
    let is_replicated = |path: &&PathBuf| {
        let is_kept = config.units.iter().any(|unit| unit.keep_local.contains(path));
        !is_kept && bound.iter().any(|bind| path.starts_with(bind) && *path != bind)
    };
    let has_files = |path: &&PathBuf| entries(path).next().is_some();
    let paths: BTreeSet<_> = named
        .local
        .iter()
        .filter(is_replicated)
        .filter(has_files)
        .cloned()
        .collect();
    (!paths.is_empty()).then(|| Lack {
        what: format!(
            "Each server needs its own files in {}, but all have the same.",
            list_paths(&paths)
        ),
        advice:
            "Install them on each server while it is a standby. Then add each path to the unit's `keep_local`, and run \
                 `holdfast config apply`."
                .to_owned(),
    })
}
