//! Records the paths of a renamed directory in the log entry of the rename. See `holdfast_recordings::moves`.

use super::{Recordings, keep};
use crate::protocol::reply::Refuse as _;
use crate::read_pool::{PendingReply, ReadPool};
use bytes::Bytes;
use holdfast_proto::recordings::DirectoryMove;
use holdfast_replicator::write::request::{Failure, Request};
use holdfast_storage::meta::recordings::{COPIES, Kept, MOVES, Reason, VERSIONS, kept_key};
use holdfast_storage::plan::op::{Op, Refusal, Rename, Step};
use holdfast_storage::types::Ino;
use prost::Message as _;
use std::sync::Arc;

/// A limit that is high enough to read all move records, in order to find the highest number. It is never reached,
/// because so many records would not fit into memory.
const ALL: usize = u32::MAX as usize;

/// Returns the records for one rename. `next` is the number for the first of them, and is advanced. It must be higher
/// than the number of every stored move.
pub fn records(rename: DirectoryMove, is_exchange: bool, next: &mut u64) -> Vec<(Bytes, Option<Bytes>)> {
    let DirectoryMove { from, to, versions_end } = rename;
    let paths = if is_exchange {
        // An exchange of two directories becomes three moves through a temporary name.
        let aside = Bytes::from(format!(".holdfast-exchange-{next}"));
        vec![(to.clone(), aside.clone()), (from.clone(), to), (aside, from)]
    } else {
        vec![(from, to)]
    };
    let record = |(from, to)| {
        let key = [MOVES, &next.to_be_bytes()].concat().into();
        *next += 1;
        (
            key,
            Some(DirectoryMove { from, to, versions_end }.encode_to_vec().into()),
        )
    };
    paths.into_iter().filter(|(from, to)| from != to).map(record).collect()
}

/// Submits a rename. `reason` is set if a file that it replaces is to be kept.
pub(super) fn submit(
    recordings: &Arc<Recordings>,
    read_pool: &Arc<ReadPool>,
    request: Request,
    reason: Option<Reason>,
) {
    let (op, deadline_ms) = (request.op.clone(), request.deadline_ms);
    let pending = Arc::new(PendingReply::new(request));
    let (recordings, watcher, also) = (Arc::clone(recordings), Arc::clone(read_pool), Arc::clone(&pending));
    read_pool.run(deadline_ms, pending, move || {
        let must_record = recordings.must_record(&op);
        let Some(request) = also.take() else { return };
        match (must_record, reason) {
            (Err(failure), _) => request.refuse(failure),
            (Ok(true), _) => recordings.rename_in_thread(request, &watcher),
            (Ok(false), Some(reason)) => keep::submit(&recordings, &watcher, request, reason),
            (Ok(false), None) => recordings.backend.submit(request),
        }
    });
}

impl Recordings {
    /// True if the operation renames a directory, and the cluster has any archived copy or kept version.
    fn must_record(&self, op: &Op) -> Result<bool, Failure> {
        let Op::Rename {
            from,
            from_name,
            to,
            to_name,
            how,
            ..
        } = op
        else {
            return Ok(false);
        };
        let is_directory = |parent, name| self.backend.lookup(parent, name).map(|(_, inode)| inode.is_dir());
        let has = |prefix| self.backend.records(prefix, 1).map(|found| !found.is_empty());
        let moves_directory =
            is_directory(*from, from_name)? || (*how == Rename::Exchange && is_directory(*to, to_name)?);
        Ok(moves_directory && (has(COPIES)? || has(VERSIONS)?))
    }

    /// Renames a directory on a new thread. These renames run one at a time, because one may change the paths of
    /// another, and no FUSE thread may block while it waits for its turn.
    fn rename_in_thread(self: Arc<Self>, request: Request, read_pool: &ReadPool) {
        let (op, deadline_ms) = (request.op.clone(), request.deadline_ms);
        let pending = Arc::new(PendingReply::new(request));
        let (watched, also) = (Arc::clone(&pending), Arc::clone(&pending));
        read_pool.watch(deadline_ms, watched);
        let rename = move || {
            let mut next = self.next_move.lock();
            let op = self.with_move(op, &mut next);
            if let Some(request) = also.take() {
                (request.done)(op.and_then(|op| self.submit_and_wait(op, request.wait, deadline_ms)));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("fuse-rename".into()).spawn(rename)
            && let Some(request) = pending.take()
        {
            tracing::error!(%error, "cannot start a thread to rename a directory");
            request.refuse(Failure::Unreadable);
        }
    }

    fn with_move(&self, op: Op, next: &mut Option<u64>) -> Result<Op, Failure> {
        let Op::Rename {
            from,
            from_name,
            to,
            to_name,
            how,
            ..
        } = &op
        else {
            return Ok(op);
        };
        let next = match next {
            Some(next) => next,
            None => next.insert(self.first_free_move()?),
        };
        let path = |parent: &Ino, name: &Bytes| -> Result<_, Failure> {
            Ok(self.place_at(*parent, name.clone())?.ok_or(Refusal::NotFound)?.path)
        };
        let rename = DirectoryMove {
            from: path(from, from_name)?,
            to: path(to, to_name)?,
            versions_end: self.versions_end()?,
        };
        let records = records(rename, *how == Rename::Exchange, next).into_iter();
        let steps = records.map(|(key, value)| Step::Record { key, value });
        Ok(Op::Steps(steps.chain([Step::Op(op)]).collect()))
    }

    fn first_free_move(&self) -> Result<u64, Failure> {
        let Some((key, _)) = self.backend.records(MOVES, ALL)?.pop() else {
            return Ok(0);
        };
        Ok(u64::from_be_bytes(*key.last_chunk().ok_or(Refusal::Damaged)?) + 1)
    }

    fn versions_end(&self) -> Result<u64, Failure> {
        let Some((_, value)) = self.backend.records(&kept_key(), 1)?.pop() else {
            return Ok(0);
        };
        let kept = Kept::decode(&value).map_err(|_| Refusal::Damaged)?;
        Ok(self.backend.getattr(kept.directory)?.next_cookie)
    }
}
