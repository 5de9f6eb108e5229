//! Compares the mount with a downloaded backup, and makes it equal by the rules in `restore/mod.rs`.
//!
//! A restore has three steps. `plan` decides what happens to each file, `clear_way` sets aside or renames the files
//! that must go, and `copy` writes the backup's files. Throughout, `saved` is a file in the backup and `live` the one
//! in the mount.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use holdfast_config::defaults::SET_ASIDE;
use holdfast_proto::control::Classes;
use holdfast_setup::import::{self, DeepPaths, Exclusions};
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, TooDeep, is_too_deep, unless_missing};
use rustix::fs::{OFlags, RenameFlags};

use super::{Action, DATABASE_MARKERS, Extent, Plan, Selection, aside, paths_and_classes};

/// A recorder rewrites the sizes in this part of a WAV file when the call ends.
const WAV_HEADER_BYTES: u64 = 512;

/// What a directory holds, which decides how a restore treats its files.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Plain,
    /// The files are set aside and restored as a whole, even those that are equal.
    Database,
    /// No file leaves the directory. One that differs from the backup's is renamed.
    Recordings,
    /// A file that is newer than the backup's stays, as for voicemail.
    Messages,
}

/// What is restored, and how each directory is treated.
#[derive(Default)]
pub struct Rules {
    /// The kinds of directories, by their escaped paths. Other directories inherit from their parents.
    pub(crate) kinds: BTreeMap<String, Kind>,
    pub selection: Selection,
}

impl Rules {
    /// Derives the kinds from the cluster's classes. Without `keeps_newer`, recordings and messages are treated like
    /// all other files.
    pub fn new(classes: &Classes, keeps_newer: bool, selection: Selection) -> Self {
        // A directory that was renamed to a configured path keeps its old class, so the configuration counts too.
        let mut kinds = BTreeMap::new();
        for (path, class) in paths_and_classes(classes) {
            let kind = kinds.entry(path.clone()).or_insert(Kind::Plain);
            match class.as_str() {
                "recordings" if keeps_newer => *kind = Kind::Recordings,
                "database" if *kind == Kind::Plain => *kind = Kind::Database,
                _ => {}
            }
        }
        for path in classes.keep_newer.iter().filter(|_| keeps_newer) {
            let kind = kinds.entry(escape::path(path)).or_insert(Kind::Plain);
            if *kind == Kind::Plain {
                *kind = Kind::Messages;
            }
        }
        Self { kinds, selection }
    }

    pub(crate) fn is_database(&self, path: &Path) -> bool {
        self.kinds.get(&escape::path(path)) == Some(&Kind::Database)
    }
}

/// How a file in the mount relates to what the backup has at its path.
#[derive(Clone, Copy, PartialEq)]
enum Relation {
    Same,
    /// The file is a recording that begins with the backup's content and has grown since.
    Continues,
    /// The file differs, and has a later modification time.
    Newer,
    Differs,
    NotInBackup,
}

/// Returns what to do with a file of the mount, or `None` if it equals the backup's.
///
/// Once copying has begun (`is_copying`), all differing recordings have been renamed. One that still differs is an
/// unfinished copy, and is replaced.
fn decide(relation: Relation, kind: Kind, is_copying: bool) -> Option<Action> {
    use Relation::{Continues, Differs, Newer, NotInBackup, Same};
    Some(match (relation, kind) {
        (Same, _) => return None,
        (NotInBackup | Continues, Kind::Recordings) | (NotInBackup | Newer, Kind::Messages) => Action::Keep,
        (Newer | Differs, Kind::Recordings) if !is_copying => Action::Rename,
        (NotInBackup, _) => Action::Delete,
        (Continues | Newer | Differs, _) => Action::Replace,
    })
}

/// What a path inherits from the directories above it.
#[derive(Clone, Copy)]
struct Scope<'a> {
    kind: Kind,
    /// The directory under which the preview counts the path if it is newer than the backup. In a database, that is the
    /// database's top directory.
    directory: &'a Path,
}

pub struct Comparison<'a> {
    /// The top directory of the download. This and `mount` must have been opened as roots.
    pub backup: &'a RootedPath,
    pub mount: &'a RootedPath,
    pub rules: &'a Rules,
    /// True if an interrupted restore of this backup has begun to copy.
    pub is_copying: bool,
}

