//! Schedules the work on the archive: uploads, the deletion of local files, audits and the rebuilding of the list.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use holdfast_config::recordings::Archive as Settings;
use holdfast_proto::recordings::{ArchivedCopy, FileRecord, KnownArchive};
use holdfast_recordings::archive::{self, Archive};
use holdfast_recordings::catalog::{self, Listed};
use holdfast_recordings::retention::{Expiry, Retention};
use holdfast_recordings::{Error, Volume as _, store};
use holdfast_replicator::clock::{boottime, boottime_ms, unix_ms};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::types::Ino;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::{Session, lock};
use crate::escape::escape;

/// The files that are worked on at once. Each upload holds one part in memory.
const PARALLEL: usize = 4;
const IDLE: Duration = Duration::from_millis(500);
const AFTER_FAILURE: Duration = Duration::from_secs(2);
/// How often the marker is read. The pause between two audits is this long for each copy, up to a day.
const CHECK_EVERY: Duration = Duration::from_secs(5);
const AUDIT_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
const REINDEX_RETRY: Duration = Duration::from_secs(3600);

/// The sole right to work on a file's archived copies.
pub(super) struct Claim<'a>(&'a Session, u64);

impl<'a> Claim<'a> {
    pub(super) fn try_new(session: &'a Session, ino: u64) -> Option<Self> {
        let is_free = lock(&session.backlog).claim(ino);
        is_free.then(|| Self(session, ino))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.0.backlog).release(self.1);
    }
}

impl Session {
    /// Opens the configured archive. See `Archive::attach`.
    pub(super) async fn attach(&self, is_replaced: bool) -> Result<Archive> {
        let _attaching = self.attaching.lock().await;
        let settings = self.settings().archive.context("[archive] is not configured")?;
        let address = KnownArchive {
            id: format!("{:032x}", rand::random::<u128>()),
            ..store::address(&settings)
        };
        Ok(Archive::attach(self, store::open(&settings)?, address, is_replaced).await?)
    }

    /// The configured archive. Its identity is empty until its marker has been read.
    pub(super) fn configured_archive(&self) -> Result<Option<KnownArchive>> {
        let Some(address) = self.live.now().config.recordings.archive.as_ref().map(store::address) else {
            return Ok(None);
        };
        Ok(Some(archive::known_at(self, &address)?.unwrap_or(address)))
    }

    /// The archives to which the copy may have been uploaded, each with the settings that lead there.
    pub(super) fn origins(&self, copy: &ArchivedCopy) -> Result<Vec<(KnownArchive, Settings)>> {
        let with_settings = |known: KnownArchive| {
            let plain = Settings::at(&known.url)?;
            let settings = Settings {
                location: plain.location.clone(),
                endpoint: Some(known.endpoint.clone()).filter(|endpoint| !endpoint.is_empty()),
                ..self.settings().archive.unwrap_or(plain)
            };
            Some((known, settings))
        };
        let known = archive::all_known(self)?.into_iter();
        Ok(known
            .filter(|known| archive::holds(known, copy))
            .filter_map(with_settings)
            .collect())
    }

    /// Audits a copy. A missing one is reported, and is uploaded again if its file exists.
    pub(super) async fn audit(&self, archive: &Archive, listed: &Listed, must_read: bool) -> Result<bool> {
        let _shared = self.catalog.read().await;
        let mut listed = catalog::get(self, &listed.key)?.ok_or(Error::Changed)?;
        let outcome = archive.audit(self, &mut listed, must_read).await;
        if listed.copy.missing && (archive::holds(&archive.known, &listed.copy) || !listed.copy.left_to_user) {
            lock(&self.missing).insert(listed.key.clone());
            if let Some(file) = self
                .find(&listed.path)?
                .filter(|file| file.inode.seal == Some(listed.hash))
            {
                lock(&self.backlog).add(file.ino.0, file.inode.size, boottime_ms());
            }
        }
        Ok(outcome?)
    }
}

pub(super) fn is_changed(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Error::Changed))
}

/// Replaces a reported failure, but keeps the time since which there has been one.
fn set_failure(reported: &mut Option<(String, u64)>, why: Option<String>) {
    let since = reported.take().map_or_else(unix_ms, |(_, since)| since);
    *reported = why.map(|why| (why, since));
}

