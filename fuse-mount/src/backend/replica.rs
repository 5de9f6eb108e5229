//! Implements the mount's backend for the replicator's handle.

use crate::backend::Backend;
use bytes::Bytes;
use holdfast_replicator::write::request::{Done, Failure, Request, Scope};
use holdfast_replicator::{Corrupt, Handle};
use holdfast_storage::disk::Space;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::record::{Child, Inode, Xattrs};
use holdfast_storage::store::ReadError;
use holdfast_storage::types::Ino;
use holdfast_storage::{RealStore, data};

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use tracing::error;

/// Runs a read of the store. The replicator times it, to detect a stalled disk.
fn read<T>(replica: &Handle, read: impl FnOnce(&RealStore) -> Result<T, ReadError>) -> Result<T, Failure> {
    let read = replica.reading(|| read(replica.store()));
    read.map_err(|error| to_failure(replica, error))
}

fn to_failure(replica: &Handle, error: ReadError) -> Failure {
    match error {
        ReadError::Refused(refusal) => Failure::Refused(refusal),
        // Nothing is logged here, because the repair reports the corruption once. A block that only looks corrupt
        // because it is being written (`InFlux`) takes the same path and is read again.
        ReadError::Store(StoreError::Corrupt { .. } | StoreError::InFlux { .. }) => Failure::Corrupt,
        ReadError::Store(error) => report_unreadable(replica, &error),
    }
}

/// Reports the cause of a failed read to the operator. The application only gets `EIO`.
fn report_unreadable(replica: &Handle, error: &StoreError) -> Failure {
    error!(error = chain(error), "a read failed");
    replica.read_failed(error);
    Failure::Unreadable
}

impl Backend for Handle {
    fn submit(&self, request: Request) {
        Handle::submit(self, request);
    }

    fn sync(&self, scope: Scope, deadline_ms: u64, done: Done<()>) {
        Handle::sync(self, scope, deadline_ms, done);
    }

    fn answer(&self, deadline_ms: u64, done: Done<()>) {
        Handle::answer(self, deadline_ms, done);
    }

    fn unsealed(&self) -> Arc<AtomicUsize> {
        Handle::unsealed(self).clone()
    }

    fn getattr(&self, ino: Ino) -> Result<Inode, Failure> {
        read(self, |store| store.inode(ino))
    }

    fn lookup(&self, parent: Ino, name: &[u8]) -> Result<(Ino, Inode), Failure> {
        read(self, |store| store.lookup(parent, name))
    }

    fn readdir(&self, dir: Ino, after: u64, limit: usize) -> Result<Vec<(u64, Child)>, Failure> {
        read(self, |store| store.readdir(dir, after, limit))
    }

    fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, Failure> {
        // A block that a crash has left unverified takes the path of a corrupt one, on which a peer is asked.
        let numbers = data::blocks(offset, len as u64);
        if !self.store().unverified.withheld(ino, numbers).is_empty() {
            return Err(Failure::Corrupt);
        }
        read(self, |store| store.read(ino, offset, len))
    }

    fn repair_range(&self, ino: Ino, offset: u64, len: usize, then: Box<dyn FnOnce() + Send>) {
        let corrupt = Corrupt { ino, offset, len, then };
        if let Err(corrupt) = self.repair_read(corrupt) {
            (corrupt.then)();
        }
    }

    fn xattrs(&self, ino: Ino) -> Result<Xattrs, Failure> {
        read(self, |store| store.xattrs(ino))
    }

    fn taken(&self, ino: Ino, size: u64) -> Result<u64, Failure> {
        let taken = self.reading(|| self.store().taken(ino, size));
        taken.map_err(|error| report_unreadable(self, &error))
    }

    fn space(&self) -> Result<Space, Failure> {
        let space = self.store().space().map_err(|error| report_unreadable(self, &error))?;
        let free = self.view().latest().room.min(space.total);
        // Without room for bytes, report no free inodes either. `room` is already 0 if only reserved inodes are left.
        let free_files = if free == 0 { 0 } else { space.free_files };
        Ok(Space {
            free,
            free_files,
            ..space
        })
    }

    fn seek_data(&self, ino: Ino, offset: u64) -> Result<Option<u64>, Failure> {
        read(self, |store| store.seek_data(ino, offset))
    }

    fn seek_hole(&self, ino: Ino, offset: u64) -> Result<u64, Failure> {
        // This call examines every block before the hole, so it gets more time before the disk counts as stalled.
        self.scanning(|| self.store().seek_hole(ino, offset))
            .map_err(|error| to_failure(self, error))
    }

    fn records(&self, prefix: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        read(self, |store| Ok(store.values(prefix, prefix, limit)?))
    }

    fn orphans(&self) -> Result<Vec<Ino>, Failure> {
        self.scanning(|| self.store().orphans())
            .map_err(|error| report_unreadable(self, &error))
    }

    fn now_ms(&self) -> u64 {
        self.deadline_clock_ms()
    }
}
