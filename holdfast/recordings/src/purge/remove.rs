//! Removes one recording of a purge's plan: its kept versions, its file, its objects in the archives and the records of
//! its copies. The caller must make sure that nothing else changes the catalog or the archive during that step.
//!
//! The plan may be hours old, so the step reads the recording again, and identifies all its objects before it removes
//! anything. The records of the copies are removed last, so an interrupted purge can be repeated.

use std::collections::BTreeSet;

use super::{Outcome, Parts, Purge, refusal};
use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, file_key};
use crate::deletions::{Deletion, identity};
use crate::{Error, File, RecordingId, Result, Volume, names, policy};

/// What an archive has under the name of a copy's object.
#[derive(Clone, Copy, PartialEq)]
enum Found {
    /// The object has the copy's content.
    Own,
    /// There is no object, but an unfinished upload may have left something to delete.
    Nothing,
    /// The object has other content.
    Other,
}

/// What becomes of a recording's objects.
#[derive(Default)]
struct Objects {
    /// The names of the objects to delete, each with the position of its archive in the list of archives.
    deleted: BTreeSet<(usize, String)>,
    /// The positions in `Parts::copies` of the copies whose objects stay, because another recording needs them.
    shared: BTreeSet<usize>,
}

impl Purge {
    /// Removes the next recording durably, and returns its parts or its failure. Returns `None` after the last one.
    ///
    /// `check` must have passed. An error means that the purge cannot go on.
    pub(crate) async fn remove_next(
        &mut self,
        volume: &impl Volume,
        archives: &[&Archive],
    ) -> Result<Option<Vec<Outcome>>> {
        let Some((_, mut parts)) = self.recordings.pop_first() else {
            return Ok(None);
        };
        // Decide what to delete. A failure here concerns only this recording, and is reported below.
        let objects = match self.refresh(volume, &mut parts) {
            Ok(()) => self.identify_all(volume, archives, &parts.copies).await,
            Err(error) => Err(error),
        };
        // What was read counts only if each store still is its archive, and this cluster's. Otherwise the whole purge
        // ends.
        for archive in archives {
            archive.confirm_owner(volume).await?;
        }
        let mut outcomes = Vec::new();
        let deletions = self.deletions(&parts, policy::upload_time(volume)?);
        let removal = async { remove(volume, archives, &mut parts, &objects?, &deletions, &mut outcomes).await };
        if let Err(error) = removal.await {
            outcomes.push(Outcome::Failed(parts.path, error));
        }
        Ok(Some(outcomes))
    }

    /// Returns the records that make the restore of a backup leave this recording out.
    ///
    /// A backup knows the recording by its identity. A backup from an earlier release or file system has only a path,
    /// which may be the present one or that of the upload. There is a record for each of these names.
    fn deletions(&self, parts: &Parts, unix_ms: u64) -> BTreeSet<Deletion> {
        // A file that was moved out of the recordings stays, so a restore must bring it back.
        if parts.is_moved_out {
            return BTreeSet::new();
        }
        let uploaded = parts
            .copies
            .iter()
            .filter_map(|listed| names::path_of(&listed.copy.object, &listed.hash));
        let of_copies = parts
            .copies
            .iter()
            .filter_map(|listed| Some((listed.copy.attributes?, RecordingId(listed.copy.recording))));
        let states = Vec::from_iter(
            parts
                .file
                .iter()
                .map(|file| (file.attributes, file.id))
                .chain(of_copies),
        );
        let mut all = BTreeSet::new();
        for path in uploaded
            .chain([parts.path.clone()])
            .chain(states.iter().map(|state| identity(state.1)))
        {
            let with_earlier = self.is_expiry || !self.is_one_content;
            all.extend(
                states
                    .iter()
                    .map(|(file, id)| Deletion::new(&path, file, with_earlier.then_some(*id), unix_ms)),
            );
        }
        all
    }

