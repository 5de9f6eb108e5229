//! The audit of one copy: checks that the archive still has the object that the copy's record names (rule 6 in
//! `lib.rs`).
//!
//! An audit also brings the copy's entry in the archive's index up to date, and migrates the records of release 0.1.0
//! (commit af2807b), which have neither an archive id nor an index entry.

use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed};
use crate::{Result, Volume};

impl Archive {
    /// Returns true if this archive has the copy's object, and records whether the object is missing. It rewrites the
    /// copy's index entry if that is outdated and this cluster owns the archive. For an unfinished upload it only returns false.
    ///
    /// The object is downloaded and hashed if `must_read` is set or it was missing before. Otherwise only its size and
    /// its label (the hash that was stored with it) are compared.
    pub(crate) async fn audit(&self, volume: &impl Volume, listed: &mut Listed, must_read: bool) -> Result<bool> {
        let copy = listed.copy.clone();
        if copy.verified_unix_ms == 0 {
            return Ok(false);
        }
        // Look for the object. One without a label counts only in the archive to which it was uploaded.
        let was_uploaded_here = holds(&self.known, &copy);
        let has_object = if must_read || copy.missing {
            self.store.hash(&copy.object).await? == Some(listed.hash)
        } else {
            self.store.stat(&copy.object).await?.is_some_and(|found| {
                copy.attributes.is_some_and(|attributes| attributes.size == found.size)
                    && found.label.map_or(was_uploaded_here, |label| label == listed.hash)
            })
        };

        // Before anything is recorded or deleted because of the answer, make sure that it came from the right archive.
        let is_up_to_date = has_object && !copy.missing && copy.indexed_path == listed.path;
        if must_read || !is_up_to_date {
            self.confirm().await?;
        }
        let needs_entry = has_object && !is_up_to_date && (was_uploaded_here || self.may_adopt(volume, &copy)?);
        if needs_entry && self.is_owned(volume).await? {
            let hash = listed.hash;
            catalog::update(volume, listed, |copy| self.assign(copy, &hash))?;
            // The record must be durable before the index entry is written. Otherwise a crash could leave an entry
            // whose name no purge knows, or with a path that the record never had.
            volume.sync()?;
            self.publish(volume, listed, copy.verified_unix_ms).await?;
        } else if was_uploaded_here || !copy.left_to_user {
            // The object must be in this archive if it was uploaded here. If Holdfast has deleted the local file, it
            // must be here wherever it was uploaded to.
            catalog::update(volume, listed, |copy| copy.missing = !has_object)?;
        }
        Ok(has_object)
    }
}
