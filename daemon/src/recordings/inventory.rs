//! Finds and describes the recordings, archived copies and kept versions at or below some paths.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use holdfast_fuse_mount::recordings::{Place, is_recording};
use holdfast_proto::recordings::{ArchivedCopy, Item, State};
use holdfast_storage::meta::key::Key;
use holdfast_storage::meta::record::{Child, Inode};
use holdfast_storage::meta::recordings::Version;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{Ino, Time};
use prost::Message as _;

use super::Session;
use super::records::{COPIES, Hash, PAGE, attributes, hex, split_copy_key};

/// A recording on the mount.
pub(super) struct File {
    pub(super) ino: Ino,
    pub(super) inode: Inode,
    pub(super) place: Place,
}

/// The record of an archived copy.
pub(super) struct Listed {
    pub(super) key: Key,
    pub(super) path: Bytes,
    pub(super) hash: Hash,
    pub(super) copy: ArchivedCopy,
}

/// The current paths of recordings by their birth times, which their kept versions share. This finds the versions of a
/// file that was renamed.
pub(super) type Births = HashMap<Time, Bytes>;

pub(super) fn is_within(path: &[u8], selected: &[u8]) -> bool {
    let rest = path.strip_prefix(selected);
    selected.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
}

pub(super) fn version_id(version: &Version) -> String {
    format!("v{}", version.ino)
}

pub(super) fn copy_id(hash: &Hash) -> String {
    hex(hash)[..12].to_owned()
}

/// Walks through a tree, with one page of entries in memory for each level.
pub(super) struct Walk<'a> {
    session: &'a Session,
    /// The selected path, if it is a recording.
    single: Option<File>,
    levels: Vec<Level>,
}

struct Level {
    directory: Ino,
    path: Bytes,
    after: u64,
    page: std::vec::IntoIter<(u64, Child)>,
}

impl Walk<'_> {
    fn enter(&mut self, directory: Ino, path: Bytes) {
        self.levels.push(Level {
            directory,
            path,
            after: 0,
            page: Vec::new().into_iter(),
        });
    }

    pub(super) fn next(&mut self) -> Result<Option<File>> {
        while let Some(level) = self.levels.last_mut() {
            if level.page.len() == 0 {
                self.session.ensure_active()?;
                level.page = (self
                    .session
                    .handle
                    .store()
                    .readdir(level.directory, level.after, PAGE)?)
                .into_iter();
            }
            let Some((cookie, Child { ino, kind, name })) = level.page.next() else {
                self.levels.pop();
                continue;
            };
            level.after = cookie;
            let slash: &[u8] = if level.path.is_empty() { b"" } else { b"/" };
            let (parent, path) = (
                level.directory,
                Bytes::from([&level.path[..], slash, &name[..]].concat()),
            );
            if kind == libc::S_IFDIR {
                self.enter(ino, path);
            } else if let Some(inode) = self.session.inode(ino)?.filter(is_recording) {
                let place = Place { parent, name, path };
                return Ok(Some(File { ino, inode, place }));
            }
        }
        Ok(self.single.take())
    }
}

