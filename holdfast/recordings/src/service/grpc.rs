//! The gRPC service `Recordings`, which answers `holdfast recordings`. Each call runs on a thread of its own and
//! streams its results.
//!
//! A recording may have a local file, *kept versions* with its earlier contents, and copies in the archive. The
//! *catalog* is the cluster's list of those copies. A *seal* is the hash of a closed recording.
//!
//! The archive also has a list of its own, the *index*, from which a reindex completes the catalog. A `Session` gives
//! access to the files for one period as the active node. A `Tally` counts what a command has changed, for the event
//! history.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_proto::recordings::recordings_server::Recordings;
use holdfast_proto::recordings::{
    FetchRequest, Item, ListRequest, Piece, PurgeRequest, ReindexRequest, Reindexed, RepairRequest,
};
use holdfast_system::safe_path::TooDeep;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::tally::Tally;
use super::{Sessions, purge};
use crate::archive::Archive;
use crate::catalog::{self, Listed, copy_id};
use crate::session::{Births, Outcome, Session, describe_copy, version_id};
use crate::{Error, PIECE, Volume as _, store};

/// The most messages of one call that wait for the client.
const QUEUED_MAX: usize = 32;

/// The stream of messages with which a call answers.
pub(super) type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// Sends one message to the client. It fails if the client has gone.
pub(super) async fn send<T>(sender: &mpsc::Sender<T>, message: T) -> Result<()> {
    sender
        .send(message)
        .await
        .map_err(|_| anyhow!("the command was interrupted"))
}

/// Sends the items of a call, and notices a requested path that has none.
struct Output<'a> {
    sender: &'a mpsc::Sender<Item>,
    /// The number of items that were sent for the current path.
    count: u64,
}

impl Output<'_> {
    async fn send(&mut self, item: Item) -> Result<()> {
        self.count += 1;
        send(self.sender, item).await
    }

    /// Sends a failure for the directory below which a walk has left something out, if there is one.
    async fn send_left_out(&mut self, left_out: Option<TooDeep>) -> Result<()> {
        let Some(too_deep) = left_out else { return Ok(()) };
        let item = Item {
            path: Bytes::copy_from_slice(too_deep.directory().as_os_str().as_encoded_bytes()),
            failure: format!("it {}", TooDeep::reason()),
            ..Item::default()
        };
        self.send(item).await
    }

    /// Sends a failure if no item was sent for this path, unless the path is a directory. Returns the failure, or an
    /// empty string.
    async fn end_path(&mut self, session: &Session, path: &Bytes) -> Result<&'static str> {
        if std::mem::take(&mut self.count) > 0 {
            return Ok("");
        }
        let failure = match session.find(path)? {
            Some(found) if found.inode.is_dir() => return Ok(""),
            Some(_) => "it is not a file in a directory of the class recordings; see `holdfast classes`",
            None => "there is no such recording",
        };
        let item = Item {
            path: path.clone(),
            failure: failure.to_owned(),
            ..Item::default()
        };
        send(self.sender, item).await.map(|()| failure)
    }
}

/// Downloads an archived copy, verifies it, and records the result in `item`. `archive` is opened when it is first
/// needed.
///
/// This can change the catalog, even for a listing: a missing copy is marked as such, and is uploaded again if its file
/// exists.
async fn verify(session: &Session, archive: &mut Option<Result<Archive, Error>>, listed: &Listed, item: &mut Item) {
    let is_replaced = false;
    let opened = match archive {
        Some(opened) => opened,
        None => archive.insert(session.attach(is_replaced).await),
    };
    let must_read = true;
    let outcome = match opened {
        Ok(archive) => session.audit(archive, listed, must_read).await.map_err(Into::into),
        Err(error) => Err(anyhow!("{error:#}")),
    };
    match outcome {
        Ok(matches) => item.archive_matches = Some(matches),
        Err(error) => item.failure = format!("cannot read the archived copy: {error:#}"),
    }
}