impl Comparison<'_> {
    /// Decides what happens to each file. This changes nothing.
    pub fn plan(&self) -> Result<Plan> {
        // Fail early if the directory for the files that are set aside is not private.
        aside::open(self.mount)?;
        let mut plan = Plan::default();
        let top = Path::new("");
        let saved = self.backup.metadata()?;
        let live = self.mount.metadata()?;
        let scope = Scope {
            kind: Kind::Plain,
            directory: top,
        };
        self.visit(top, Some(&saved), Some(&live), scope, &mut plan)?;
        Ok(plan)
    }

    /// Plans one path and everything below it. Returns true if something that the mount has there is kept or left
    /// alone.
    fn visit(
        &self,
        path: &Path,
        saved: Option<&Metadata>,
        live: Option<&Metadata>,
        scope: Scope<'_>,
        plan: &mut Plan,
    ) -> Result<bool> {
        let selection = &self.rules.selection;
        if selection.extent(path) == Extent::Nothing || path == Path::new(SET_ASIDE) {
            plan.untouched.insert(path.to_owned());
            return Ok(live.is_some());
        }
        // The backup of an earlier release may have deeper paths, and those are restored.
        if saved.is_none() && is_too_deep(path) {
            plan.too_deep.get_or_insert_with(|| TooDeep::at(path));
            plan.untouched.insert(path.to_owned());
            return Ok(true);
        }
        if !selection.is_included(path) && live.is_some_and(Metadata::is_dir) {
            plan.ancestors_of_selection.insert(path.to_owned());
        }
        let is_kept = self.plan_file(path, saved, live, scope, plan) == Some(Action::Keep);

        // List the directory on both sides, and find out what it holds.
        let shown = escape::path(path);
        let in_backup = entries(&self.backup.join(path), saved)?;
        let in_mount = entries(&self.mount.join(path), live)?;
        let names = BTreeSet::from_iter(in_backup.keys().chain(in_mount.keys()));
        let has_database_marker = DATABASE_MARKERS
            .iter()
            .any(|marker| in_backup.contains_key(OsStr::new(marker)));
        let kind = if has_database_marker {
            Kind::Database
        } else {
            self.rules.kinds.get(&shown).copied().unwrap_or(scope.kind)
        };
        let directory = if [kind, scope.kind] == [Kind::Database; 2] {
            scope.directory
        } else {
            path
        };
        // Only files are moved aside, so an empty directory that goes must be created there separately.
        let is_leaving = !saved.is_some_and(Metadata::is_dir) || (kind == Kind::Database && !self.is_copying);
        if is_leaving && in_mount.is_empty() && live.is_some_and(Metadata::is_dir) {
            plan.empty.push(path.to_owned());
        }
        let mut keeps = false;
        for name in names {
            let (path, inside) = (path.join(name), in_mount.get(name));
            let is_mounted = inside.is_some_and(|inside| Some(inside.dev()) != live.map(Metadata::dev));
            ensure!(
                !is_mounted || selection.extent(&path) == Extent::Nothing,
                "another file system is mounted in ./{shown}; unmount it"
            );
            let is_sqlite = kind == Kind::Plain && is_part_of_sqlite(name, &in_mount);
            let kind = if is_sqlite { Kind::Database } else { kind };
            keeps |= self.visit(&path, in_backup.get(name), inside, Scope { kind, directory }, plan)?;
        }
        ensure!(
            !keeps || saved.is_none_or(Metadata::is_dir),
            "the directory {shown} holds files that must stay, but the backup has a file of that name; rename the directory"
        );
        if keeps && saved.is_none() {
            plan.untouched.insert(path.to_owned());
        }
        Ok(keeps || is_kept)
    }

    /// Plans the path itself and returns its action, if either side has something other than a directory there.
    fn plan_file(
        &self,
        path: &Path,
        saved: Option<&Metadata>,
        live: Option<&Metadata>,
        scope: Scope<'_>,
        plan: &mut Plan,
    ) -> Option<Action> {
        let saved_file = saved.filter(|meta| !meta.is_dir());
        let live_file = live.filter(|meta| !meta.is_dir());
        let action = match live_file {
            None => saved_file.map(|_| Action::Add)?,
            Some(live) => {
                let relation = self.relation(path, saved, live, scope.kind);
                let action = decide(relation, scope.kind, self.is_copying)?;
                if relation != Relation::Differs {
                    let stays = matches!(action, Action::Keep | Action::Rename);
                    *plan.newer.entry((scope.directory.to_owned(), stays)).or_default() += 1;
                }
                action
            }
        };
        plan.steps.push((action, path.to_owned()));
        if matches!(action, Action::Add | Action::Replace | Action::Rename) {
            plan.bytes_written += saved_file.map_or(0, |saved| saved.len().min(saved.blocks() * 512));
        }
        Some(action)
    }

    /// Compares a file of the mount with the backup's. One that cannot be read counts as different, because a restore
    /// must also repair corruption.
    fn relation(&self, path: &Path, saved: Option<&Metadata>, live: &Metadata, kind: Kind) -> Relation {
        let Some(saved) = saved else {
            return Relation::NotInBackup;
        };
        let (from, to) = (self.backup.join(path), self.mount.join(path));
        let agree = |skips_header| {
            let hash = |path| hash_beginning(path, saved.len(), skips_header);
            matches!((hash(&from), hash(&to)), (Ok(one), Ok(other)) if one == other)
        };
        let (saved_time, live_time) = (saved.modified().ok(), live.modified().ok());
        let is_same = if saved.file_type() != live.file_type() {
            return Relation::Differs;
        } else if kind == Kind::Database && !self.is_copying {
            // Even an equal file is replaced, because the files that are set aside must be a whole database.
            false
        } else if !live.is_file() {
            from.read_link().ok() == to.read_link().ok()
        } else if kind == Kind::Recordings && live.len() > saved.len() && agree(true) {
            return Relation::Continues;
        } else {
            // A recording with the same size and time is not read. Reading years of them would prolong the outage by
            // hours.
            saved.len() == live.len() && ((kind == Kind::Recordings && saved_time == live_time) || agree(false))
        };
        // A copy gets its owner and mode only when it is complete. An unfinished one has a later time, but is not
        // newer.
        let is_unfinished =
            self.is_copying && (live.uid(), live.mode() & 0o777) == (rustix::process::geteuid().as_raw(), 0o600);
        if is_same {
            Relation::Same
        } else if live_time > saved_time && !is_unfinished {
            Relation::Newer
        } else {
            Relation::Differs
        }
    }

    /// Sets aside and renames the files that are in the way. `restore` names this restore's subdirectory among the
    /// files that are set aside.
    ///
    /// Returns the paths that the copy must leave alone.
    pub(crate) fn clear_way(&self, plan: &Plan, restore: &str) -> Result<HashSet<PathBuf>> {
        let mut excluded = plan.untouched.clone();
        excluded.insert(SET_ASIDE.into());
        for path in &plan.empty {
            let created = unless_missing(aside::copy_directory(self.mount, restore, path));
            created.with_context(|| format!("setting {} aside", escape::path(path)))?;
        }
        for (action, path) in &plan.steps {
            let live = self.mount.join(path);
            match action {
                Action::Add => {}
                Action::Keep => drop(excluded.insert(path.clone())),
                Action::Replace | Action::Delete => {
                    let moved = unless_missing(aside::move_file(self.mount, restore, &live));
                    moved.with_context(|| format!("setting {} aside", escape::path(path)))?;
                }
                Action::Rename => {
                    let new = self.unused_name(path);
                    let renamed = live.rename(&self.mount.join(&new), RenameFlags::NOREPLACE);
                    renamed.with_context(|| format!("renaming {}", escape::path(path)))?;
                    excluded.insert(new);
                }
            }
        }
        Ok(excluded)
    }

    /// Copies the backup into the mount. `paths` is the result of `clear_way`. A file that has appeared since then is
    /// set aside too.
    pub fn copy(&self, plan: &Plan, paths: HashSet<PathBuf>, restore: &str) -> Result<()> {
        let exclusions = Exclusions {
            paths,
            attributes: plan.ancestors_of_selection.clone(),
            too_deep: DeepPaths::Copied,
            removal: Some(&|file| aside::move_file(self.mount, restore, file)),
        };
        let last = true;
        import::copy_tree(self.backup, self.mount, &exclusions, last)
    }

    /// Returns a path of the form `NAME.before-restore-N.EXT` that neither the mount nor the backup has.
    fn unused_name(&self, path: &Path) -> PathBuf {
        // The parts are shortened, because a name has at most 255 bytes.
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
                .all(|top| top.join(name).metadata().is_err())
        };
        names.find(is_unused).expect("a directory has fewer entries")
    }
}

