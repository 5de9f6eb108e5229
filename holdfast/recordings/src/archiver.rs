//! Schedules the background work on the archive, as concurrent loops on one thread of the active node:
//!
//! - uploading the recordings that wait in the `Backlog`
//! - deleting local files that have been archived (`archive.delete_after_s`)
//! - the *audit*, which checks that the archive still has each copy that the cluster lists
//! - the *reindex*, which reads the archive's index to find the copies that the cluster does not list
//! - reading the archive's marker (its id) and its owner, to notice an outage or a takeover

use std::cell::{Cell, RefCell};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use holdfast_config::recordings::Archive as Settings;
use holdfast_proto::recordings::{AuditPosition, FileRecord};
use holdfast_system::clock::{boottime, boottime_ms, unix_ms};
use holdfast_system::escape::escape;
use holdfast_system::safe_path::{TooDeep, is_too_deep};
use prost::Message as _;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::archive::{self, Archive};
use crate::catalog::{self, Listed};
use crate::retention::{Expiry, Retention};
use crate::session::Session;
use crate::work::Claim;
use crate::{Error, File, IN_FLIGHT, Result, Volume as _};

/// The number of files that are worked on at once. Each upload holds one part in memory.
const PARALLEL: usize = 4;
/// The pause of a loop that has nothing to do.
const IDLE: Duration = Duration::from_millis(500);
const AFTER_FAILURE: Duration = Duration::from_secs(2);
/// How often the marker is read. The pause between two full audits is this long for each copy, up to `AUDIT_PAUSE_MAX`.
const CHECK_EVERY: Duration = Duration::from_secs(5);
const AUDIT_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// How often the owner raises its generation. A copy of the cluster's disks is a guest from then on; see `owner`.
const RENEW_EVERY: Duration = Duration::from_secs(15 * 60);
/// The longest pause after a reindex that could not read some objects. The pause doubles from `CHECK_EVERY`.
const REINDEX_RETRY_MAX: Duration = Duration::from_secs(3600);
/// The key of the record from which the next active node continues an unfinished audit.
const AUDIT_POSITION: Bytes = Bytes::from_static(b"mrec/audit");
/// How often an audit saves its position. A shorter audit never writes the record.
const SAVE_POSITION_EVERY: Duration = Duration::from_secs(5);

/// Returns true if the file's modification time is earlier than its birth time, as after a restore. The archive may
/// then have its copy already.
fn may_be_restored(file: &File) -> bool {
    let modified_ns = i128::from(file.attributes.mtime_s) * 1_000_000_000 + i128::from(file.attributes.mtime_ns);
    modified_ns < i128::from(file.id.0)
}

/// Sets or clears a reported failure. A failure that follows another keeps the start time of the first.
fn set_failure(reported: &mut Option<(String, u64)>, why: Option<String>) {
    let since = reported.take().map_or_else(unix_ms, |(_, since)| since);
    *reported = why.map(|why| (why, since));
}

/// Makes a second attempt after a failure. The store repeats a refused request itself, but not one that has hung, and
/// the next pass over the copies may be a day away.
pub(crate) async fn twice<T, E>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> Result<T, E> {
    match attempt().await {
        Err(_) => attempt().await,
        done => done,
    }
}

struct Archiver<'a> {
    session: &'a Session,
    settings: Settings,
    archive: RefCell<Option<Rc<Archive>>>,
    /// Lets only one loop at a time open the archive.
    opening: tokio::sync::Mutex<()>,
    /// Set while another cluster owns the archive.
    is_guest: Cell<bool>,
    /// Set after a failure. The archive is then opened again, so that changed credentials take effect.
    has_failed: Cell<bool>,
    /// Set once the first attempt to read the archive's index has ended, even if it failed or was not needed.
    has_read_index: Cell<bool>,
    /// When the bytes that were admitted so far will have been sent at the configured rate, on `CLOCK_BOOTTIME`.
    paced_until: Cell<Duration>,
}

