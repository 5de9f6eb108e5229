//! The records of what a purge has removed, so that the restore of a backup can leave it out (rule 10 in `lib.rs`).
//!
//! A record is only a name without content. It is stored both as a key in the replicated metadata and as an empty
//! object in the archive. It names the recording by a hash of its path or of its [`identity`]. A backup may have the
//! file as it was in the middle of the call, so a record covers a range of modification times.

use std::fmt;

use bytes::Bytes;
use futures::TryStreamExt as _;
use holdfast_proto::recordings::Attributes;

use crate::store::Mode;
use crate::{Change, RecordingId, Result, Store, Volume};

const KEYS: &str = "mrec/deleted/";
const OBJECTS: &str = ".holdfast/deleted";
/// A file that was written for longer than this is not a single call, so its record covers only its last state.
const CALL_NS_MAX: u128 = 24 * 3_600_000_000_000;
/// The tolerance when a backup's time is compared with that of a deletion. A backup's time is later than that of its
/// snapshot, and comes from another clock.
const MARGIN_MS: u64 = 3_600_000;
/// How long the cluster keeps a record, which is longer than the default backup job keeps a backup. The archive keeps
/// its records forever.
pub const KEPT_FOR_MS: u64 = 400 * 24 * 3_600_000;

/// The record of one deleted file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deletion {
    /// When the file was deleted.
    unix_ms: u64,
    /// The [`digest`] of the file's path or of its [`identity`].
    pub path: u128,
    /// The first and the last modification time that the record covers.
    modified_ns: (u128, u128),
    size: u64,
}

/// Returns the 128-bit hash that a record has in place of this path.
pub fn digest(path: &[u8]) -> u128 {
    blake3::hash(path).as_bytes()[..16]
        .iter()
        .fold(0, |number, byte| number << 8 | u128::from(*byte))
}

/// Returns a pseudo-path that stands for a recording wherever it has been moved. It begins with a NUL, so it differs
/// from every real path.
pub fn identity(id: RecordingId) -> Bytes {
    format!("\0{}", id.0).into()
}

fn modified_ns(file: &Attributes) -> u128 {
    u128::from(file.mtime_s.cast_unsigned()) * 1_000_000_000 + u128::from(file.mtime_ns)
}

impl Deletion {
    /// Describes the deletion of a file. `since` is the recording's identity, which is its birth time. If it is given,
    /// the record also covers the states that the file has had since then.
    pub(crate) fn new(path: &[u8], file: &Attributes, since: Option<RecordingId>, unix_ms: u64) -> Self {
        let last = modified_ns(file);
        let first = since
            .map(|id| u128::from(id.0))
            .filter(|born| (*born..born + CALL_NS_MAX).contains(&last));
        Self {
            unix_ms,
            path: digest(path),
            modified_ns: (first.unwrap_or(last), last),
            size: file.size,
        }
    }

    /// Parses the name that `Display` writes, and ignores any directories before it.
    pub fn parse(name: &str) -> Option<Self> {
        let fields = name
            .rsplit('/')
            .next()?
            .split('-')
            .map(|field| u128::from_str_radix(field, 16).ok());
        let [unix_ms, path, first, last, size] = fields.collect::<Option<Vec<_>>>()?[..] else {
            return None;
        };
        Some(Self {
            unix_ms: unix_ms.try_into().ok()?,
            path,
            modified_ns: (first, last),
            size: size.try_into().ok()?,
        })
    }

    /// Returns true if a restore must leave out this file, which a backup has at the record's path. That is never the
    /// case for a backup that is later than the deletion, because somebody must have put its file back.
    pub fn covers(&self, file: &Attributes, backup_unix_ms: u64) -> bool {
        let ((first, last), modified) = (self.modified_ns, modified_ns(file));
        #[cfg(test)]
        if crate::model::Mutation::OmitByName.is_on() {
            return true;
        }
        let is_same = (first..last).contains(&modified) || (modified == last && file.size <= self.size);
        is_same && backup_unix_ms <= self.unix_ms.saturating_add(MARGIN_MS)
    }

    /// Returns the change that stores the record in the cluster.
    pub(crate) fn record(&self) -> Change {
        (format!("{KEYS}{self}").into(), Some(Bytes::new()))
    }

    /// Stores the record in the archive, in one of 256 directories.
    pub(crate) async fn publish(&self, store: &dyn Store) -> Result<()> {
        #[cfg(test)]
        if crate::model::Mutation::ForgetDeletions.is_on() {
            return Ok(());
        }
        store
            .put_small(
                &format!("{OBJECTS}/{:02x}/{self}", self.path >> 120),
                Bytes::new(),
                Mode::Replace,
            )
            .await
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            unix_ms,
            path,
            modified_ns: (first, last),
            size,
        } = self;
        write!(out, "{unix_ms:016x}-{path:x}-{first:x}-{last:x}-{size:x}")
    }
}

/// Returns the records that the cluster has, oldest first.
pub fn recorded(volume: &impl Volume) -> impl Iterator<Item = Result<Deletion>> {
    volume.scan(KEYS.into()).filter_map(|found| {
        found
            .map(|(key, _)| Deletion::parse(&String::from_utf8_lossy(&key)))
            .transpose()
    })
}

/// Deletes the cluster's records that are older than [`KEPT_FOR_MS`].
pub fn forget_old(volume: &impl Volume) -> Result<()> {
    for deletion in recorded(volume) {
        let deletion = deletion?;
        if deletion.unix_ms.saturating_add(KEPT_FOR_MS) > volume.unix_ms() {
            break;
        }
        volume.commit(None, vec![(deletion.record().0, None)])?;
    }
    Ok(())
}

/// Calls `each` for every record in the archive. It fails if the archive has no marker, because a share that is not
/// mounted would seem to have no records.
pub async fn archived(store: &dyn Store, mut each: impl FnMut(Deletion)) -> Result<()> {
    let mut names = store.list(OBJECTS);
    while let Some(name) = names.try_next().await? {
        Deletion::parse(&name).into_iter().for_each(&mut each);
    }
    crate::archive::marker(store)
        .await?
        .map(drop)
        .ok_or_else(|| crate::Error::Unreachable("the archive has no marker".into()))
}
