//! Removes recordings for good (rule 5). Nothing else may change the catalog or the archive meanwhile.
//!
//! A path names the recordings that are there now, and those that were there when their files were deleted. Everything
//! is checked before anything is removed. A copy's record goes last, so an interrupted purge can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, copy_id, file_key};
use crate::{Error, File, Hash, RecordingId, Result, Version, Volume, is_within};

/// What was removed, or would be, or what stands in the way.
#[derive(Debug)]
pub enum Outcome {
    File(File),
    Version(Version),
    Copy(Box<Listed>),
    /// A copy that is no longer listed, but whose object another recording needs.
    Shared(Box<Listed>),
    Failed(Bytes, Error),
}

/// Which of the recordings that have had a file's name are meant.
#[derive(Clone, Copy, PartialEq)]
pub enum Choice<'a> {
    /// The purge is refused if there are several, not counting those that users have deleted.
    Only,
    All,
    Id(&'a str),
}

/// All that there is of one recording.
#[derive(Default)]
struct Parts {
    path: Bytes,
    file: Option<File>,
    versions: Vec<Version>,
    copies: Vec<Listed>,
    /// The objects to delete, each with the position of its archive.
    objects: Vec<(usize, String)>,
    /// An object could not be identified, so this recording stays as it is.
    failure: Option<Error>,
}

impl Parts {
    fn has_content(&self, id: &str) -> bool {
        let seal = self.file.as_ref().and_then(|file| file.seal);
        self.copies
            .iter()
            .map(|listed| listed.hash)
            .chain(seal)
            .any(|hash| copy_id(&hash) == id)
    }

    /// The id of the recording's last content and where that is, unless a user has deleted it.
    fn last_content(&self) -> Option<(String, &'static str)> {
        let archived = || {
            self.copies
                .iter()
                .find(|it| !it.copy.left_to_user && it.copy.verified_unix_ms > 0)
        };
        match &self.file {
            Some(file) => Some((
                file.seal.as_ref().map_or("one without an id yet".into(), copy_id),
                "on the mount",
            )),
            None => Some((copy_id(&archived()?.hash), "only in the archive")),
        }
    }
}

#[derive(Default)]
pub struct Purge {
    /// A copy without an identity is a recording of its own, and is told apart by its key.
    recordings: BTreeMap<(RecordingId, Bytes), Parts>,
    /// For the name of each selected object, the hashes that records expect there, and whether such a record stays.
    expected: BTreeMap<String, BTreeMap<Hash, bool>>,
    refusals: Vec<Outcome>,
}

fn refusal(file: &File) -> Option<Error> {
    match file {
        File {
            is_recording: false, ..
        } => Some(Error::MovedOut),
        File { is_written: true, .. } => Some(Error::Open),
        File { links: 2.., .. } => Some(Error::Linked),
        _ => None,
    }
}

impl Purge {
    /// Finds what the paths name. This removes nothing.
    pub fn select(volume: &impl Volume, paths: &[Bytes], choice: Choice<'_>) -> Result<Self> {
        catalog::follow_directories(volume)?;
        let (mut purge, mut absent) = (Self::default(), Vec::new());
        for path in paths {
            let files = volume.recordings(path)?;
            absent.extend((files.is_none() || matches!(choice, Choice::Id(_))).then_some(path));
            for file in files.into_iter().flatten() {
                let parts = purge.parts(file.id, &Bytes::new(), &file.path);
                if parts.file.as_ref().is_some_and(|other| other.ino != file.ino) {
                    return Err(Error::Changed);
                }
                (parts.copies, parts.file) = (catalog::owned(volume, &file)?, Some(file));
            }
        }
        let is_named = |path: &[u8]| paths.iter().any(|named| is_within(path, named));
        purge.select_copies(volume, paths, is_named)?;
        purge.select_versions(volume, is_named)?;
        match choice {
            Choice::Only => purge.refuse_ambiguous(paths),
            Choice::All => {}
            Choice::Id(id) => purge.recordings.retain(|_, parts| parts.has_content(id)),
        }
        let files = purge.recordings.values().filter_map(|parts| parts.file.as_ref());
        purge
            .refusals
            .extend(files.filter_map(|file| Some(Outcome::Failed(file.path.clone(), refusal(file)?))));
        for path in absent {
            if purge.refusals.is_empty() && !purge.recordings.values().any(|parts| is_within(&parts.path, path)) {
                purge
                    .refusals
                    .push(Outcome::Failed(path.clone(), Error::NoSuchRecording));
            }
        }
        let keys = BTreeSet::from_iter(purge.copies().map(|listed| listed.key.clone()));
        purge.expected = purge
            .copies()
            .map(|listed| (listed.copy.object.clone(), BTreeMap::new()))
            .collect();
        for listed in catalog::within(volume, b"") {
            let listed = listed?;
            if let Some(hashes) = purge.expected.get_mut(&listed.copy.object) {
                *hashes.entry(listed.hash).or_default() |= !keys.contains(&listed.key);
            }
        }
        Ok(purge)
    }

