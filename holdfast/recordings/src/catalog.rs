//! The catalog: the replicated list of archived copies (rule 1 in `lib.rs`). `docs/internals/formats.md` lists its
//! keys.
//!
//! A *copy* is the record of one content of one recording in one archive. Its key has a path and the content's hash.
//! That path only says where the copy is listed, and lags behind a rename until [`follow`] or [`follow_directories`]
//! corrects it. While the file exists, its `FileRecord` says which copies it owns.
//!
//! These fields of a copy matter here:
//!
//! - `recording` is the identity of the recording. It is 0 in the records of release 0.1.0 (commit af2807b).
//! - `left_to_user` is true unless Holdfast has deleted the local file. If it is true and the file is gone, a user has
//!   deleted the file.
//! - `indexed_path` is the path in the copy's entry in the archive's index. Clearing it makes the next audit rewrite
//!   that entry.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_fuse_mount::recordings::interrupted::{is_part_of, part_path, split_time};
use holdfast_proto::recordings::{ArchivedCopy, DirectoryMove, FileRecord, KnownArchive};
use holdfast_storage::meta::recordings::{COPIES, FILES};
use prost::Message;

use crate::{Change, Error, File, Hash, Result, Volume, is_within, moves};

/// The number of changes after which `move_copies` commits.
const CHANGES_MAX: usize = 64;

/// The record of an archived copy, with its key and the path and hash that are in the key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Listed {
    pub key: Bytes,
    pub path: Bytes,
    pub hash: Hash,
    pub copy: ArchivedCopy,
}

impl Listed {
    pub(crate) fn decode(key: Bytes, value: Bytes) -> Result<Self> {
        let corrupt = || Error::Corrupt("the record of an archived copy");
        let path = path_in(&key).ok_or_else(corrupt)?;
        let hash = *key.last_chunk().ok_or_else(corrupt)?;
        let copy = ArchivedCopy::decode(value).map_err(|_| corrupt())?;
        Ok(Self { key, path, hash, copy })
    }

    /// True if the upload was verified, and the object has not been found missing since.
    pub(crate) fn is_intact(&self) -> bool {
        self.copy.verified_unix_ms > 0 && !self.copy.missing
    }
}

/// Returns the short id by which the operator selects a content, as in `--id`.
pub(crate) fn copy_id(hash: &Hash) -> String {
    crate::hex(hash)[..12].to_owned()
}

/// Returns the path in the key of an archived copy.
pub(crate) fn path_in(key: &Bytes) -> Option<Bytes> {
    Some(key.slice_ref(key.strip_prefix(COPIES)?.split(|byte| *byte == 0).next()?))
}

pub(crate) fn put(key: Bytes, record: &impl Message) -> Change {
    (key, Some(record.encode_to_vec().into()))
}

pub(crate) fn file_key(ino: u64) -> Bytes {
    [FILES, &ino.to_be_bytes()].concat().into()
}

/// Returns a key for a new copy that is neither stored nor among the uncommitted `changes`. Further copies with the
/// same path and hash get a number.
pub(crate) fn free_key(volume: &impl Volume, path: &[u8], hash: &Hash, changes: &[Change]) -> Result<Bytes> {
    let mut key = Bytes::from([COPIES, path, &[0], hash].concat());
    let mut number = 0;
    while volume.get(&key)?.is_some() || changes.iter().any(|(other, _)| *other == key) {
        number += 1;
        key = [COPIES, path, format!("\0{number}\0").as_bytes(), hash].concat().into();
    }
    Ok(key)
}

fn decode_record(value: Bytes) -> Result<FileRecord> {
    FileRecord::decode(value).map_err(|_| Error::Corrupt("the record of a recording"))
}

/// Returns the record of a file, which is empty if none is stored.
pub(crate) fn record(volume: &impl Volume, ino: u64) -> Result<FileRecord> {
    decode_record(volume.get(&file_key(ino))?.unwrap_or_default())
}

/// The records of all files, with their inode numbers. Some of the files may have been deleted.
pub(crate) fn records(volume: &impl Volume) -> impl Iterator<Item = Result<(u64, FileRecord)>> {
    volume.scan(FILES.into()).map(|found| {
        let (key, value) = found?;
        let ino = key.last_chunk().ok_or(Error::Corrupt("the key of a recording"))?;
        Ok((u64::from_be_bytes(*ino), decode_record(value)?))
    })
}

pub(crate) fn get(volume: &impl Volume, key: &Bytes) -> Result<Option<Listed>> {
    volume
        .get(key)?
        .map(|value| Listed::decode(key.clone(), value))
        .transpose()
}

fn scan(volume: &impl Volume, prefix: Vec<u8>) -> impl Iterator<Item = Result<Listed>> {
    volume
        .scan(prefix.into())
        .map(|found| found.and_then(|(key, value)| Listed::decode(key, value)))
}

/// The copies that are listed under exactly this path.
pub(crate) fn at(volume: &impl Volume, path: &[u8]) -> Result<Vec<Listed>> {
    scan(volume, [COPIES, path, b"\0"].concat()).collect()
}

