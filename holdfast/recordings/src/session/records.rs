//! Reads and changes what the replicated metadata says about recordings. `docs/internals/formats.md` lists the keys.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use holdfast_fuse_mount::recordings::{is_recording, wav};
use holdfast_proto::recordings::{ArchivedCopy, Attributes, FileRecord, Patch};
use holdfast_replicator::write::request::Wait;
use holdfast_storage::meta::Meta as _;
use holdfast_storage::meta::key::{self, Key};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::{Kept, VERSIONS, Version, file_key, kept_key};
use holdfast_storage::plan::op::Step;
use holdfast_storage::plan::view::Seen;
use holdfast_storage::types::Ino;
use prost::Message;

use super::Session;
use crate::{Hash, PIECE, catalog};

/// The number of keys to read at a time.
pub(super) const PAGE: usize = 256;

/// Returns the smallest key that sorts after `key`.
pub(super) fn after(key: &[u8]) -> Key {
    [key, &[0]].concat().into()
}

pub(super) fn put(key: Key, record: &impl Message) -> Step {
    let value = Some(record.encode_to_vec().into());
    Step::Record { key, value }
}

pub(super) fn delete(key: Key) -> Step {
    Step::Record { key, value: None }
}

pub(super) fn unchanged(ino: Ino, inode: &Inode) -> Step {
    let ctime = inode.ctime;
    Step::Unchanged { ino, ctime }
}

pub(super) fn attributes(inode: &Inode) -> Attributes {
    Attributes {
        size: inode.size,
        mode: inode.mode & 0o7777,
        uid: inode.uid,
        gid: inode.gid,
        mtime_s: inode.mtime.secs,
        mtime_ns: inode.mtime.nanos,
    }
}

/// True if the record describes the file's current content. Only then are its fields about an interrupted recording and
/// a repaired WAV header valid.
pub(super) fn applies(record: &FileRecord, inode: &Inode) -> bool {
    match (&inode.seal, &record.found) {
        (Some(seal), _) => record.sealed_as == seal[..],
        (None, Some(found)) => {
            (found.size, found.mtime_s, found.mtime_ns) == (inode.size, inode.mtime.secs, inode.mtime.nanos)
        }
        (None, None) => false,
    }
}

/// Iterates over the records with a prefix, a page at a time.
pub(super) struct Records<'a> {
    session: &'a Session,
    prefix: Key,
    /// The key at which the next page starts, or `None` after the last page.
    from: Option<Key>,
    page: std::vec::IntoIter<(Key, Bytes)>,
}

impl Records<'_> {
    /// Skips all keys up to and including `key`.
    pub(super) fn after(self, key: &[u8]) -> Self {
        let from = Some(after(key).max(self.prefix.clone()));
        Self { from, ..self }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<(Key, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.len() == 0 {
            let from = self.from.take()?;
            let page = match self.session.page(&self.prefix, &from, PAGE) {
                Ok(page) => page,
                Err(error) => return Some(Err(error)),
            };
            self.from = page.last().filter(|_| page.len() == PAGE).map(|(key, _)| after(key));
            self.page = page.into_iter();
        }
        self.page.next().map(Ok)
    }
}

impl Session {
    pub(super) fn ensure_active(&self) -> Result<()> {
        ensure!(!self.has_ended(), "this node is no longer active");
        Ok(())
    }

    /// Reads a key without caching it, so that a scan does not evict what the PBX's writes need.
    pub(super) fn value(&self, key: &Key) -> Result<Option<Bytes>> {
        let store = self.handle.store();
        Ok(match store.overlay.get(key) {
            Seen::Value(value) => Some(value),
            Seen::Absent => None,
            Seen::NotInMemory => store.meta.get(key)?,
        })
    }

    pub(super) fn page(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<(Key, Bytes)>> {
        self.ensure_active()?;
        Ok(self.handle.store().values(prefix, from, limit)?)
    }

    pub(super) fn records(&self, prefix: &[u8]) -> Records<'_> {
        let prefix = Bytes::copy_from_slice(prefix);
        Records {
            session: self,
            from: Some(prefix.clone()),
            prefix,
            page: Vec::new().into_iter(),
        }
    }

