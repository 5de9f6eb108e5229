//! The marker that keeps every node from starting the PBX during a restore, and the lock that keeps a second one out.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};
use holdfast_cluster::procedure::restore_marker::Origin;
use holdfast_cluster::server::RESTORE_MARKER;
use holdfast_proto::control::{ClusterStatus, NodeStatus};
use holdfast_system::clock::Clock;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use serde::{Deserialize, Serialize};

use super::Selection;

/// The options and the progress of an unfinished restore, from which any node can resume it. It is stored as JSON in
/// the extended attribute [`RESTORE_MARKER`] of the mount's top directory.
#[derive(Serialize, Deserialize)]
pub struct Marker {
    /// The backup's id. Earlier releases wrote it as `backup`. The other name makes them fail to read this marker,
    /// because they would delete the files that are set aside.
    #[serde(rename = "backup_id", alias = "backup")]
    pub(crate) backup: String,
    pub(crate) host: String,
    pub(crate) delete_newer_recordings: bool,
    /// True if the restore starts the PBX at its end.
    pub(crate) start_pbx: bool,
    /// True once the files that were in the way have been set aside, and the copy has begun.
    pub(crate) copying: bool,
    #[serde(default)]
    pub(crate) selection: Selection,
    /// The name of this restore's directory in [`holdfast_config::defaults::SET_ASIDE`].
    #[serde(default = "name_by_time")]
    pub(crate) set_aside: String,
    /// The procedure that has written this marker. Without one, only an operator resumes the restore.
    pub(crate) procedure: Option<Origin>,
    /// Whether the PBX worked before the restore.
    pub(crate) was_working: Option<bool>,
    pub(crate) work_dir: Option<OsString>,
    #[serde(default)]
    pub(crate) without_archive: bool,
}

/// Returns a name for a restore's directory of set-aside files, from the current time in UTC.
pub(crate) fn name_by_time() -> String {
    let now = jiff::Timestamp::from_millisecond(Clock::read().now_unix_ms.cast_signed());
    now.unwrap_or_default().strftime("%Y%m%dT%H%M%SZ").to_string()
}

impl Marker {
    pub fn read(mount: &RootedPath) -> Result<Option<Self>> {
        let parse = || {
            Ok(mount
                .node()?
                .attribute(RESTORE_MARKER)?
                .map(|json| serde_json::from_slice(&json))
                .transpose()?)
        };
        parse().map_err(|error: anyhow::Error| error.context(format!("reading the mount's attribute {RESTORE_MARKER}")))
    }

    pub(crate) fn write(&self, mount: &RootedPath) -> Result<()> {
        mount
            .node()?
            .set_attribute(RESTORE_MARKER, &serde_json::to_vec(self)?)?;
        Ok(mount.open_directory()?.sync_all()?)
    }

    pub(crate) fn remove(mount: &RootedPath) -> Result<()> {
        if mount.node()?.attribute(RESTORE_MARKER)?.is_some() {
            mount.node()?.remove_attribute(RESTORE_MARKER)?;
        }
        Ok(mount.open_directory()?.sync_all()?)
    }
}

/// Returns this node's status if a restore can run here: it must be the active node.
pub(crate) fn active_here(cluster: &ClusterStatus) -> Result<&NodeStatus> {
    let heard = cluster
        .nodes
        .iter()
        .filter(|node| !node.removed && node.last_heard_unix_ms > 0);
    let mut nodes = heard.filter_map(|node| node.status.as_ref());
    let own = nodes.find(|status| status.name == cluster.asked && status.writable);
    own.with_context(|| match cluster.active.as_str() {
        "" => "this command needs an active node, and there is none; see `holdfast status`".into(),
        active => format!("this command must run on the active node; run it on {active}"),
    })
}

/// Opens the active mount and locks it. The returned file keeps other restores and imports out until it is closed.
pub fn lock(path: &Path) -> Result<(RootedPath, File)> {
    let opened = RootedPath::open_root(path).and_then(|mount| Ok((mount.open_directory()?, mount)));
    let (root, mount) = opened.with_context(|| format!("opening {}", escape::path(path)))?;
    rustix::fs::fgetxattr(&root, "holdfast.class", &mut [0; 64][..])
        .with_context(|| format!("{} is not the active mount; see `holdfast status`", escape::path(path)))?;
    let held = holdfast_setup::directory_lock::take(&mount).context("locking the mount")?;
    Ok((
        mount,
        held.context("another restore or import is running; wait until it ends")?,
    ))
}
