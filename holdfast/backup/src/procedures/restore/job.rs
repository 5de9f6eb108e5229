//! The actions of `holdfast backup restore`, and the data that they keep in the procedure's record.
//!
//! The *marker* is an extended attribute of the mount's root. It is replicated, describes the restore, and keeps every
//! node from starting the PBX. Any active node that finds it can complete the restore, so this node must give up once
//! another has become active.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_cluster::client;
use holdfast_cluster::procedure::runner::{Action, Superseded};
use holdfast_cluster::procedure::{Context, job};
use holdfast_cluster::server::SETTINGS_FILE;
use holdfast_cluster::terminal::output::note;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_health::status::Owner;
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::software::RestoredRequest;
use holdfast_proto::software::software_client::SoftwareClient;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use serde::{Deserialize, Serialize};

use super::download::{Download, work_directory};
use crate::restic::deleted::Filter;
use crate::restic::{Repository, Site, check_room, checksums};
use crate::restore::marker::{Marker, active_here, lock, name_by_time};
use crate::restore::{Comparison, Rules, SavedClasses, WORK_DIR};

const RECORDED_WITHIN: Duration = Duration::from_secs(20);
#[derive(Serialize, Deserialize)]
pub struct Job {
    pub(super) marker: Marker,
    /// The Raft term in which the operator has confirmed. Another term means that there has been an election since.
    pub(super) term: u64,
    /// The work directory that holds the download.
    pub(super) work: OsString,
    /// The directory in `work` that corresponds to the top of the mount.
    pub(super) files: OsString,
    /// When the backup was made.
    #[serde(default)]
    pub(super) backup_unix_ms: u64,
    /// The backup's classes for the selected directories.
    #[serde(default)]
    pub(super) classes: SavedClasses,
    /// The open mount and its lock. They are kept open between actions, because they belong to one period as the active
    /// node. Opening the path again could reach a later mount, in which another node may have finished the restore and
    /// started the PBX.
    #[serde(skip)]
    pub(super) mount: Option<(RootedPath, File)>,
    /// This process has read every byte of the download.
    #[serde(skip)]
    pub(super) is_verified: bool,
}

impl job::Job for Job {
    const KEY: &str = "Restore";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        // Deleting the download needs neither the active role nor the mount, and a failure is only reported.
        if *action == Action::DeleteDownload {
            if let Err(error) = RootedPath::anywhere(Path::new(&self.work)).and_then(|work| work.remove_tree()) {
                note(&format!("Cannot delete {}: {error}", escape::path(&self.work)));
            }
            return Ok(());
        }
        let status = cx.status()?;
        if !status.active.is_empty() && status.active != status.asked {
            return Err(self.superseded(&format!("{} has become active", status.active)));
        }
        let node = active_here(&status)?;
        // The mount is put back only if the action succeeds, so the attempt after a failure opens it anew.
        let (mount, mount_lock) = self
            .mount
            .take()
            .map_or_else(|| lock(Path::new(&node.mount_path)), Ok)?;
        // The password of a repository that the operator has named is on no other node.
        let lacks_backup = format!(
            "this node lacks the backup {0:.8} and cannot get it. Run `holdfast backup restore {0:.8} --repository \
             REPOSITORY --password-file FILE` here",
            self.marker.backup
        );
        match action {
            Action::Download => self.download(cx, &status, &mount).context(lacks_backup)?,
            Action::CopyBackup => {
                // The download may have changed or gone since the last action. A process that has not read it yet must
                // verify its contents; otherwise comparing the metadata is enough.
                let is_usable = if self.is_verified {
                    checksums::is_unchanged
                } else {
                    checksums::is_intact
                };
                if Marker::read(&mount)?.is_some()
                    && !RootedPath::open_root(self.files.as_ref()).is_ok_and(|files| is_usable(&files))
                {
                    self.download(cx, &status, &mount).context(lacks_backup)?;
                }
                self.copy(cx, &mount)?;
            }
            Action::MarkRestore if node.term == self.term => self.marker.write(&mount)?,
            // In a later term, another node may have begun to copy under this marker.
            Action::MarkRestore | Action::UnmarkRestore
                if node.term != self.term && Marker::read(&mount)?.is_some() =>
            {
                return Err(self.superseded("this node has lost its role meanwhile"));
            }
            Action::MarkRestore => return Err(Superseded("this node has lost its role meanwhile".to_owned()).into()),
            Action::UnmarkRestore => Marker::remove(&mount)?,
            _ => bail!("a restore has no action {action:?}"),
        }
        self.mount = Some((mount, mount_lock));
        Ok(())
    }

    fn advice(&self, _: bool) -> String {
        format!("{}\n{}", job::RETRY, self.how_to_resume())
    }
}

impl Job {
    /// Tells the operator how an interrupted restore is completed.
    pub(crate) fn how_to_resume(&self) -> String {
        let mut text = match self.marker.procedure {
            Some(_) => "The active node completes the restore; see `holdfast status`. If it cannot,".to_owned(),
            None => "If another node is active,".to_owned(),
        };
        text += &format!(" run `holdfast backup restore {:.8}` there.", self.marker.backup);
        if !self.work.is_empty() {
            text += &format!(
                " Once another node has completed it, delete {} here.",
                escape::path(&self.work)
            );
        }
        format!("No node starts the PBX on half-restored data. {text}")
    }

