//! Looks after the recordings on the active node: notes interruptions, repairs headers, expires versions and archives.
//!
//! The crate `holdfast-recordings` decides what is uploaded and deleted. This module schedules that work.
//!
//! Whatever must survive a failover is in the replicated metadata (`records`). The lists of pending work are in memory,
//! and a scan of the inodes rebuilds them. Nothing here uses the daemon's own mount, which could deadlock it.

mod archiver;
mod header;
mod inventory;
mod preview;
mod purge;
mod records;
mod renames;
mod service;
mod upkeep;
mod volume;

pub(crate) use preview::preview;
pub(crate) use service::RecordingsService;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use holdfast_config::recordings::{Archive, Recordings as Settings};
use holdfast_fuse_mount::recordings::{RecordingRules, Recordings};
use holdfast_proto::control::{Notice, RecordingsStatus};
use holdfast_proto::recordings::Interruption;
use holdfast_recordings::backlog::Backlog;
use holdfast_replicator::Handle;
use holdfast_replicator::clock::{boottime_ms, unix_ms};
use holdfast_replicator::roles::{Reign, Role};
use holdfast_replicator::view::View;
use holdfast_storage::types::Ino;
use tokio::sync::watch;

use crate::live::Live;
use crate::report::catalog;
use crate::shared::{MountKind, Shared};
use crate::{background, words};

/// A recording that has waited this long for the archive is a problem.
const BACKLOG_AGE_MS_MAX: u64 = 3_600_000;
/// A shorter outage of the archive is not reported.
const OUTAGE_MS: u64 = 6000;
/// A version that could not be kept is reported for this long, or until `holdfast clear`.
const NOT_KEPT_MS: u64 = 24 * 3_600_000;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under the lock")
}

/// The state of one period as the active node.
struct Session {
    epoch: Reign,
    files: Arc<Recordings>,
    handle: Handle,
    live: Arc<Live>,
    /// The change of roles with which this period began.
    takeover: Interruption,
    /// `CLOCK_BOOTTIME`.
    began_ms: u64,
    /// The first scan has not yet reached the inodes below this number.
    unscanned_below: AtomicU64,
    /// Held from reading a record until its change is sequenced.
    editing: Mutex<()>,
    /// A purge or a reindex holds this alone. All other work on archived copies shares it.
    catalog: tokio::sync::RwLock<()>,
    attaching: tokio::sync::Mutex<()>,
    /// A directory and a name for each recording that has or had several names.
    links: Mutex<HashMap<Ino, (Ino, Bytes)>>,
    /// The keys of the copies that were found missing.
    missing: Mutex<BTreeSet<Bytes>>,
    backlog: Mutex<Backlog>,
    report: Mutex<Report>,
    ended: watch::Sender<bool>,
}

/// What the status shows, apart from the backlog.
#[derive(Clone, Default)]
struct Report {
    kept_versions: u64,
    kept_bytes: u64,
    backlog_age_ms: u64,
    is_scan_done: bool,
    protected_files: u64,
    reindex_failure: Option<String>,
    /// Each with its message and its wall time.
    not_kept: Option<(String, u64)>,
    outage: Option<(String, u64)>,
    expiry_failure: Option<(String, u64)>,
}

impl Session {
    fn settings(&self) -> Settings {
        self.live.now().config.recordings.clone()
    }

    fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    /// False during a suspension or a switchover, which background work must not prolong.
    fn is_serving(&self) -> bool {
        matches!(self.handle.view().latest().role, Role::Active { .. })
    }

    /// Runs `work` on a thread of its own, where it may block, until it is done or the session ends.
    fn spawn<F: Future<Output = ()>>(self: &Arc<Self>, name: &str, work: impl FnOnce(Arc<Self>) -> F + Send + 'static) {
        let session = Arc::clone(self);
        let run = |runtime: tokio::runtime::Runtime| {
            background::spawn(name, move || {
                let mut ended = session.ended.subscribe();
                runtime.block_on(async {
                    tokio::select! {
                        () = work(session) => {}
                        _ = ended.wait_for(|ended| *ended) => {}
                    }
                });
                // An access to an archive directory may hang for ever.
                runtime.shutdown_background();
            })
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        if let Err(error) = builder.enable_all().thread_name(name).build().and_then(run) {
            tracing::error!(%error, name, "cannot start a thread for the recordings");
        }
    }
}

pub(crate) fn rules(settings: &Settings) -> RecordingRules {
    RecordingRules {
        keep_truncated: settings.keep_truncated,
        keep_replaced: settings.keep_replaced,
        keep_deleted: settings.keep_deleted,
        keep_bytes: settings.keep_bytes,
        report_renames: settings.archive.is_some() || settings.keep_truncated,
    }
}

fn protected(files: u64, archive: &Archive) -> String {
    let (files, mixed) = (words::count(files, "file"), archive.mixed_directories().join(", "));
    format!("archive.delete_after_s does not delete {files} in {mixed}, where the PBX also keeps prompts and logos")
}

/// The current session, if this node is active.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Option<Arc<Session>>>);

impl Sessions {
    fn current(&self) -> Option<Arc<Session>> {
        lock(&self.0).clone()
    }

    pub(crate) fn end(&self) {
        let session = lock(&self.0).take();
        if let Some(session) = session {
            session.ended.send_replace(true);
        }
    }

