//! Finds files that are replicated although each server needs its own.

use std::collections::BTreeSet;
use std::path::PathBuf;

use holdfast_cluster::server::local_directories::binds;
use holdfast_config::Config;
use holdfast_system::directories::entries;

use super::Node;
use super::finding::Finding;
use super::site::Lack;
use super::units::UNITS;
use crate::paths::list_paths;
use crate::profile::{Directories, Profile};

/// Runs the check on the active node. A standby has no findings, because it does not see the PBX's settings.
pub(super) fn check(node: &Node) -> Option<Finding> {
    let config = node.config().filter(|_| node.runs_unit_checks())?;
    match Profile::of_units(&config.units)?.directories() {
        Ok(named) => machine_bound_files(config, &named).map(|lack| UNITS.warning(lack.what, lack.advice)),
        Err(error) => Some(UNITS.warning(
            format!("The PBX's directories cannot be listed: {error:#}"),
            "Start the PBX, and run doctor again.",
        )),
    }
}

/// Reports the files that are replicated although each server needs its own, such as licences. Only the operator can
/// supply those.
pub(crate) fn machine_bound_files(config: &Config, named: &Directories) -> Option<Lack> {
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
