//! Removes recordings for good: the file, its kept versions and its archived copies (rules 5 and 7 in `lib.rs`). This
//! file makes the plan, and `remove` carries it out. `expired` and `hold` select recordings in the same way.
//!
//! A path names the recordings that are there now, and those that were there when their files were deleted. The plan
//! comes from the cluster's records alone, so uploads go on meanwhile.
//!
//! A recording is known by its *identity*, a [`RecordingId`]. The copies of release 0.1.0 (commit af2807b) have none,
//! which is stored as 0.

pub(crate) mod expired;
mod hold;
mod remove;

pub(crate) use expired::{Stuck, Survey};
pub(crate) use hold::{Edited, HoldEdit};

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_fuse_mount::recordings::interrupted::is_part_of;

use crate::archive::{Archive, holds};
use crate::catalog::{self, Listed, copy_id, with_parts};
use crate::prompts::Prompts;
use crate::watch::Watch;
use crate::{Error, File, Hash, RecordingId, Result, Version, Volume, is_within, names};

/// One thing that was removed, or would be, or the reason why a path cannot be purged.
#[derive(Debug)]
pub(crate) enum Outcome {
    File(File),
    Version(Version),
    Copy(Box<Listed>),
    /// A copy whose record is removed, but whose object stays because another recording needs it.
    Shared(Box<Listed>),
    Failed(Bytes, Error),
}

/// Selects among the recordings that have had the same path.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Choice<'a> {
    /// Selects the only recording. The purge is refused if there are several, not counting those that users have
    /// deleted.
    Only,
    All,
    /// Selects one content, wherever it is. The id is that of an archived copy, a seal or a kept version.
    Id(&'a str),
}

/// Everything that exists of one recording.
#[derive(Default)]
struct Parts {
    path: Bytes,
    file: Option<File>,
    versions: Vec<Version>,
    copies: Vec<Listed>,
    /// True if the file has been moved out of the directories of recordings. The file then stays, and only its copies
    /// expire.
    is_moved_out: bool,
}

impl Parts {
    fn identities(&self) -> BTreeSet<RecordingId> {
        let of_copies = self.copies.iter().map(|listed| RecordingId(listed.copy.recording));
        let all = self
            .file
            .iter()
            .map(|file| file.id)
            .chain(self.versions.iter().map(|version| version.of))
            .chain(of_copies);
        all.filter(|id| id.0 != 0).collect()
    }

    /// Returns the hashes of the copies and the file.
    fn contents(&self) -> impl Iterator<Item = Hash> {
        let of_copies = self.copies.iter().map(|listed| listed.hash);
        of_copies.chain(self.file.as_ref().and_then(|file| file.seal))
    }

    /// Returns true if any legal hold applies: one on a copy, one that a restored backup has carried here, or one on
    /// the recording's identity.
    fn is_held(&self, volume: &impl Volume) -> Result<bool> {
        let mut has_held_copy = self.copies.iter().any(|listed| crate::hold::is_on(&listed.copy));
        for hash in self.contents() {
            has_held_copy |= crate::carried::hold_of(volume, &hash)?.is_some();
        }
        self.identities().into_iter().try_fold(has_held_copy, |is_held, id| {
            Ok(is_held || crate::hold::is_held(volume, id)?)
        })
    }

    /// Keeps only the parts that `id` selects, and those with the hash `content`. Returns false if nothing is left.
    fn narrow(&mut self, id: &str, content: Option<Hash>) -> bool {
        let is_meant = |seal: Option<Hash>| seal.is_some_and(|seal| Some(seal) == content || copy_id(&seal) == id);
        self.file.take_if(|file| !is_meant(file.seal));
        self.copies.retain(|listed| is_meant(Some(listed.hash)));
        self.versions
            .retain(|version| is_meant(version.seal) || version_id(version) == id);
        self.file.is_some() || !self.copies.is_empty() || !self.versions.is_empty()
    }

