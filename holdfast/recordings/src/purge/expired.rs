//! Decides what `archive.keep_for` deletes. The expiry carries these plans out, and the operator's review counts them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Choice, Parts, Purge, refusal};
use crate::catalog::{self, Listed};
use crate::policy::{Deadline, Fate};
use crate::{Error, Result, Volume, hold};

/// The misdated copies that one survey returns. The next one finds the others.
const MISDATED_MAX: usize = 100_000;

/// An expired copy that cannot be deleted now.
pub struct Stuck {
    pub path: Bytes,
    pub why: Error,
}

/// One pass over the catalog, which accounts for every copy once.
#[derive(Default)]
pub struct Survey {
    /// The copies in the plans.
    pub due: u64,
    pub later: u64,
    pub held: u64,
    pub protected: u64,
    pub stuck: Vec<Stuck>,
    /// These count as `later`, and need `policy::redate`.
    pub misdated: Vec<Listed>,
    /// The key of the last copy that has been looked at.
    position: Bytes,
}

/// Why copies were taken out of a plan, by their keys.
type Verdicts = BTreeMap<Bytes, Result<Fate>>;

impl Survey {
    /// Returns the plan for the next `batch` expired copies, or `None` at the end of the catalog.
    pub fn next_plan(&mut self, volume: &impl Volume, deadline: &Deadline, batch: usize) -> Result<Option<Purge>> {
        catalog::follow_directories(volume)?;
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
        let paths = Vec::from_iter(BTreeSet::from_iter(expired.iter().map(|(_, path)| path.clone())));
        let (purge, mut verdicts) = plan(volume, &paths, deadline)?;
        verdicts.extend(purge.copies().map(|it| (it.key.clone(), Ok(Fate::Due))));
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

/// Plans the removal of the expired contents at these paths. It needs no `check`, and each recording fails on its own.
pub(crate) fn plan(volume: &impl Volume, paths: &[Bytes], deadline: &Deadline) -> Result<(Purge, Verdicts)> {
    let (mut purge, mut verdicts) = (Purge::gather(volume, paths, Choice::All, true)?, Verdicts::new());
    // A restored file has yet to take over its copies. It would begin a new period if they went first.
    let is_unmatched = |it: &&Parts| it.copies.is_empty() && it.file.as_ref().is_some_and(|file| !file.is_written);
    let waiting = BTreeSet::from_iter(purge.recordings.values().filter(is_unmatched).map(|it| it.path.clone()));
    for (name, mut parts) in std::mem::take(&mut purge.recordings) {
        let mut is_held = parts.is_held(volume)?;
        let fates = parts.copies.iter().map(|it| (it.hash, deadline.fate(it, &parts.path)));
        let staying = BTreeMap::from_iter(fates.filter(|(_, fate)| *fate != Fate::Due));
        let spared = parts.copies.extract_if(.., |it| staying.contains_key(&it.hash));
        verdicts.extend(spared.map(|it| (it.key, Ok(staying[&it.hash]))));
        let has_expired = |seal| parts.copies.iter().any(|it| Some(it.hash) == seal);
        parts.file.take_if(|file| !has_expired(file.seal));
        parts.versions.retain(|version| has_expired(version.seal));
        for listed in &parts.copies {
            let sharing = purge.referring(volume, &listed.copy.object)?;
            is_held |= sharing.iter().any(|it| it.hash == listed.hash && hold::is_on(&it.copy));
        }
        let obstacle = || match () {
            () if is_held => Some(Ok(Fate::Held)),
            () if waiting.contains(&parts.path) => Some(Err(Error::NotArchived)),
            () => parts.file.as_ref().and_then(refusal).map(Err),
        };
        verdicts.extend(parts.copies.iter().filter_map(|it| Some((it.key.clone(), obstacle()?))));
        if obstacle().is_none() && !parts.copies.is_empty() {
            purge.recordings.insert(name, parts);
        }
    }
    purge.refusals.clear();
    // A node that has lost its role, and so may not know all holds, fails here.
    volume.sync().map(|()| (purge, verdicts))
}