    /// The kept versions, oldest first.
    pub(crate) fn versions(&self) -> impl Iterator<Item = Result<Version>> {
        let decode = |(key, value): (Key, Bytes)| Ok(Version::decode(&key, &value)?);
        self.records(VERSIONS).map(move |record| record.and_then(decode))
    }

    pub(super) fn kept(&self) -> Result<Option<Kept>> {
        let value = self.handle.store().value(&kept_key())?;
        Ok(value.map(|value| Kept::decode(&value)).transpose()?)
    }

    pub(crate) fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        let value = self.value(&key::inode(ino))?;
        Ok(value.map(|value| Inode::decode(&value)).transpose()?)
    }

    pub(super) fn record(&self, ino: Ino) -> Result<FileRecord> {
        Ok(catalog::record(self, ino.0)?)
    }

    /// Returns the file's record, without the fields that apply only to an earlier content of the file.
    pub(super) fn current_record(&self, ino: Ino, inode: &Inode) -> Result<FileRecord> {
        let record = self.record(ino)?;
        if applies(&record, inode) {
            return Ok(record);
        }
        let is_unscanned = ino.0 < self.unscanned_below.load(std::sync::atomic::Ordering::Relaxed);
        // A closed recording without a seal counts as interrupted by the takeover, until the first scan after that
        // takeover reaches it. Files of other classes are not sealed at their close, so for them a missing seal means
        // nothing.
        let is_interrupted = is_unscanned && is_recording(inode) && inode.seal.is_none() && !self.files.is_written(ino);
        Ok(FileRecord {
            copies: record.copies,
            opened_unix_ms: record.opened_unix_ms,
            interrupted_by: is_interrupted.then(|| self.takeover.clone()),
            ..FileRecord::default()
        })
    }

    pub(crate) fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes> {
        self.ensure_active()?;
        Ok(self.files.read(ino, offset, len)?)
    }

    /// Hashes the first `size` bytes as they are, and as they would be with the patches.
    pub(super) fn hash(&self, ino: Ino, size: u64, patches: &[Patch]) -> Result<(Hash, Hash)> {
        let (mut plain, mut patched) = (blake3::Hasher::new(), blake3::Hasher::new());
        for offset in (0..size).step_by(PIECE) {
            let piece = self.read(ino, offset, (size - offset).min(PIECE as u64) as usize)?;
            plain.update(&piece);
            if !patches.is_empty() {
                let mut piece = piece.to_vec();
                wav::apply(patches, offset, &mut piece);
                patched.update(&piece);
            }
        }
        let plain = plain.finalize().into();
        Ok((
            plain,
            if patches.is_empty() {
                plain
            } else {
                patched.finalize().into()
            },
        ))
    }

    /// Seals a closed recording and returns the details for its upload.
    pub(super) fn seal_for_upload(&self, ino: Ino) -> Result<Option<ArchivedCopy>> {
        // Skip a file that is still being written. The mount reports it again when it is closed.
        let is_finished = |inode: &Inode| inode.seal.is_some() || !self.files.is_written(ino);
        let Some(inode) = self.recording(ino)?.filter(is_finished) else {
            return Ok(None);
        };
        let details = ArchivedCopy {
            duration_ms: self.wav(ino, &inode)?.and_then(|wav| wav.duration_ms),
            interrupted_by: self.current_record(ino, &inode)?.interrupted_by,
            ..ArchivedCopy::default()
        };
        if inode.seal.is_none() {
            self.seal(ino, &inode)?;
        }
        Ok(Some(details))
    }

    /// Seals a closed recording with its content as it is.
    pub(crate) fn seal(&self, ino: Ino, inode: &Inode) -> Result<Hash> {
        let (hash, _) = self.hash(ino, inode.size, &[])?;
        let _editing = self.editing.lock();
        let mut record = self.current_record(ino, inode)?;
        record.sealed_as = Bytes::copy_from_slice(&hash);
        let steps = vec![
            unchanged(ino, inode),
            Step::Seal { ino, hash },
            put(file_key(ino), &record),
        ];
        self.files.commit(steps, Wait::Received).context("sealing it")?;
        Ok(hash)
    }
}