    /// Brings a planned recording up to date. It fails if anything but an upload or an audit has changed it.
    fn refresh(&mut self, volume: &impl Volume, parts: &mut Parts) -> Result<()> {
        catalog::follow_directories(volume)?;
        let is_same =
            |one: &Listed, other: &Listed| (one.hash, one.copy.recording) == (other.hash, other.copy.recording);
        let mut copies = Vec::new();
        // An existing file may have been uploaded since the plan was made.
        if let Some(file) = &parts.file {
            ensure_unchanged(volume, file)?;
            copies = catalog::owned(volume, file)?;
            copies.retain(|listed| {
                listed.copy.recording == file.id.0 && (!self.is_one_content || Some(listed.hash) == file.seal)
            });
        }
        // Each planned copy must still exist.
        for planned in &parts.copies {
            match catalog::get(volume, &planned.key)?.filter(|now| is_same(now, planned)) {
                Some(now) if copies.iter().all(|listed| listed.key != now.key) => copies.push(now),
                // The copy may have followed its file to another key.
                _ if copies
                    .iter()
                    .any(|listed| (listed.hash, &listed.copy.object) == (planned.hash, &planned.copy.object)) => {}
                _ => return Err(Error::Changed),
            }
        }
        parts.copies = copies;
        // A hold may have been set since the plan was made.
        if parts.is_held(volume)? {
            return Err(Error::Held);
        }

        // An upload since the plan may have made another recording refer to one of the objects.
        let written = self.watch.take();
        #[cfg(test)]
        let written = Vec::from_iter(
            written
                .into_iter()
                .filter(|_| !crate::model::Mutation::TrustThePlan.is_on()),
        );
        for listed in written {
            if let Some(keys) = self.references.get_mut(&listed.copy.object) {
                keys.insert(listed.key);
            }
        }
        self.find_references(
            volume,
            parts.copies.iter().map(|listed| listed.copy.object.clone()).collect(),
        )
    }

    /// Decides for each copy whether its object is shared, or in which archives it is deleted. This changes nothing.
    async fn identify_all(&self, volume: &impl Volume, archives: &[&Archive], copies: &[Listed]) -> Result<Objects> {
        let mut objects = Objects::default();
        for (number, listed) in copies.iter().enumerate() {
            let referring = self.referring(volume, &listed.copy.object)?;
            let needs_it = |other: &Listed| other.hash == listed.hash && copies.iter().all(|own| own.key != other.key);
            // A restored file has the content of a held recording, but another identity. The hold protects it too.
            if referring
                .iter()
                .any(|other| needs_it(other) && crate::hold::is_on(&other.copy))
            {
                return Err(Error::Held);
            }
            let is_shared = referring.iter().any(needs_it);
            #[cfg(test)]
            let is_shared = is_shared && !crate::model::Mutation::PurgeByName.is_on();
            if is_shared {
                objects.shared.insert(number);
                continue;
            }
            let mut is_reached = self.forgets_unreachable;
            // The operator may have copied the object from its own archive to the others.
            for (position, archive) in archives.iter().enumerate() {
                let found = identify(archive, listed, &referring, self.is_expiry).await?;
                is_reached |= holds(&archive.known, &listed.copy)
                    || (found == Found::Own && archive.may_adopt(volume, &listed.copy)?);
                if found != Found::Other {
                    objects.deleted.insert((position, listed.copy.object.clone()));
                }
            }
            if !is_reached {
                return Err(Error::EarlierArchive(listed.copy.url.clone()));
            }
        }
        Ok(objects)
    }
}

/// Fails if the file has changed or moved since it was looked up, or must not be purged any more.
fn ensure_unchanged(volume: &impl Volume, file: &File) -> Result<()> {
    let is_same = |now: &File| (now.changed_ns, &now.path) == (file.changed_ns, &file.path);
    let now = volume.file(file.ino)?.filter(is_same).ok_or(Error::Changed)?;
    refusal(&now).map_or(Ok(()), Err)
}

