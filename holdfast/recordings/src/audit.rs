//! Compares the record of a copy with the archive (rule 6). This also migrates the records of the release af2807b.

use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed};
use crate::{Result, Volume};

impl Archive {
    /// Records whether a verified copy is missing, and updates its index entry. Returns true if this archive has it.
    ///
    /// The object is downloaded if `must_read` is set or it was missing. Otherwise its size and label are compared.
    pub async fn audit(&self, volume: &impl Volume, listed: &mut Listed, must_read: bool) -> Result<bool> {
        let copy = listed.copy.clone();
        if copy.verified_unix_ms == 0 {
            return Ok(false);
        }
        let is_here = holds(&self.known, &copy);
        let is_there = if must_read || copy.missing {
            self.store.hash(&copy.object).await? == Some(listed.hash)
        } else {
            self.store.stat(&copy.object).await?.is_some_and(|found| {
                copy.attributes.is_some_and(|it| it.size == found.size)
                    && found.label.map_or(is_here, |label| label == listed.hash)
            })
        };
        let is_settled = is_there && !copy.missing && copy.indexed_path == listed.path;
        if must_read || !is_settled {
            self.confirm().await?;
        }
        if is_there && !is_settled && (is_here || self.may_claim(volume, &copy)?) {
            let hash = listed.hash;
            catalog::update(volume, listed, |copy| self.assign(copy, &hash))?;
            // A crash must not leave an entry whose name no purge knows, or whose path the record never had.
            volume.sync()?;
            self.publish(volume, listed, copy.verified_unix_ms).await?;
        } else if is_here || !copy.left_to_user {
            // A file that Holdfast has deleted must be in the current archive, wherever it was uploaded to.
            catalog::update(volume, listed, |copy| copy.missing = !is_there)?;
        }
        Ok(is_there)
    }
}