/// The copies that are listed at or below the path, including unfinished uploads.
pub(crate) fn within(volume: &impl Volume, path: &[u8]) -> impl Iterator<Item = Result<Listed>> {
    let endings: &[&[u8]] = if path.is_empty() { &[b""] } else { &[b"\0", b"/"] };
    endings
        .iter()
        .flat_map(move |ending| scan(volume, [COPIES, path, ending].concat()))
}

/// The copies whose paths begin with these bytes.
pub(crate) fn starting_with(volume: &impl Volume, start: &[u8]) -> impl Iterator<Item = Result<Listed>> {
    scan(volume, [COPIES, start].concat())
}

/// All copies whose keys follow this one. The empty key selects everything.
pub(crate) fn after(volume: &impl Volume, key: Bytes) -> impl Iterator<Item = Result<Listed>> {
    volume
        .scan_after(COPIES.into(), key)
        .map(|found| found.and_then(|(key, value)| Listed::decode(key, value)))
}

/// Chooses which copies of one path a listing shows in addition to the file there: one for each other content.
///
/// `seal` is `None` if no file has the path, and `Some(None)` if the file has no seal (content hash). If there is a
/// file, the contents that a user has replaced are shown only with `earlier`.
pub(crate) fn shown(
    mut copies: Vec<Listed>,
    seal: Option<Option<Hash>>,
    archive: Option<&KnownArchive>,
    earlier: bool,
) -> Vec<Listed> {
    copies.retain(|Listed { hash, copy, .. }| {
        let is_verified = copy.verified_unix_ms > 0;
        let was_moved_to_archive = !copy.left_to_user && copy.recording != 0;
        let is_shown_with_file = |seal: Option<Hash>| seal != Some(*hash) && (earlier || was_moved_to_archive);
        is_verified && seal.is_none_or(is_shown_with_file)
    });
    let is_elsewhere = |copy: &ArchivedCopy| archive.is_some_and(|archive| !crate::archive::holds(archive, copy));
    // Of several copies with one content, prefer one whose file Holdfast has deleted, and then one in `archive`.
    copies.sort_by_key(|Listed { hash, copy, .. }| (*hash, copy.left_to_user, is_elsewhere(copy)));
    copies.dedup_by_key(|listed| listed.hash);
    copies
}

/// Returns the copies of the file's current and earlier contents.
pub(crate) fn owned(volume: &impl Volume, file: &File) -> Result<Vec<Listed>> {
    let mut copies = Vec::new();
    // A file that a restore has set aside counts as deleted. It owns no copies, so that they stay listed under the
    // original path, which is the one that a purge will name.
    if is_within(&file.path, SET_ASIDE.as_bytes()) {
        return Ok(copies);
    }
    for key in record(volume, file.ino)?.copies {
        // The identity is 0 in the records of release 0.1.0.
        copies.extend(get(volume, &key)?.filter(|listed| [0, file.id.0].contains(&listed.copy.recording)));
    }
    Ok(copies)
}

/// Returns the copies of the recording from which this file was restored. That recording has a copy with the same path,
/// content and modification time.
fn inherited(volume: &impl Volume, file: &File) -> Result<Vec<Listed>> {
    let mut copies = at(volume, &file.path)?;
    let modified = (file.attributes.mtime_s, file.attributes.mtime_ns);
    let is_source = |listed: &&Listed| {
        let known = listed.copy.attributes.filter(|_| !listed.copy.attributes_unknown);
        Some(listed.hash) == file.seal && known.is_none_or(|known| (known.mtime_s, known.mtime_ns) == modified)
    };
    let Some(source) = copies.iter().find(is_source).cloned() else {
        return Ok(Vec::new());
    };
    let id = source.copy.recording;
    // Take that copy, and the copies of the same recording's other contents.
    copies.retain(|listed| listed.key == source.key || (id != 0 && listed.copy.recording == id));
    for Listed { copy, .. } in &mut copies {
        // A content that is older than the file was replaced, and not deleted by Holdfast.
        copy.left_to_user |= copy
            .attributes
            .is_some_and(|attributes| (attributes.mtime_s, attributes.mtime_ns) < modified);
    }
    Ok(copies)
}

/// Applies the pending renames of directories, which `moves` describes. The caller must make sure that no step of a
/// purge runs meanwhile.
pub(crate) fn follow_directories(volume: &impl Volume) -> Result<()> {
    #[cfg(test)]
    if crate::model::Mutation::IgnoreRenamedDirectories.is_on() {
        return Ok(());
    }
    let _editing = volume.edit();
    for (key, rename) in moves::pending(volume)? {
        move_copies(volume, &rename)?;
        volume.move_versions(&rename)?;
        // The record of the rename is deleted last, so that the move is repeated after a crash.
        volume.commit(None, vec![(key, None)])?;
    }
    Ok(())
}

