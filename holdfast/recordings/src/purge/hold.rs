//! Sets or releases a legal hold, which keeps a recording from being deleted. It selects the recordings as a purge or
//! an expiry of the same paths would, so that the hold covers all that those could remove.

use bytes::Bytes;
use holdfast_proto::recordings::LegalHold;

use super::{Choice, Parts, Purge};
use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, put};
use crate::{Error, Result, Volume, carried, hold, is_within};

impl Purge {
    /// Finds everything that could expire at these paths. That includes the copies of files that have been moved out of
    /// the directories of recordings.
    #[doc(hidden)]
    pub fn select_for_hold(volume: &impl Volume, paths: &[Bytes]) -> Result<Self> {
        Self::gather(volume, paths, Choice::All, true)
    }

    /// Returns true if a selected recording is at or below the path.
    pub fn has_any_within(&self, path: &[u8]) -> bool {
        self.recordings.values().any(|parts| is_within(&parts.path, path))
    }

    /// Returns true if a selected file is closed, and its content is not archived yet.
    pub fn awaits_upload(&self) -> bool {
        let lacks_copy = |parts: &Parts, seal| {
            !parts
                .copies
                .iter()
                .any(|listed| listed.is_intact() && Some(listed.hash) == seal)
        };
        self.recordings.values().any(|parts| {
            parts
                .file
                .as_ref()
                .is_some_and(|file| !file.is_written && lacks_copy(parts, file.seal))
        })
    }

    /// Gives the next selected recording this hold, or releases it if `hold` is `None`. Returns the recording's path
    /// and whether it was held before, or `None` after the last recording.
    ///
    /// The caller must make sure that nothing else changes the catalog or the archive meanwhile.
    pub async fn hold_next(
        &mut self,
        volume: &impl Volume,
        archive: &Archive,
        hold: Option<&LegalHold>,
    ) -> Option<(Bytes, Result<bool>)> {
        let (_, mut parts) = self.recordings.pop_first()?;
        let outcome = apply_hold(volume, archive, &mut parts, hold).await;
        Some((parts.path, outcome))
    }
}

/// Sets or releases the hold on one recording, and returns whether it was held before. Setting a hold succeeds only
/// once the archive has it.
async fn apply_hold(
    volume: &impl Volume,
    archive: &Archive,
    parts: &mut Parts,
    hold: Option<&LegalHold>,
) -> Result<bool> {
    // Bring the selection up to date, because the file may have been renamed or uploaded since.
    catalog::follow_directories(volume)?;
    if let Some(file) = &mut parts.file {
        *file = volume
            .file(file.ino)?
            .filter(|now| now.id == file.id)
            .ok_or(Error::Changed)?;
        let owned = catalog::follow(volume, file)?;
        parts.copies.retain(|selected| {
            owned
                .iter()
                .all(|own| (own.hash, &own.copy.object) != (selected.hash, &selected.copy.object))
        });
        parts.copies.extend(owned);
    }

    // Change the cluster's records durably first. The audit of each copy then writes the hold to the archive's index.
    let was_held = update_records(volume, archive, parts, hold)?;
    if hold.is_none() && !was_held {
        return Ok(false);
    }
    volume.sync()?;
    let mut is_archived = parts.file.is_none() && parts.copies.is_empty();
    for listed in parts
        .copies
        .iter_mut()
        .filter(|listed| holds(&archive.known, &listed.copy))
    {
        is_archived |= archive.audit(volume, listed, false).await?
            && parts.file.as_ref().is_none_or(|file| file.seal == Some(listed.hash));
    }
    match &parts.file {
        _ if is_archived || hold.is_none() => Ok(was_held),
        Some(file) if file.is_written => Err(Error::Open),
        _ => Err(Error::NotArchived),
    }
}

/// Sets or releases the hold in all of the cluster's records of a recording, in one commit. Returns whether it was held
/// before. If the caller then fails to write the index entries, the next audit does it.
fn update_records(
    volume: &impl Volume,
    archive: &Archive,
    parts: &mut Parts,
    hold: Option<&LegalHold>,
) -> Result<bool> {
    let _editing = volume.edit();
    for listed in &mut parts.copies {
        *listed = catalog::get(volume, &listed.key)?
            .filter(|now| now.copy.recording == listed.copy.recording)
            .ok_or(Error::Changed)?;
    }
    let was_held = parts.is_held(volume)?;
    // There is nothing to release, or the file has no copy yet. Such a file gets no hold, because its first copy would
    // not inherit it.
    if !was_held && (hold.is_none() || (parts.file.is_some() && parts.copies.is_empty())) {
        return Ok(false);
    }
    let mut changes = Vec::from_iter(parts.identities().into_iter().map(|id| hold::mark(id, hold.is_some())));
    if hold.is_none() {
        changes.extend(parts.contents().map(|hash| (carried::hold_key(&hash), None)));
    }
    for Listed { key, copy, .. } in &mut parts.copies {
        // A copy that is held already keeps its hold, and gets the new reason added unless it has that one.
        copy.hold = match (copy.hold.take(), hold) {
            (Some(old), Some(new)) if format!("; {}; ", old.reason).contains(&format!("; {}; ", new.reason)) => {
                Some(old)
            }
            (Some(old), Some(new)) => Some(LegalHold {
                reason: format!("{}; {}", old.reason, new.reason),
                ..old
            }),
            (_, new) => new.cloned(),
        };
        let is_here = holds(&archive.known, copy);
        #[cfg(test)]
        let is_here = is_here && !crate::model::Mutation::HoldOnlyInCatalog.is_on();
        if is_here {
            // This makes the audit rewrite the copy's index entry.
            copy.indexed_path.clear();
        }
        changes.push(put(key.clone(), copy));
    }
    volume.commit(None, changes).map(|()| was_held)
}
