//! Decides which archived copies have expired under `archive.keep_for`, and plans their removal as a [`Purge`]. The
//! expiry carries these plans out, and `holdfast recordings retention` only counts them for the operator.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Choice, Parts, Purge, refusal};
use crate::catalog::{self, Listed};
use crate::policy::{Deadline, Fate};
use crate::{Error, Result, Volume, hold};

/// The most misdated copies that one survey returns. The next survey finds the others.
const MISDATED_MAX: usize = 100_000;

/// An expired copy that cannot be deleted now.
pub(crate) struct Stuck {
    pub path: Bytes,
    pub why: Error,
}

/// One pass over the catalog (the list of archived copies), which counts every copy once by its [`Fate`].
#[derive(Default)]
pub(crate) struct Survey {
    /// The number of copies in the plans that `next_plan` has returned.
    pub due: u64,
    pub later: u64,
    pub held: u64,
    pub protected: u64,
    pub stuck: Vec<Stuck>,
    /// The copies without a plausible date. They are counted in `later`, and the caller passes them to
    /// `policy::redate`.
    pub misdated: Vec<Listed>,
    /// The key of the last copy that has been looked at.
    position: Bytes,
}

/// Why copies were taken out of a plan, by their keys. An error means that the copy has expired but is stuck.
type Verdicts = BTreeMap<Bytes, Result<Fate>>;

impl Survey {
    /// Returns the plan for the next `batch` expired copies, or `None` at the end of the catalog.
    pub(crate) fn next_plan(
        &mut self,
        volume: &impl Volume,
        deadline: &Deadline,
        batch: usize,
    ) -> Result<Option<Purge>> {
        catalog::follow_directories(volume)?;
        // Collect the next batch of expired copies, and count the others on the way.
        let (mut copies, mut expired) = (catalog::after(volume, self.position.clone()), Vec::new());
        while expired.len() < batch
            && let Some(listed) = copies.next().transpose()?
        {
            self.position = listed.key.clone();
            match deadline.fate(&listed, &listed.path) {
                Fate::Due => expired.push((listed.key, listed.path)),
                fate => {
                    self.count(fate);
                    let is_returned = fate == Fate::Misdated && self.misdated.len() < MISDATED_MAX;
                    self.misdated.extend(is_returned.then_some(listed));
                }
            }
        }
        if expired.is_empty() {
            return Ok(None);
        }

        // The plan may spare some of those copies, so they are counted by its verdicts.
        let paths = Vec::from_iter(BTreeSet::from_iter(expired.iter().map(|(_, path)| path.clone())));
        let (purge, mut verdicts) = plan(volume, &paths, deadline)?;
        verdicts.extend(purge.copies().map(|listed| (listed.key.clone(), Ok(Fate::Due))));
        for (key, path) in expired {
            match verdicts.remove(&key).unwrap_or(Err(Error::Changed)) {
                Ok(fate) => self.count(fate),
                Err(why) => self.stuck.push(Stuck { path, why }),
            }
        }
        Ok(Some(purge))
    }

    fn count(&mut self, fate: Fate) {
        *match fate {
            Fate::Due => &mut self.due,
            Fate::Later | Fate::Misdated => &mut self.later,
            Fate::Held => &mut self.held,
            Fate::Protected => &mut self.protected,
        } += 1;
    }
}

/// Plans the removal of the expired contents at these paths. The plan needs no `Purge::check`, because a recording that
/// cannot be removed is left out and does not stop the others.
pub(crate) fn plan(volume: &impl Volume, paths: &[Bytes], deadline: &Deadline) -> Result<(Purge, Verdicts)> {
    let (mut purge, mut verdicts) = (Purge::gather(volume, paths, Choice::All, None)?, Verdicts::new());
    // A restored file that has not taken over its copies yet would begin a new period if they were removed first. The
    // copies at its path therefore wait.
    let is_unmatched =
        |parts: &&Parts| parts.copies.is_empty() && parts.file.as_ref().is_some_and(|file| !file.is_written);
    let waiting = BTreeSet::from_iter(
        purge
            .recordings
            .values()
            .filter(is_unmatched)
            .map(|parts| parts.path.clone()),
    );
    for (name, mut parts) in std::mem::take(&mut purge.recordings) {
        let mut is_held = parts.is_held(volume)?;
        // Narrow the recording down to its expired contents. A content stays if any of its copies is not due.
        let fates = parts
            .copies
            .iter()
            .map(|listed| (listed.hash, deadline.fate(listed, &parts.path)));
        let staying = BTreeMap::from_iter(fates.filter(|(_, fate)| *fate != Fate::Due));
        let spared = parts.copies.extract_if(.., |listed| staying.contains_key(&listed.hash));
        verdicts.extend(spared.map(|listed| (listed.key, Ok(staying[&listed.hash]))));
        let has_expired = |seal| parts.copies.iter().any(|listed| Some(listed.hash) == seal);
        parts.file.take_if(|file| !has_expired(file.seal));
        parts.versions.retain(|version| has_expired(version.seal));
        // Another recording may share an object, and its hold protects that object too.
        for listed in &parts.copies {
            let sharing = purge.referring(volume, &listed.copy.object)?;
            is_held |= sharing
                .iter()
                .any(|other| other.hash == listed.hash && hold::is_on(&other.copy));
        }
        let obstacle = || match () {
            () if is_held => Some(Ok(Fate::Held)),
            () if waiting.contains(&parts.path) => Some(Err(Error::NotArchived)),
            () => parts.file.as_ref().and_then(refusal).map(Err),
        };
        // An obstacle keeps all remaining parts of the recording out of the plan.
        verdicts.extend(
            parts
                .copies
                .iter()
                .filter_map(|listed| Some((listed.key.clone(), obstacle()?))),
        );
        if obstacle().is_none() && !parts.copies.is_empty() {
            purge.recordings.insert(name, parts);
        }
    }
    purge.refusals.clear();
    // A node that is no longer active may not know all holds. The sync fails on such a node.
    volume.sync().map(|()| (purge, verdicts))
}