/// Lists the copies below a renamed directory under their new paths, if their files no longer exist. The other copies
/// move in `follow`, because their files may be somewhere else by now.
fn move_copies(volume: &impl Volume, rename: &DirectoryMove) -> Result<()> {
    let prefix = [COPIES, &rename.from, b"/"].concat();
    let mut copies = scan(volume, prefix.clone()).peekable();
    if copies.peek().is_none() {
        return Ok(());
    }
    // Find the copies that a file still owns.
    let mut with_file = HashSet::new();
    for found in records(volume) {
        let (ino, record) = found?;
        if record.copies.iter().any(|key| key.starts_with(&prefix))
            && let Some(file) = volume.file(ino)?
        {
            with_file.extend(owned(volume, &file)?.into_iter().map(|listed| listed.key));
        }
    }

    // Move all others, in batches.
    let mut changes = Vec::new();
    while let Some(mut listed) = copies.next().transpose()? {
        if let Some(path) = moves::destination(rename, &listed.path).filter(|_| !with_file.contains(&listed.key)) {
            let key = free_key(volume, &path, &listed.hash, &changes)?;
            // After a crash the index entry may be newer than the record. It is therefore always rewritten, even if the
            // copy has moved back to `indexed_path`.
            listed.copy.indexed_path.clear();
            changes.extend([(listed.key, None), put(key, &listed.copy)]);
        }
        if changes.len() >= CHANGES_MAX || (copies.peek().is_none() && !changes.is_empty()) {
            volume.commit(None, std::mem::take(&mut changes))?;
            volume.note_moved_copies();
        }
    }
    Ok(())
}

/// Lists the file's copies under its current path, and returns them. The objects in the archive keep their names.
///
/// A restored file, which owns no copies yet, takes over those of the recording from which it was restored.
pub(crate) fn follow(volume: &impl Volume, file: &File) -> Result<Vec<Listed>> {
    // Apply pending renames of directories first. They must not affect copies that get their paths after them.
    follow_directories(volume)?;
    let _editing = volume.edit();
    let mut copies = owned(volume, file)?;
    let mut record = record(volume, file.ino)?;
    if copies.is_empty() && file.is_recording {
        copies = inherited(volume, file)?;
        record.opened_unix_ms = volume.unix_ms();
    }
    let mut changes = Vec::new();
    for listed in &mut copies {
        let before = listed.clone();
        // The local file has this content, so it does not count as deleted by Holdfast. The same is assumed for a
        // record of release 0.1.0.
        listed.copy.left_to_user |= listed.copy.recording == 0 || Some(listed.hash) == file.seal;
        if listed.copy.recording == 0 || listed.path != file.path {
            // The next audit writes the identity and the path to the index entry.
            listed.copy.indexed_path.clear();
        }
        if listed.copy.attributes_unknown && Some(listed.hash) == file.seal {
            // If the recording is purged, the record of that deletion needs the modification time.
            listed.copy.attributes = Some(file.attributes);
            listed.copy.attributes_unknown = false;
            listed.copy.indexed_path.clear();
        }
        listed.copy.recording = file.id.0;
        if listed.path != file.path {
            changes.push((listed.key.clone(), None));
            listed.key = free_key(volume, &file.path, &listed.hash, &changes)?;
            listed.path = file.path.clone();
            // A move counts as a use, which restarts `archive.delete_after_s`. Otherwise the prompts in a directory
            // that has both prompts and recordings would be deleted as soon as that directory is moved aside.
            record.opened_unix_ms = volume.unix_ms();
        }
        if *listed != before {
            changes.push(put(listed.key.clone(), &listed.copy));
        }
    }
    if !changes.is_empty() {
        // A restored file has another identity than the file that was put on hold, so the hold is marked again.
        if let Some(hold) = crate::hold::union(copies.iter().flat_map(|listed| &listed.copy.hold)) {
            changes.push(crate::hold::mark(file.id, Some(&hold)));
        }
        record.copies = copies.iter().map(|listed| listed.key.clone()).collect();
        changes.push(put(file_key(file.ino), &record));
        volume.commit(Some(file), changes)?;
    }
    Ok(copies)
}

/// Changes the record of a copy. It fails with `Error::Changed` if the record is no longer as it was read.
pub(crate) fn update(volume: &impl Volume, listed: &mut Listed, change: impl FnOnce(&mut ArchivedCopy)) -> Result<()> {
    let before = listed.clone();
    change(&mut listed.copy);
    if *listed == before {
        return Ok(());
    }
    let _editing = volume.edit();
    if get(volume, &listed.key)? != Some(before) {
        return Err(Error::Changed);
    }
    volume.commit(None, vec![put(listed.key.clone(), &listed.copy)])
}

/// Returns the paths together with those of their parts, on the mount and in the archive.
pub(crate) fn with_parts(volume: &impl Volume, paths: &[Bytes]) -> Result<Vec<Bytes>> {
    follow_directories(volume)?;
    let mut all = BTreeSet::from_iter(paths.iter().cloned());
    for path in paths.iter().filter(|path| !path.is_empty()) {
        let example = part_path(path, volume.unix_ms());
        let Some((start, _)) = split_time(&example) else {
            continue;
        };
        let mut found = volume.paths_starting_with(start)?;
        for listed in starting_with(volume, start) {
            found.push(listed?.path);
        }
        all.extend(found.into_iter().filter(|part| is_part_of(part, path)));
    }
    Ok(Vec::from_iter(all))
}
