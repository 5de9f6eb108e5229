//! What Holdfast knows about certbot, which renews the certificates in a directory that a site may replicate.
//!
//! Every server keeps its timer. A drop-in skips the service where that directory is the local one, because certbot
//! would otherwise renew a stale copy, or fail because its challenge goes to the active node.

use std::path::Path;

use super::drop_ins::mount_condition;
use super::{Systemd, is_booted};
use crate::pbx::units::Binds;

const DIRECTORY: &str = "/etc/letsencrypt";
/// The names of the service and its timer in Debian's package, in Fedora's, and in the snap.
const NAMES: [&str; 3] = ["certbot", "certbot-renew", "snap.certbot.renew"];

pub(crate) fn is_replicated(binds: &Binds) -> bool {
    binds.replicated().iter().any(|path| path == Path::new(DIRECTORY))
}

pub(crate) async fn has_timer() -> bool {
    for name in NAMES.iter().filter(|_| is_booted()) {
        if Systemd::new(&format!("{name}.timer")).runs().await.unwrap_or(false) {
            return true;
        }
    }
    false
}

pub(super) fn services() -> [String; 3] {
    NAMES.map(|name| format!("{name}.service"))
}

/// Returns the first line of the drop-in. The mount in it distinguishes this node's drop-ins from those of another agent
/// on the same machine.
pub(super) fn heading(mount: &Path) -> String {
    format!("# Written by Holdfast. Only the certificates in {mount:?} are renewed.\n")
}

pub(super) fn condition() -> String {
    format!("[Service]\n{}", mount_condition(&[DIRECTORY.into()]))
}
