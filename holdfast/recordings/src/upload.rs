//! Uploads a recording to the archive and verifies it.
//!
//! The record of the upload, a *copy*, is written to the catalog before the upload begins, so that a purge finds the
//! object whatever happens. A recording's *seal* is the hash of its content, and an object's *label* is the hash that
//! was stored with it.

use futures::stream::{self, StreamExt as _};
use holdfast_proto::recordings::ArchivedCopy;

use crate::archive::Archive;
use crate::catalog::{self, Listed, file_key, put};
use crate::store::{Mode, Pieces};
use crate::{Error, File, Hash, PIECE, Result, Volume, carried, hold, names, policy};

/// Keeps other uploads from choosing an object's name, until it is dropped.
struct Reservation<'a> {
    archive: &'a Archive,
    name: String,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.archive.reserved.borrow_mut().remove(&self.name);
    }
}

impl Archive {
    /// Makes sure that the archive has the content of a sealed recording. Returns true if it had to be sent.
    ///
    /// `details` has the recording's duration and the failover that interrupted it, if any. `pace` limits the rate: it
    /// is awaited with the length of each piece before that is read.
    pub(crate) async fn upload(
        &self,
        volume: &impl Volume,
        file: &File,
        details: ArchivedCopy,
        pace: &impl AsyncFn(u64),
    ) -> Result<bool> {
        let copies = catalog::follow(volume, file)?;
        let Some(hash) = file.seal.filter(|_| file.is_recording) else {
            return Ok(false);
        };

        // The copy takes over the legal hold and the start of the retention period, from the file's other copies or
        // from a restored backup.
        let carried_hold = carried::hold_of(volume, &hash)?;
        let hold = hold::union(copies.iter().flat_map(|listed| &listed.copy.hold).chain(&carried_hold));
        let (carried_time, carried_time_removal) = carried::time_of(volume, &hash, &file.attributes)?.unzip();
        let known_time = first_upload(volume, file, &copies)?.max(carried_time);
        let first_upload_unix_ms = known_time.map_or_else(|| policy::upload_time(volume), Ok)?;

        // Nothing is sent if this archive has an intact copy. The record of an unfinished or missing copy is reused.
        let mut existing = None;
        for mut listed in copies.into_iter().filter(|listed| listed.hash == hash) {
            if listed.is_intact() {
                self.audit(volume, &mut listed, false).await?;
            }
            if crate::archive::holds(&self.known, &listed.copy) {
                if listed.is_intact() {
                    return Ok(false);
                }
                existing = Some(listed);
            }
        }

        // Choose the object's name, after making sure that the store still is this archive, and this cluster's.
        self.confirm_owner(volume).await?;
        let (reservation, mode) = self.choose_object(file, &hash, existing.as_ref()).await?;
        let mut copy = ArchivedCopy {
            object: reservation.name.clone(),
            attributes: Some(file.attributes),
            attributes_unknown: false,
            recording: file.id.0,
            left_to_user: true,
            first_upload_unix_ms,
            hold,
            ..existing.as_ref().map_or(details, |existing| existing.copy.clone())
        };
        self.assign(&mut copy, &hash);

        // Record the copy durably before sending it, so that a purge finds the object after a crash.
        let mut listed = match existing {
            Some(mut existing) => catalog::update(volume, &mut existing, |old| *old = copy).map(|()| existing)?,
            None => add_copy(volume, file, hash, copy)?,
        };
        volume.sync()?;

        // Send the content, unless the object has it already, and verify it by reading it back.
        if let Some(mode) = mode {
            let content = content(volume, file, pace);
            self.store
                .put(&reservation.name, Some(&hash), file.attributes.size, content, mode)
                .await?;
            if self.store.hash(&reservation.name).await? != Some(hash) {
                return Err(Error::NotStored);
            }
        }

        // Only now does the copy count as intact. It has the time from the backup, so that record can go.
        self.publish(volume, &mut listed, volume.unix_ms()).await?;
        if let Some(removal) = carried_time_removal {
            volume.commit(None, vec![removal])?;
        }
        Ok(mode.is_some())
    }