struct Archiver {
    session: Arc<Session>,
    settings: Settings,
    archive: RefCell<Option<Rc<Archive>>>,
    /// The archive is opened again after a failure, so that changed credentials take effect.
    has_failed: Cell<bool>,
    /// These two are on `CLOCK_BOOTTIME`.
    reindex_at: Cell<Duration>,
    /// When the bytes that were admitted so far will have been sent at the configured rate.
    paced_until: Cell<Duration>,
}

pub(super) async fn run(session: Arc<Session>, settings: Settings, stopped: oneshot::Receiver<()>) {
    let archiver = Archiver {
        session,
        settings,
        archive: RefCell::default(),
        has_failed: Cell::default(),
        reindex_at: Cell::default(),
        paced_until: Cell::default(),
    };
    tokio::select! {
        _ = stopped => {}
        _ = join_all((0..PARALLEL).map(|_| archiver.upload_all())) => {}
        () = archiver.expire_all() => {}
        () = archiver.audit_all() => {}
        () = archiver.watch() => {}
    }
}

impl Archiver {
    async fn wait_until_serving(&self) {
        yield_now().await;
        while !self.session.is_serving() {
            sleep(IDLE).await;
        }
    }

    /// Opens the archive, and reads its index if the cluster has not yet. The caller must not hold `Session::catalog`.
    async fn archive(&self) -> Result<Rc<Archive>> {
        let session = &*self.session;
        if self.has_failed.get() || self.archive.borrow().is_none() {
            let opened = session.attach(false).await;
            set_failure(
                &mut lock(&session.report).outage,
                opened.as_ref().err().map(|error| format!("{error:#}")),
            );
            let opened = opened?.succeeding(self.archive.borrow().as_deref());
            self.archive.replace(Some(Rc::new(opened)));
            self.has_failed.set(false);
        }
        let archive = self.archive.borrow().clone().expect("it has just been opened");
        if boottime() >= self.reindex_at.get() && archive::current(session)?.is_some_and(|it| !it.is_indexed) {
            self.reindex_at.set(boottime() + REINDEX_RETRY);
            let _exclusive = session.catalog.write().await;
            let outcome = archive.reindex(session).await;
            let failure = outcome.map_or_else(Some, |(_, mut failures)| failures.pop().map(|(_, error)| error));
            lock(&session.report).reindex_failure = failure.map(|error| error.to_string());
        }
        Ok(archive)
    }

    /// Notices an outage while nothing is uploaded.
    async fn watch(&self) {
        loop {
            self.wait_until_serving().await;
            if let Ok(archive) = self.archive().await
                && archive.confirm().await.is_err()
            {
                self.has_failed.set(true);
            }
            sleep(if self.has_failed.get() {
                AFTER_FAILURE
            } else {
                CHECK_EVERY
            })
            .await;
        }
    }

    fn describe(&self, ino: u64, error: &anyhow::Error) -> String {
        match self.session.file(ino) {
            Ok(Some(file)) => format!("{}: {error:#}", escape(file.path)),
            _ => format!("{error:#}"),
        }
    }