    fn refuse_ambiguous(&mut self, paths: &[Bytes]) {
        for path in paths {
            let here = self.recordings.values().filter(|parts| parts.path == path);
            let contents = BTreeMap::from_iter(here.filter_map(Parts::last_content));
            if contents.len() > 1 {
                let ids = Vec::from_iter(contents.iter().map(|(id, place)| format!("{id} ({place})")));
                self.refusals
                    .push(Outcome::Failed(path.clone(), Error::Ambiguous(ids.join(", "))));
            }
        }
    }

    fn parts(&mut self, id: RecordingId, key: &Bytes, path: &Bytes) -> &mut Parts {
        let (key, path) = (if id.0 == 0 { key.clone() } else { Bytes::new() }, path.clone());
        self.recordings.entry((id, key)).or_insert(Parts {
            path,
            ..Parts::default()
        })
    }

    fn has(&self, id: RecordingId) -> bool {
        self.recordings.contains_key(&(id, Bytes::new()))
    }

    /// Adds the copies that are listed under the paths, except those of files that have been renamed to elsewhere.
    fn select_copies(&mut self, volume: &impl Volume, paths: &[Bytes], is_named: impl Fn(&[u8]) -> bool) -> Result<()> {
        let mut taken = BTreeSet::from_iter(self.copies().map(|listed| listed.key.clone()));
        let selected = BTreeSet::from_iter(
            self.recordings
                .values()
                .filter_map(|parts| Some(parts.file.as_ref()?.ino)),
        );
        let mut foreign = BTreeSet::new();
        for found in catalog::records(volume) {
            let (ino, record) = found?;
            let is_affected = |key| taken.contains(key) || catalog::path_in(key).is_some_and(|path| is_named(&path));
            if !selected.contains(&ino)
                && record.copies.iter().any(is_affected)
                && let Some(file) = volume.file(ino)?
            {
                foreign.extend(catalog::owned(volume, &file)?.into_iter().map(|listed| listed.key));
                if is_named(&file.path) {
                    let why = refusal(&file).unwrap_or(Error::Changed);
                    self.refusals.push(Outcome::Failed(file.path, why));
                }
            }
        }
        // The release af2807b let two files share a record.
        for parts in self.recordings.values_mut() {
            parts.copies.retain(|listed| !foreign.contains(&listed.key));
        }
        for listed in paths.iter().flat_map(|path| catalog::within(volume, path)) {
            let listed = listed?;
            if !foreign.contains(&listed.key) && taken.insert(listed.key.clone()) {
                let id = RecordingId(listed.copy.recording);
                self.parts(id, &listed.key, &listed.path).copies.push(listed);
            }
        }
        Ok(())
    }

    fn select_versions(&mut self, volume: &impl Volume, is_named: impl Fn(&[u8]) -> bool) -> Result<()> {
        let mut versions = volume.kept_versions()?;
        versions.retain(|version| self.has(version.of) || is_named(&version.path));
        let unmatched = versions.iter().map(|version| version.of).filter(|id| !self.has(*id));
        let elsewhere = volume.existing(&unmatched.collect())?;
        for version in versions.into_iter().filter(|version| !elsewhere.contains(&version.of)) {
            self.parts(version.of, &version.key, &version.path)
                .versions
                .push(version);
        }
        Ok(())
    }

    /// The selected copies, whose archives `run` needs.
    pub fn copies(&self) -> impl Iterator<Item = &Listed> {
        self.recordings.values().flat_map(|parts| &parts.copies)
    }

