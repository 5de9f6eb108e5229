//! Wraps the backend for the rest of the mount. The wrapper translates between the kernel's and the store's inode
//! numbers, and keeps the previous contents of recordings. `aliases` explains why the numbers may differ.
//!
//! Every method that takes or returns an inode number of a file must translate it.

use super::{Changed, Recordings, keep, moves};
use crate::backend::Backend;
use crate::read_pool::ReadPool;
use bytes::Bytes;
use holdfast_replicator::write::request::{Done, Failure, Request, Scope};
use holdfast_storage::disk::Space;
use holdfast_storage::meta::record::{Child, Inode, Xattrs};
use holdfast_storage::meta::recordings::Reason;
use holdfast_storage::plan::op::{Op, Rename, Reply};
use holdfast_storage::types::Ino;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

pub(crate) struct Keeping<B> {
    pub(crate) inner: Arc<B>,
    pub recordings: Arc<Recordings>,
    pub(crate) read_pool: Arc<ReadPool>,
}

impl<B: Backend> Keeping<B> {
    fn stored(&self, known_as: Ino) -> Ino {
        self.recordings.aliases.in_store(known_as)
    }

    fn known_as(&self, stored: Ino) -> Ino {
        self.recordings.aliases.in_kernel(stored)
    }

    fn translate(&self, mut request: Request) -> Request {
        if let Some(ino) = subject(&mut request.op) {
            *ino = self.stored(*ino);
        }
        let reaped = match request.op {
            Op::Reap { ino } if self.known_as(ino) != ino => Some(ino),
            Op::SetAttr { .. } | Op::Link { .. } | Op::Unlink { .. } | Op::Rename { .. } => None,
            // The other replies name no existing file.
            _ => return request,
        };
        let (recordings, done) = (Arc::clone(&self.recordings), request.done);
        request.done = Box::new(move |mut outcome| {
            if let Ok(Reply::Inode(ino, _) | Reply::Done { orphaned: Some(ino) }) = &mut outcome {
                *ino = recordings.aliases.in_kernel(*ino);
            }
            if let (Some(ino), Ok(_)) = (reaped, &outcome) {
                recordings.aliases.forget_stored(ino);
            }
            done(outcome);
        });
        request
    }

    /// Makes the request report a new name or class to the daemon. The report waits until the request is done, because
    /// the daemon then looks up that name or class.
    fn report_when_done(&self, mut request: Request) -> Request {
        let named = |parent: &Ino, name: &Bytes| Some(Changed::Name(*parent, name.clone()));
        let changes = match &request.op {
            Op::SetClass { ino, .. } => [Some(Changed::File(*ino)), None],
            Op::Link { ino, parent, name } => [Some(Changed::File(*ino)), named(parent, name)],
            Op::Rename {
                from,
                from_name,
                to,
                to_name,
                how,
                ..
            } if self.recordings.rules.lock().report_renames => [
                named(to, to_name),
                named(from, from_name).filter(|_| *how == Rename::Exchange),
            ],
            _ => return request,
        };
        let (recordings, done) = (Arc::clone(&self.recordings), request.done);
        request.done = Box::new(move |outcome| {
            changes
                .into_iter()
                .flatten()
                .for_each(|changed| recordings.report(changed));
            done(outcome);
        });
        request
    }

    /// Reports the changes to recordings that the operation makes. If the operation may destroy content that must be
    /// kept, this returns the reason.
    fn observe(&self, op: &Op) -> Option<Reason> {
        let recordings = &self.recordings;
        let rules = || *recordings.rules.lock();
        match op {
            Op::Seal { ino, .. } => recordings.report(Changed::File(*ino)),
            Op::Link { ino, parent, name } => {
                recordings.names.remember(*ino, *parent, name);
            }
            Op::SetAttr { ino, set } if set.size.is_some() => {
                recordings.report(Changed::File(*ino));
                return (set.size == Some(0) && rules().keep_truncated).then_some(Reason::Truncated);
            }
            Op::Unlink { .. } => return rules().keep_deleted.then_some(Reason::Deleted),
            Op::Rename {
                how: Rename::Replace, ..
            } => return rules().keep_replaced.then_some(Reason::Replaced),
            _ => {}
        }
        None
    }
}