    /// Downloads the marker's backup from the repository of this node's backup job, and checks that the mount has room
    /// for it. A backup's id is the hash of its contents, so a copy in any repository will do.
    fn download(&mut self, cx: &Context, status: &ClusterStatus, mount: &RootedPath) -> Result<()> {
        let marker = &self.marker;
        let file_system = active_here(status)?.file_system_created_ns;
        let repository = &Repository::open(&cx.config_file.with_file_name(SETTINGS_FILE))?;
        let mut listed = repository.complete(&marker.host, file_system)?.into_iter();
        let backup = listed.find(|entry| entry.backup.id == marker.backup);
        let backup = &backup.context("it is not in this node's repository")?.backup;
        let parent = marker
            .work_dir
            .as_ref()
            .map(Path::new)
            .filter(|directory| directory.is_dir());
        let work = work_directory(parent.unwrap_or(WORK_DIR.as_ref()), status, mount)?;
        self.classes = Site::classes(repository, backup)?.selected(&marker.selection, mount);
        let rules = Rules::new(
            &self.classes.over(&cx.classes()?),
            !marker.delete_newer_recordings,
            marker.selection.clone(),
        );
        let download = Download {
            repository,
            backup,
            without_archive: marker.without_archive,
            file_system,
        };
        let files = download.run(cx, &rules, mount, &work)?;
        let comparison = Comparison {
            backup: &files,
            mount,
            rules: &rules,
            is_copying: marker.copying,
        };
        check_room(mount, comparison.plan()?.bytes_needed()).context("the mount has no room for it")?;
        self.work = work.path().into();
        self.files = files.path().into();
        self.backup_unix_ms = backup.made_unix_ms();
        self.is_verified = true;
        Ok(())
    }

    fn superseded(&self, why: &str) -> anyhow::Error {
        Superseded(format!("{why}\n{}", self.how_to_resume())).into()
    }

    /// Tells the daemon that the data has been restored, because the backup may be older than the images that the
    /// cluster has recorded for the data.
    fn report_restore(&self, cx: &Context) -> Result<()> {
        let request = RestoredRequest {
            backup_unix_ms: self.backup_unix_ms,
        };
        let request = async |to| SoftwareClient::new(to).restored(request).await;
        client::ask(&cx.socket, RECORDED_WITHIN, request)?;
        Ok(())
    }

    /// Copies the downloaded files into the mount, and then removes the marker. Without a marker, the restore is
    /// complete already.
    ///
    /// All changes to the mount form one log, so a node that has any change also has those before it. A node that has a
    /// restored file therefore knows from the marker that copying has begun.
    fn copy(&self, cx: &Context, mount: &RootedPath) -> Result<()> {
        let Some(mut marker) = Marker::read(mount)? else {
            return Ok(());
        };
        if (&marker.backup, &marker.selection) != (&self.marker.backup, &self.marker.selection) {
            return Err(Superseded("another restore has taken the place of this one".to_owned()).into());
        }
        let files = RootedPath::open_root(Path::new(&self.files));
        let comparison = Comparison {
            backup: &files.with_context(|| format!("opening {}", escape::path(&self.files)))?,
            mount,
            rules: &Rules::new(
                &self.classes.over(&cx.classes()?),
                !marker.delete_newer_recordings,
                marker.selection.clone(),
            ),
            is_copying: marker.copying,
        };
        if marker.copying {
            // An earlier attempt has begun to copy. Its unfinished copies are set aside in a new directory, so that
            // they do not get mixed with the files from before the restore.
            marker.set_aside = name_by_time();
        }
        // Filter and plan again: the PBX has gone on writing since the preview, and recordings have gone on expiring.
        let work = RootedPath::open_root(self.work.as_ref())?;
        let mut filter = Filter::reopen(comparison.backup, &work, self.backup_unix_ms)?;
        filter.ask_cluster(&cx.socket).and_then(|()| filter.apply())?;
        let plan = comparison.plan()?;
        let excluded = comparison.clear_way(&plan, &marker.set_aside)?;
        // Record that copying has begun before the first file is copied, so that a later attempt knows it.
        marker.copying = true;
        marker.procedure = self.marker.procedure.clone();
        marker.write(mount)?;
        self.classes.apply(&comparison, &cx.classes()?)?;
        comparison.copy(&plan, excluded, &marker.set_aside)?;
        // Removing the marker lets the PBX start, so it comes last.
        checksums::ensure_unchanged(comparison.backup)?;
        self.report_restore(cx)?;
        Marker::remove(mount)?;
        cx.say("The restore is complete and on two disks.");
        if let aside = mount.join(SET_ASIDE)
            && aside.metadata().is_ok()
        {
            let aside = escape::path(aside.path());
            cx.say(&format!(
                "The previous files are in {aside}. `holdfast backup discard` deletes them."
            ));
        }
        Ok(())
    }
}
