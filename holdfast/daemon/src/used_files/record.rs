//! The record of the local paths that the PBX uses, and the rules that compare a node with it. There is no I/O here.
//!
//! Each entry has the *wanted* state, which the PBX has used, and this node's *own*.
//!
//! 1. A change on the active node changes the wanted state, and an entry whose file disappears there ends. A difference
//!    that a node had before it became active is no change, so it stays that node's difference.
//! 2. A standby takes the active node's entries. It first offers those that it knows better, because the active node
//!    may have been away.
//! 3. A missing path is copied, unless a package has it. That package must be installed, in any version.
//! 4. A path is updated only while it is exactly what Holdfast last copied, here or to the active node. Such a copy is
//!    also removed when the original has disappeared, unless a package has it.
//! 5. Any other difference that the PBX could notice is reported, until the operator accepts it.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use holdfast_config::used_files::PATHS_MAX;
use holdfast_proto::software::used_file::Purpose;
use holdfast_proto::software::{FileState, UsedFile, UsedFiles};
use holdfast_system::packages::Package;

use super::state::{Compared as _, is_library};

const DELETED_MAX: usize = 1000;
/// Three servers have three pairs.
const ACCEPTED_MAX: usize = 3;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Entry {
    pub(super) purpose: Purpose,
    pub(super) wanted: FileState,
    pub(super) own: Option<FileState>,
    /// How often an active node has changed the wanted state.
    changes: u64,
    copied: Vec<u8>,
    accepted: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Equal,
    /// The path is missing, but so it is in the version of its package that this node has.
    OtherVersion,
    Copy,
    LacksPackage,
    Differs,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Record {
    /// A directory comes before its contents.
    pub(super) entries: BTreeMap<PathBuf, Entry>,
    pub(super) deleted: VecDeque<PathBuf>,
    pub(super) created_files: u64,
    pub(super) created_bytes: u64,
}

pub(super) fn path_from(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

pub(super) fn bytes_of(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

impl Entry {
    /// Applies rules 3 to 5. `installed` is this node's version of the package that has the wanted state.
    pub(super) fn verdict(&self, path: &Path, installed: Option<&Package>) -> Verdict {
        let wanted = &self.wanted;
        let Some(own) = &self.own else {
            return match installed {
                _ if wanted.package.is_empty() => Verdict::Copy,
                Some(package) if package.version != wanted.version => Verdict::OtherVersion,
                Some(_) if wanted.is_directory() => Verdict::Copy,
                _ => Verdict::LacksPackage,
            };
        };
        if own == wanted || own.fingerprint() == wanted.fingerprint() {
            Verdict::Equal
        } else if self.is_copy() && !wanted.is_as_packaged {
            Verdict::Copy
        } else if self.is_equivalent(path, own) || self.accepted.contains(&self.pair()) {
            Verdict::Equal
        } else {
            Verdict::Differs
        }
    }

    /// Returns the users whom the wanted state admits by its group, and who are not in that group here.
    pub(super) fn missing_members(&self) -> impl Iterator<Item = &String> {
        // A path that everybody may use here needs no group.
        let own = self
            .own
            .as_ref()
            .filter(|own| own.group == self.wanted.group && own.mode >> 3 & !own.mode & 0o7 != 0);
        let members = self.wanted.members.iter();
        members.filter(move |user| own.is_some_and(|own| own.user != **user && !own.members.contains(user)))
    }

    fn is_copy(&self) -> bool {
        self.own.as_ref().is_some_and(|own| own.fingerprint() == self.copied)
    }

    /// Returns true if the PBX would work with `own` as it does with the wanted state.
    fn is_equivalent(&self, path: &Path, own: &FileState) -> bool {
        let wanted = &self.wanted;
        // The entries below a directory show whether a link in its place leads to the same.
        if is_library(path) || (wanted.is_directory() && own.is_link()) {
            return true;
        }
        let needed = match (wanted.is_directory(), self.purpose) {
            (true, Purpose::Needed | Purpose::Named) => 0o1,
            (true, Purpose::Written) => 0o3,
            _ => 0o5,
        };
        own.has_contents_of(wanted) && own.admits_like(wanted, needed)
    }

    /// Identifies the present difference. It is the same on the other node, so an acceptance outlasts a move.
    fn pair(&self) -> Vec<u8> {
        let own = self.own.as_ref().map(FileState::fingerprint).unwrap_or_default();
        let mut both = [own, self.wanted.fingerprint()];
        both.sort();
        both.concat()
    }

    fn accept(&mut self, pair: Vec<u8>) {
        if !self.accepted.contains(&pair) {
            self.accepted.insert(0, pair);
            self.accepted.truncate(ACCEPTED_MAX);
        }
    }
}

impl Record {
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= PATHS_MAX
    }

    /// Records a path that the active node has. A known one only gains the purpose.
    pub(super) fn add(&mut self, path: &Path, state: FileState, purpose: Purpose) {
        if let Some(known) = self.entries.get_mut(path) {
            known.purpose = purpose.max(known.purpose);
        } else if !self.is_full() {
            self.deleted.retain(|deleted| deleted != path);
            let entry = Entry {
                purpose,
                own: Some(state.clone()),
                wanted: state,
                ..Entry::default()
            };
            self.entries.insert(path.to_owned(), entry);
        }
    }

    /// Notes what this node has at a path. On the active node, this applies rule 1.
    pub(super) fn observe(
        &mut self,
        path: &Path,
        own: Option<FileState>,
        installed: Option<&Package>,
        is_active: bool,
    ) {
        let Some(entry) = self.entries.get_mut(path) else {
            return;
        };
        let fingerprint = |state: &Option<FileState>| state.as_ref().map(FileState::fingerprint);
        let has_changed = entry.own != own && fingerprint(&entry.own) != fingerprint(&own);
        let members = |state: &Option<FileState>| state.as_ref().map(|state| state.members.clone());
        let keeps_members = members(&entry.own) == members(&own) && entry.missing_members().next().is_some();
        entry.own = own;
        if !is_active {
            return;
        }
        let verdict = entry.verdict(path, installed);
        match &entry.own {
            Some(_) if has_changed => self.adopt(path),
            Some(own) if verdict == Verdict::Equal && own.is_link() == entry.wanted.is_link() && !keeps_members => {
                entry.wanted.clone_from(own);
            }
            None if has_changed => self.end(path),
            None if verdict == Verdict::OtherVersion => drop(self.entries.remove(path)),
            _ => {}
        }
    }

    /// Notes that Holdfast has given this node the state. It is no change in the sense of rule 1.
    pub(super) fn note_copy(&mut self, path: &Path, own: FileState) {
        if let Some(entry) = self.entries.get_mut(path) {
            self.created_files += u64::from(entry.own.is_none());
            self.created_bytes += own
                .size
                .saturating_sub(entry.own.as_ref().map_or(0, |earlier| earlier.size));
            entry.copied = own.fingerprint();
            entry.own = Some(own);
        }
    }

    /// Makes this node's own state the wanted one.
    pub(super) fn adopt(&mut self, path: &Path) {
        if let Some(entry) = self.entries.get_mut(path)
            && let Some(own) = &entry.own
        {
            entry.wanted.clone_from(own);
            entry.changes += 1;
        }
    }

    fn end(&mut self, path: &Path) {
        self.entries.remove(path);
        self.deleted.push_back(path.to_owned());
        self.deleted.drain(..self.deleted.len().saturating_sub(DELETED_MAX));
    }

    /// Accepts the present difference at this path. The active node ends an entry that it lacks instead.
    pub(super) fn accept(&mut self, path: &Path, is_active: bool) {
        match self.entries.get_mut(path) {
            Some(entry) if entry.own.is_some() => {
                entry.accept(entry.pair());
                entry.wanted.members.retain(|_| !is_active);
            }
            Some(_) if is_active => self.end(path),
            _ => {}
        }
    }

    fn is_news(&self, path: &Path, offered: &Entry) -> bool {
        match self.entries.get(path) {
            Some(known) => known.changes < offered.changes,
            None => !self.deleted.iter().any(|deleted| deleted == path),
        }
    }

    /// Returns the entries to offer to the active node, by rule 2.
    pub(super) fn offer_to(&self, active: &Self) -> Self {
        let mut offer = self.clone();
        offer.entries.retain(|path, entry| active.is_news(path, entry));
        offer
    }

    /// Takes an entry that a standby has offered. `own` is what this active node has at its path.
    pub(super) fn take_offer(
        &mut self,
        path: &Path,
        offered: Entry,
        own: Option<FileState>,
        installed: Option<&Package>,
    ) {
        let offered = Entry { own, ..offered };
        if !self.is_news(path, &offered) || offered.verdict(path, installed) == Verdict::OtherVersion {
            return;
        }
        if let Some(known) = self.entries.get_mut(path) {
            known.wanted = offered.wanted;
            known.changes = offered.changes;
        } else if !self.is_full() {
            self.entries.insert(path.to_owned(), offered);
        }
    }

    /// Takes the active node's entries. Returns the copies that rule 4 removes, each before its directory.
    pub(super) fn follow(&mut self, active: Self) -> Vec<(PathBuf, FileState)> {
        let mut earlier = std::mem::replace(&mut self.entries, active.entries);
        self.deleted = active.deleted;
        for (path, entry) in &mut self.entries {
            let known = earlier.remove(path).unwrap_or_default();
            let is_copy = known.is_copy();
            known.accepted.into_iter().for_each(|pair| entry.accept(pair));
            entry.own = known.own;
            if is_copy || entry.copied.is_empty() {
                entry.copied = known.copied;
            }
        }
        let ended = earlier.into_iter().rev();
        let removed = ended.filter(|(path, entry)| entry.is_copy() && self.deleted.contains(path));
        // This node's version of a package may still need the file.
        let is_of_site = |own: &FileState| own.package.is_empty();
        removed
            .filter_map(|(path, entry)| Some((path, entry.own.filter(is_of_site)?)))
            .collect()
    }
}

impl From<&Record> for UsedFiles {
    fn from(record: &Record) -> Self {
        let file = |(path, entry): (&PathBuf, &Entry)| UsedFile {
            path: bytes_of(path),
            purpose: entry.purpose.into(),
            wanted: Some(entry.wanted.clone()),
            own: entry.own.clone(),
            changes: entry.changes,
            copied: entry.copied.clone(),
            accepted: entry.accepted.clone(),
        };
        Self {
            files: record.entries.iter().map(file).collect(),
            deleted: record.deleted.iter().map(|path| bytes_of(path)).collect(),
            created_files: record.created_files,
            created_bytes: record.created_bytes,
        }
    }
}

impl From<UsedFiles> for Record {
    fn from(message: UsedFiles) -> Self {
        let entry = |file: UsedFile| {
            let entry = Entry {
                purpose: file.purpose(),
                wanted: file.wanted?,
                own: file.own,
                changes: file.changes,
                copied: file.copied,
                accepted: file.accepted,
            };
            Some((path_from(file.path), entry))
        };
        Self {
            entries: message.files.into_iter().take(PATHS_MAX).filter_map(entry).collect(),
            deleted: message.deleted.into_iter().map(path_from).collect(),
            created_files: message.created_files,
            created_bytes: message.created_bytes,
        }
    }
}

#[cfg(test)]
mod tests;
