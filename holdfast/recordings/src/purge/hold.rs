//! Sets or releases a legal hold, which keeps a recording from being deleted. It selects the recordings as a purge or
//! an expiry of the same paths would, so that the hold covers all that those could remove.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_fuse_mount::recordings::interrupted::is_part_of;
use holdfast_proto::recordings::LegalHold;
use holdfast_system::escape::printable;

use super::{Choice, Parts, Purge};
use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, put, with_parts};
use crate::{Error, Result, Volume, carried, hold, is_within};

/// Stands in for the reason of a hold that an earlier release has put on a recording without an archived copy.
const UNRECORDED: &str = "unrecorded";
/// The most reasons that a refusal lists.
const REASONS_SHOWN: usize = 20;

/// What a command does to the holds of the selected recordings.
pub(crate) enum HoldEdit {
    Add(LegalHold),
    /// Ends the one reason that `Purge::reason_to_end` has returned.
    End(String),
}

/// What a `HoldEdit` has done to one recording.
pub(crate) struct Edited {
    /// False if the recording did not have the reason that was to end.
    pub is_changed: bool,
    /// The hold that the recording is under now.
    pub hold: Option<LegalHold>,
}

impl Parts {
    /// Returns the recording's hold with all its reasons, wherever they are recorded.
    fn hold(&self, volume: &impl Volume) -> Result<Option<LegalHold>> {
        let mut all = Vec::from_iter(self.copies.iter().filter_map(|listed| listed.copy.hold.clone()));
        for hash in self.contents() {
            all.extend(carried::hold_of(volume, &hash)?);
        }
        for id in self.identities() {
            all.extend(hold::of_mark(volume, id)?);
        }
        if all.is_empty() && self.is_held(volume)? {
            all.push(LegalHold {
                reason: UNRECORDED.to_owned(),
                unix_ms: volume.unix_ms(),
            });
        }
        Ok(hold::union(&all))
    }
}

impl Purge {
    /// Finds everything that could expire at these paths. That includes the copies of files that have been moved out of
    /// the directories of recordings.
    pub(crate) fn select_for_hold(volume: &impl Volume, paths: &[Bytes]) -> Result<Self> {
        Self::gather(volume, &with_parts(volume, paths)?, Choice::All, None)
    }

    /// Returns true if a selected recording is at or below the path, or is a part of it.
    pub(crate) fn has_any_within(&self, path: &[u8]) -> bool {
        let mut selected = self.recordings.values().map(|parts| &parts.path);
        selected.any(|found| is_within(found, path) || is_part_of(found, path))
    }