/// Finds out whether the object under the copy's name has the copy's content. `referring` are all copies that use this
/// name.
///
/// With `trusts_label`, an object is not downloaded if it has the copy's size, and its label (the hash that was stored
/// with it) matches.
async fn identify(archive: &Archive, listed: &Listed, referring: &[Listed], trusts_label: bool) -> Result<Found> {
    #[cfg(test)]
    if crate::model::Mutation::PurgeByName.is_on() {
        return Ok(Found::Own);
    }
    let name = &listed.copy.object;
    let Some(found) = archive.store.stat(name).await? else {
        return Ok(Found::Nothing);
    };
    let has_size = listed
        .copy
        .attributes
        .is_some_and(|attributes| attributes.size == found.size);
    if trusts_label && has_size && found.label == Some(listed.hash) {
        return Ok(Found::Own);
    }
    let hash = match archive.store.hash(name).await {
        // An object in cold storage cannot be downloaded, so it is identified by its label.
        Err(Error::Rejected(why)) if why.is_cold() && found.label.is_some() => found.label,
        hash => hash?,
    };
    let was_own = listed.copy.verified_unix_ms > 0 && holds(&archive.known, &listed.copy);
    let is_expected = |hash| referring.iter().any(|other| other.hash == hash);
    match hash {
        Some(hash) if hash == listed.hash => Ok(Found::Own),
        // The object should be this copy, but has a content that no record knows. The operator must decide.
        Some(hash) if !is_expected(hash) && found.label.map_or(was_own, |label| label == listed.hash) => {
            Err(Error::UnknownContent(name.clone()))
        }
        _ => Ok(Found::Other),
    }
}

/// Deletes the parts of a recording, and moves each from `parts` to `outcomes` when it has been removed.
async fn remove(
    volume: &impl Volume,
    archives: &[&Archive],
    parts: &mut Parts,
    objects: &Objects,
    deletions: &BTreeSet<Deletion>,
    outcomes: &mut Vec<Outcome>,
) -> Result<()> {
    // The file may have changed during the downloads.
    parts.file.iter().try_for_each(|file| ensure_unchanged(volume, file))?;
    for version in std::mem::take(&mut parts.versions) {
        volume.release(&version)?;
        outcomes.push(Outcome::Version(version));
    }

    // One commit deletes the file and records its deletion.
    if let Some(file) = parts.file.take() {
        let _editing = volume.edit();
        let mut changes = vec![(file_key(file.ino), None)];
        changes.extend(deletions.iter().map(Deletion::record));
        // Copies that are still listed under an earlier path move to the file's path, so that the same command finds
        // them after a crash.
        for listed in parts.copies.iter_mut().filter(|listed| listed.path != file.path) {
            changes.push((listed.key.clone(), None));
            listed.key = catalog::free_key(volume, &file.path, &listed.hash, &changes)?;
            listed.path = file.path.clone();
            changes.push(catalog::put(listed.key.clone(), &listed.copy));
        }
        volume.unlink(&file, changes)?;
        outcomes.push(Outcome::File(file));
    }

    // Delete the objects and their index entries.
    for (position, archive) in archives.iter().enumerate() {
        let delete = async |name: &String| {
            archive
                .store
                .delete(name)
                .await
                .map_err(|why| Error::NotDeleted(name.clone(), why.into()))
        };
        for (_, name) in objects.deleted.iter().filter(|(at, _)| *at == position) {
            delete(name).await?;
        }
        // The records of the deletion are written to the first archive. They follow the removal of the objects, because
        // the archive may be full.
        for deletion in deletions.iter().filter(|_| position == 0) {
            deletion.publish(&*archive.store).await?;
        }
        for entry in parts
            .copies
            .iter()
            .map(|listed| &listed.copy.index_entry)
            .filter(|name| !name.is_empty())
        {
            delete(entry).await?;
        }
        archive.confirm().await?;
    }
    if parts.copies.is_empty() {
        return Ok(());
    }

    // The records of the copies go last. Until then, a repeated purge can still find the objects.
    let records = parts.copies.iter().map(|listed| (listed.key.clone(), None));
    volume.commit(None, records.chain(deletions.iter().map(Deletion::record)).collect())?;
    volume.sync()?;
    for (number, listed) in parts.copies.drain(..).map(Box::new).enumerate() {
        outcomes.push(match objects.shared.contains(&number) {
            true => Outcome::Shared(listed),
            false => Outcome::Copy(listed),
        });
    }
    Ok(())
}
