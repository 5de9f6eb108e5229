//! `holdfast backup restore`. No other procedure is an obstacle to it.
//!
//! The marker in the file system keeps the PBX stopped on every node, and lets another node resume. This node continues
//! only while it is active and finds its own marker.

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_beneath::RootedPath;
use holdfast_host::SET_ASIDE;
use holdfast_proto::control::{Classes, ClusterStatus, ListClassesRequest};
use holdfast_proto::software::RestoredRequest;
use holdfast_proto::software::software_client::SoftwareClient;
use holdfast_recordings::deletions::KEPT_FOR_MS;
use holdfast_status::internal::Key;
use holdfast_status::view::Cluster;
use serde::{Deserialize, Serialize};

use super::session::Session;
use super::{Context, Ended, live};
use crate::backup::{self, Backup, Repository, check_room, deleted::Filter};
use crate::client::{ANSWER_WITHIN, block_on};
use crate::escape;
use crate::restore::marker::{Marker, active_here, lock, name_by_time};
use crate::restore::{Comparison, Rules, Selection};
use crate::runner::{Action, Check, Effect, Procedure, Step, Superseded};

pub const NAME: &str = "restore";
const RECORDED_WITHIN: Duration = Duration::from_secs(20);

/// Finds a backup by the operator's words for its cluster and for itself, and returns it with the cluster's name.
pub type Choose<'a> = &'a dyn Fn(&ClusterStatus, Option<String>, &str) -> Result<(Backup, String)>;

pub struct Restore<'a> {
    pub repository: &'a Repository,
    pub backup: Option<&'a str>,
    pub host: Option<&'a str>,
    pub choose: Choose<'a>,
    pub only: &'a [PathBuf],
    pub except: &'a [PathBuf],
    pub delete_newer_recordings: bool,
    pub without_archive: bool,
    pub verbose: bool,
    pub work_dir: &'a Path,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    marker: Marker,
    /// The term in which the operator has confirmed.
    term: u64,
    /// The directory of the download, and the top of the backup's files in it.
    work: OsString,
    files: OsString,
    #[serde(default)]
    backup_unix_ms: u64,
    /// The mount of one period as the active node, and its lock. A path could reach a later mount, in which another node
    /// may have finished the restore and started the PBX.
    #[serde(skip)]
    mount: Option<(RootedPath, File)>,
}

