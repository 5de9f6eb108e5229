//! Uploads the backlog, and deletes local files whose time has come.
//!
//! Each upload is recorded before it begins, so that a purge finds its object whatever happens. Before a file is sent,
//! the archive is asked for it, so that an upload that finished just before a failover is only verified.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_config::recordings::Archive;
use holdfast_proto::recordings::ArchivedCopy;
use holdfast_replicator::api::Wait;
use holdfast_replicator::clock::{boottime, boottime_ms, unix_ms};
use holdfast_storage::meta::key::Key;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::file_key;
use holdfast_storage::plan::op::Step;
use holdfast_storage::types::Ino;
use object_store::PutPayload;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::objects::{self, Objects};
use super::records::{DUE, Hash, PIECE, after, attributes, copy_key, delete, due_key, put, split_due_key, unchanged};
use super::{Session, lock};
use crate::escape::escape;

/// The files that are worked on at once. Each upload holds one part in memory.
const PARALLEL: usize = 4;
/// S3's least size of a part, and the most parts that it allows.
const PART_MIN: u64 = 5 << 20;
const PARTS_MAX: u64 = 10_000;
const IDLE: Duration = Duration::from_millis(500);
const AFTER_FAILURE: Duration = Duration::from_secs(2);
/// The pause after a pass over the due files that left some of them in place.
const EXPIRY_RETRY: Duration = Duration::from_secs(10);

/// The sole right to work on a file's archived copies.
pub(super) struct Claim<'a>(&'a Session, Ino);

impl<'a> Claim<'a> {
    pub(super) fn try_new(session: &'a Session, ino: Ino) -> Option<Self> {
        let is_free = lock(&session.backlog).claim(ino);
        is_free.then(|| Self(session, ino))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.0.backlog).release(self.1);
    }
}

/// Lists the archived copies of a file under its current path. The objects keep their names.
pub(super) fn follow_rename(session: &Session, ino: Ino) -> Result<()> {
    let _claim = Claim::try_new(session, ino).context("its archived copy is in use")?;
    move_copies(session, ino)
}

fn move_copies(session: &Session, ino: Ino) -> Result<()> {
    let Some(place) = session.files.place_of(ino)? else {
        return Ok(());
    };
    let _editing = lock(&session.editing);
    let steps = session.move_copies(ino, &place.path)?;
    if !steps.is_empty() {
        session.files.commit(steps, Wait::Sequenced)?;
    }
    Ok(())
}

struct Archiver {
    session: Arc<Session>,
    archive: Archive,
    url: String,
    /// This is dropped after a failure, so that changed credentials take effect.
    objects: RefCell<Option<Rc<Objects>>>,
    /// The paths that are being uploaded. Two files may have had the same path, and must not choose the same object.
    paths: RefCell<HashSet<Bytes>>,
    /// When the bytes that were admitted so far will have been sent at the configured rate (`CLOCK_BOOTTIME`).
    paced_until: Cell<Duration>,
}

/// One content on its way to the archive.
struct Upload {
    ino: Ino,
    inode: Inode,
    hash: Hash,
    path: Bytes,
}

pub(super) async fn run(session: Arc<Session>, archive: Archive, stopped: oneshot::Receiver<()>) {
    let archiver = Archiver {
        session,
        url: archive.location.url(),
        archive,
        objects: RefCell::default(),
        paths: RefCell::default(),
        paced_until: Cell::default(),
    };
    tokio::select! {
        _ = stopped => {}
        _ = join_all((0..PARALLEL).map(|_| archiver.upload_all())) => {}
        () = archiver.expire_all() => {}
    }
}

impl Archiver {
    async fn objects(&self) -> Result<Rc<Objects>> {
        if let Some(objects) = self.objects.borrow().clone() {
            return Ok(objects);
        }
        let objects = Rc::new(Objects::open(&self.archive).await?);
        self.objects.replace(Some(Rc::clone(&objects)));
        Ok(objects)
    }