impl Sessions {
    /// Runs `work` on its own thread and returns the stream of its messages. The stream ends with an error unless
    /// `work` has succeeded.
    pub(super) fn answer<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&Session, &mpsc::Sender<T>) -> Result<()> + Send + 'static,
    ) -> Result<Response<Answers<T>>, Status> {
        let running = self.running.lock();
        let running = running
            .as_ref()
            .ok_or_else(|| Status::failed_precondition("this node is not active"))?;
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let (done, outcome) = oneshot::channel();
        let (session, weak_session) = (Arc::clone(&running.session), Arc::downgrade(&running.session));
        running.threads.run_once("recordings-command", async move || {
            let _ = done.send(work(&session, &sender).await);
        });
        let is_active = move || weak_session.upgrade().is_some_and(|session| !session.has_ended());
        // If `work` never returns, it has either panicked or was cancelled at the end of the session.
        let failure = stream::once(async move {
            let why = match outcome.await {
                Ok(Ok(())) => return None,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) if is_active() => "the command failed unexpectedly; see the daemon's log".to_owned(),
                Err(_) => "this node is no longer active; run the command again on the active node".to_owned(),
            };
            Some(Err(Status::aborted(why)))
        });
        Ok(Response::new(
            ReceiverStream::new(receiver)
                .map(Ok)
                .chain(failure.flat_map(stream::iter))
                .boxed(),
        ))
    }

    /// Like `answer`, for a command that changes recordings. `verb` begins its summary in the event history.
    pub(super) fn change<R: Send + 'static, T: Send + 'static>(
        &self,
        request: Request<R>,
        verb: &'static str,
        work: impl AsyncFnOnce(&Session, &R, &mpsc::Sender<T>, &Tally) -> Result<()> + Send + 'static,
    ) -> Result<Response<Answers<T>>, Status> {
        let tally = Tally::new(&request, verb);
        let request = request.into_inner();
        self.answer(async move |session, sender| {
            let result = work(session, &request, sender, &tally).await;
            tally.finish(result)
        })
    }
}

#[tonic::async_trait]
impl Recordings for Sessions {
    type ListStream = Answers<Item>;
    type RepairStream = Answers<Item>;
    type PurgeStream = Answers<Item>;
    type ReindexStream = Answers<Reindexed>;
    type RestoredStream = Answers<Item>;
    type FetchStream = Answers<Piece>;

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<Answers<Item>>, Status> {
        let request = request.into_inner();
        self.answer(async move |session, sender| {
            let mut out = Output { sender, count: 0 };
            for path in &request.paths {
                list(session, &request, path, &mut out).await?;
                out.end_path(session, path).await?;
            }
            Ok(())
        })
    }

    async fn repair(&self, request: Request<RepairRequest>) -> Result<Response<Answers<Item>>, Status> {
        self.change(request, "changed", async |session, request, sender, tally| {
            let mut out = Output { sender, count: 0 };
            for path in &request.paths {
                repair(session, request, path, &mut out, tally).await?;
                tally.note_failure(out.end_path(session, path).await?);
            }
            Ok(())
        })
    }

    async fn purge(&self, request: Request<PurgeRequest>) -> Result<Response<Answers<Item>>, Status> {
        self.change(request, "removed", purge::purge)
    }

    async fn reindex(&self, request: Request<ReindexRequest>) -> Result<Response<Answers<Reindexed>>, Status> {
        self.change(request, "added", async |session, request, sender, tally| {
            tokio::select! {
                result = reindex(session, request.new_archive, sender, tally) => result,
                () = sender.closed() => Err(anyhow!("the command was interrupted")),
            }
        })
    }

