//! The legal holds and retention times that a backup carries into the cluster that restores it (rule 11 in `lib.rs`).
//!
//! A backup has the recordings' files, but not the catalog, in which the records of the archived copies have the holds
//! and the times of the first uploads. The backup therefore has a `CarriedList` of both.
//!
//! A restore stores that list, keyed by content hash, before it writes any file. A copy takes over its hold and its
//! time when it is uploaded or found in the archive. The record of a time is deleted then, and that of a hold when the
//! hold is released.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_proto::backups::{CarriedHold, CarriedList, CarriedTime};
use holdfast_proto::recordings::{ArchivedCopy, Attributes, LegalHold};
use prost::Message;

use crate::catalog::{self, Listed, put};
use crate::{Change, Error, Hash, RecordingId, Result, Volume, archive, hold, is_within, policy};

const HOLDS: &[u8] = b"mrec/carried/hold/";
const TIMES: &[u8] = b"mrec/carried/time/";
/// The most changes in one commit, and the most holds in one part of a list.
const CHANGES_MAX: usize = 64;
const TIMES_PER_PART: usize = 5000;

fn hold_key(hash: &[u8]) -> Bytes {
    [HOLDS, hash].concat().into()
}

fn time_key(hash: &[u8], mtime_s: i64, mtime_ns: u32) -> Bytes {
    [TIMES, hash, &mtime_s.to_be_bytes(), &mtime_ns.to_be_bytes()]
        .concat()
        .into()
}

fn decode<T: Message + Default>(value: Bytes) -> Result<T> {
    T::decode(value).map_err(|_| Error::Corrupt("the record of a restored hold or retention time"))
}

/// Returns the carried hold on this content, if there is one.
pub(crate) fn hold_of(volume: &impl Volume, hash: &Hash) -> Result<Option<LegalHold>> {
    #[cfg(test)]
    if crate::model::Mutation::DropCarriedHolds.is_on() {
        return Ok(None);
    }
    let found = volume.get(&hold_key(hash))?.map(decode).transpose()?;
    Ok(found.as_ref().map(legal_hold))
}

pub(crate) fn legal_hold(carried: &CarriedHold) -> LegalHold {
    LegalHold {
        reason: carried.reason.clone(),
        unix_ms: carried.unix_ms,
    }
}

/// Returns the change that ends one reason of the carried hold on this content, if it has that reason.
pub(crate) fn end_reason(volume: &impl Volume, hash: &[u8], reason: &str) -> Result<Option<Change>> {
    let key = hold_key(hash);
    let Some(carried) = volume.get(&key)?.map(decode::<CarriedHold>).transpose()? else {
        return Ok(None);
    };
    let before = legal_hold(&carried);
    Ok(match hold::without(&before, reason) {
        None => Some((key, None)),
        Some(left) if left == before => None,
        Some(LegalHold { reason, .. }) => Some(put(key, &CarriedHold { reason, ..carried })),
    })
}

/// Returns the carried time from which the file's retention counts, and the change that deletes the record of that
/// time.
pub(crate) fn time_of(volume: &impl Volume, hash: &Hash, file: &Attributes) -> Result<Option<(u64, Change)>> {
    let key = time_key(hash, file.mtime_s, file.mtime_ns);
    let found = volume.get(&key)?.map(decode::<CarriedTime>).transpose()?;
    Ok(found.map(|time| (time.first_upload_unix_ms, (key, None))))
}

/// Gives an existing copy its carried hold, and its carried time if that is later than its own. Returns further
/// changes, which the caller must commit together with the copy.
pub(crate) fn apply(volume: &impl Volume, hash: &Hash, copy: &mut ArchivedCopy) -> Result<Vec<Change>> {
    let mut changes = Vec::new();
    if let Some(carried) = hold_of(volume, hash)? {
        let joined = hold::union(copy.hold.iter().chain([&carried]));
        if joined != copy.hold {
            let id = RecordingId(copy.recording);
            changes.push(hold::mark(id, joined.as_ref().filter(|_| id.0 != 0)));
            copy.hold = joined;
            // An empty `indexed_path` makes the next audit rewrite the copy's entry in the archive's index.
            copy.indexed_path.clear();
        }
    }
    if let Some((time, removal)) = time_of(volume, hash, &copy.attributes.unwrap_or_default())? {
        if policy::first_upload(copy) < Some(time) {
            (copy.first_upload_unix_ms, copy.indexed_path) = (time, Bytes::new());
        }
        changes.push(removal);
    }
    Ok(changes)
}

/// Returns the list for a backup: all holds, and the times of the copies whose files Holdfast has not deleted.
pub fn export(volume: &impl Volume, has_archive: bool) -> Result<CarriedList> {
    // An index that has not been read may have holds that the cluster does not know.
    let is_index_unread = has_archive && !archive::current(volume)?.is_some_and(|current| current.is_indexed);
    // Begin with what an earlier restore has carried here, and then add what the catalog has.
    let mut list = CarriedList {
        times: volume
            .scan(TIMES.into())
            .map(|found| decode(found?.1))
            .collect::<Result<_>>()?,
        holds: volume
            .scan(HOLDS.into())
            .map(|found| decode(found?.1))
            .collect::<Result<_>>()?,
        may_lack_holds: is_index_unread || policy::may_lack_holds(volume)?,
    };
    for listed in catalog::within(volume, b"") {
        let Listed { path, hash, copy, .. } = listed?;
        // `u64::MAX` stands for an upload while the clock was wrong. See `policy::upload_time`.
        let time = policy::first_upload(&copy).filter(|time| copy.left_to_user && *time != u64::MAX);
        list.times.extend(
            time.zip(copy.attributes)
                .map(|(first_upload_unix_ms, file)| CarriedTime {
                    hash: hash.into(),
                    mtime_s: file.mtime_s,
                    mtime_ns: file.mtime_ns,
                    first_upload_unix_ms,
                }),
        );
        list.holds
            .extend(copy.hold.map(|LegalHold { reason, unix_ms }| CarriedHold {
                hash: hash.into(),
                path: path.into(),
                reason,
                unix_ms,
            }));
    }
    Ok(list)
}

