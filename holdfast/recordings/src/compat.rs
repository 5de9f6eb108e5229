//! Released items that the product no longer calls.

use crate::archive::Archive;
use crate::purge::{Outcome, Purge};
use crate::{Error, Result, Volume};

impl Purge {
    /// Checks and removes everything at once. If it refuses, it returns only the reasons, as the inner error.
    #[doc(hidden)]
    pub async fn run(
        mut self,
        volume: &impl Volume,
        archives: &[&Archive],
        forget_unreachable: bool,
        dry_run: bool,
    ) -> Result<Result<Vec<Outcome>, Vec<Outcome>>> {
        let refusals = self.check(volume, archives, forget_unreachable).await?;
        if !refusals.is_empty() {
            return Ok(Err(refusals));
        }
        if dry_run {
            return self.preview(volume).map(Ok);
        }
        let mut outcomes = Vec::new();
        while let Some(removed) = self.remove_next(volume, archives).await? {
            outcomes.extend(removed);
        }
        Ok(Ok(outcomes))
    }
}

impl Archive {
    /// Like `read_index`, without pauses.
    #[doc(hidden)]
    pub async fn reindex(&self, volume: &impl Volume) -> Result<(u64, Vec<(String, Error)>)> {
        self.read_index(volume, &async || {}).await
    }
}

impl Purge {
    /// Finds the expired contents at these paths.
    pub fn select_expired(
        volume: &impl Volume,
        paths: &[bytes::Bytes],
        deadline: &crate::policy::Deadline,
    ) -> Result<Self> {
        Ok(crate::purge::expired::plan(volume, paths, deadline)?.0)
    }
}