impl Session {
    /// Whatever has this path on the mount. Symbolic links are not followed.
    pub(super) fn find(&self, path: &Bytes) -> Result<Option<File>> {
        let store = self.handle.store();
        let (mut ino, mut inode) = (Ino::ROOT, store.inode(Ino::ROOT)?);
        let (mut parent, mut name) = (Ino::ROOT, Bytes::new());
        for part in path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
            (parent, name) = (ino, path.slice_ref(part));
            (ino, inode) = match store.lookup(parent, part) {
                Err(ReadError::Refused(Refusal::NotFound | Refusal::NameTooLong)) => return Ok(None),
                found => found?,
            };
        }
        let path = path.clone();
        let place = Place { parent, name, path };
        Ok(Some(File { ino, inode, place }))
    }

    pub(super) fn walk(&self, path: &Bytes) -> Result<Walk<'_>> {
        let mut walk = Walk {
            session: self,
            single: None,
            levels: Vec::new(),
        };
        match self.find(path)? {
            Some(found) if found.inode.is_dir() => walk.enter(found.ino, path.clone()),
            found => walk.single = found.filter(|found| is_recording(&found.inode)),
        }
        Ok(walk)
    }

    /// The archived copies at or below the path, including unfinished uploads.
    pub(super) fn copies(&self, selected: &[u8]) -> impl Iterator<Item = Result<Listed>> {
        let endings: &[&[u8]] = if selected.is_empty() { &[b""] } else { &[b"\0", b"/"] };
        let prefixes = Vec::from_iter(endings.iter().map(|ending| [COPIES, selected, ending].concat()));
        let records = prefixes.into_iter().flat_map(|prefix| self.records(&prefix));
        records.map(|record| {
            let (key, value) = record?;
            let (path, hash) = split_copy_key(&key)?;
            let copy = ArchivedCopy::decode(value).context("the record of an archived copy is corrupt")?;
            Ok(Listed { key, path, hash, copy })
        })
    }

    /// The version's inode and the path under which it is shown, if it is selected.
    pub(super) fn select(&self, version: &Version, path: &[u8], births: &Births) -> Result<Option<(Inode, Bytes)>> {
        let is_selected = is_within(&version.path, path);
        if !is_selected && births.is_empty() {
            return Ok(None);
        }
        Ok(self.inode(version.ino)?.and_then(|inode| {
            let shown = births.get(&inode.btime).or(is_selected.then_some(&version.path));
            Some((inode, shown?.clone()))
        }))
    }

    /// What recordings and kept versions have in common.
    fn describe_content(&self, ino: Ino, inode: &Inode, verify: bool) -> Result<Item> {
        let record = self.current_record(ino, inode)?;
        let mut item = Item {
            local: true,
            attributes: Some(attributes(inode)),
            seal: (inode.seal.map(|seal| Bytes::copy_from_slice(&seal))).unwrap_or_default(),
            interrupted_by: record.interrupted_by,
            repair: record.repair,
            ..Item::default()
        };
        let mut read = || -> Result<()> {
            if let Some(wav) = self.wav(ino, inode)? {
                item.duration_ms = wav.duration_ms;
                item.needs_repair = wav.patches.is_ok_and(|patches| !patches.is_empty());
            }
            if verify && let Some(seal) = inode.seal {
                item.matches_seal = Some(self.hash(ino, inode.size, &[])?.0 == seal);
            }
            Ok(())
        };
        let outcome = read();
        self.ensure_active()?;
        // A file that changed or went away meanwhile is not corrupt.
        if self.inode(ino)?.is_none_or(|now| now.seal != inode.seal) {
            item.matches_seal = None;
        } else if let Err(error) = outcome {
            item.failure = format!("cannot read it: {error:#}");
        }
        Ok(item)
    }

    pub(super) fn describe(&self, file: &File, verify: bool) -> Result<Item> {
        let mut item = self.describe_content(file.ino, &file.inode, verify)?;
        let url = self.settings().archive.map(|archive| archive.location.url());
        item.archived = (self.archived(file.ino, &file.inode, url.as_deref())?).map(|(_, copy)| copy);
        item.path = file.place.path.clone();
        item.set_state(if self.files.is_written(file.ino) {
            State::Open
        } else if item.archived.is_some() {
            State::Archived
        } else if item.interrupted_by.is_some() && item.repair.is_none() {
            State::Interrupted
        } else {
            State::Complete
        });
        item.needs_repair &= item.state() != State::Open;
        Ok(item)
    }

    pub(super) fn describe_version(&self, version: &Version, inode: &Inode, path: Bytes, verify: bool) -> Result<Item> {
        Ok(Item {
            path,
            state: State::Kept.into(),
            id: version_id(version),
            kept_because: version.reason.name().to_owned(),
            kept_unix_ms: version.kept_unix_ms,
            expires_unix_ms: version.kept_unix_ms + self.settings().keep_for.as_millis() as u64,
            ..self.describe_content(version.ino, inode, verify)?
        })
    }
}

pub(super) fn describe_copy(Listed { path, hash, copy, .. }: &Listed) -> Item {
    Item {
        path: path.clone(),
        state: State::Archived.into(),
        id: copy_id(hash),
        attributes: copy.attributes,
        duration_ms: copy.duration_ms,
        seal: Bytes::copy_from_slice(hash),
        interrupted_by: copy.interrupted_by.clone(),
        archived: Some(copy.clone()),
        ..Item::default()
    }
}