    async fn upload_all(&self) {
        let session = &*self.session;
        loop {
            self.wait_until_serving().await;
            let next = lock(&session.backlog).take(boottime_ms());
            let Some(ino) = next else {
                sleep(IDLE).await;
                continue;
            };
            let claim = Claim(session, ino);
            match self.upload(Ino(ino)).await {
                Ok(sent) => lock(&session.backlog).finished(ino, sent),
                Err(error) if is_changed(&error) => sleep(IDLE).await,
                Err(error) => {
                    self.has_failed.set(true);
                    let why = self.describe(ino, &error);
                    let is_first = lock(&session.backlog).failed(ino, why.clone(), boottime_ms(), unix_ms());
                    if is_first && session.is_serving() {
                        tracing::warn!(why, "cannot archive a recording; retrying");
                    }
                    drop(claim);
                    sleep(AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Returns the number of bytes if the file had to be sent.
    async fn upload(&self, ino: Ino) -> Result<Option<u64>> {
        let session = &*self.session;
        let archive = self.archive().await?;
        let _shared = session.catalog.read().await;
        // The mount reports an open file again when it is closed.
        let is_finished = |inode: &Inode| inode.seal.is_some() || !session.files.is_written(ino);
        let Some(inode) = session.recording(ino)?.filter(is_finished) else {
            return Ok(None);
        };
        let details = ArchivedCopy {
            duration_ms: session.wav(ino, &inode)?.and_then(|wav| wav.duration_ms),
            interrupted_by: session.current_record(ino, &inode)?.interrupted_by,
            ..ArchivedCopy::default()
        };
        if inode.seal.is_none() {
            session.seal(ino, &inode)?;
        }
        let Some(file) = session.file(ino.0)? else {
            return Ok(None);
        };
        let is_sent = archive
            .upload(session, &file, details, &async |bytes| self.pace(bytes).await)
            .await?;
        Ok(is_sent.then_some(file.attributes.size))
    }

    async fn pace(&self, bytes: u64) {
        let now = boottime();
        let until = self.paced_until.get().max(now) + Duration::from_secs_f64(bytes as f64 / self.settings.rate as f64);
        self.paced_until.set(until);
        sleep(until - now).await;
    }

    async fn expire_all(&self) {
        let Some((retention, period)) = Retention::new(&self.settings).zip(self.settings.delete_after) else {
            return std::future::pending().await;
        };
        let mut pause = 2 * IDLE;
        loop {
            sleep(pause).await;
            let expire = async |found: Result<_, Error>| {
                let (ino, record) = found.map_err(|error| error.to_string())?;
                match self.expire(&retention, ino, &record).await {
                    Err(error) if is_changed(&error) => Ok(Expiry::Stays),
                    outcome => {
                        outcome.map_err(|error| format!("cannot delete the local file {}", self.describe(ino, &error)))
                    }
                }
            };
            let mut outcomes = stream::iter(catalog::records(&*self.session))
                .map(expire)
                .buffer_unordered(PARALLEL);
            let (mut protected, mut failure) = (0, None);
            pause = (period / 20).clamp(2 * IDLE, CHECK_EVERY);
            while let Some(outcome) = outcomes.next().await {
                // The pause grows with the work, which bounds the CPU time and the requests that fail.
                let hours = period.as_secs() / 3600;
                pause += Duration::from_millis(if outcome.is_ok() { hours.clamp(1, 20) } else { 200 });
                protected += u64::from(outcome == Ok(Expiry::Protected));
                failure = outcome.err().or(failure);
            }
            let mut report = lock(&self.session.report);
            report.protected_files = protected;
            set_failure(&mut report.expiry_failure, failure);
        }
    }

    async fn expire(&self, retention: &Retention, ino: u64, record: &FileRecord) -> Result<Expiry> {
        let session = &*self.session;
        self.wait_until_serving().await;
        if record.copies.is_empty() {
            return Ok(Expiry::Stays);
        }
        let archive = self
            .archive
            .borrow()
            .clone()
            .filter(|_| lock(&session.report).outage.is_none());
        let _shared = session.catalog.read().await;
        let (Some(archive), Some(_claim)) = (archive, Claim::try_new(session, ino)) else {
            return Ok(Expiry::Stays);
        };
        let expiry = archive.expire(session, retention, ino).await?;
        if expiry == Expiry::CopyMissing
            && let Some(inode) = session.inode(Ino(ino))?
        {
            tracing::warn!(ino, "an archived copy is missing or corrupt; uploading it again");
            lock(&session.backlog).add(ino, inode.size, boottime_ms());
        }
        Ok(expiry)
    }

    async fn audit_all(&self) {
        loop {
            self.wait_until_serving().await;
            let copies = self.audit_once().await.unwrap_or(0);
            sleep((CHECK_EVERY * copies).clamp(CHECK_EVERY, AUDIT_PAUSE_MAX)).await;
        }
    }

    /// Returns the number of copies. It fails during an outage, which `watch` reports.
    async fn audit_once(&self) -> Result<u32> {
        let (session, mut copies) = (&*self.session, 0);
        for listed in catalog::within(session, b"") {
            self.wait_until_serving().await;
            let (archive, listed) = (self.archive().await?, listed?);
            copies += 1;
            if let Err(error) = session.audit(&archive, &listed, false).await
                && !is_changed(&error)
            {
                archive.confirm().await?;
                tracing::warn!(path = escape(&listed.path), "cannot check an archived copy: {error:#}");
            }
        }
        Ok(copies)
    }
}
