//! Compares the mount with a downloaded backup, and clears the way for copying it. The rules are:
//!
//! 1. Outside the directories of recordings, the result is exactly the backup.
//! 2. No recording is deleted or overwritten. One that is in the way of a different file gets another name.
//! 3. Every file of the backup returns to its path, unless the recording there is a continuation of it.
//! 4. A restore that is interrupted and repeated has the same result.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{escape, words};

/// A recorder rewrites the sizes in this part of a WAV file when the call ends.
const WAV_HEADER_BYTES: u64 = 512;
/// The summary names this many places for each action.
const SHOWN: usize = 8;

/// How a file in the mount relates to what the backup has at its path.
#[derive(Clone, Copy, PartialEq)]
enum Relation {
    Same,
    Continues,
    Differs,
    NotInBackup,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Add,
    Replace,
    Delete,
    Keep,
    Rename,
}

/// Once copying has begun, all recordings are out of the way. A file that still differs is an unfinished copy.
fn decide(relation: Relation, is_recording: bool, is_copying: bool) -> Option<Action> {
    Some(match relation {
        Relation::Same => return None,
        Relation::NotInBackup | Relation::Continues if is_recording => Action::Keep,
        Relation::Differs if is_recording && !is_copying => Action::Rename,
        Relation::Differs | Relation::Continues => Action::Replace,
        Relation::NotInBackup => Action::Delete,
    })
}

pub struct Trees<'a> {
    pub backup: &'a Path,
    pub mount: &'a Path,
    /// Whether a directory holds recordings, by escaped path. The others inherit that from their parent.
    pub recordings: &'a BTreeMap<String, bool>,
    pub is_copying: bool,
}

#[derive(Default)]
pub struct Plan {
    /// The paths are relative. Directories have no steps, because the copy creates and removes them.
    pub steps: Vec<(Action, PathBuf)>,
    /// The directories that are not in the backup and stay for the recordings in them.
    kept_directories: Vec<PathBuf>,
    bytes_written: u64,
    bytes_freed: u64,
}

impl Trees<'_> {
    pub fn plan(&self) -> Result<Plan> {
        let mut plan = Plan::default();
        let (saved, live) = (fs::metadata(self.backup)?, fs::metadata(self.mount)?);
        self.visit(Path::new(""), Some(&saved), Some(&live), false, &mut plan)?;
        Ok(plan)
    }

    /// Plans one path and everything below it. Returns true if a recording is kept there.
    fn visit(
        &self,
        path: &Path,
        saved: Option<&Metadata>,
        live: Option<&Metadata>,
        is_recording: bool,
        plan: &mut Plan,
    ) -> Result<bool> {
        let (saved_file, live_file) = (saved.filter(|it| !it.is_dir()), live.filter(|it| !it.is_dir()));
        let action = match live_file {
            Some(live) => decide(
                self.relation(path, saved, live, is_recording),
                is_recording,
                self.is_copying,
            ),
            None => saved_file.map(|_| Action::Add),
        };
        plan.steps.extend(action.map(|action| (action, path.to_owned())));
        if matches!(action, Some(Action::Add | Action::Replace | Action::Rename)) {
            plan.bytes_written += saved_file.map_or(0, Metadata::len);
        }
        if matches!(action, Some(Action::Replace | Action::Delete)) {
            plan.bytes_freed += live_file.map_or(0, Metadata::len);
        }

        let shown = escape::path(path);
        let (in_backup, in_mount) = (
            entries(&self.backup.join(path), saved)?,
            entries(&self.mount.join(path), live)?,
        );
        ensure!(
            in_mount
                .values()
                .all(|entry| Some(entry.dev()) == live.map(Metadata::dev)),
            "another file system is mounted in ./{shown}; unmount it"
        );
        let has_recordings = self.recordings.get(&shown).copied().unwrap_or(is_recording);
        let mut keeps = false;
        for name in in_backup.keys().chain(in_mount.keys()).collect::<BTreeSet<_>>() {
            keeps |= self.visit(
                &path.join(name),
                in_backup.get(name),
                in_mount.get(name),
                has_recordings,
                plan,
            )?;
        }
        ensure!(
            !keeps || saved_file.is_none(),
            "the directory {shown} holds recordings, but the backup has a file of that name; rename the directory"
        );
        if keeps && saved.is_none() {
            plan.kept_directories.push(path.to_owned());
        }
        Ok(keeps || action == Some(Action::Keep))
    }

    /// A file that cannot be read differs, because a restore must also repair corruption.
    fn relation(&self, path: &Path, saved: Option<&Metadata>, live: &Metadata, is_recording: bool) -> Relation {
        let Some(saved) = saved else {
            return Relation::NotInBackup;
        };
        let (from, to) = (self.backup.join(path), self.mount.join(path));
        let agree = |skips_header| {
            let hash = |path| hash_beginning(path, saved.len(), skips_header);
            matches!((hash(&from), hash(&to)), (Ok(one), Ok(other)) if one == other)
        };
        let is_same = if saved.file_type() != live.file_type() {
            false
        } else if !live.is_file() {
            fs::read_link(&from).ok() == fs::read_link(&to).ok()
        } else if is_recording && live.len() > saved.len() && agree(true) {
            return Relation::Continues;
        } else {
            // Reading years of recordings would prolong the outage by hours.
            let is_trusted = is_recording && saved.modified().ok() == live.modified().ok();
            saved.len() == live.len() && (is_trusted || agree(false))
        };
        if is_same { Relation::Same } else { Relation::Differs }
    }

    /// Deletes and renames what is in the way. Returns the paths that the copy must leave alone.
    pub fn clear_way(&self, plan: &Plan) -> Result<HashSet<PathBuf>> {
        let mut keep: HashSet<_> = plan.kept_directories.iter().map(|path| self.mount.join(path)).collect();
        for (action, path) in &plan.steps {
            let live = self.mount.join(path);
            match action {
                Action::Add => {}
                Action::Keep => drop(keep.insert(live)),
                // Writing in place could change a recording through a hard link.
                Action::Replace | Action::Delete => {
                    fs::remove_file(live).with_context(|| format!("deleting {}", escape::path(path)))?;
                }
                Action::Rename => {
                    let new = self.mount.join(self.unused_name(path));
                    fs::rename(live, &new).with_context(|| format!("renaming {}", escape::path(path)))?;
                    keep.insert(new);
                }
            }
        }
        Ok(keep)
    }

    fn unused_name(&self, path: &Path) -> PathBuf {
        // A name has at most 255 bytes.
        let shortened =
            |part: &OsStr, most: usize| OsStr::from_bytes(&part.as_bytes()[..part.len().min(most)]).to_owned();
        let mut names = (1..u32::MAX).map(|number| {
            let mut name = shortened(path.file_stem().unwrap_or_default(), 200);
            name.push(format!(".before-restore-{number}"));
            if let Some(extension) = path.extension() {
                name.extend([".".into(), shortened(extension, 20)]);
            }
            path.with_file_name(name)
        });
        let is_unused = |name: &PathBuf| {
            [self.mount, self.backup]
                .iter()
                .all(|top| top.join(name).symlink_metadata().is_err())
        };
        names.find(is_unused).expect("a directory has fewer entries")
    }
}

