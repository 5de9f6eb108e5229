//! Sets or ends a legal hold on the recordings that a purge or an expiry of the same paths would remove.

use bytes::Bytes;
use holdfast_proto::recordings::LegalHold;

use super::{Choice, Parts, Purge};
use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, put};
use crate::{Error, Result, Volume, carried, hold, is_within};

impl Purge {
    /// Finds all that could expire at these paths. That includes the copies of files that have left the recordings.
    #[doc(hidden)]
    pub fn select_for_hold(volume: &impl Volume, paths: &[Bytes]) -> Result<Self> {
        Self::gather(volume, paths, Choice::All, true)
    }

    pub fn has_any_within(&self, path: &[u8]) -> bool {
        self.recordings.values().any(|parts| is_within(&parts.path, path))
    }

    /// Returns true if a selected file is closed, and its content is not archived yet.
    pub fn awaits_upload(&self) -> bool {
        let lacks_copy = |parts: &Parts, seal| !parts.copies.iter().any(|it| it.is_intact() && Some(it.hash) == seal);
        self.recordings.values().any(|parts| {
            parts
                .file
                .as_ref()
                .is_some_and(|it| !it.is_written && lacks_copy(parts, it.seal))
        })
    }

    /// Gives the next recording this hold, or none. Returns its path, and whether it was held before. Nothing else may
    /// change the catalog or the archive meanwhile.
    pub async fn hold_next(
        &mut self,
        volume: &impl Volume,
        archive: &Archive,
        hold: Option<&LegalHold>,
    ) -> Option<(Bytes, Result<bool>)> {
        let (_, mut parts) = self.recordings.pop_first()?;
        let outcome = set(volume, archive, &mut parts, hold).await;
        Some((parts.path, outcome))
    }
}

async fn set(volume: &impl Volume, archive: &Archive, parts: &mut Parts, hold: Option<&LegalHold>) -> Result<bool> {
    catalog::follow_directories(volume)?;
    if let Some(file) = &mut parts.file {
        *file = volume
            .file(file.ino)?
            .filter(|now| now.id == file.id)
            .ok_or(Error::Changed)?;
        let owned = catalog::follow(volume, file)?;
        parts.copies.retain(|it| {
            owned
                .iter()
                .all(|own| (own.hash, &own.copy.object) != (it.hash, &it.copy.object))
        });
        parts.copies.extend(owned);
    }
    let was_held = mark(volume, archive, parts, hold)?;
    if hold.is_none() && !was_held {
        return Ok(false);
    }
    volume.sync()?;
    let mut is_archived = parts.file.is_none() && parts.copies.is_empty();
    for listed in parts.copies.iter_mut().filter(|it| holds(&archive.known, &it.copy)) {
        is_archived |= archive.audit(volume, listed, false).await?
            && parts.file.as_ref().is_none_or(|it| it.seal == Some(listed.hash));
    }
    match &parts.file {
        _ if is_archived || hold.is_none() => Ok(was_held),
        Some(file) if file.is_written => Err(Error::Open),
        _ => Err(Error::NotArchived),
    }
}

/// Changes all records at once. If their index entries are not written now, the next audit does it.
fn mark(volume: &impl Volume, archive: &Archive, parts: &mut Parts, hold: Option<&LegalHold>) -> Result<bool> {
    let _editing = volume.edit();
    for listed in &mut parts.copies {
        *listed = catalog::get(volume, &listed.key)?
            .filter(|now| now.copy.recording == listed.copy.recording)
            .ok_or(Error::Changed)?;
    }
    let was_held = parts.is_held(volume)?;
    // A file's first copy would not inherit the hold.
    if !was_held && (hold.is_none() || (parts.file.is_some() && parts.copies.is_empty())) {
        return Ok(false);
    }
    let mut changes = Vec::from_iter(parts.identities().into_iter().map(|id| hold::mark(id, hold.is_some())));
    if hold.is_none() {
        changes.extend(parts.contents().map(|hash| (carried::hold_key(&hash), None)));
    }
    for Listed { key, copy, .. } in &mut parts.copies {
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
            copy.indexed_path.clear();
        }
        changes.push(put(key.clone(), copy));
    }
    volume.commit(None, changes).map(|()| was_held)
}