/// Runs all loops until the future is dropped. Accesses to the volume block, so this needs a thread of its own.
pub(crate) async fn run(session: &Session, settings: Settings) {
    let archiver = Archiver {
        session,
        opening: tokio::sync::Mutex::default(),
        is_guest: Cell::default(),
        settings,
        archive: RefCell::default(),
        has_failed: Cell::default(),
        has_read_index: Cell::default(),
        paced_until: Cell::default(),
    };
    tokio::select! {
        _ = join_all((0..PARALLEL).map(|_| archiver.upload_loop())) => {}
        () = archiver.delete_local_files_loop() => {}
        () = archiver.audit_loop() => {}
        () = archiver.reindex_loop() => {}
        () = archiver.watch() => {}
    }
}

impl Archiver<'_> {
    /// Lets the other loops run, and then waits until no suspension or switchover is in progress.
    async fn wait_until_serving(&self) {
        yield_now().await;
        while !self.session.is_serving() {
            sleep(IDLE).await;
        }
    }

    /// Returns the open archive. It is opened on first use and after a failure, and the outcome of that goes to the
    /// status.
    async fn archive(&self) -> Result<Rc<Archive>> {
        let session = self.session;
        let _opening = self.opening.lock().await;
        if self.has_failed.get() || self.archive.borrow().is_none() {
            let opened = session.attach(false).await;
            // A guest reports that it archives nothing, but goes on reading.
            let owned = match &opened {
                Ok(archive) => archive.confirm_owner(session).await,
                Err(_) => Ok(()),
            };
            self.is_guest.set(matches!(owned, Err(Error::NotOwner(_))));
            let failure = opened.as_ref().err().or(owned.as_ref().err());
            set_failure(
                &mut session.work.report.lock().outage,
                failure.map(|error| format!("{error:#}")),
            );
            let opened = opened?.succeeding(self.archive.borrow().as_deref());
            self.archive.replace(Some(Rc::new(opened)));
            self.has_failed.set(false);
        }
        Ok(self.archive.borrow().clone().expect("it has just been opened"))
    }

    fn needs_index(&self) -> Result<bool> {
        Ok(archive::current(self.session)?.is_some_and(|current| !current.is_indexed))
    }

    /// Reads the index of an archive that is new to the cluster.
    async fn reindex_loop(&self) {
        let session = self.session;
        let mut retry_after = CHECK_EVERY;
        loop {
            self.wait_until_serving().await;
            // `watch` reports an archive that cannot be opened.
            let Ok(archive) = self.archive().await else {
                sleep(AFTER_FAILURE).await;
                continue;
            };
            let read = async {
                if !self.needs_index()? {
                    return Ok(None);
                }
                let _exclusive = session.work.indexing.write().await;
                let (_, mut failures) = archive
                    .read_index(session, &async || self.wait_until_serving().await)
                    .await?;
                let failure = failures.pop().map(|(_, error)| error.to_string());
                session.work.report.lock().reindex_failure.clone_from(&failure);
                Ok::<_, Error>(failure)
            };
            let pause = match read.await {
                Ok(None) => CHECK_EVERY,
                Ok(Some(_)) => {
                    let doubled = (2 * retry_after).min(REINDEX_RETRY_MAX);
                    std::mem::replace(&mut retry_after, doubled)
                }
                Err(error) => {
                    session.work.report.lock().reindex_failure = Some(error.to_string());
                    self.has_failed.set(true);
                    CHECK_EVERY
                }
            };
            // This is set after a failure too, because uploading the restored files twice is better than never
            // uploading them.
            self.has_read_index.set(true);
            session.work.backlog.lock().resume();
            sleep(pause).await;
        }
    }

    /// Reads the marker and the owner periodically, so that an outage or a takeover is noticed even while nothing is
    /// uploaded.
    async fn watch(&self) {
        let session = self.session;
        // The first renewal waits for a whole period, so that a cluster is ahead of a copy that has started later.
        let mut renewal_due = boottime() + RENEW_EVERY;
        loop {
            self.wait_until_serving().await;
            if let Ok(archive) = self.archive().await {
                // Opening the archive again brings the status up to date.
                let is_owned = archive.confirm_owner(session).await.is_ok();
                if !is_owned || session.work.report.lock().outage.is_some() {
                    self.has_failed.set(true);
                }
                let is_wanted = || session.work.is_renewal_wanted.swap(false, Ordering::Relaxed);
                if is_owned && (is_wanted() || archive.has_new_server(session) || boottime() >= renewal_due) {
                    renewal_due = boottime() + RENEW_EVERY;
                    if let Err(error) = archive.renew_ownership(session).await {
                        tracing::warn!(%error, "cannot renew the ownership of the archive; retrying later");
                    }
                }
            }
            let is_outage = self.has_failed.get() && !self.is_guest.get();
            sleep(if is_outage { AFTER_FAILURE } else { CHECK_EVERY }).await;
        }
    }

    /// Formats an error, with the path of the file if that can be found.
    fn describe(&self, ino: u64, error: &Error) -> String {
        if let Error::TooDeep(too_deep) = error {
            return too_deep.to_string();
        }
        match self.session.file(ino) {
            Ok(Some(file)) => format!("{}: {error:#}", escape(file.path)),
            _ => format!("{error:#}"),
        }
    }

    /// Uploads files from the backlog, one at a time. `PARALLEL` of these loops run at once.
    async fn upload_loop(&self) {
        let session = self.session;
        loop {
            self.wait_until_serving().await;
            if self.is_guest.get() {
                sleep(IDLE).await;
                continue;
            }
            let next = session.work.backlog.lock().take(boottime_ms());
            let Some(ino) = next else {
                sleep(IDLE).await;
                continue;
            };
            // `take` has claimed the file, and this guard releases it.
            let claim = Claim(&session.work, ino);
            match self.upload(ino).await {
                Ok(sent) => session.work.backlog.lock().finished(ino, sent),
                // The file stays in the backlog, so it is tried again.
                Err(Error::Changed) => sleep(IDLE).await,
                // `watch` reports this, and the file waits for a takeover.
                Err(Error::NotOwner(_)) => {
                    self.is_guest.set(true);
                    self.has_failed.set(true);
                }
                // Status names the file. The archive has not failed, so the other files need not wait.
                Err(error @ (Error::TooSparse | Error::TooDeep(_))) => {
                    let why = self.describe(ino, &error);
                    session.work.backlog.lock().failed(ino, why, boottime_ms(), unix_ms());
                }
                Err(error) => {
                    self.has_failed.set(true);
                    let why = self.describe(ino, &error);
                    let is_first = session
                        .work
                        .backlog
                        .lock()
                        .failed(ino, why.clone(), boottime_ms(), unix_ms());
                    if is_first && session.is_serving() {
                        tracing::warn!(why, "cannot archive a recording; retrying");
                    }
                    drop(claim);
                    sleep(AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Archives one file. Returns its size if it had to be sent.
    async fn upload(&self, ino: u64) -> Result<Option<u64>> {
        let session = self.session;
        let archive = self.archive().await?;
        let _shared = session.work.catalog.read().await;
        let Some(details) = session.prepare_upload(ino)? else {
            return Ok(None);
        };
        let Some(file) = session.file(ino)? else {
            return Ok(None);
        };
        let path = Path::new(OsStr::from_bytes(&file.path));
        if is_too_deep(path) {
            return Err(Error::TooDeep(TooDeep::at(path)));
        }
        // Until the index has been read, a restored file cannot be matched with its copy and would be sent again.
        if may_be_restored(&file) && !self.has_read_index.get() && self.needs_index()? {
            session.work.backlog.lock().postpone(ino);
            return Ok(None);
        }
        let is_sent = archive
            .upload(session, &file, details, &async |bytes| self.pace(bytes).await)
            .await?;
        if is_sent {
            session.work.report.lock().last_upload_unix_ms = unix_ms();
        }
        Ok(is_sent.then_some(file.attributes.size))
    }

    /// Waits for as long as sending `bytes` takes at the configured rate. All uploads share that rate.
    async fn pace(&self, bytes: u64) {
        let now = boottime();
        let until = self.paced_until.get().max(now) + Duration::from_secs_f64(bytes as f64 / self.settings.rate as f64);
        self.paced_until.set(until);
        sleep(until - now).await;
    }

    /// Deletes the local files that `archive.delete_after_s` allows, in repeated passes over the records of all files.
    async fn delete_local_files_loop(&self) {
        let Some((retention, period)) = Retention::new(&self.settings).zip(self.settings.delete_after) else {
            return std::future::pending().await;
        };
        let mut pause = 2 * IDLE;
        loop {
            sleep(pause).await;
            let expire = async |found: Result<_, Error>| {
                let (ino, record) = found.map_err(|error| error.to_string())?;
                match twice(async || self.expire(&retention, ino, &record).await).await {
                    Err(Error::Changed | Error::NotOwner(_)) => Ok(Expiry::Stays),
                    outcome => {
                        outcome.map_err(|error| format!("cannot delete the local file {}", self.describe(ino, &error)))
                    }
                }
            };
            let mut outcomes = stream::iter(catalog::records(self.session))
                .map(expire)
                .buffer_unordered(PARALLEL);
            let (mut protected, mut misdated, mut failure) = (0, 0, None);
            pause = (period / 20).clamp(2 * IDLE, CHECK_EVERY);
            while let Some(outcome) = outcomes.next().await {
                // The pause grows with the work, which bounds the CPU time and the requests that fail.
                let hours = period.as_secs() / 3600;
                pause += Duration::from_millis(if outcome.is_ok() { hours.clamp(1, 20) } else { 200 });
                protected += u64::from(outcome == Ok(Expiry::Protected));
                misdated += u64::from(outcome == Ok(Expiry::Misdated));
                failure = outcome.err().or(failure);
            }
            let mut report = self.session.work.report.lock();
            (report.protected_files, report.misdated_files) = (protected, misdated);
            set_failure(&mut report.expiry_failure, failure);
        }
    }

    /// Deletes one local file if it is due. The file stays during an outage of the archive, or if another task has
    /// claimed it.
    async fn expire(&self, retention: &Retention, ino: u64, record: &FileRecord) -> Result<Expiry> {
        let session = self.session;
        self.wait_until_serving().await;
        if record.copies.is_empty() {
            return Ok(Expiry::Stays);
        }
        let archive = self
            .archive
            .borrow()
            .clone()
            .filter(|_| session.work.report.lock().outage.is_none());
        let _shared = session.work.catalog.read().await;
        let (Some(archive), Some(_claim)) = (archive, Claim::try_new(&session.work, ino)) else {
            return Ok(Expiry::Stays);
        };
        let outlasts_node = async |listed: &Listed| session.inputs.sharing.outlasts_node(&self.settings, listed).await;
        let expiry = archive.expire(session, retention, ino, &outlasts_node).await?;
        if expiry == Expiry::CopyMissing
            && let Some(file) = session.file(ino)?
        {
            tracing::warn!(ino, "an archived copy is missing or corrupt; uploading it again");
            session
                .work
                .backlog
                .lock()
                .add(ino, file.attributes.size, boottime_ms());
        }
        Ok(expiry)
    }

    /// Repeats the audit. Each round checks the flagged copies, and all copies if a full audit is due.
    async fn audit_loop(&self) {
        let session = self.session;
        let mut full_audit_due = Duration::ZERO;
        loop {
            self.wait_until_serving().await;
            let audit = async {
                self.audit_flagged().await?;
                if boottime() >= full_audit_due {
                    let copies = self.audit_all_copies().await?;
                    full_audit_due = boottime() + CHECK_EVERY.saturating_mul(copies).min(AUDIT_PAUSE_MAX);
                }
                Ok(())
            };
            if let Err(error) = audit.await {
                full_audit_due = Duration::ZERO;
                // `watch` reports an outage of the archive.
                if matches!(error, Error::Volume(_) | Error::Corrupt(_)) && session.is_serving() {
                    tracing::warn!(%error, "cannot check the archived copies; retrying");
                }
            }
            sleep(CHECK_EVERY).await;
            // Wait for the next full audit, or until copies have moved and their index entries need the new paths.
            let _ = timeout(
                full_audit_due.saturating_sub(boottime()),
                session.work.copies_moved.notified(),
            )
            .await;
        }
    }

    /// Checks the copies that are known to be missing, or whose index entries have an old path.
    async fn audit_flagged(&self) -> Result<()> {
        self.session.follow_directories().await?;
        let is_flagged = |listed: &Listed| listed.copy.missing || listed.copy.indexed_path != listed.path;
        self.audit_after(Bytes::new(), is_flagged, |_| Ok(())).await
    }

    /// Checks all copies, continuing the audit that any node has left unfinished. Returns the number of copies, from
    /// which the caller computes its pause. After a continued audit that number is unknown, and this returns
    /// `u32::MAX`.
    async fn audit_all_copies(&self) -> Result<u32> {
        let session = self.session;
        // An audit of a half-read index would count too few copies, and be repeated too soon.
        while !self.has_read_index.get() {
            sleep(IDLE).await;
        }
        let archive = self.archive().await?.known.id.clone();
        let saved = session
            .get(&AUDIT_POSITION)?
            .and_then(|value| AuditPosition::decode(value).ok());
        let from = saved
            .filter(|position| position.archive == archive)
            .map(|position| position.key);
        let mut copies = if from.is_some() { u32::MAX } else { 0 };
        let mut saved_at = boottime();
        let save_position = |key| {
            copies = copies.saturating_add(1);
            if boottime() < saved_at + SAVE_POSITION_EVERY {
                return Ok(());
            }
            saved_at = boottime();
            let archive = archive.clone();
            session.commit(
                None,
                vec![catalog::put(AUDIT_POSITION, &AuditPosition { archive, key })],
            )
        };
        let began_unix_ms = unix_ms();
        self.audit_after(from.unwrap_or_default(), |_| true, save_position)
            .await?;

        // A failure from before this audit did not happen again, so it is no longer reported.
        session
            .work
            .report
            .lock()
            .audit_failure
            .take_if(|(_, at)| *at < began_unix_ms);
        if session.get(&AUDIT_POSITION)?.is_some() {
            session.commit(None, vec![(AUDIT_POSITION, None)])?;
        }
        Ok(copies)
    }

    /// Checks the copies after `key` for which `is_wanted` is true. `on_checked` is called with each key in order, once
    /// all copies up to that key have been checked.
    async fn audit_after(
        &self,
        key: Bytes,
        is_wanted: impl Fn(&Listed) -> bool,
        mut on_checked: impl FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        let audit = async |listed: Result<Listed>| {
            self.wait_until_serving().await;
            let listed = listed?;
            if is_wanted(&listed) {
                let archive = self.archive().await?;
                if let Err(error) = twice(async || self.session.audit(&archive, &listed, false).await).await
                    && !matches!(error, Error::Changed)
                {
                    // If the whole archive is unavailable, the audit ends. Otherwise only this copy is reported.
                    archive.confirm().await?;
                    let why = format!("the copy of {} cannot be checked: {error:#}", escape(&listed.path));
                    tracing::warn!("{why}");
                    self.session.work.report.lock().audit_failure = Some((why, unix_ms()));
                }
            }
            Ok::<_, Error>(listed.key)
        };
        let checked = stream::iter(catalog::after(self.session, key)).map(audit);
        let mut checked = std::pin::pin!(checked.buffered(IN_FLIGHT));
        while let Some(key) = checked.try_next().await? {
            on_checked(key)?;
        }
        Ok(())
    }
}