    /// Chooses and reserves the object's name, and returns how to write it. The mode is `None` if the object has the
    /// content already. The name in the `existing` record of this copy is tried first.
    async fn choose_object(
        &self,
        file: &File,
        hash: &Hash,
        existing: Option<&Listed>,
    ) -> Result<(Reservation<'_>, Option<Mode>)> {
        let existing = existing.map(|existing| &existing.copy.object);
        for name in existing.into_iter().chain(&names::candidates(&file.path, hash)) {
            if !self.reserved.borrow_mut().insert(name.clone()) {
                // Another upload has reserved this name. If it is the copy's recorded name, no other is tried.
                if existing == Some(name) {
                    break;
                }
                continue;
            }
            let reservation = Reservation {
                archive: self,
                name: name.clone(),
            };
            let Some(found) = self.store.stat(name).await? else {
                return Ok((reservation, Some(Mode::Create)));
            };
            let has_label = found.label == Some(*hash);
            // An object with another label, or without a label and with another size, has another content.
            if !has_label && (found.label.is_some() || found.size != file.attributes.size) {
                continue;
            }
            match self.store.hash(name).await {
                Ok(content) if content == Some(*hash) => return Ok((reservation, None)),
                Err(Error::Rejected(why)) if why.is_cold() => {}
                other => drop(other?),
            }
            // The object was uploaded with this hash, so it is a corrupt or unreadable copy of this content.
            if has_label {
                return Ok((reservation, Some(Mode::Replace)));
            }
        }
        Err(Error::NameTaken)
    }
}

/// Returns when the file's content was first uploaded, if it has been. Neither a repeated upload, nor another archive,
/// nor the repair of a WAV header begins the retention period again.
fn first_upload(volume: &impl Volume, file: &File, copies: &[Listed]) -> Result<Option<u64>> {
    let record = catalog::record(volume, file.ino)?;
    let is_repaired = record.repair.is_some() && file.seal.is_some_and(|seal| record.sealed_as == seal[..]);
    // The copy from before a repair has another hash, but the attributes that the file had then.
    let is_same =
        |listed: &&Listed| Some(listed.hash) == file.seal || (is_repaired && listed.copy.attributes == record.found);
    let earlier = copies
        .iter()
        .filter(is_same)
        .filter(|listed| listed.copy.verified_unix_ms > 0);
    Ok(earlier.filter_map(|listed| policy::first_upload(&listed.copy)).max())
}

/// Adds a new copy to the catalog and to the file's record. It fails if the file has changed.
fn add_copy(volume: &impl Volume, file: &File, hash: Hash, copy: ArchivedCopy) -> Result<Listed> {
    let _editing = volume.edit();
    let key = catalog::free_key(volume, &file.path, &hash, &[])?;
    let path = file.path.clone();
    let mut record = catalog::record(volume, file.ino)?;
    record.copies.retain(|other| *other != key);
    record.copies.push(key.clone());
    let mut changes = vec![put(key.clone(), &copy), put(file_key(file.ino), &record)];
    if copy.hold.is_some() {
        changes.push(hold::mark(file.id, copy.hold.as_ref()));
    }
    volume.commit(Some(file), changes)?;
    Ok(Listed { key, path, hash, copy })
}

/// Returns the file's content as a stream. The stream ends with an error unless all that was read matches the seal, and
/// that error keeps the object from appearing.
fn content<'a>(volume: &'a impl Volume, file: &'a File, pace: &'a impl AsyncFn(u64)) -> Pieces<'a> {
    let next = move |mut hasher: blake3::Hasher| async move {
        let len = (file.attributes.size - hasher.count()).min(PIECE as u64);
        if len == 0 {
            let is_intact = file.seal == Some(hasher.finalize().into());
            return is_intact.then_some(None).ok_or(Error::SealMismatch);
        }
        pace(len).await;
        let piece = volume.content(file.ino, hasher.count(), len as usize);
        // A change of the file is checked first, because it may be the cause of a failed read.
        if volume.file(file.ino)?.is_none_or(|now| now.seal != file.seal) {
            return Err(Error::Changed);
        }
        let piece = piece?;
        hasher.update(&piece);
        Ok(Some((piece, hasher)))
    };
    stream::try_unfold(blake3::Hasher::new(), next).boxed_local()
}
