//! Finds and describes the recordings, archived copies and kept versions at or below some paths.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use holdfast_fuse_mount::recordings::Place;
use holdfast_proto::recordings::{Item, State};
use holdfast_storage::meta::record::{Child, Inode};
use holdfast_storage::meta::recordings::Version;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{Ino, Time};
use holdfast_system::safe_path::{TooDeep, is_too_deep};

use super::Session;
use super::records::{PAGE, attributes};
use crate::archive::holds;
use crate::catalog::{self, Listed, copy_id};
use crate::is_within;

/// A recording on the mount.
pub(crate) struct File {
    pub ino: Ino,
    pub inode: Inode,
    pub place: Place,
}

/// Maps the birth time of a recording to its current path. A kept version has the same birth time as its recording, so
/// this finds the versions of a file that was renamed.
pub(crate) type Births = HashMap<Time, Bytes>;

pub(crate) fn version_id(version: &Version) -> String {
    format!("v{}", version.ino)
}

/// Walks through a tree, with one page of entries in memory for each level.
pub(crate) struct Walk<'a> {
    session: &'a Session,
    /// The file at the selected path, if that path is a recording and not a directory.
    single: Option<File>,
    levels: Vec<Level>,
    /// The first directory below which something was left out.
    too_deep: Option<TooDeep>,
}

struct Level {
    directory: Ino,
    holds_recordings: bool,
    path: Bytes,
    after: u64,
    page: std::vec::IntoIter<(u64, Child)>,
}

impl Walk<'_> {
    fn enter(&mut self, directory: Ino, path: Bytes) -> Result<()> {
        self.levels.push(Level {
            directory,
            holds_recordings: self.session.files.holds_recordings(directory)?,
            path,
            after: 0,
            page: Vec::new().into_iter(),
        });
        Ok(())
    }

    /// Returns the next recording. If the walk has left something out, it fails with a [`TooDeep`] after the last one, so
    /// that no caller takes the result for complete.
    pub(crate) fn next_file(&mut self) -> Result<Option<File>> {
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
            let relative = Path::new(OsStr::from_bytes(&path));
            if is_too_deep(relative) {
                if kind == libc::S_IFDIR || level.holds_recordings {
                    self.too_deep.get_or_insert_with(|| TooDeep::at(relative));
                }
            } else if kind == libc::S_IFDIR {
                self.enter(ino, path)?;
            } else if level.holds_recordings
                && let Some(inode) = self.session.inode(ino)?.filter(Inode::is_file)
            {
                self.session.note_name(ino, &inode, parent, &name)?;
                let place = Place { parent, name, path };
                return Ok(Some(File { ino, inode, place }));
            }
        }
        match self.too_deep.take() {
            Some(too_deep) => Err(too_deep.into()),
            None => Ok(self.single.take()),
        }
    }

    /// Like `next_file`, for a caller that goes on without what is too deep. That is then stored in `left_out`.
    pub(crate) fn next_reachable(&mut self, left_out: &mut Option<TooDeep>) -> Result<Option<File>> {
        self.next_file().or_else(|error| {
            *left_out = Some(error.downcast()?);
            Ok(None)
        })
    }
}

impl Session {
    /// Returns the file or directory at this path on the mount. Symbolic links are not followed.
    pub(crate) fn find(&self, path: &Bytes) -> Result<Option<File>> {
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

    pub(crate) fn walk(&self, path: &Bytes) -> Result<Walk<'_>> {
        let mut walk = Walk {
            session: self,
            single: None,
            levels: Vec::new(),
            too_deep: None,
        };
        match self.find(path)? {
            Some(found) if found.inode.is_dir() => walk.enter(found.ino, path.clone())?,
            Some(found) if found.inode.is_file() && self.files.holds_recordings(found.place.parent)? => {
                walk.single = Some(found);
            }
            _ => {}
        }
        Ok(walk)
    }

    /// Returns the verified archived copy of the file's current content. If an archive is configured, only a copy in
    /// that archive counts.
    pub(crate) fn archived(&self, file: &crate::File) -> Result<Option<Listed>> {
        let mut copies = catalog::owned(self, file)?;
        copies.retain(|listed| Some(listed.hash) == file.seal && listed.copy.verified_unix_ms > 0);
        if !copies.is_empty()
            && let Some(archive) = self.configured_archive()?
        {
            copies.retain(|listed| holds(&archive, &listed.copy));
        }
        Ok(copies.into_iter().max_by_key(Listed::is_intact))
    }

    /// Returns the version's inode and the path under which it is shown, if the version is at or below `path` or
    /// belongs to a file in `births`.
    pub(crate) fn select(&self, version: &Version, path: &[u8], births: &Births) -> Result<Option<(Inode, Bytes)>> {
        let is_selected = is_within(&version.path, path);
        if !is_selected && births.is_empty() {
            return Ok(None);
        }
        Ok(self.inode(version.ino)?.and_then(|inode| {
            let shown = births.get(&inode.btime).or(is_selected.then_some(&version.path));
            Some((inode, shown?.clone()))
        }))
    }

    /// Fills in the fields that recordings and kept versions have in common.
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
                item.needs_repair = !wav.patches.is_ok_and(|patches| patches.is_empty());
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

    pub(crate) fn describe(&self, file: &File, verify: bool) -> Result<Item> {
        let mut item = self.describe_content(file.ino, &file.inode, verify)?;
        let is_recording = true;
        item.archived = self
            .archived(&self.as_file(file, is_recording))?
            .map(|listed| listed.copy);
        item.path = file.place.path.clone();
        item.set_state(if self.files.is_written(file.ino) {
            State::Open
        } else if item.archived.as_ref().is_some_and(|copy| !copy.missing) {
            State::Archived
        } else if item.interrupted_by.is_some() && item.repair.is_none() {
            State::Interrupted
        } else {
            State::Complete
        });
        item.needs_repair &= item.state() != State::Open;
        Ok(item)
    }

    pub(crate) fn describe_version(&self, version: &Version, inode: &Inode, path: Bytes, verify: bool) -> Result<Item> {
        let has_file = self.find(&path)?.is_some_and(|file| file.inode.btime == inode.btime);
        Ok(Item {
            path,
            deleted: !has_file,
            state: State::Kept.into(),
            id: version_id(version),
            kept_because: version.reason.name().to_owned(),
            kept_unix_ms: version.kept_unix_ms,
            expires_unix_ms: version.kept_unix_ms + self.settings().keep_for.as_millis() as u64,
            ..self.describe_content(version.ino, inode, verify)?
        })
    }
}

pub(crate) fn describe_copy(Listed { path, hash, copy, .. }: &Listed) -> Item {
    Item {
        path: path.clone(),
        state: State::Archived.into(),
        id: copy_id(hash),
        deleted: copy.left_to_user,
        attributes: copy.attributes,
        duration_ms: copy.duration_ms,
        seal: Bytes::copy_from_slice(hash),
        interrupted_by: copy.interrupted_by.clone(),
        archived: Some(copy.clone()),
        ..Item::default()
    }
}
