//! Implements the trait `Volume` on top of the store and the mount.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_fuse_mount::recordings::Place;
use holdfast_proto::recordings::{ArchivedCopy, DirectoryMove};
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::{Meta as _, key, recordings as stored};
use holdfast_storage::plan::op::{Refusal, Step};
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{Ino, Time};
use parking_lot::MutexGuard;

use super::records::{attributes, unchanged};
use super::{Session, inventory, renames};
use crate::watch::Watch;
use crate::{Change, Error, File, RecordingId, Result, Version, Volume, catalog};

fn failed(error: impl Into<anyhow::Error>) -> Error {
    Error::Volume(error.into().into())
}

fn not_committed(failure: Failure) -> Error {
    match failure {
        Failure::Refused(Refusal::Invalid | Refusal::NotFound) => Error::Changed,
        failure => failed(failure),
    }
}

fn nanoseconds(time: Time) -> u64 {
    (time.secs as u64)
        .wrapping_mul(1_000_000_000)
        .wrapping_add(time.nanos.into())
}

pub(super) fn identity(inode: &Inode) -> RecordingId {
    RecordingId(nanoseconds(inode.btime))
}

impl Session {
    /// Seals a closed recording, and returns the details for `Archive::upload`. Returns `None` for any other file.
    pub(crate) fn prepare_upload(&self, ino: u64) -> Result<Option<ArchivedCopy>> {
        if let Some(inode) = self.recording(Ino(ino)).map_err(failed)?
            && self.files.is_too_sparse(Ino(ino), &inode).map_err(failed)?
        {
            return Err(Error::TooSparse);
        }
        self.seal_for_upload(Ino(ino)).map_err(failed)
    }

    /// The inode, if it is a regular file on the mount and not a kept version.
    fn on_mount(&self, ino: Ino) -> anyhow::Result<Option<Inode>> {
        let inode = self.inode(ino)?.filter(|inode| inode.is_file() && inode.nlink > 0);
        let versions = self.kept()?.map(|kept| kept.directory);
        Ok(inode.filter(|inode| Some(inode.parent) != versions))
    }

    /// The inode, if the file may be a recording. Unlike `Volume::file`, this does not search for its name.
    pub(super) fn recording(&self, ino: Ino) -> anyhow::Result<Option<Inode>> {
        let Some(inode) = self.on_mount(ino)? else {
            return Ok(None);
        };
        let may_be = self.files.holds_recordings(inode.parent)? || self.linked_place(ino)?.is_some();
        Ok(may_be.then_some(inode))
    }

    /// Remembers the name of a recording that has or had several hard links, because the parent in its inode may not
    /// lead to that name.
    pub(super) fn note_name(&self, ino: Ino, inode: &Inode, parent: Ino, name: &[u8]) -> anyhow::Result<()> {
        if (inode.parent != parent || inode.nlink > 1) && self.files.holds_recordings(parent)? {
            self.links.lock().insert(ino, (parent, Bytes::copy_from_slice(name)));
        }
        Ok(())
    }

    /// The inode that has this name, if any.
    pub(super) fn named(&self, parent: Ino, name: &[u8]) -> anyhow::Result<Option<Ino>> {
        match self.handle.store().lookup(parent, name) {
            Err(ReadError::Refused(Refusal::NotFound | Refusal::NameTooLong)) => Ok(None),
            found => Ok(Some(found?.0)),
        }
    }

    fn linked_place(&self, ino: Ino) -> anyhow::Result<Option<Place>> {
        let link = self.links.lock().get(&ino).cloned();
        match link {
            Some((parent, name)) if self.named(parent, &name)? == Some(ino) => Ok(self.files.place_at(parent, name)?),
            _ => Ok(None),
        }
    }

    fn locate(&self, ino: Ino) -> anyhow::Result<Option<File>> {
        let Some(inode) = self.on_mount(ino)? else {
            return Ok(None);
        };
        // Try the path of the file's last archived copy first. It is usually still right, and avoids a search through a
        // large directory.
        if let Some(path) = self.record(ino)?.copies.last().and_then(catalog::path_in)
            && let Some(found) = self.find(&path)?.filter(|found| found.ino == ino)
            && self.files.holds_recordings(found.place.parent)?
        {
            let is_recording = true;
            return Ok(Some(self.as_file(&found, is_recording)));
        }
        let place = match self.linked_place(ino)? {
            None => self.files.place_of(ino)?,
            linked => linked,
        };
        // A search can miss a file that is being renamed, and that file must not count as deleted.
        let place = place.ok_or(Error::Changed)?;
        let is_recording = self.files.holds_recordings(place.parent)?;
        Ok(Some(self.as_file(&inventory::File { ino, inode, place }, is_recording)))
    }

    pub(crate) fn as_file(&self, inventory::File { ino, inode, place }: &inventory::File, is_recording: bool) -> File {
        File {
            ino: ino.0,
            id: identity(inode),
            path: place.path.clone(),
            changed_ns: nanoseconds(inode.ctime),
            seal: inode.seal,
            attributes: attributes(inode),
            links: inode.nlink,
            is_recording,
            is_written: self.files.is_written(*ino),
            is_in_use: self.files.is_in_use(*ino),
        }
    }

    fn steps(&self, file: Option<&File>, changes: &[Change]) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        if let Some(file) = file {
            let inode = self.inode(Ino(file.ino)).map_err(failed)?;
            let inode = inode.filter(|inode| nanoseconds(inode.ctime) == file.changed_ns);
            steps.push(unchanged(Ino(file.ino), &inode.ok_or(Error::Changed)?));
        }
        steps.extend(changes.iter().cloned().map(|(key, value)| Step::Record { key, value }));
        Ok(steps)
    }
}