    /// Links files that were just restored from the archive to their archived copies again.
    async fn restored(&self, request: Request<FetchRequest>) -> Result<Response<Answers<Item>>, Status> {
        let request = request.into_inner();
        self.answer(async move |session, _| {
            for path in [request.path].iter().chain(&request.further_paths) {
                // This lock keeps a purge or a legal hold from changing a recording meanwhile.
                let _shared = session.work.catalog.read().await;
                // The path may have no file, because the content may have been restored to another path.
                let Some(found) = session.find(path)?.filter(|found| found.inode.is_file()) else {
                    continue;
                };
                // Skip a file that is no recording, or that a program has open for writing.
                let Some(file) = session
                    .file(found.ino.0)?
                    .filter(|file| file.is_recording && !file.is_written)
                else {
                    continue;
                };
                // A copy is matched by its hash, so the file needs a seal first.
                if file.seal.is_none() && !catalog::at(session, path)?.is_empty() {
                    session.seal(found.ino, &found.inode)?;
                }
                if let Some(file) = session.file(found.ino.0)? {
                    // The file takes over the copies of the recording from which it was restored.
                    catalog::follow(session, &file)?;
                }
            }
            Ok(())
        })
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<Answers<Piece>>, Status> {
        let request = request.into_inner();
        self.answer(async move |session, sender| {
            // The id of a kept version (`version_id`) begins with `v`, unlike that of a copy (`copy_id`).
            if request.id.starts_with('v') {
                fetch_version(session, &request, sender).await
            } else {
                fetch_copy(session, &request, sender).await
            }
        })
    }
}

/// Sends an item for each local file, archived copy and kept version at or below `path`, in that order.
async fn list(session: &Session, request: &ListRequest, path: &Bytes, out: &mut Output<'_>) -> Result<()> {
    // Apply pending renames of directories first, so that the copies are listed under their current paths.
    session.follow_directories().await?;
    let mut archive = None;
    let mut births = Births::new();
    let mut walk = session.walk(path)?;
    let mut left_out = None;
    while let Some(file) = walk.next_reachable(&mut left_out)? {
        let mut item = session.describe(&file, request.verify)?;
        let is_recording = true;
        if request.verify_archive
            && let Some(listed) = session.archived(&session.as_file(&file, is_recording))?
        {
            verify(session, &mut archive, &listed, &mut item).await;
        }
        // Remember the file's birth time, which its kept versions share. The loop over the versions can then match them
        // to this file even after a rename.
        if file.place.path == path {
            births.insert(file.inode.btime, path.clone());
        }
        out.send(item).await?;
    }
    out.send_left_out(left_out).await?;
    // Take all copies of one path together, because `catalog::shown` chooses among them.
    let configured = session.configured_archive()?;
    let mut copies = catalog::within(session, path).peekable();
    while let Some(first) = copies.next() {
        let mut same_path = vec![first?];
        while let Some(next) = copies.next_if(|next| next.as_ref().is_ok_and(|next| next.path == same_path[0].path)) {
            same_path.push(next?);
        }
        // `seal` is `None` if no file has the path, and `Some(None)` if the file has no seal.
        let seal = session.find(&same_path[0].path)?.map(|file| file.inode.seal);
        for listed in catalog::shown(same_path, seal, configured.as_ref(), request.earlier) {
            let mut item = describe_copy(&listed);
            if request.verify_archive {
                verify(session, &mut archive, &listed, &mut item).await;
            }
            out.send(item).await?;
        }
    }
    for version in session.versions() {
        let version = version?;
        if let Some((inode, shown)) = session.select(&version, path, &births)? {
            out.send(session.describe_version(&version, &inode, shown, request.verify)?)
                .await?;
        }
    }
    Ok(())
}

/// Reads the archive's index, and adds the copies that the catalog lacks. `is_replaced` accepts a new archive at an
/// address that has been used before.
async fn reindex(session: &Session, is_replaced: bool, sender: &mpsc::Sender<Reindexed>, tally: &Tally) -> Result<()> {
    // A purge must know all copies, so none may run meanwhile.
    let _no_purge = session.work.indexing.write().await;
    let archive = session.attach(is_replaced).await?;
    let (added, failures) = archive.read_index(session, &tokio::task::yield_now).await?;
    let failures = Vec::from_iter(failures.iter().map(|(name, error)| format!("{name}: {error}")));
    tally.changed.set(added);
    failures.iter().for_each(|failure| tally.note_failure(failure));
    session.work.report.lock().reindex_failure = failures.first().cloned();
    send(sender, Reindexed { added, failures }).await
}

/// Repairs the recordings at or below `path`, or undoes their repair, and sends an item for each.
async fn repair(
    session: &Session,
    request: &RepairRequest,
    path: &Bytes,
    out: &mut Output<'_>,
    tally: &Tally,
) -> Result<()> {
    let mut walk = session.walk(path)?;
    let mut left_out = None;
    while let Some(mut file) = walk.next_reachable(&mut left_out)? {
        let outcome = match request.undo {
            true => session.undo_repair(file.ino, &file.inode, request.dry_run),
            false => session.repair(file.ino, &file.inode, request.dry_run),
        };
        file.inode = session.inode(file.ino)?.unwrap_or(file.inode);
        let verify = false;
        let mut item = session.describe(&file, verify)?;
        match outcome {
            Ok(Outcome::Changed) => item.changed = true,
            Ok(Outcome::Unchanged) => {}
            Ok(Outcome::Skipped(why)) => why.clone_into(&mut item.skipped),
            Err(error) => item.failure = format!("{error:#}"),
        }
        tally.note(item.changed, &item.failure);
        out.send(item).await?;
    }
    if let Some(too_deep) = &left_out {
        tally.note_failure(&too_deep.to_string());
    }
    out.send_left_out(left_out).await
}

/// Streams the content of a kept version. The stream fails at its end if the content does not match the seal.
async fn fetch_version(session: &Session, request: &FetchRequest, sender: &mpsc::Sender<Piece>) -> Result<()> {
    // An error matches too, so that the search stops there and returns it.
    let is_wanted = |version: &Result<_>| {
        version
            .as_ref()
            .map_or(true, |version| version_id(version) == request.id)
    };
    let ino = session
        .versions()
        .find(is_wanted)
        .context("the version has expired")??
        .ino;
    let inode = session.inode(ino)?.context("the version has expired")?;
    let mut hasher = blake3::Hasher::new();
    for offset in (0..inode.size).step_by(PIECE) {
        let data = session.read(ino, offset, PIECE).context("reading the version")?;
        hasher.update(&data);
        send(sender, Piece { data }).await?;
    }
    let is_intact = hasher.count() == inode.size && inode.seal.is_none_or(|seal| hasher.finalize() == seal);
    ensure!(is_intact, "the version has changed or does not match its seal");
    Ok(())
}

/// Streams the content of an archived copy from the first archive that has it. If none has, it returns the first
/// failure.
async fn fetch_copy(session: &Session, request: &FetchRequest, sender: &mpsc::Sender<Piece>) -> Result<()> {
    let mut failure = None;
    for listed in catalog::at(session, &request.path)?
        .iter()
        .filter(|listed| copy_id(&listed.hash) == request.id)
    {
        let object = &listed.copy.object;
        let origins = session.origins(&listed.copy)?.into_iter().map(|(_, settings)| settings);
        // The hash shows whether the content is correct, so any archive can be used. That includes one that lacks the
        // marker file, by which `attach` recognizes an archive.
        for settings in session.settings().archive.into_iter().chain(origins) {
            match async { store::open(&settings)?.read_labelled(object, &listed.hash).await }.await {
                Ok(Some(pieces)) => return send_copy(pieces, listed, sender).await,
                Ok(None) => {
                    let (url, origin) = (settings.location.url(), &listed.copy.url);
                    failure.get_or_insert(anyhow!("{object} is not in {url}; it was uploaded to {origin}"))
                }
                Err(error) => failure.get_or_insert(error.into()),
            };
        }
    }
    Err(failure.context("the archived copy has been purged, or [archive] is not configured")?)
}

/// Forwards a download to the client, and fails at its end if the content does not match the copy's hash.
async fn send_copy(mut pieces: store::Pieces<'_>, listed: &Listed, sender: &mpsc::Sender<Piece>) -> Result<()> {
    let mut hasher = blake3::Hasher::new();
    while let Some(data) = pieces.next().await.transpose()? {
        hasher.update(&data);
        for data in data.chunks(PIECE).map(|part| data.slice_ref(part)) {
            send(sender, Piece { data }).await?;
        }
    }
    let object = &listed.copy.object;
    ensure!(
        hasher.finalize() == listed.hash,
        "the archived copy {object} is corrupt: it does not match its hash"
    );
    Ok(())
}