/// Returns true for an SQLite file that has a journal next to it, and for that journal.
fn is_part_of_sqlite(name: &OsStr, entries: &BTreeMap<OsString, Metadata>) -> bool {
    let has = |name: &[u8]| entries.get(OsStr::from_bytes(name)).is_some_and(Metadata::is_file);
    [&b"-wal"[..], b"-journal"].iter().any(|suffix| {
        has(&[name.as_bytes(), suffix].concat()) || name.as_bytes().strip_suffix(*suffix).is_some_and(has)
    })
}

/// Lists a directory, or returns nothing if `meta` is not that of one. Entries that vanish are skipped, because the PBX
/// still runs during the preview.
fn entries(path: &RootedPath, meta: Option<&Metadata>) -> Result<BTreeMap<OsString, Metadata>> {
    let mut found = BTreeMap::new();
    if meta.is_some_and(Metadata::is_dir) {
        let context = || format!("reading {}", escape::path(path.path()));
        for entry in unless_missing(path.entries())
            .with_context(context)?
            .into_iter()
            .flatten()
        {
            let (name, _) = entry.with_context(context)?;
            found.extend(path.join(&name).find().with_context(context)?.map(|meta| (name, meta)));
        }
    }
    Ok(found)
}

/// Hashes the first `len` bytes of a file. With `skips_wav_header`, the header of a WAV file is left out.
fn hash_beginning(path: &RootedPath, len: u64, skips_wav_header: bool) -> io::Result<blake3::Hash> {
    let mut file = path.open_file(OFlags::RDONLY)?.take(len);
    let mut header = Vec::new();
    file.by_ref().take(WAV_HEADER_BYTES).read_to_end(&mut header)?;
    if skips_wav_header && header.starts_with(b"RIFF") {
        header.clear();
    }
    Ok(blake3::Hasher::new().update(&header).update_reader(file)?.finalize())
}