/// Returns the inode number of the existing file on which the operation acts. The numbers of parent directories are not
/// returned.
fn subject(op: &mut Op) -> Option<&mut Ino> {
    match op {
        Op::Link { ino, .. }
        | Op::SetAttr { ino, .. }
        | Op::Write { ino, .. }
        | Op::Fallocate { ino, .. }
        | Op::SetXattr { ino, .. }
        | Op::RemoveXattr { ino, .. }
        | Op::SetClass { ino, .. }
        | Op::Seal { ino, .. }
        | Op::Reap { ino } => Some(ino),
        Op::Create { .. }
        | Op::CreateUnnamed { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. }
        | Op::Steps(_) => None,
    }
}

impl<B: Backend> Backend for Keeping<B> {
    fn submit(&self, mut request: Request) {
        // A truncation may create the first alias, which its reply already needs.
        let truncates = matches!(&request.op, Op::SetAttr { set, .. } if set.size == Some(0));
        if truncates || self.recordings.aliases.is_used() {
            request = self.translate(request);
        }
        request = self.report_when_done(request);
        match self.observe(&request.op) {
            reason if matches!(request.op, Op::Rename { .. }) => {
                moves::submit(&self.recordings, &self.read_pool, request, reason);
            }
            Some(reason) => keep::submit(&self.recordings, &self.read_pool, request, reason),
            None => self.inner.submit(request),
        }
    }

    fn sync(&self, scope: Scope, deadline_ms: u64, done: Done<()>) {
        let scope = match scope {
            Scope::File(ino) => Scope::File(self.stored(ino)),
            Scope::All => Scope::All,
        };
        self.inner.sync(scope, deadline_ms, done);
    }

    fn answer(&self, deadline_ms: u64, done: Done<()>) {
        self.inner.answer(deadline_ms, done);
    }

    fn getattr(&self, ino: Ino) -> Result<Inode, Failure> {
        self.inner.getattr(self.stored(ino))
    }

    fn lookup(&self, parent: Ino, name: &[u8]) -> Result<(Ino, Inode), Failure> {
        let aliases = &self.recordings.aliases;
        aliases.consistently(|| {
            let (ino, inode) = self.inner.lookup(parent, name)?;
            Ok((aliases.of_entry(ino, name), inode))
        })
    }

    fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, Failure> {
        let aliases = &self.recordings.aliases;
        aliases.consistently(|| {
            let mut children = self.inner.readdir(dir, after, limit)?;
            for (_, child) in &mut children {
                child.ino = aliases.of_entry(child.ino, &child.name);
            }
            Ok(children)
        })
    }

    fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, Failure> {
        self.inner.read(self.stored(ino), offset, len)
    }

    fn repair_range(&self, ino: Ino, offset: u64, len: usize, then: Box<dyn FnOnce() + Send>) {
        self.inner.repair_range(self.stored(ino), offset, len, then);
    }

    fn xattrs(&self, ino: Ino) -> Result<Xattrs, Failure> {
        self.inner.xattrs(self.stored(ino))
    }

    fn taken(&self, ino: Ino, size: u64) -> Result<u64, Failure> {
        self.inner.taken(self.stored(ino), size)
    }

    fn space(&self) -> Result<Space, Failure> {
        self.inner.space()
    }

    fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, Failure> {
        self.inner.seek_data(self.stored(ino), offset)
    }

    fn seek_hole(&self, ino: Ino, offset: u64) -> Result<u64, Failure> {
        self.inner.seek_hole(self.stored(ino), offset)
    }

    fn records(&self, prefix: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        self.inner.records(prefix, limit)
    }

    fn orphans(&self) -> Result<Vec<Ino>, Failure> {
        let orphans = self.inner.orphans()?;
        Ok(orphans.into_iter().map(|ino| self.known_as(ino)).collect())
    }

    fn abandon(&self, ino: Ino) -> bool {
        self.recordings.abandon(self.stored(ino))
    }

    fn unsealed(&self) -> Arc<AtomicUsize> {
        self.inner.unsealed()
    }

    fn now_ms(&self) -> u64 {
        self.inner.now_ms()
    }
}
