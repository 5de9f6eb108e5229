//! Reviews a compose unit's files with the Compose program, as vip-agent does.

use holdfast_cluster::server::output;
use holdfast_config::compose::{Remarks, review};
use holdfast_config::{Config, Unit, UnitControl};
use holdfast_system::docker::Compose;

use crate::server::comparison::with_engine;

/// Returns the remarks on a compose unit's files. Returns `None` if the unit is of another kind, if its compose file is
/// in the replicated data, or if Compose cannot resolve the project on this node.
pub(crate) fn remarks(config: &Config, unit: &Unit) -> Option<Remarks> {
    let (UnitControl::Compose(compose), mount) = (&unit.control, &config.mount.path) else {
        return None;
    };
    let replicated = Vec::from_iter(config.units.iter().flat_map(|it| &it.binds).cloned());
    if replicated.iter().chain([mount]).any(|it| compose.file.starts_with(it)) {
        return None;
    }
    // The check of the unit reports this.
    compose.check_aliases().ok()?;
    let variables = config.unit_variables().into_iter().chain([
        ("HOLDFAST_UNIT", unit.name.clone()),
        ("PWD", compose.directory().display().to_string()),
    ]);
    let mut words = vec!["env".to_owned()];
    words.extend(variables.map(|(name, value)| format!("{name}={value}")));
    words.extend(with_engine(compose, Compose::find().ok()?.words));
    words.extend(compose.files().iter().map(|file| format!("--file={}", file.display())));
    words.push("config".to_owned());
    let text = output(&words).ok()?;
    Some(review(&text, unit, mount, &replicated))
}
