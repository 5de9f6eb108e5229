//! Finds what an update must replicate or require: the profile's new binds, and what the PBX's own settings name.

use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_cluster::server::local_directories::binds;
use holdfast_config::Config;

use crate::commands::migrate::discovery::{Discovery, Questions};
use crate::profile::Profile;

fn discovery<'a>(future: &Config, profile: &'a Profile) -> Discovery<'a> {
    Discovery {
        units: future.units.clone(),
        profile: Some(profile),
        questions: Questions::Declined,
    }
}

/// Returns the directories that a migration with this profile would replicate. It leaves out those that overlap a
/// replicated one, or that a unit accepts as local.
pub(super) fn new_directories(future: &Config, profile: &Profile, new_binds: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut replicated = Vec::from_iter(binds(&future.units));
    replicated.push(future.mount.path.clone());
    let is_settled = |directory: &Path| {
        let overlaps = |known: &PathBuf| directory.starts_with(known) || known.starts_with(directory);
        replicated.iter().any(overlaps) || future.units.iter().any(|unit| unit.accepts_local(directory))
    };
    let mut directories = new_binds.to_vec();
    directories.retain(|directory| !is_settled(directory));
    let known = [&replicated[..], &directories].concat();
    directories.extend(discovery(future, profile).directories(&known)?);
    directories.retain(|directory| directory.is_dir() && !is_settled(directory));
    Ok(directories)
}

/// Returns the configuration `text`, extended so that a unit requires the files that the profile names.
pub(super) fn with_required_files(future: &Config, text: &str, profile: &Profile) -> Result<String> {
    discovery(future, profile).with_required_files(&future.file, text)
}
