//! What tells a server that it has left its cluster, or is leaving it.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::server::services;

/// The name of the procedure of `holdfast leave`.
pub const PROCEDURE: &str = "leave";
/// Holdfast's services do not start while this file lies next to the configuration.
pub const MARKER: &str = "left";
/// The service that continues `holdfast leave` after the daemon has stopped, even across a reboot.
pub const SERVICE: &str = "holdfast-leave.service";

/// How a server has left its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Left {
    WithPbx,
    AsStandby,
}

/// Returns how this server has left its cluster, if it has.
pub fn state(config_file: &Path) -> Option<Left> {
    let marker = config_file.with_file_name(MARKER);
    let has_pbx = fs::read_to_string(&marker).is_ok_and(|text| text.trim() == "pbx");
    marker
        .exists()
        .then_some(if has_pbx { Left::WithPbx } else { Left::AsStandby })
}

/// Returns true while the service that continues `holdfast leave` is installed.
pub fn is_unfinished() -> bool {
    Path::new(crate::server::files::SYSTEMD).join(SERVICE).exists()
}

pub fn remove_service() -> Result<()> {
    services::remove(SERVICE)
}