impl Restore<'_> {
    pub fn run(&self, cx: &Context<'_>) -> Result<Ended> {
        let session = Session::open(cx, NAME)?;
        let status = cx.status()?;
        let node = active_here(&status)?;
        let (mount, held) = lock(Path::new(&node.mount_path))?;
        let earlier = Marker::read(&mount)?;
        // An earlier restore may have copied everything without having started the PBX.
        let record = session.earlier().ok().flatten();
        let owes_start = record
            .is_some_and(|it| it.progress.is_down && matches!(it.job, live::Job::Restore(job) if job.marker.start_pbx));
        if session.has_waited && earlier.is_none() && self.backup.is_none() {
            cx.say("The restore that was under way has ended; see `holdfast status`. No other was begun.");
            return Ok(Ended::Unchanged);
        }
        let host = self.host.or(earlier.as_ref().map(|it| &*it.host)).map(str::to_owned);
        let wanted = self.backup.or(earlier.as_ref().map(|it| &*it.backup));
        let (backup, host) = (self.choose)(&status, host, wanted.unwrap_or("latest"))?;
        let selection = self.selection(&mount, earlier.as_ref(), &backup)?;
        let resumed = earlier
            .as_ref()
            .filter(|it| it.backup == backup.id && it.selection == selection);
        let verb = if resumed.is_some() {
            "Resuming the restore of"
        } else {
            "Restoring"
        };
        let (mount_path, options) = (escape::path(&node.mount_path), selection.options());
        cx.say(&format!("{verb} backup {backup} into {mount_path}{options}."));

        let delete_newer_recordings =
            self.delete_newer_recordings || resumed.is_some_and(|it| it.delete_newer_recordings);
        let classes = classes(cx)?;
        let rules = Rules::new(&classes, !delete_newer_recordings, selection);
        let work = self.work_directory(&status, &mount)?;
        ensure!(
            !cx.is_dry_run || earlier.is_none() || resumed.is_some() || work.find()?.is_none(),
            "this dry run would delete the download of the unfinished restore. Choose another --work-dir"
        );
        let comparison = Comparison {
            backup: &backup::download(self.repository, &backup, &rules, &mount, &work, cx.console)?,
            mount: &mount,
            rules: &rules,
            is_copying: resumed.is_some_and(|it| it.copying),
        };
        let filter = Filter::new(self.repository, &backup, comparison.backup, &work, &|line| cx.say(line))?;
        self.leave_out_deleted(cx, &backup, filter, node.file_system_created_ns)?;
        let preview = comparison.plan()?;
        cx.say(&preview.describe(self.verbose));
        let shown = escape::path(work.path());
        let unchanged = format!("Nothing was changed. The download stays in {shown} for the next attempt");
        let (floor, and_floor) = match preview.writes_above_floor(&classes) {
            true => (node.logs_floor_bytes, " and the floor for logs and recordings"),
            false => (0, ""),
        };
        check_room(&mount, preview.bytes_needed() + floor).with_context(|| {
            format!(
                "the mount has no room for the backup next to the files that it replaces{and_floor}. Run `holdfast backup \
                 discard`, delete what you no longer need, or restore less with --only or --except. {unchanged}"
            )
        })?;
        if cx.is_dry_run {
            cx.say(&format!("The download stays in {shown} for the next attempt."));
        } else {
            let question = "This stops the PBX and ends all calls. Continue?";
            cx.confirm(question, &format!("the restore was not confirmed. {unchanged}"))?;
        }

        let was_running = owes_start || Cluster::of(&cx.status()?).in_force(Key::Stop).is_none();
        let marker = Marker {
            backup: backup.id.clone(),
            host,
            delete_newer_recordings,
            start_pbx: earlier.as_ref().map_or(was_running, |it| it.start_pbx),
            copying: comparison.is_copying,
            selection: rules.selection.clone(),
            set_aside: resumed.map_or_else(name_by_time, |it| it.set_aside.clone()),
        };
        let command = format!("backup restore {:.8}{options}", backup.id);
        let procedure = procedure(&command, marker.start_pbx, earlier.is_some());
        let job = Job {
            marker,
            term: node.term,
            work: work.path().into(),
            files: comparison.backup.path().into(),
            backup_unix_ms: backup.unix_ms(),
            mount: Some((mount, held)),
        };
        session.begin(procedure, live::Job::Restore(job.into()), Duration::ZERO, Vec::new())
    }

    /// The cluster knows the recent deletions of its own file system, and the archive knows all.
    fn leave_out_deleted(&self, cx: &Context<'_>, backup: &Backup, mut filter: Filter<'_>, own: u64) -> Result<()> {
        filter.ask_cluster(&cx.socket)?;
        let is_recent = backup.unix_ms() + KEPT_FOR_MS > crate::clock::Clock::read().now_unix_ms;
        if !(is_recent && backup.file_system() == Some(own)) {
            let mut archives =
                filter.ask_backups(self.repository, backup, self.without_archive, &|line| cx.say(line))?;
            archives.extend(cx.config().ok().and_then(|config| config.recordings.archive));
            if !self.without_archive {
                filter.ask_archives(&archives)?;
            }
        }
        filter.apply()?.iter().for_each(|line| cx.say(line));
        Ok(())
    }

    /// A restore must cover all that an unfinished one has begun to change.
    fn selection(&self, mount: &RootedPath, earlier: Option<&Marker>, backup: &Backup) -> Result<Selection> {
        let given = Selection::new(&mount.path(), self.only, self.except)?;
        match earlier {
            Some(earlier) if given.is_everything() && earlier.backup == backup.id => Ok(earlier.selection.clone()),
            Some(earlier) if !given.is_everything() && given != earlier.selection => bail!(
                "a restore of other paths is unfinished; finish it first with `holdfast backup restore{}`",
                earlier.selection.options()
            ),
            _ => Ok(given),
        }
    }

    fn work_directory(&self, status: &ClusterStatus, mount: &RootedPath) -> Result<RootedPath> {
        let parent = RootedPath::open_root(self.work_dir);
        let parent = parent.with_context(|| format!("--work-dir {}", escape::path(self.work_dir)))?;
        ensure!(
            !parent.path().starts_with(mount.path()),
            "--work-dir must be outside the mount"
        );
        Ok(parent.join(format!("holdfast-restore-{:.8}-{}", status.cluster_id, status.asked)))
    }
}