/// Returns nothing unless `meta` is that of a directory. During the preview the PBX runs, so files may vanish.
fn entries(path: &Path, meta: Option<&Metadata>) -> Result<BTreeMap<OsString, Metadata>> {
    let mut found = BTreeMap::new();
    if meta.is_some_and(Metadata::is_dir) {
        let context = || format!("reading {}", escape::path(path));
        for entry in unless_gone(fs::read_dir(path))
            .with_context(context)?
            .into_iter()
            .flatten()
        {
            let entry = entry.with_context(context)?;
            found.extend(
                unless_gone(entry.metadata())
                    .with_context(context)?
                    .map(|meta| (entry.file_name(), meta)),
            );
        }
    }
    Ok(found)
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn hash_beginning(path: &Path, len: u64, skips_wav_header: bool) -> io::Result<blake3::Hash> {
    let (mut file, mut header) = (File::open(path)?.take(len), Vec::new());
    file.by_ref().take(WAV_HEADER_BYTES).read_to_end(&mut header)?;
    if skips_wav_header && header.starts_with(b"RIFF") {
        header.clear();
    }
    Ok(blake3::Hasher::new().update(&header).update_reader(file)?.finalize())
}

impl Plan {
    pub fn bytes_needed(&self) -> u64 {
        self.bytes_written.saturating_sub(self.bytes_freed)
    }

    /// Lists the files of each action. Unless `verbose` is set, they are counted by their first two path components.
    pub fn describe(&self, verbose: bool) -> String {
        let (depth, shown) = if verbose { (usize::MAX, usize::MAX) } else { (2, SHOWN) };
        let mut counts: BTreeMap<Action, BTreeMap<PathBuf, u64>> = BTreeMap::new();
        for (action, path) in &self.steps {
            *counts
                .entry(*action)
                .or_default()
                .entry(path.iter().take(depth).collect())
                .or_default() += 1;
        }
        let mut lines = Vec::new();
        for (action, places) in counts {
            let files = words::count(places.values().sum(), "file");
            lines.push(match action {
                Action::Add => format!("Bring back {files}:"),
                Action::Replace => format!("Replace {files}:"),
                Action::Delete => format!("Delete {files}:"),
                Action::Keep => format!("Keep {files} recorded since:"),
                Action::Rename => {
                    format!("Replace {files}, and keep the newer recording as NAME.before-restore-N.EXT:")
                }
            });
            lines.extend(
                places
                    .iter()
                    .take(shown)
                    .map(|(path, count)| format!("{count:>8}  {}", escape::path(path))),
            );
            if places.len() > shown {
                lines.push("          and more; --verbose lists all".into());
            }
        }
        lines.push(format!("{} will be written.", words::bytes(self.bytes_written)));
        lines.join("\n")
    }
}