/// Divides a list into parts that each fit into a message. The last one has only `may_lack_holds`.
pub fn split(list: &CarriedList) -> impl Iterator<Item = CarriedList> {
    let part = |times: &[_], holds: &[_], may_lack_holds| CarriedList {
        times: times.to_vec(),
        holds: holds.to_vec(),
        may_lack_holds,
    };
    let times = list
        .times
        .chunks(TIMES_PER_PART)
        .map(move |times| part(times, &[], false));
    let holds = list.holds.chunks(CHANGES_MAX).map(move |holds| part(&[], holds, false));
    times.chain(holds).chain([part(&[], &[], list.may_lack_holds)])
}

/// Stores one part of a backup's list. If a file has two times, the later one is kept.
pub fn import(volume: &impl Volume, list: &CarriedList) -> Result<()> {
    for holds in list.holds.chunks(CHANGES_MAX) {
        let mut joined = BTreeMap::new();
        for hold in holds {
            let key = hold_key(&hold.hash);
            let stored = volume.get(&key)?.map(decode).transpose()?;
            let known: &mut CarriedHold = joined.entry(key).or_insert(stored.unwrap_or_else(|| hold.clone()));
            // Recordings with the same content may be held for different cases, so all reasons are kept.
            if let Some(both) = hold::union(&[legal_hold(known), legal_hold(hold)]) {
                known.reason = both.reason;
            }
        }
        let changes = joined.into_iter().map(|(key, hold)| put(key, &hold));
        volume.commit(
            None,
            changes.chain([(hold::foreign_key(), Some(Bytes::new()))]).collect(),
        )?;
    }
    // A commit may have two times for one file. Sorting puts the later one last.
    let mut times = Vec::from_iter(&list.times);
    times.sort_by_key(|time| time.first_upload_unix_ms);
    for times in times.chunks(CHANGES_MAX) {
        let mut changes = Vec::new();
        for time in times {
            let key = time_key(&time.hash, time.mtime_s, time.mtime_ns);
            let known: CarriedTime = decode(volume.get(&key)?.unwrap_or_default())?;
            changes.extend((known.first_upload_unix_ms < time.first_upload_unix_ms).then(|| put(key, *time)));
        }
        if !changes.is_empty() {
            volume.commit(None, changes)?;
        }
    }
    Ok(())
}

/// Applies the imported holds and times to the copies that the catalog already lists.
pub(crate) fn apply_to_catalog(volume: &impl Volume) -> Result<()> {
    for listed in catalog::within(volume, b"") {
        // The scan holds no lock, so each record is read again under the lock.
        let (key, _editing) = (listed?.key, volume.edit());
        if let Some(Listed { hash, mut copy, .. }) = catalog::get(volume, &key)? {
            let changes = apply(volume, &hash, &mut copy)?;
            if !changes.is_empty() {
                volume.commit(None, [changes, vec![put(key, &copy)]].concat())?;
            }
        }
    }
    // Wake the audit, which writes the changes to the archive's index.
    volume.note_moved_copies();
    Ok(())
}

/// Returns true if the archive's index has been read, and lists a copy that was verified before `unix_ms`. The archive
/// then has the holds of that time too.
pub(crate) fn has_archive_from(volume: &impl Volume, unix_ms: u64) -> Result<bool> {
    let Some(current) = archive::current(volume)?.filter(|current| current.is_indexed) else {
        return Ok(false);
    };
    for listed in catalog::within(volume, b"") {
        let copy = listed?.copy;
        if archive::holds(&current, &copy) && !copy.attributes_unknown && (1..unix_ms).contains(&copy.verified_unix_ms)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the carried holds at or below these paths, including those whose recordings were not restored.
pub(crate) fn holds_within(volume: &impl Volume, paths: &[Bytes]) -> Result<Vec<CarriedHold>> {
    let mut within = Vec::new();
    for found in volume.scan(HOLDS.into()) {
        let hold: CarriedHold = decode(found?.1)?;
        if paths.iter().any(|path| is_within(&hold.path, path)) {
            within.push(hold);
        }
    }
    Ok(within)
}

/// Ends one reason of the carried holds at or below these paths. Returns the paths of those that had it.
pub fn release(volume: &impl Volume, paths: &[Bytes], reason: &str) -> Result<Vec<Bytes>> {
    let mut released = Vec::new();
    for carried in holds_within(volume, paths)? {
        let _editing = volume.edit();
        if let Some(change) = end_reason(volume, &carried.hash, reason)? {
            volume.commit(None, vec![change, (hold::reason_key(reason), Some(Bytes::new()))])?;
            released.push(carried.path.into());
        }
    }
    volume.sync().map(|()| released)
}