    /// Begins a session when the node has become active, and ends it with the role.
    pub(crate) fn follow(&self, shared: &Shared, view: &View) {
        let term = match view.role {
            Role::Active { term } => term,
            Role::Suspended { .. } | Role::HandOver { .. } => return,
            Role::Promoting { .. } | Role::Lost { .. } | Role::None => return self.end(),
        };
        if self.current().is_some_and(|session| session.epoch == view.reign) {
            return;
        }
        self.end();
        let mount = shared.mount_state().mount.clone();
        let mount = mount.filter(|(kind, _)| *kind == MountKind::Active(view.reign));
        let Some(files) = mount.and_then(|(_, mount)| mount.recordings().cloned()) else {
            return;
        };
        let failover = (view.failover.as_ref()).map(|moments| crate::status::failover_of(shared, moments));
        let session = Arc::new(Session {
            epoch: view.reign,
            files,
            handle: shared.handle.clone(),
            live: shared.live.clone(),
            takeover: Interruption {
                term,
                unix_ms: (failover.as_ref()).map_or_else(unix_ms, |failover| failover.began_unix_ms),
                from: failover.map(|failover| failover.from).unwrap_or_default(),
                to: shared.node().name.clone(),
            },
            began_ms: boottime_ms(),
            unscanned_below: AtomicU64::new(u64::MAX),
            editing: Mutex::default(),
            catalog: tokio::sync::RwLock::default(),
            attaching: tokio::sync::Mutex::default(),
            links: Mutex::default(),
            missing: Mutex::default(),
            backlog: Mutex::default(),
            report: Mutex::default(),
            ended: watch::channel(false).0,
        });
        session.spawn("hf-recordings", upkeep::run);
        *lock(&self.0) = Some(session);
    }

    pub(crate) fn status(&self) -> Option<RecordingsStatus> {
        let session = self.current()?;
        let report = lock(&session.report).clone();
        let archive = session.settings().archive;
        let backlog = lock(&session.backlog).status();
        Some(RecordingsStatus {
            kept_versions: report.kept_versions,
            kept_bytes: report.kept_bytes,
            backlog_age_ms: report.backlog_age_ms,
            scanning: archive.is_some() && !report.is_scan_done,
            archive_url: archive.map(|archive| archive.location.url()).unwrap_or_default(),
            ..backlog
        })
    }

    pub(crate) fn notices(&self, shared: &Shared) -> Vec<Notice> {
        let Some(session) = self.current() else {
            return Vec::new();
        };
        let report = lock(&session.report).clone();
        let backlog = lock(&session.backlog);
        let (waiting, upload_failure) = (backlog.status().backlog_files, backlog.failure());
        drop(backlog);
        let mut notices = Vec::new();
        let mut alarm = |id: &str, what: String, advice: &str, since_unix_ms| {
            notices.push(Notice {
                id: id.to_owned(),
                what,
                advice: advice.to_owned(),
                since_unix_ms,
                serious: ![catalog::ARCHIVE_MIXED_DIRECTORY, catalog::ARCHIVE_NOT_INDEXED].contains(&id),
                ..Notice::default()
            });
        };
        let outage = report.outage.filter(|(_, since)| unix_ms() > since + OUTAGE_MS);
        if let Some((why, since)) = outage.or(upload_failure).or(report.expiry_failure) {
            let advice = "Check the archive and the settings in [archive]. The recordings stay on the cluster, and the \
                          daemon keeps retrying.";
            alarm(
                catalog::ARCHIVE_FAILING,
                format!("archiving fails: {why}"),
                advice,
                since,
            );
        } else if report.backlog_age_ms > BACKLOG_AGE_MS_MAX {
            let (files, age) = (words::count(waiting, "recording"), report.backlog_age_ms / 1000);
            let what = format!("the archive lacks {files}, the oldest for {}", words::duration(age));
            let advice = "If the backlog does not shrink, raise archive.mib_s or check the network to the archive.";
            alarm(catalog::ARCHIVE_BACKLOG, what, advice, 0);
        }
        let missing = lock(&session.missing);
        if let Some(path) = missing.first().and_then(holdfast_recordings::catalog::path_in) {
            let (files, path) = (
                words::count(missing.len() as u64, "recording"),
                crate::escape::escape(path),
            );
            let what = format!("the archived copy of {files} is missing or corrupt, such as {path}");
            let advice = "Files that are still on the cluster are uploaded again. For the others, put the objects back \
                          and run `holdfast recordings verify --archive --all`, or purge them.";
            alarm(catalog::ARCHIVE_COPY_MISSING, what, advice, 0);
        }
        drop(missing);
        if let Some(archive) = session.settings().archive.filter(|_| report.protected_files > 0) {
            let advice = "To delete the recordings there, name them with patterns in archive.delete_include.";
            alarm(
                catalog::ARCHIVE_MIXED_DIRECTORY,
                protected(report.protected_files, &archive),
                advice,
                0,
            );
        }
        if let Some(why) = report.reindex_failure {
            let what = format!("the archive may have recordings that the cluster does not list: {why}");
            alarm(
                catalog::ARCHIVE_NOT_INDEXED,
                what,
                "Fix the cause, then run `holdfast recordings reindex`.",
                0,
            );
        }
        let is_recent = |at: u64| unix_ms() < at + NOT_KEPT_MS && !shared.orders.is_cleared(at);
        if let Some((why, at)) = report.not_kept.filter(|(_, at)| is_recent(*at)) {
            let what = format!("the previous content of a recording was not kept: {why}");
            let advice = "That content is lost unless it was archived. Fix the cause, then run `holdfast clear`.";
            alarm(catalog::RECORDING_NOT_KEPT, what, advice, at);
        }
        notices
    }
}