    /// Returns true if a selected file is closed, and its content is not archived yet.
    pub(crate) fn awaits_upload(&self) -> bool {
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

    /// Returns the reason that a release of these paths ends. That is `text` if a selected hold has it.
    ///
    /// Any other text, such as "settled", ends the only reason that the selection has. That does not apply to a text
    /// that may ever have been a reason, or a repeated release would end the next case.
    pub(crate) fn reason_to_end(&self, volume: &impl Volume, paths: &[Bytes], text: &str) -> Result<String> {
        let mut all = Vec::from_iter(carried::holds_within(volume, paths)?.iter().map(carried::legal_hold));
        for parts in self.recordings.values() {
            all.extend(parts.hold(volume)?);
        }
        let reasons = BTreeSet::from_iter(all.iter().flat_map(hold::reasons));
        let mut was_reason = volume.get(&hold::reason_key(text))?.is_some();
        if let (Some(only), Some(_)) = (reasons.first(), volume.get(&hold::foreign_key())?) {
            was_reason |= volume.get(&hold::reason_key(only))?.is_none();
        }
        #[cfg(test)]
        let was_reason = was_reason && !crate::model::Mutation::RepeatEndsTheNextReason.is_on();
        match reasons.first() {
            None => Ok(text.to_owned()),
            Some(_) if reasons.contains(text) => Ok(text.to_owned()),
            Some(only) if reasons.len() == 1 && !was_reason => Ok((*only).to_owned()),
            Some(_) => {
                let quoted = reasons.iter().map(|reason| format!("\"{}\"", printable(reason)));
                let mut shown = Vec::from_iter(quoted.take(REASONS_SHOWN));
                if reasons.len() > REASONS_SHOWN {
                    shown.push("the others in `holdfast recordings list`".to_owned());
                }
                Err(Error::WhichReason(shown.join(", ")))
            }
        }
    }

    /// Edits the hold of the next selected recording. Returns its path and the outcome, or `None` after the last one.
    ///
    /// The caller must make sure that nothing else changes the catalog or the archive meanwhile.
    pub(crate) async fn hold_next(
        &mut self,
        volume: &impl Volume,
        archive: &Archive,
        edit: &HoldEdit,
    ) -> Option<(Bytes, Result<Edited>)> {
        let (_, mut parts) = self.recordings.pop_first()?;
        let outcome = apply_hold(volume, archive, &mut parts, edit).await;
        Some((parts.path, outcome))
    }
}

/// Edits the hold on one recording. Adding a reason succeeds only once the archive has it.
async fn apply_hold(volume: &impl Volume, archive: &Archive, parts: &mut Parts, edit: &HoldEdit) -> Result<Edited> {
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
    let edited = update_records(volume, archive, parts, edit)?;
    let is_release = matches!(edit, HoldEdit::End(_));
    if is_release && !edited.is_changed {
        return Ok(edited);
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
    // A cluster that has taken the archive over before this point may not have seen the change.
    archive.confirm_owner(volume).await?;
    match &parts.file {
        _ if is_archived || is_release => Ok(edited),
        Some(file) if file.is_written => Err(Error::Open),
        _ => Err(Error::NotArchived),
    }
}

/// Edits the hold in all of the cluster's records of a recording, in one commit. If the caller then fails to write the
/// index entries, the next audit does it.
fn update_records(volume: &impl Volume, archive: &Archive, parts: &mut Parts, edit: &HoldEdit) -> Result<Edited> {
    let _editing = volume.edit();
    for listed in &mut parts.copies {
        *listed = catalog::get(volume, &listed.key)?
            .filter(|now| now.copy.recording == listed.copy.recording)
            .ok_or(Error::Changed)?;
    }
    let before = parts.hold(volume)?;
    let (reason, after) = match edit {
        // A file without a copy gets no hold, because its first copy would not inherit it.
        HoldEdit::Add(new) if before.is_none() && parts.file.is_some() && parts.copies.is_empty() => {
            (&new.reason, None)
        }
        HoldEdit::Add(new) => (&new.reason, hold::union(before.iter().chain([new]))),
        HoldEdit::End(reason) => (reason, before.as_ref().and_then(|hold| hold::without(hold, reason))),
    };
    let is_changed = after != before || (after.is_some() && matches!(edit, HoldEdit::Add(_)));
    if !is_changed {
        return Ok(Edited {
            is_changed,
            hold: after,
        });
    }

    let mut changes = vec![(hold::reason_key(reason), Some(Bytes::new()))];
    changes.extend(parts.identities().into_iter().map(|id| hold::mark(id, after.as_ref())));
    if matches!(edit, HoldEdit::End(_)) {
        for hash in BTreeSet::from_iter(parts.contents()) {
            changes.extend(carried::end_reason(volume, &hash, reason)?);
        }
    }
    for Listed { key, copy, .. } in &mut parts.copies {
        copy.hold.clone_from(&after);
        let is_here = holds(&archive.known, copy);
        #[cfg(test)]
        let is_here = is_here && !crate::model::Mutation::HoldOnlyInCatalog.is_on();
        if is_here {
            // This makes the audit rewrite the copy's index entry.
            copy.indexed_path.clear();
        }
        changes.push(put(key.clone(), copy));
    }
    volume.commit(None, changes)?;
    Ok(Edited {
        is_changed,
        hold: after,
    })
}
