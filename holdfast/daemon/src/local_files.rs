//! Watches the local directories under the units' binds for changes, and serves those to `holdfast pbx local`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::admit;
use holdfast_cluster::node::sync::{answer, blocking};
use holdfast_cluster::server::local_changes::{
    LocalDirectory, ReplicatedDigests, full_path, is_watched, read_replicated,
};
use holdfast_cluster::server::local_directories::binds;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_proto::local_files::local_files_server::LocalFiles;
use holdfast_proto::local_files::{Changes, ListRequest, ReadRequest};
use holdfast_proto::software::{Chunk, Done};
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

const EVERY: Duration = Duration::from_secs(1);
/// The minimum pause between two scans of a directory. It is longer on the active node, where the bind covers the local
/// directory and hardly anything can change it.
const STANDBY_PAUSE_MS: u64 = 8000;
const ACTIVE_PAUSE_MS: u64 = 60_000;
/// A large directory is scanned less often, so that the load does not grow with its size.
const PAUSE_PER_ENTRY_MS: u64 = 4;
/// The answer to `List` must fit into one gRPC message.
const LISTED_MAX: usize = 4000;

struct Watched {
    directory: LocalDirectory,
    digests: ReplicatedDigests,
    /// When the next scan is due on a standby, and on the active node.
    due_ms: (u64, u64),
    error: Option<io::Error>,
}

#[derive(Clone)]
pub(crate) struct LocalFilesService {
    local: Arc<LocalNode>,
    watched: Arc<Mutex<BTreeMap<PathBuf, Watched>>>,
    /// Status reads this, so it is not locked during a scan.
    problem: Arc<Mutex<Option<Problem>>>,
}

impl LocalFilesService {
    pub(crate) fn new(local: Arc<LocalNode>) -> Self {
        Self {
            local,
            watched: Arc::default(),
            problem: Arc::default(),
        }
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        self.problem.lock().clone()
    }

    pub(crate) async fn watch(self) {
        loop {
            let this = self.clone();
            let is_forced = false;
            // The problem reports an error.
            let _ = blocking(move || this.scan(is_forced)).await;
            next_turn(EVERY).await;
        }
    }

    /// Scans the directories that are due, or all of them, and updates the problem.
    fn scan(&self, is_forced: bool) -> io::Result<()> {
        let (current, mut all) = (self.local.live.current(), self.watched.lock());
        let (config, is_active) = (current.file(), self.local.is_active());
        let mut paths = binds(config.own_units());
        // Skip symbolic links. Unlike most calls, `readlink` does not block on a mount that hangs.
        paths.retain(|path| is_watched(config, path) && path.read_link().is_err());
        all.retain(|path, _| paths.contains(path));
        for path in paths {
            let watched = all.entry(path).or_insert_with_key(|path| Watched {
                directory: LocalDirectory::new(&config.file, path),
                digests: ReplicatedDigests::default(),
                due_ms: (0, 0),
                error: None,
            });
            if is_forced
                || watched.directory.is_reset()
                || boottime_ms() >= if is_active { watched.due_ms.1 } else { watched.due_ms.0 }
            {
                let store = self.local.handle.store();
                let visited = watched.directory.scan(&|path| is_watched(config, path), &mut |path| {
                    watched.digests.of(store, path)
                });
                let after = |pause_ms: u64| {
                    boottime_ms() + pause_ms.max(u64::from(*visited.as_ref().unwrap_or(&0)) * PAUSE_PER_ENTRY_MS)
                };
                let is_calm = is_active && visited.is_ok() && watched.directory.changes.changes.is_empty();
                watched.due_ms = (
                    after(STANDBY_PAUSE_MS),
                    after(if is_calm { ACTIVE_PAUSE_MS } else { STANDBY_PAUSE_MS }),
                );
                watched.error = visited.err().filter(|error| error.kind() != ErrorKind::ResourceBusy);
            }
        }
        let failure = all.iter().find_map(|(path, watched)| {
            Some(format!(
                "the local {} cannot be checked for changes: {}",
                escape::path(path),
                watched.error.as_ref()?
            ))
        });
        let lists = || all.values().map(|watched| &watched.directory.changes);
        let changed = lists().find_map(|list| list.changes.first()).map(|first| {
            let count = words::count(
                lists().map(|list| list.changes.len() as u64 + list.omitted).sum(),
                "local file",
            );
            format!(
                "the PBX does not see the changes to {count}, such as {}",
                escape::path(full_path(first))
            )
        });
        *self.problem.lock() = failure
            .clone()
            .or(changed)
            .map(|what| Problem::new(Kind::LocalFilesChanged, what));
        failure.map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    async fn answer<Q: Send + 'static, A: Send + 'static>(
        &self,
        request: Request<Q>,
        work: fn(&Self, Q) -> io::Result<A>,
    ) -> Result<Response<A>, Status> {
        admit(&self.local.live, &request)?;
        let this = self.clone();
        answer(move || Ok(work(&this, request.into_inner())?)).await
    }
}

#[tonic::async_trait]
impl LocalFiles for LocalFilesService {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<Changes>, Status> {
        self.answer(request, |this, _| {
            let is_forced = true;
            this.scan(is_forced)?;
            let mut all = Changes::default();
            for Changes { changes, omitted } in this.watched.lock().values().map(|watched| &watched.directory.changes) {
                let (listed, rest) = changes.split_at(changes.len().min(LISTED_MAX - all.changes.len()));
                all.changes.extend_from_slice(listed);
                all.omitted += omitted + rest.len() as u64;
            }
            Ok(all)
        })
        .await
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<Chunk>, Status> {
        self.answer(request, |this, request| {
            let (change, all) = (request.change.unwrap_or_default(), this.watched.lock());
            let watched = all.get(Path::new(&change.directory)).ok_or(ErrorKind::NotFound)?;
            let data = match request.replicated {
                true => read_replicated(this.local.handle.store(), &full_path(&change), request.offset)?,
                false => watched.directory.read(&change, request.offset)?,
            };
            Ok(Chunk {
                data,
                ..Chunk::default()
            })
        })
        .await
    }

    async fn dismiss(&self, request: Request<Changes>) -> Result<Response<Done>, Status> {
        self.answer(request, |this, request| {
            this.watched
                .lock()
                .values_mut()
                .try_for_each(|watched| watched.directory.dismiss(&request.changes))?;
            let is_forced = true;
            this.scan(is_forced).map(|()| Done {})
        })
        .await
    }
}