impl Volume for Session {
    fn unix_ms(&self) -> u64 {
        holdfast_system::clock::unix_ms()
    }

    fn horizon_unix_ms(&self, period_ms: u64) -> u64 {
        let by_wall_clock = self.unix_ms().saturating_sub(period_ms);
        // The clock may have stepped back since the last tick.
        self.clock.lock().horizon_unix_ms(period_ms).min(by_wall_clock)
    }

    fn servers(&self) -> BTreeSet<String> {
        self.inputs.peers.mac_addresses()
    }

    fn edit(&self) -> MutexGuard<'_, ()> {
        self.editing.lock()
    }

    fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        self.value(key).map_err(failed)
    }

    fn scan(&self, prefix: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
        self.records(&prefix).map(|found| found.map_err(failed))
    }

    fn scan_after(&self, prefix: Bytes, after: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
        self.records(&prefix).after(&after).map(|found| found.map_err(failed))
    }

    fn watch_copies(&self) -> Watch {
        self.work.watchers.watch()
    }

    fn commit(&self, unchanged: Option<&File>, changes: Vec<Change>) -> Result<()> {
        let outcome = self.files.commit(self.steps(unchanged, &changes)?, Wait::Sequenced);
        self.work.watchers.note(&changes);
        outcome.map(drop).map_err(not_committed)
    }

    fn sync(&self) -> Result<()> {
        self.files.sync().map_err(failed)
    }

    fn file(&self, ino: u64) -> Result<Option<File>> {
        self.locate(Ino(ino)).map_err(failed)
    }

    fn recordings(&self, path: &Bytes) -> Result<Option<Vec<File>>> {
        let (mut walk, mut files) = (self.walk(path).map_err(failed)?, Vec::new());
        while let Some(found) = walk.next_file().map_err(failed)? {
            let is_recording = true;
            files.push(self.as_file(&found, is_recording));
        }
        let is_directory = self
            .find(path)
            .map_err(failed)?
            .is_some_and(|found| found.inode.is_dir());
        Ok((is_directory || !files.is_empty()).then_some(files))
    }

    fn paths_starting_with(&self, start: &[u8]) -> Result<Vec<Bytes>> {
        let slash = start.iter().rposition(|byte| *byte == b'/');
        let (directory, name) = start.split_at(slash.map_or(0, |slash| slash + 1));
        let Some(found) = self.find(&Bytes::copy_from_slice(directory)).map_err(failed)? else {
            return Ok(Vec::new());
        };
        let prefix = key::dirent(found.ino, name);
        let path_of = |key: Bytes| [start, &key[prefix.len()..]].concat().into();
        self.scan(prefix.clone()).map(|entry| Ok(path_of(entry?.0))).collect()
    }

    fn existing(&self, among: &BTreeSet<RecordingId>) -> Result<BTreeSet<RecordingId>> {
        let (mut inos, mut ids) = (Vec::new(), BTreeSet::new());
        if among.is_empty() {
            return Ok(ids);
        }
        let mut each = |key: &[u8], value: &[u8]| {
            let inode = Inode::decode(&Bytes::copy_from_slice(value));
            // An inode that cannot be decoded may be one of the wanted recordings. Reading it again below returns the
            // error.
            let is_other = inode.is_ok_and(|inode| !among.contains(&identity(&inode)));
            inos.extend(key::owner(key).filter(|_| !is_other));
            true
        };
        let store = self.handle.store();
        // `i` is the prefix of the inode keys; see the table in `holdfast_storage::meta::key`.
        for (key, value) in store.overlay.pending_range(b"i", b"i") {
            if let Some(value) = value {
                each(&key, &value);
            }
        }
        store.meta.scan(b"i", b"i", &mut each).map_err(failed)?;
        for ino in inos {
            ids.extend(self.on_mount(ino).map_err(failed)?.as_ref().map(identity));
        }
        Ok(ids)
    }

    fn content(&self, ino: u64, offset: u64, len: usize) -> Result<Bytes> {
        self.read(Ino(ino), offset, len).map_err(failed)
    }

    fn unlink(&self, file: &File, changes: Vec<Change>) -> Result<()> {
        let place = self.find(&file.path).map_err(failed)?.ok_or(Error::Changed)?.place;
        let steps = self.steps(Some(file), &changes)?;
        let outcome = self.files.commit_unlink(Ino(file.ino), &place, steps);
        self.work.watchers.note(&changes);
        outcome.map_err(not_committed)
    }

    fn kept_versions(&self) -> Result<Vec<Version>> {
        let mut versions = Vec::new();
        for version in self.versions() {
            let version = version.map_err(failed)?;
            versions.extend(self.inode(version.ino).map_err(failed)?.map(|inode| Version {
                ino: version.ino.0,
                key: version.key(),
                of: identity(&inode),
                path: version.path,
                seal: inode.seal,
            }));
        }
        Ok(versions)
    }

    fn move_versions(&self, rename: &DirectoryMove) -> Result<()> {
        renames::move_versions(self, rename).map_err(failed)
    }

    fn note_moved_copies(&self) {
        self.work.copies_moved.notify_one();
    }

    fn release(&self, version: &Version) -> Result<()> {
        // The version may have expired meanwhile.
        let Some(value) = self.get(&version.key)? else {
            return Ok(());
        };
        let version = stored::Version::decode(&version.key, &value).map_err(failed)?;
        self.files.commit_release(&version, Wait::Committed).map_err(failed)
    }
}