/// With `is_resumed`, the data is half restored already, so there is no way back.
pub(super) fn procedure(command: &str, starts_pbx: bool, is_resumed: bool) -> Procedure {
    let stop = vec![Key::Stop.to_string()];
    let start = Action::Release(if starts_pbx { stop.clone() } else { Vec::new() });
    let steps = vec![
        Step {
            evidence: Some(Check::PbxStopped),
            undo: vec![Action::UnmarkRestore, start.clone()],
            undo_evidence: Some(Check::Serving),
            effect: Effect::Stops,
            commits: is_resumed.then_some(Check::Always),
            // The daemon looks for the marker when it gets the order.
            ..Step::new("Stopping the PBX", [Action::MarkRestore, Action::Give(stop)])
        },
        Step {
            commits: Some(Check::Always),
            ..Step::new("Restoring the files", [Action::CopyBackup])
        },
        Step {
            effect: Effect::Starts,
            retries: 2,
            ..Step::new(
                if starts_pbx {
                    "Starting the PBX"
                } else {
                    "Leaving the PBX stopped"
                },
                [start],
            )
        },
        Step::new("Deleting the download", [Action::DeleteDownload]),
        Step::check_service(),
    ];
    Procedure::new(command, &[], steps)
}

fn classes(cx: &Context<'_>) -> Result<Classes> {
    block_on(async {
        let daemon = cx.daemon().await?;
        Ok(daemon
            .answer(ANSWER_WITHIN, daemon.client().list_classes(ListClassesRequest {}))
            .await?)
    })
}

impl Job {
    pub(super) fn how_to_resume(&self) -> String {
        format!(
            "No node starts the PBX on half-restored data. To resume on another node that is active, run `holdfast backup \
             restore {:.8}` there, and delete {} here.",
            self.marker.backup,
            escape::path(&self.work)
        )
    }

    pub(super) fn act(&mut self, cx: &Context<'_>, action: &Action) -> Result<()> {
        if *action == Action::DeleteDownload {
            if let Err(error) = RootedPath::anywhere(Path::new(&self.work)).and_then(|work| work.remove_tree()) {
                cx.console
                    .note(&format!("Cannot delete {}: {error}", escape::path(&self.work)));
            }
            return Ok(());
        }
        let status = cx.status()?;
        if !status.active.is_empty() && status.active != status.asked {
            return Err(self.superseded(&format!("{} has become active", status.active)));
        }
        let node = active_here(&status)?;
        let (mount, held) = self
            .mount
            .take()
            .map_or_else(|| lock(Path::new(&node.mount_path)), Ok)?;
        match action {
            Action::CopyBackup => self.copy(cx, &mount)?,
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
        self.mount = Some((mount, held));
        Ok(())
    }

    fn superseded(&self, why: &str) -> anyhow::Error {
        Superseded(format!("{why}\n{}", self.how_to_resume())).into()
    }

    /// The backup may be older than the recorded images. An older daemon has no such record.
    fn doubt_versions(&self, cx: &Context<'_>) -> Result<()> {
        let request = RestoredRequest {
            backup_unix_ms: self.backup_unix_ms,
        };
        block_on(async {
            let daemon = cx.daemon().await?;
            let call = async {
                match SoftwareClient::new(daemon.channel()).restored(request).await {
                    Err(status) if status.code() == tonic::Code::Unimplemented => Ok(tonic::Response::new(())),
                    answer => answer.map(|answer| answer.map(drop)),
                }
            };
            Ok(daemon.answer(RECORDED_WITHIN, call).await?)
        })
    }

    /// All changes form one log, so a node that has any of them also has those before it.
    fn copy(&self, cx: &Context<'_>, mount: &RootedPath) -> Result<()> {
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
            rules: &Rules::new(&classes(cx)?, !marker.delete_newer_recordings, marker.selection.clone()),
            is_copying: marker.copying,
        };
        if marker.copying {
            // Unfinished copies must not get mixed with the files from before the restore.
            marker.set_aside = name_by_time();
        }
        // The PBX has gone on writing since the preview, and recordings have gone on expiring.
        let work = RootedPath::open_root(self.work.as_ref())?;
        let mut filter = Filter::reopen(comparison.backup, &work, self.backup_unix_ms)?;
        filter.ask_cluster(&cx.socket).and_then(|()| filter.apply())?;
        let plan = comparison.plan()?;
        let spared = comparison.clear_way(&plan, &marker.set_aside)?;
        marker.copying = true;
        marker.write(mount)?;
        comparison.copy(&plan, spared, &marker.set_aside, cx.console)?;
        self.doubt_versions(cx)?;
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
