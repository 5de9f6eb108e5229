//! Implements `archive.delete_after_s`: deletes the local file of a recording that is unused and whose archived copy
//! has just been verified (rule 4 in `lib.rs`). The copy stays. `policy` is about `archive.keep_for`, which deletes
//! both.

use holdfast_config::recordings::Archive as Settings;

use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, file_key, put};
use crate::clock::is_in_future;
use crate::prompts::Prompts;
use crate::{Error, File, Result, Volume, moves};

/// Which local files may be deleted, and when.
pub(crate) struct Retention {
    pub(crate) period_ms: u64,
    pub(crate) prompts: Prompts,
}

/// What `Archive::expire` has done with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Deleted,
    Stays,
    /// The file is in a mixed directory, and no pattern includes it.
    Protected,
    /// The file stays, because its copy is missing or corrupt. It must be uploaded again.
    CopyMissing,
    /// The file stays, because the date of its upload or last use is in the future.
    Misdated,
}

impl Retention {
    /// Returns `None` if the settings delete nothing.
    pub(crate) fn new(settings: &Settings) -> Option<Self> {
        Some(Self {
            period_ms: settings.delete_after?.as_millis() as u64,
            prompts: Prompts::new(Some(settings)),
        })
    }

    /// Returns true if the file may be a prompt, and is therefore never deleted.
    pub(crate) fn protects(&self, path: &[u8]) -> bool {
        self.prompts.may_include(path)
    }

    /// True if the file is deleted once its time has come. A file with several names stays, because `restore` could
    /// bring back only one.
    pub(crate) fn covers(&self, file: &File) -> bool {
        file.is_recording && file.links == 1 && !self.protects(&file.path)
    }

    /// True if the file may be deleted as soon as this copy has been verified again.
    pub(crate) fn is_due(&self, volume: &impl Volume, file: &File, listed: &Listed) -> Result<bool> {
        let since_ms = catalog::record(volume, file.ino)?
            .opened_unix_ms
            .max(listed.copy.verified_unix_ms);
        let is_unused = !file.is_in_use && since_ms < volume.horizon_unix_ms(self.period_ms);
        Ok(self.covers(file)
            && is_unused
            && !crate::hold::is_on(&listed.copy)
            && listed.is_intact()
            && file.seal == Some(listed.hash))
    }
}

/// Records that programs have just opened or closed these files, which restarts their periods. The caller holds
/// `Volume::edit`.
pub(crate) fn note_use(volume: &impl Volume, inos: impl Iterator<Item = u64>) -> Result<()> {
    let mut changes = Vec::new();
    for ino in inos {
        let mut record = catalog::record(volume, ino)?;
        record.opened_unix_ms = volume.unix_ms();
        // The period of a file without a copy begins only with its upload.
        changes.extend((!record.copies.is_empty()).then(|| put(file_key(ino), &record)));
    }
    if changes.is_empty() {
        Ok(())
    } else {
        volume.commit(None, changes)
    }
}

impl Archive {
    /// Deletes the local file if `retention` says that it is due, and a download shows that its copy is intact.
    ///
    /// `outlasts_node` says whether the copy would outlast this node. It returns false while that is not known, and
    /// `Error::NotShared` if the copy would not.
    pub(crate) async fn expire(
        &self,
        volume: &impl Volume,
        retention: &Retention,
        ino: u64,
        outlasts_node: &impl AsyncFn(&Listed) -> Result<bool>,
    ) -> Result<Expiry> {
        let Some(file) = volume.file(ino)?.filter(|file| file.is_recording) else {
            return Ok(Expiry::Stays);
        };
        if retention.protects(&file.path) {
            return Ok(Expiry::Protected);
        }
        if file.is_in_use {
            // A file that stays open until a failover is never closed, so its use is recorded here too.
            let _editing = volume.edit();
            return note_use(volume, [ino].into_iter()).map(|()| Expiry::Stays);
        }

        // Look for a copy of the current content in this archive that is old enough.
        let opened_unix_ms = catalog::record(volume, ino)?.opened_unix_ms;
        for mut listed in catalog::follow(volume, &file)? {
            let is_current = holds(&self.known, &listed.copy) && file.seal == Some(listed.hash);
            if is_current && is_in_future(opened_unix_ms.max(listed.copy.verified_unix_ms), volume.unix_ms()) {
                return Ok(Expiry::Misdated);
            }
            if !holds(&self.known, &listed.copy) || !retention.is_due(volume, &file, &listed)? {
                continue;
            }
            // The owner and the mode may have changed since the upload. The audit then writes the index entry again.
            if listed.copy.attributes != Some(file.attributes) || listed.copy.attributes_unknown {
                catalog::update(volume, &mut listed, |copy| {
                    (copy.attributes, copy.attributes_unknown) = (Some(file.attributes), false);
                    copy.indexed_path.clear();
                })?;
            }
            // Ask the peers first, which is cheaper than the download. If this node cannot find the copy either, the audit
            // finds out why.
            let lookup_failure = match outlasts_node(&listed).await {
                Ok(true) => None,
                Ok(false) => return Ok(Expiry::Stays),
                Err(error @ Error::NotShared(_)) => return Err(error),
                Err(error) => Some(error),
            };
            // Download and hash the object, because it is about to become the only copy.
            if !self.audit(volume, &mut listed, true).await? {
                return Ok(Expiry::CopyMissing);
            }
            if let Some(error) = lookup_failure {
                return Err(error);
            }
            // Another owner could purge the copy.
            self.confirm_owner(volume).await?;
            // The file may have been opened, changed or moved during the download, so everything is checked again under
            // the lock.
            let _editing = volume.edit();
            if volume.file(ino)?.as_ref() == Some(&file)
                && moves::pending(volume)?.is_empty()
                && catalog::get(volume, &listed.key)?.as_ref() == Some(&listed)
                && retention.is_due(volume, &file, &listed)?
            {
                // One commit deletes the file and records that Holdfast, and not a user, has done so.
                let mut copy = listed.copy;
                copy.left_to_user = false;
                volume.unlink(&file, vec![put(listed.key, &copy), (file_key(ino), None)])?;
                return Ok(Expiry::Deleted);
            }
        }
        Ok(Expiry::Stays)
    }
}
