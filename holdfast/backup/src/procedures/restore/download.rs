//! Downloads the selected files of a backup into a work directory outside the mount. Recordings that have been deleted
//! since the backup are removed from the download, so that a restore does not bring them back.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::procedure::Context;
use holdfast_proto::control::ClusterStatus;
use holdfast_recordings::deletions::KEPT_FOR_MS;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::restic::deleted::Filter;
use crate::restic::{self, Backup, Repository};
use crate::restore::Rules;

pub(crate) struct Download<'a> {
    pub repository: &'a Repository,
    pub backup: &'a Backup,
    /// The archive of the recordings is not asked which recordings have been deleted.
    pub without_archive: bool,
    /// The creation time of the cluster's file system, which identifies it.
    pub file_system: u64,
}

impl Download<'_> {
    /// Downloads the backup into `work`, and returns the directory there that corresponds to the top of the mount.
    pub(crate) fn run(&self, cx: &Context, rules: &Rules, mount: &RootedPath, work: &RootedPath) -> Result<RootedPath> {
        let repository = self.repository;
        let backup = self.backup;
        let files = restic::download(repository, backup, rules, &[], mount, work)?;
        let mut filter = Filter::new(repository, backup, &files, work)?;
        // The cluster remembers only the recent deletions in its own file system. For an older or a foreign backup,
        // later backups and the archives, which know all deletions, are asked too.
        filter.ask_cluster(&cx.socket)?;
        let is_recent = backup.made_unix_ms() + KEPT_FOR_MS > unix_ms();
        if !(is_recent && backup.file_system() == Some(self.file_system)) {
            let mut archives = filter.ask_backups(repository, backup, self.without_archive)?;
            archives.extend(cx.config().ok().and_then(|config| config.recordings.archive));
            if !self.without_archive {
                filter.ask_archives(&archives)?;
            }
        }
        filter.apply()?.iter().for_each(|line| cx.say(line));
        Ok(files)
    }
}

/// Returns the directory in `parent` that gets this node's downloads.
pub(super) fn work_directory(parent: &Path, status: &ClusterStatus, mount: &RootedPath) -> Result<RootedPath> {
    let parent = RootedPath::open_root(parent).with_context(|| format!("--work-dir {}", escape::path(parent)))?;
    ensure!(
        !parent.path().starts_with(mount.path()),
        "--work-dir must be outside the mount"
    );
    Ok(parent.join(format!("holdfast-restore-{:.8}-{}", status.cluster_id, status.asked)))
}
