//! Answers `holdfast recordings`. Each call runs on a thread of its own and streams its results.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_proto::recordings::recordings_server::Recordings;
use holdfast_proto::recordings::{FetchRequest, Item, ListRequest, Piece, PurgeRequest, RepairRequest};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::header::Outcome;
use super::inventory::{Births, copy_id, describe_copy, version_id};
use super::objects::{self, Objects};
use super::records::PIECE;
use super::{Session, purge};
use crate::shared::Shared;

pub(crate) struct RecordingsService(pub(crate) Arc<Shared>);

type Answers<T> = BoxStream<'static, Result<T, Status>>;

async fn send<T>(sender: &mpsc::Sender<T>, message: T) -> Result<()> {
    sender.send(message).await.map_err(|_| anyhow!("the command has ended"))
}

pub(super) struct Output {
    sender: mpsc::Sender<Item>,
    count: u64,
}

impl Output {
    pub(super) async fn send(&mut self, item: Item) -> Result<()> {
        self.count += 1;
        send(&self.sender, item).await
    }

    /// Reports a path that led to nothing since the last call, unless it is a directory.
    async fn end_path(&mut self, session: &Session, path: &Bytes) -> Result<()> {
        if std::mem::take(&mut self.count) > 0 {
            return Ok(());
        }
        let failure = match session.find(path)? {
            Some(found) if found.inode.is_dir() => return Ok(()),
            Some(_) => "it is not a file in the class recordings; see `holdfast classes`",
            None => "there is no such recording",
        };
        let item = Item {
            path: path.clone(),
            failure: failure.to_owned(),
            ..Item::default()
        };
        send(&self.sender, item).await
    }
}

/// Opens the archive when it is first needed.
#[derive(Default)]
pub(super) struct LazyObjects(Option<Objects>);

impl LazyObjects {
    pub(super) async fn get(&mut self, session: &Session) -> Result<&Objects> {
        let objects = match self.0.take() {
            Some(objects) => objects,
            None => {
                let archive = session.settings().archive;
                Objects::open(&archive.context("it is in an archive, but [archive] is not configured")?).await?
            }
        };
        Ok(self.0.insert(objects))
    }

    async fn verify(&mut self, session: &Session, item: &mut Item) {
        let Some(copy) = &item.archived else { return };
        match async { self.get(session).await?.hash(&copy.object).await }.await {
            Ok(found) => item.archive_matches = Some(found.is_some_and(|hash| item.seal == hash[..])),
            Err(error) => item.failure = format!("cannot read the archived copy: {error:#}"),
        }
    }
}

impl RecordingsService {
    /// The stream ends with an error unless `work` has succeeded.
    fn answer<T: Send + 'static, F: Future<Output = Result<()>>>(
        &self,
        work: impl FnOnce(Arc<Session>, mpsc::Sender<T>) -> F + Send + 'static,
    ) -> Result<Response<Answers<T>>, Status> {
        let session = self.0.recordings.current();
        let session = session.ok_or_else(|| Status::failed_precondition("this node is not active"))?;
        let (sender, receiver) = mpsc::channel(4);
        let (done, outcome) = oneshot::channel();
        session.spawn("hf-rec-command", |session| async move {
            let _ = done.send(work(session, sender).await);
        });
        let failure = stream::once(outcome).filter_map(|outcome| async move {
            let why = match outcome {
                Ok(outcome) => format!("{:#}", outcome.err()?),
                Err(_) => "this node is no longer active; run the command again on the active node".to_owned(),
            };
            Some(Err(Status::aborted(why)))
        });
        Ok(Response::new(
            ReceiverStream::new(receiver).map(Ok).chain(failure).boxed(),
        ))
    }
}

#[tonic::async_trait]
impl Recordings for RecordingsService {
    type ListStream = Answers<Item>;
    type RepairStream = Answers<Item>;
    type PurgeStream = Answers<Item>;
    type FetchStream = Answers<Piece>;

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<Answers<Item>>, Status> {
        let request = request.into_inner();
        self.answer(move |session, sender| async move {
            let mut out = Output { sender, count: 0 };
            for path in &request.paths {
                list(&session, &request, path, &mut out).await?;
                out.end_path(&session, path).await?;
            }
            Ok(())
        })
    }