    /// Returns the id of the recording's last content and the words for where it is, or `None` if a user has deleted
    /// it.
    fn last_content(&self) -> Option<(String, &'static str)> {
        let archived = || {
            self.copies
                .iter()
                .find(|listed| !listed.copy.left_to_user && listed.copy.verified_unix_ms > 0)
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

/// The plan of a purge. `select` makes it, `check` tests it, and `remove_next` carries it out one recording at a time.
#[derive(Default)]
pub(crate) struct Purge {
    /// The selected recordings, by identity. A copy without an identity is a recording of its own, and the second part
    /// of the key is then its catalog key. Otherwise that part is empty.
    recordings: BTreeMap<(RecordingId, Bytes), Parts>,
    /// The catalog keys of all copies that refer or have referred to an object, by the name of each object that may be
    /// deleted.
    references: BTreeMap<String, BTreeSet<Bytes>>,
    /// Collects the copies that are written after the plan was begun, which `references` may lack.
    watch: Watch,
    /// True if only the selected contents are removed, and the other contents of their recordings stay.
    is_one_content: bool,
    is_expiry: bool,
    /// True with `--forget-unreachable`: the record of a copy is removed even if its archive cannot be reached.
    forgets_unreachable: bool,
    /// The reasons found so far for which the whole purge is refused.
    refusals: Vec<Outcome>,
    /// The paths that the purge leaves, because they may be prompts.
    spared: BTreeSet<Bytes>,
}

fn version_id(version: &Version) -> String {
    format!("v{}", version.ino)
}

/// Returns the reason why this file must not be purged, if there is one.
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
    /// Finds what the paths name. This removes nothing. A directory does not name the `prompts` in it.
    pub(crate) fn select(volume: &impl Volume, paths: &[Bytes], choice: Choice<'_>, prompts: &Prompts) -> Result<Self> {
        match choice {
            Choice::Id(_) => Self::gather(volume, paths, choice, Some(prompts)),
            _ => Self::gather(volume, &with_parts(volume, paths)?, choice, Some(prompts)),
        }
    }

    /// Returns a failure for each file that stays because it may be a prompt.
    pub(crate) fn take_spared(&mut self) -> impl Iterator<Item = Outcome> + use<> {
        let spared = std::mem::take(&mut self.spared).into_iter();
        spared.map(|path| Outcome::Failed(path, Error::MayBePrompt))
    }

    /// Makes the plan for a purge, an expiry or a legal hold. What stands in the way is collected in `refusals`.
    /// Only a purge has `prompts`, because the expiry judges each copy itself.
    fn gather(volume: &impl Volume, paths: &[Bytes], choice: Choice<'_>, prompts: Option<&Prompts>) -> Result<Self> {
        let is_expiry = prompts.is_none();
        catalog::follow_directories(volume)?;
        // The watch begins before the catalog is read, so that no copy is missed.
        let mut purge = Self {
            watch: volume.watch_copies(),
            is_one_content: is_expiry || matches!(choice, Choice::Id(_)),
            is_expiry,
            ..Self::default()
        };

        // Select the files on the mount. `absent` are the paths that still have to match a copy or a version.
        let mut absent = Vec::new();
        for path in paths {
            let files = volume.recordings(path)?;
            absent.extend((files.is_none() || matches!(choice, Choice::Id(_))).then_some(path));
            for file in files.into_iter().flatten() {
                let parts = purge.parts_of(file.id, &Bytes::new(), &file.path);
                if parts.file.as_ref().is_some_and(|other| other.ino != file.ino) {
                    return Err(Error::Changed);
                }
                (parts.copies, parts.file) = (catalog::owned(volume, &file)?, Some(file));
            }
        }

        // Add the copies and kept versions, including those whose files are gone. `is_named` is true if a path or a
        // directory above it is one of `paths`.
        let named = BTreeSet::from_iter(paths.iter().map(|path| &path[..]));
        let is_named = |path: &[u8]| {
            let mut ends = (0..=path.len()).filter(|end| *end == 0 || path.get(*end).is_none_or(|byte| *byte == b'/'));
            ends.any(|end| named.contains(&path[..end]))
        };
        purge.select_copies(volume, paths, is_named)?;
        purge.select_versions(volume, is_named)?;
        if let Some(prompts) = prompts.filter(|_| !purge.is_one_content) {
            purge.recordings.retain(|_, parts| {
                let is_spared = prompts.may_include(&parts.path) && !named.contains(&parts.path[..]);
                purge.spared.extend(is_spared.then(|| parts.path.clone()));
                !is_spared
            });
        }
        match choice {
            Choice::Only => purge.refuse_ambiguous(paths),
            Choice::All => {}
            Choice::Id(id) => purge.recordings.retain(|_, parts| {
                let version = parts.versions.iter().find(|version| version_id(version) == id);
                parts.narrow(id, version.and_then(|version| version.seal))
            }),
        }

        // Collect the reasons to refuse: files that cannot be removed, legal holds, and paths that name nothing.
        let files = purge.recordings.values().filter_map(|parts| parts.file.as_ref());
        purge
            .refusals
            .extend(files.filter_map(|file| Some(Outcome::Failed(file.path.clone(), refusal(file)?))));
        for parts in purge.recordings.values() {
            purge.refusals.extend(
                parts
                    .is_held(volume)?
                    .then(|| Outcome::Failed(parts.path.clone(), Error::Held)),
            );
        }
        for path in absent.into_iter().filter(|_| !is_expiry) {
            let mut found = purge.recordings.values().map(|parts| &parts.path).chain(&purge.spared);
            if purge.refusals.is_empty() && !found.any(|found| is_within(found, path) || is_part_of(found, path)) {
                purge
                    .refusals
                    .push(Outcome::Failed(path.clone(), Error::NoSuchRecording));
            }
        }

        // Find all copies that refer to the selected objects, because an object that another recording needs must stay.
        let mut objects = Vec::from_iter(purge.copies().map(|listed| listed.copy.object.clone()));
        // A file that has no copy yet may be uploaded before the purge reaches it. Its likely object is looked up now
        // too.
        for Parts { file, copies, .. } in purge.recordings.values() {
            if let Some(File {
                path, seal: Some(seal), ..
            }) = file.as_ref().filter(|_| copies.is_empty())
            {
                objects.extend(names::candidates(path, seal).into_iter().take(1));
            }
        }
        purge.find_references(volume, objects)?;
        Ok(purge)
    }

    /// Adds these objects to `references`. That takes a scan of the whole catalog, unless all of them are there
    /// already.
    fn find_references(&mut self, volume: &impl Volume, mut objects: Vec<String>) -> Result<()> {
        objects.retain(|name| !self.references.contains_key(name));
        let mut found = BTreeMap::from_iter(objects.into_iter().map(|name| (name, BTreeSet::new())));
        if !found.is_empty() {
            for listed in catalog::within(volume, b"") {
                let listed = listed?;
                if let Some(keys) = found.get_mut(&listed.copy.object) {
                    keys.insert(listed.key);
                }
            }
        }
        self.references.extend(found);
        Ok(())
    }

    /// Returns the copies that refer to this object now. The object must be in `references`.
    fn referring(&self, volume: &impl Volume, object: &str) -> Result<Vec<Listed>> {
        let mut copies = Vec::new();
        for key in &self.references[object] {
            copies.extend(catalog::get(volume, key)?.filter(|listed| listed.copy.object == object));
        }
        Ok(copies)
    }

    /// Refuses each path that several recordings with different contents have had.
    fn refuse_ambiguous(&mut self, paths: &[Bytes]) {
        for path in paths {
            let here = self.recordings.values().filter(|parts| parts.path == path);
            let contents = BTreeMap::from_iter(here.filter_map(Parts::last_content));
            if contents.len() > 1 {
                let ids = Vec::from_iter(contents.iter().map(|(id, location)| format!("{id} ({location})")));
                self.refusals
                    .push(Outcome::Failed(path.clone(), Error::Ambiguous(ids.join(", "))));
            }
        }
    }

    /// Returns the parts of a recording, and adds it to the selection if it is new. `key` matters only without an
    /// identity.
    fn parts_of(&mut self, id: RecordingId, key: &Bytes, path: &Bytes) -> &mut Parts {
        let (key, path) = (if id.0 == 0 { key.clone() } else { Bytes::new() }, path.clone());
        self.recordings.entry((id, key)).or_insert(Parts {
            path,
            ..Parts::default()
        })
    }

    fn is_selected(&self, id: RecordingId) -> bool {
        self.recordings.contains_key(&(id, Bytes::new()))
    }

    /// Adds the copies that are listed under the paths, except those of files that have been renamed to another path.
    fn select_copies(&mut self, volume: &impl Volume, paths: &[Bytes], is_named: impl Fn(&[u8]) -> bool) -> Result<()> {
        let mut taken = BTreeSet::from_iter(self.copies().map(|listed| listed.key.clone()));
        let selected = BTreeSet::from_iter(
            self.recordings
                .values()
                .filter_map(|parts| Some(parts.file.as_ref()?.ino)),
        );
        // Find the copies that belong to files outside the selection. They stay, except that an expiry takes the copies
        // of a file that is no longer a recording.
        let mut foreign = BTreeSet::new();
        for found in catalog::records(volume) {
            let (ino, record) = found?;
            let is_affected = |key| taken.contains(key) || catalog::path_in(key).is_some_and(|path| is_named(&path));
            if !selected.contains(&ino)
                && record.copies.iter().any(is_affected)
                && let Some(file) = volume.file(ino)?
            {
                for listed in catalog::owned(volume, &file)? {
                    if self.is_expiry && !file.is_recording && listed.copy.recording == file.id.0 {
                        taken.insert(listed.key.clone());
                        let parts = self.parts_of(file.id, &listed.key, &file.path);
                        parts.is_moved_out = true;
                        parts.copies.push(listed);
                    } else {
                        foreign.insert(listed.key);
                    }
                }
                if is_named(&file.path) {
                    let why = refusal(&file).unwrap_or(Error::Changed);
                    self.refusals.push(Outcome::Failed(file.path, why));
                }
            }
        }
        // In release 0.1.0, two files could share a copy. It stays for the file that is not selected.
        for parts in self.recordings.values_mut() {
            parts.copies.retain(|listed| !foreign.contains(&listed.key));
        }
        for listed in paths.iter().flat_map(|path| catalog::within(volume, path)) {
            let listed = listed?;
            if !foreign.contains(&listed.key) && taken.insert(listed.key.clone()) {
                let id = RecordingId(listed.copy.recording);
                self.parts_of(id, &listed.key, &listed.path).copies.push(listed);
            }
        }
        Ok(())
    }

    /// Adds the kept versions of the selected recordings, and those below the paths whose files no longer exist
    /// anywhere.
    fn select_versions(&mut self, volume: &impl Volume, is_named: impl Fn(&[u8]) -> bool) -> Result<()> {
        let mut versions = volume.kept_versions()?;
        versions.retain(|version| self.is_selected(version.of) || is_named(&version.path));
        let unmatched = versions
            .iter()
            .map(|version| version.of)
            .filter(|id| !self.is_selected(*id));
        let elsewhere = volume.existing(&unmatched.collect())?;
        for version in versions.into_iter().filter(|version| !elsewhere.contains(&version.of)) {
            self.parts_of(version.of, &version.key, &version.path)
                .versions
                .push(version);
        }
        Ok(())
    }

    /// Returns the selected copies. The caller opens their archives for `check` and `remove_next`.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &Listed> {
        self.recordings.values().flat_map(|parts| &parts.copies)
    }

    /// Returns the reasons for which the purge is refused, or nothing if it may proceed. It downloads no recording.
    pub(crate) async fn check(
        &mut self,
        volume: &impl Volume,
        archives: &[&Archive],
        forget_unreachable: bool,
    ) -> Result<Vec<Outcome>> {
        let mut refusals = std::mem::take(&mut self.refusals);
        self.forgets_unreachable = forget_unreachable;
        if refusals.is_empty() && !forget_unreachable {
            for parts in self.recordings.values() {
                for listed in &parts.copies {
                    if !is_reachable(volume, archives, listed).await? {
                        let why = Error::EarlierArchive(listed.copy.url.clone());
                        refusals.push(Outcome::Failed(parts.path.clone(), why));
                    }
                }
            }
        }
        // A node that is no longer active may not know all recordings. The sync fails on such a node.
        volume.sync()?;
        Ok(refusals)
    }

    /// Returns what would be removed.
    pub(crate) fn preview(mut self, volume: &impl Volume) -> Result<Vec<Outcome>> {
        let selected = BTreeSet::from_iter(self.copies().map(|listed| listed.key.clone()));
        let mut outcomes = Vec::new();
        for parts in std::mem::take(&mut self.recordings).into_values() {
            outcomes.extend(parts.versions.into_iter().map(Outcome::Version));
            outcomes.extend(parts.file.map(Outcome::File));
            for listed in parts.copies.into_iter().map(Box::new) {
                let needs_it = |other: &Listed| other.hash == listed.hash && !selected.contains(&other.key);
                outcomes.push(
                    match self.referring(volume, &listed.copy.object)?.iter().any(needs_it) {
                        true => Outcome::Shared(listed),
                        false => Outcome::Copy(listed),
                    },
                );
            }
        }
        Ok(outcomes)
    }
}

/// Returns true if one of the archives is the copy's own, or seems to have the object of a copy of release 0.1.0, whose
/// record has no archive id.
async fn is_reachable(volume: &impl Volume, archives: &[&Archive], listed: &Listed) -> Result<bool> {
    if archives.iter().any(|archive| holds(&archive.known, &listed.copy)) {
        return Ok(true);
    }
    for archive in archives {
        if archive.may_adopt(volume, &listed.copy)?
            && let Some(found) = archive.store.stat(&listed.copy.object).await?
            && found.label.is_none_or(|label| label == listed.hash)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