    fn describe(&self, ino: Ino, error: &anyhow::Error) -> String {
        self.objects.take();
        match self.session.files.place_of(ino) {
            Ok(Some(place)) => format!("{}: {error:#}", escape(place.path)),
            _ => format!("{error:#}"),
        }
    }

    async fn upload_all(&self) {
        let session = &*self.session;
        loop {
            let next = session.is_serving().then(|| lock(&session.backlog).take(boottime_ms()));
            let Some(ino) = next.flatten() else {
                sleep(IDLE).await;
                continue;
            };
            let claim = Claim(session, ino);
            match self.archive_file(ino).await {
                Ok(sent) => lock(&session.backlog).finished(ino, sent),
                Err(error) => {
                    let why = self.describe(ino, &error);
                    let is_first = lock(&session.backlog).failed(ino, why.clone(), boottime_ms(), unix_ms());
                    if is_first && session.is_serving() {
                        tracing::warn!(why, "cannot archive a recording; retrying");
                    }
                    drop(claim);
                    sleep(AFTER_FAILURE).await;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the number of bytes if the file had to be sent.
    async fn archive_file(&self, ino: Ino) -> Result<Option<u64>> {
        let session = &*self.session;
        // The mount reports an open file again when it seals it.
        let Some(inode) = session.recording(ino)? else {
            return Ok(None);
        };
        if (inode.seal.is_none() && session.files.is_written(ino))
            || session.archived(ino, &inode, Some(&self.url))?.is_some()
        {
            return Ok(None);
        }
        let objects = self.objects().await?;
        let hash = inode.seal.map_or_else(|| session.seal(ino, &inode), Ok)?;
        let path = session.files.place_of(ino)?.context("its path was not found")?.path;
        while !self.paths.borrow_mut().insert(path.clone()) {
            sleep(IDLE).await;
        }
        let upload = Upload { ino, inode, hash, path };
        let outcome = self.upload(&objects, &upload).await;
        self.paths.borrow_mut().remove(&upload.path);
        match outcome {
            Err(_) if !self.is_current(&upload)? => Ok(None),
            outcome => outcome,
        }
    }

    fn is_current(&self, upload: &Upload) -> Result<bool> {
        let inode = self.session.recording(upload.ino)?;
        Ok(inode.is_some_and(|inode| inode.seal == Some(upload.hash)))
    }

    async fn upload(&self, objects: &Objects, upload: &Upload) -> Result<Option<u64>> {
        let (session, Upload { ino, inode, hash, path }) = (&*self.session, upload);
        let key = copy_key(path, hash);
        let (object, is_there) = self.choose_object(objects, upload, &key).await?;
        let mut copy = ArchivedCopy {
            url: self.url.clone(),
            object,
            verified_unix_ms: 0,
            attributes: Some(attributes(inode)),
            duration_ms: session.wav(*ino, inode)?.and_then(|wav| wav.duration_ms),
            interrupted_by: session.current_record(*ino, inode)?.interrupted_by,
        };
        if !is_there {
            self.record(upload, &key, &copy)?;
            self.send(objects, upload, &copy.object).await?;
            if objects.hash(&copy.object).await? != Some(*hash) {
                objects.delete(&copy.object).await?;
                bail!("the archive returned other content than was uploaded");
            }
        }
        objects.put_hash(&copy.object, hash).await?;
        copy.verified_unix_ms = unix_ms();
        if self.is_current(upload)? {
            self.record(upload, &key, &copy)?;
            move_copies(session, *ino)?;
        } else if session.copy(&key)?.is_some() {
            session.files.commit(vec![put(key, &copy)], Wait::Received)?;
        } else if !is_there {
            // The file was deleted and purged during the upload.
            objects.delete(&copy.object).await?;
        }
        Ok((!is_there).then_some(inode.size))
    }

    /// Returns the object for this content, and whether it has the content already. It never chooses an object that
    /// holds another recording.
    async fn choose_object(&self, objects: &Objects, upload: &Upload, key: &Key) -> Result<(String, bool)> {
        let verified = (self.session.copy(key)?).filter(|copy| copy.verified_unix_ms > 0 && copy.url == self.url);
        let mut names = match verified {
            Some(copy) => vec![copy.object],
            None => objects::names(&upload.path, &upload.hash),
        };
        // An upload that began before the file was renamed may have finished.
        for earlier in self.session.record(upload.ino)?.copies {
            if let Some(copy) = self.session.copy(&earlier)?.filter(|_| earlier.ends_with(&upload.hash))
                && !names.contains(&copy.object)
                && objects.hash(&copy.object).await? == Some(upload.hash)
            {
                return Ok((copy.object, true));
            }
        }
        for name in &names {
            match objects.size(name).await? {
                None => return Ok((name.clone(), false)),
                Some(size) if size == upload.inode.size && objects.hash(name).await? == Some(upload.hash) => {
                    return Ok((name.clone(), true));
                }
                Some(_) => {}
            }
        }
        // The last name belongs to this content alone, so the object there is corrupt.
        Ok((names.pop().expect("there is always a name"), false))
    }

    /// Records an upload that is about to begin, or that is verified.
    fn record(&self, upload: &Upload, key: &Key, copy: &ArchivedCopy) -> Result<()> {
        let session = &*self.session;
        let _editing = lock(&session.editing);
        let inode = session.recording(upload.ino)?.context("it was deleted")?;
        let mut record = session.record(upload.ino)?;
        if !record.copies.contains(key) {
            record.copies.push(key.clone());
        }
        let mut steps = vec![
            unchanged(upload.ino, &inode),
            put(key.clone(), copy),
            put(file_key(upload.ino), &record),
        ];
        steps.extend((copy.verified_unix_ms > 0).then(|| Step::Record {
            key: due_key(copy.verified_unix_ms, upload.ino),
            value: Some(Bytes::new()),
        }));
        Ok(session.files.commit(steps, Wait::Received).map(drop)?)
    }

    /// The object appears only if all that was read matches the seal.
    async fn send(&self, objects: &Objects, upload: &Upload, object: &str) -> Result<()> {
        let size = upload.inode.size;
        let part = PART_MIN.max(size.div_ceil(PARTS_MAX).next_multiple_of(PIECE as u64));
        let mut hasher = blake3::Hasher::new();
        if size <= part {
            let content = self.read_part(upload, 0, size, &mut hasher).await?;
            return objects.put(object, &upload.hash, content).await;
        }
        let mut parts = objects.begin_parts(object, &upload.hash).await?;
        let sent = async {
            for from in (0..size).step_by(part as usize) {
                let content = self.read_part(upload, from, size.min(from + part), &mut hasher).await?;
                objects.put_part(&mut *parts, content).await?;
            }
            objects.complete(&mut *parts, size).await
        };
        let outcome = sent.await;
        if outcome.is_err() {
            objects.abort(&mut *parts).await;
        }
        outcome
    }

    async fn read_part(&self, upload: &Upload, from: u64, to: u64, hasher: &mut blake3::Hasher) -> Result<PutPayload> {
        let mut pieces = Vec::new();
        for offset in (from..to).step_by(PIECE) {
            let len = (to - offset).min(PIECE as u64);
            self.pace(len).await;
            ensure!(self.is_current(upload)?, "it changed during the upload");
            let piece = self.session.read(upload.ino, offset, len as usize)?;
            hasher.update(&piece);
            pieces.push(piece);
        }
        let is_intact = to < upload.inode.size || hasher.finalize() == upload.hash;
        ensure!(is_intact, "it does not match its seal; run `holdfast check`");
        Ok(pieces.into_iter().collect())
    }

    async fn pace(&self, bytes: u64) {
        let now = boottime();
        let until = self.paced_until.get().max(now) + Duration::from_secs_f64(bytes as f64 / self.archive.rate as f64);
        self.paced_until.set(until);
        sleep(until - now).await;
    }

    async fn expire_all(&self) {
        let Some(delay) = self.archive.delete_after else {
            return std::future::pending().await;
        };
        // Everything before this key is done, which spares each look the deleted keys.
        let mut start = Bytes::from_static(DUE);
        loop {
            sleep(2 * IDLE).await;
            if !self.session.is_serving() {
                continue;
            }
            let outcome = self
                .expire_due(&mut start, unix_ms().saturating_sub(delay.as_millis() as u64))
                .await;
            let failure = outcome.as_ref().err().map(|error| format!("{error:#}"));
            {
                let mut report = lock(&self.session.report);
                let since = report.expiry_failure.take().map_or_else(unix_ms, |(_, since)| since);
                report.expiry_failure = failure.map(|why| (why, since));
            }
            if !matches!(outcome, Ok(true)) {
                sleep(EXPIRY_RETRY).await;
            }
        }
    }

    /// Returns true if no file that was verified before this time is left.
    async fn expire_due(&self, start: &mut Key, before_unix_ms: u64) -> Result<bool> {
        let (mut from, mut is_complete, mut failure) = (start.clone(), true, None);
        loop {
            let mut due = Vec::new();
            for (key, _) in self.session.page(DUE, &from, PARALLEL)? {
                let (verified_unix_ms, ino) = split_due_key(&key)?;
                due.extend((verified_unix_ms <= before_unix_ms).then_some((key, verified_unix_ms, ino)));
            }
            let Some((last, ..)) = due.last() else {
                return failure.map_or(Ok(is_complete), Err);
            };
            from = after(last);
            let outcomes = join_all(due.iter().map(|(key, at, ino)| self.expire(key, *at, *ino))).await;
            let have_all_failed = outcomes.iter().all(Result::is_err);
            for ((.., ino), outcome) in due.iter().zip(outcomes) {
                is_complete &= matches!(outcome, Ok(true));
                if let Err(error) = outcome {
                    failure = Some(anyhow::anyhow!(
                        "cannot delete the local file {}",
                        self.describe(*ino, &error)
                    ));
                }
            }
            if is_complete {
                *start = from.clone();
            } else if have_all_failed && let Some(failure) = failure {
                return Err(failure);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Deletes the local file if the archive still has its content. Returns false if that must be tried again.
    async fn expire(&self, due: &Key, verified_unix_ms: u64, ino: Ino) -> Result<bool> {
        let session = &*self.session;
        let Some(_claim) = Claim::try_new(session, ino).filter(|_| !session.files.is_written(ino)) else {
            return Ok(false);
        };
        let mut steps = vec![delete(due.clone())];
        // A file with several names stays, because `restore` could bring back only one.
        let inode = session.recording(ino)?.filter(|inode| inode.nlink == 1);
        let archived = inode
            .as_ref()
            .map(|inode| session.archived(ino, inode, Some(&self.url)));
        let archived = (archived.transpose()?.flatten()).filter(|(_, copy)| copy.verified_unix_ms == verified_unix_ms);
        let (Some(inode), Some((key, mut copy))) = (inode, archived) else {
            session.files.commit(steps, Wait::Sequenced)?;
            return Ok(true);
        };
        let objects = self.objects().await?;
        if objects.hash(&copy.object).await? != inode.seal {
            tracing::warn!(
                object = copy.object,
                "an archived copy is missing or corrupt; uploading it again"
            );
            objects.delete(&copy.object).await?;
            steps.push(delete(key));
            session.files.commit(steps, Wait::Received)?;
            lock(&session.backlog).add(ino, inode.size, boottime_ms());
            return Ok(true);
        }
        // The owner and the mode may have changed since the upload.
        copy.attributes = Some(attributes(&inode));
        session.files.commit(vec![put(key, &copy)], Wait::Sequenced)?;
        let place = session.files.place_of(ino)?.context("its path was not found")?;
        let _editing = lock(&session.editing);
        if session.files.is_written(ino) || session.inode(ino)?.as_ref() != Some(&inode) {
            return Ok(false);
        }
        steps.push(unchanged(ino, &inode));
        steps.extend(session.move_copies(ino, &place.path)?);
        steps.push(delete(file_key(ino)));
        session.files.commit_unlink(ino, &place, steps)?;
        Ok(true)
    }
}