    async fn repair(&self, request: Request<RepairRequest>) -> Result<Response<Answers<Item>>, Status> {
        let request = request.into_inner();
        self.answer(move |session, sender| async move {
            let mut out = Output { sender, count: 0 };
            for path in &request.paths {
                repair(&session, &request, path, &mut out).await?;
                out.end_path(&session, path).await?;
            }
            Ok(())
        })
    }

    async fn purge(&self, request: Request<PurgeRequest>) -> Result<Response<Answers<Item>>, Status> {
        let request = request.into_inner();
        self.answer(move |session, sender| async move {
            let mut out = Output { sender, count: 0 };
            for path in &request.paths {
                purge::purge(&session, path, request.dry_run, &mut out).await?;
                out.end_path(&session, path).await?;
            }
            Ok(())
        })
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<Answers<Piece>>, Status> {
        let request = request.into_inner();
        self.answer(move |session, sender| async move {
            if request.id.starts_with('v') {
                fetch_version(&session, &request, &sender).await
            } else {
                fetch_copy(&session, &request, &sender).await
            }
        })
    }
}

async fn list(session: &Session, request: &ListRequest, path: &Bytes, out: &mut Output) -> Result<()> {
    let (mut objects, mut births) = (LazyObjects::default(), Births::new());
    let mut walk = session.walk(path)?;
    while let Some(file) = walk.next()? {
        let mut item = session.describe(&file, request.verify)?;
        if request.verify_archive {
            objects.verify(session, &mut item).await;
        }
        if file.place.path == path {
            births.insert(file.inode.btime, path.clone());
        }
        out.send(item).await?;
    }
    for listed in session.copies(path) {
        let listed = listed?;
        let is_listed = match session.find(&listed.path)? {
            Some(file) => request.earlier && file.inode.seal != Some(listed.hash),
            None => true,
        };
        if is_listed && listed.copy.verified_unix_ms > 0 {
            let mut item = describe_copy(&listed);
            if request.verify_archive {
                objects.verify(session, &mut item).await;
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

async fn repair(session: &Session, request: &RepairRequest, path: &Bytes, out: &mut Output) -> Result<()> {
    let mut walk = session.walk(path)?;
    while let Some(mut file) = walk.next()? {
        let outcome = match request.undo {
            true => session.undo_repair(file.ino, &file.inode, request.dry_run),
            false => session.repair(file.ino, &file.inode, request.dry_run),
        };
        file.inode = session.inode(file.ino)?.unwrap_or(file.inode);
        let mut item = session.describe(&file, false)?;
        match outcome {
            Ok(Outcome::Changed) => item.changed = true,
            Ok(Outcome::Unchanged) => {}
            Ok(Outcome::Skipped(why)) => why.clone_into(&mut item.skipped),
            Err(error) => item.failure = format!("{error:#}"),
        }
        out.send(item).await?;
    }
    Ok(())
}

async fn fetch_version(session: &Session, request: &FetchRequest, sender: &mpsc::Sender<Piece>) -> Result<()> {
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

async fn fetch_copy(session: &Session, request: &FetchRequest, sender: &mpsc::Sender<Piece>) -> Result<()> {
    let mut lazy = LazyObjects::default();
    for listed in session.copies(&request.path) {
        let listed = listed?;
        if listed.path != request.path || copy_id(&listed.hash) != request.id {
            continue;
        }
        let (objects, object) = (lazy.get(session).await?, &listed.copy.object);
        let Some(mut pieces) = objects.read(object).await? else {
            bail!(
                "{object} is not in {}; it was uploaded to {}",
                objects.url,
                listed.copy.url
            );
        };
        let mut hasher = blake3::Hasher::new();
        while let Some(data) = objects::next(&mut pieces).await? {
            hasher.update(&data);
            for data in data.chunks(PIECE).map(|part| data.slice_ref(part)) {
                send(sender, Piece { data }).await?;
            }
        }
        ensure!(
            hasher.finalize() == listed.hash,
            "the archived copy {object} is corrupt: it does not match its hash"
        );
        return Ok(());
    }
    bail!("the archived copy has been purged")
}