    /// Checks the objects, and then removes everything. If it refuses, it returns only the reasons, as the inner error.
    pub async fn run(
        mut self,
        volume: &impl Volume,
        archives: &[&Archive],
        forget_unreachable: bool,
        dry_run: bool,
    ) -> Result<Result<Vec<Outcome>, Vec<Outcome>>> {
        if !self.refusals.is_empty() {
            return Ok(Err(self.refusals));
        }
        for parts in self.recordings.values_mut() {
            for listed in &parts.copies {
                let mut is_reached = forget_unreachable;
                // The operator may have copied the object from its own archive to the others.
                for (position, archive) in archives.iter().enumerate() {
                    let found = identify(archive, listed, &self.expected[&listed.copy.object]).await;
                    archive.confirm().await?;
                    is_reached |= holds(&archive.known, &listed.copy)
                        || (archive.may_claim(volume, &listed.copy)? && matches!(found, Ok(Found::Own)));
                    match found {
                        Ok(Found::Own | Found::Nothing) => parts.objects.push((position, listed.copy.object.clone())),
                        Ok(Found::Other) => {}
                        Err(error) => parts.failure = Some(error),
                    }
                }
                if !is_reached {
                    let why = Error::EarlierArchive(listed.copy.url.clone());
                    self.refusals.push(Outcome::Failed(parts.path.clone(), why));
                }
            }
        }
        if !self.refusals.is_empty() {
            return Ok(Err(self.refusals));
        }
        // A node that has lost its role, and so may not know all recordings, fails here.
        volume.sync()?;
        let mut outcomes = Vec::new();
        for mut parts in self.recordings.into_values() {
            if !dry_run && parts.failure.is_none() {
                parts.failure = remove(volume, archives, &mut parts, &mut outcomes).await.err();
            }
            if let Some(error) = parts.failure {
                outcomes.push(Outcome::Failed(parts.path, error));
                continue;
            }
            outcomes.extend(parts.versions.into_iter().map(Outcome::Version));
            outcomes.extend(parts.file.map(Outcome::File));
            for listed in parts.copies.into_iter().map(Box::new) {
                outcomes.push(match self.expected[&listed.copy.object].get(&listed.hash) {
                    Some(true) => Outcome::Shared(listed),
                    _ => Outcome::Copy(listed),
                });
            }
        }
        if !dry_run {
            volume.sync()?;
        }
        Ok(Ok(outcomes))
    }
}

/// What an archive has under the name of a copy's object.
enum Found {
    Own,
    /// There is at most an unfinished upload.
    Nothing,
    /// The object has other content, or another recording needs it.
    Other,
}

async fn identify(archive: &Archive, listed: &Listed, expected: &BTreeMap<Hash, bool>) -> Result<Found> {
    #[cfg(test)]
    if crate::model::Mutation::PurgeByName.is_on() {
        return Ok(Found::Own);
    }
    let name = &listed.copy.object;
    if expected.get(&listed.hash) == Some(&true) {
        return Ok(Found::Other);
    }
    let Some(found) = archive.store.stat(name).await? else {
        return Ok(Found::Nothing);
    };
    let hash = match archive.store.hash(name).await {
        Err(Error::Rejected(why)) if why.is_cold() && found.label.is_some() => found.label,
        hash => hash?,
    };
    let was_own = listed.copy.verified_unix_ms > 0 && holds(&archive.known, &listed.copy);
    match hash {
        Some(hash) if hash == listed.hash => Ok(Found::Own),
        Some(hash) if !expected.contains_key(&hash) && found.label.map_or(was_own, |label| label == listed.hash) => {
            Err(Error::UnknownContent(name.clone()))
        }
        _ => Ok(Found::Other),
    }
}

/// Moves the versions and the file from `parts` to `outcomes` as it removes them.
async fn remove(
    volume: &impl Volume,
    archives: &[&Archive],
    parts: &mut Parts,
    outcomes: &mut Vec<Outcome>,
) -> Result<()> {
    if let Some(file) = &parts.file {
        let is_same = |now: &File| (now.changed_ns, &now.path) == (file.changed_ns, &file.path);
        let now = volume.file(file.ino)?.filter(is_same).ok_or(Error::Changed)?;
        refusal(&now).map_or(Ok(()), Err)?;
    }
    for version in std::mem::take(&mut parts.versions) {
        volume.release(&version)?;
        outcomes.push(Outcome::Version(version));
    }
    if let Some(file) = parts.file.take() {
        let _editing = volume.edit();
        let mut changes = vec![(file_key(file.ino), None)];
        // After a crash, the same command must find the copies that were still listed under an earlier path.
        for listed in parts.copies.iter_mut().filter(|listed| listed.path != file.path) {
            changes.push((listed.key.clone(), None));
            listed.key = catalog::free_key(volume, &file.path, &listed.hash, &changes)?;
            listed.path = file.path.clone();
            changes.push(catalog::put(listed.key.clone(), &listed.copy));
        }
        volume.unlink(&file, changes)?;
        outcomes.push(Outcome::File(file));
    }
    if parts.copies.is_empty() {
        return Ok(());
    }
    for (position, archive) in archives.iter().enumerate() {
        let objects = parts
            .objects
            .iter()
            .filter(|(at, _)| *at == position)
            .map(|(_, name)| name);
        let entries = parts.copies.iter().map(|listed| &listed.copy.index_entry);
        archive.confirm().await?;
        for name in BTreeSet::from_iter(objects)
            .into_iter()
            .chain(entries)
            .filter(|name| !name.is_empty())
        {
            let deleted = archive.store.delete(name).await;
            deleted.map_err(|why| Error::NotDeleted(name.clone(), why.into()))?;
        }
        archive.confirm().await?;
    }
    volume.commit(
        None,
        parts.copies.iter().map(|listed| (listed.key.clone(), None)).collect(),
    )
}
