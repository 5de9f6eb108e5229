//! Downloads the selected part of a backup into a work directory, and verifies it. It never changes the repository.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use holdfast_cluster::terminal::output::note;
use holdfast_health::status::words;
use holdfast_system::escape;
use holdfast_system::program::Output;
use holdfast_system::safe_path::RootedPath;
use rustix::fs::RenameFlags;

use super::origin::{ENTRIES, LARGE_ATTRIBUTES, TREE};
use super::repository::{Entry, literal};
use super::{Backup, Repository, SNAPSHOT, checksums, site};
use crate::restore::{DATABASE_MARKERS, Extent, Rules, Selection, aside};

/// The most patterns that one run of restic gets, which keeps its command line short.
const PATTERNS_MAX: usize = 500;
const DEFAULT_ACL: &str = "system.posix_acl_default";
/// An ACL's version number without any entry.
const EMPTY_ACL: [u8; 4] = [2, 0, 0, 0];

/// What a selection takes from a backup, according to the backup's list of files.
#[derive(Default)]
struct Survey {
    /// The number of selected files other than directories. Sockets do not count, because restic does not restore them.
    files: u64,
    bytes: u64,
    /// The paths that are selected entirely, but whose parent directories are not.
    tops: Vec<String>,
    /// The paths of `--only` and `--except` that the backup has.
    found: BTreeSet<String>,
    /// The directories in the backup that are databases.
    databases: Vec<String>,
}

impl Survey {
    fn add(&mut self, entry: &Entry, rules: &Rules) {
        let Ok(path) = Path::new(&entry.path).strip_prefix(format!("/{SNAPSHOT}")) else {
            return;
        };
        let selection = &rules.selection;
        let name = path.display().to_string();
        if selection.only.contains(&name) || selection.except.contains(&name) {
            self.found.insert(name.clone());
        }
        if rules.is_database(path) {
            self.databases.push(name.clone());
        }
        if DATABASE_MARKERS.iter().any(|marker| path.ends_with(marker)) {
            self.databases
                .extend(path.parent().map(|parent| parent.display().to_string()));
        }
        if selection.extent(path) == Extent::All {
            self.files += u64::from(!["dir", "socket"].contains(&entry.kind.as_str()));
            self.bytes += entry.size;
            if path
                .parent()
                .is_none_or(|parent| selection.extent(parent) != Extent::All)
            {
                self.tops.push(name);
            }
        }
    }

    /// Fails if the selection names a path that does not exist, selects nothing, or selects only a part of a database.
    fn check(&self, selection: &Selection, mount: &RootedPath) -> Result<()> {
        if let Some(path) = selection.only.iter().find(|path| !self.found.contains(*path)) {
            bail!("./{}: the backup has no such file or directory", escape::path(path));
        }
        for path in selection.except.iter().filter(|path| !self.found.contains(*path)) {
            ensure!(
                mount.join(path).metadata().is_ok(),
                "--except {}: neither the backup nor the mount has such a file or directory",
                escape::path(path)
            );
        }
        ensure!(!self.tops.is_empty(), "nothing in the backup is selected");
        self.databases
            .iter()
            .try_for_each(|database| selection.ensure_whole(Path::new(database)))
    }
}

/// Returns the pattern that matches only this path of the mount.
fn pattern(path: &str) -> String {
    format!("/{SNAPSHOT}/{}", literal(path))
}

/// Calls `each` for the entries of a backup, and fails if the backup is not whole. That is so if restic has rewritten
/// it, as in a repair, or if it has fewer entries than the job has counted in the snapshot.
pub(super) fn ensure_whole(repository: &Repository, backup: &Backup, mut each: impl FnMut(Entry)) -> Result<()> {
    // A repair gives the backup another tree, but keeps the tag with the id of the tree that the job saved.
    let saved_tree = backup.tags.iter().find_map(|tag| tag.strip_prefix(TREE));
    if let Some(tree) = saved_tree.filter(|tree| backup.original.is_some() && !backup.tree.starts_with(tree)) {
        bail!(
            "restic has repaired or rewritten the backup {0:.8}, so files may be missing or cut short. Use another one, or accept \
             that with `restic tag --remove {TREE}{1} {0:.8}`",
            backup.id,
            escape::printable(tree)
        );
    }
    let top = format!("/{SNAPSHOT}/");
    let mut found = 0;
    repository.walk(backup, None, |entry| {
        found += u64::from(entry.path.starts_with(&top));
        each(entry);
    })?;
    let expected = backup.tagged(ENTRIES).unwrap_or(0);
    ensure!(
        found >= expected,
        "the backup {:.8} is incomplete: restic saved {found} of {expected} files and directories. Use another one",
        backup.id
    );
    Ok(())
}

/// Downloads the selected files into `work`, and returns their top directory, opened as a root. Everything else in
/// `work` is deleted.
///
/// The directories in `empty`, which the selection excludes, are created without their contents. A finished download of
/// the same selection is reused if it is intact.
pub(crate) fn download(
    repository: &Repository,
    backup: &Backup,
    rules: &Rules,
    empty: &[String],
    mount: &RootedPath,
    work: &RootedPath,
) -> Result<RootedPath> {
    let selection = &rules.selection;
    let mut survey = Survey::default();
    ensure_whole(repository, backup, |entry| survey.add(&entry, rules))?;
    ensure!(
        !(selection.is_everything() && survey.tops.is_empty()),
        "the backup has no /{SNAPSHOT}, so the shipped job did not make it"
    );
    survey.check(selection, mount)?;
    let fetched = fetch(repository, backup, selection, empty, &survey, work);
    fetched.with_context(|| format!("downloading to {}", escape::path(work.path())))
}

/// Runs restic to download the files, unless an intact download exists. Returns their top directory, opened as a root.
fn fetch(
    repository: &Repository,
    backup: &Backup,
    selection: &Selection,
    empty: &[String],
    survey: &Survey,
    work: &RootedPath,
) -> Result<RootedPath> {
    work.create_directory()?;
    let work = work.to_root()?;
    let meta = work.metadata()?;
    ensure!(
        meta.uid() == 0 && meta.mode() & 0o777 == 0o700,
        "other users have access to it; remove it, or download to another directory"
    );

    // A finished download is named after its backup and its selection. Reuse it if it is intact.
    let finished = work.join(match selection.is_everything() {
        true => backup.id.clone(),
        false => format!(
            "{}-{:.16}",
            backup.id,
            blake3::hash(&serde_json::to_vec(selection)?).to_hex()
        ),
    });
    if finished.find()?.is_some() {
        note("Verifying the earlier download.");
        if let Some(files) = finished.to_root().ok().filter(checksums::is_intact) {
            return Ok(files);
        }
        note("It has changed, so it is not used.");
    }

    // Otherwise start from an empty directory. Setting an empty ACL shows whether its file system supports ACLs.
    if work.node()?.set_attribute(DEFAULT_ACL, &EMPTY_ACL).is_err() {
        note("WARNING: the download's file system has no ACLs, so any in the backup are lost.");
    }
    remove_default_acl(&work)?;
    for earlier in work.entries()? {
        work.join(earlier?.0).remove_tree()?;
    }
    check_room(&work, survey.bytes).context("download to another directory")?;
    note(&format!(
        "Downloading {} to {}.",
        words::bytes(survey.bytes),
        escape::path(work.path())
    ));

    // restic takes either includes or excludes. Only includes can be spread over several runs.
    let (option, paths) = match selection.only.is_empty() {
        true => ("--exclude", Selection::patterns(&selection.except)),
        false => ("--include", survey.tops.clone()),
    };
    let runs = match selection.only.is_empty() {
        true => vec![&paths[..]],
        false => paths.chunks(PATTERNS_MAX).collect(),
    };
    let partial = work.join("partial");
    let pattern = |path: &String| pattern(path) + if empty.contains(path) { "/*" } else { "" };
    let top = partial.join(SNAPSHOT);
    for paths in runs {
        // The new files must not inherit a default ACL from an earlier run. restic sets these ACLs again when it has
        // written the files below them.
        for parent in BTreeSet::from_iter(paths.iter().flat_map(|path| Path::new(path).ancestors().skip(1))) {
            remove_default_acl(&top.join(parent))?;
        }
        let restore = |more: &[&str]| {
            let mut restore = repository.reader(&["restore", &backup.id, "--verify"]);
            restore
                .args(more)
                .arg("--target")
                .arg(partial.path_for_child())
                .output_to(Output::Discarded);
            // The server's settings are left out, so that damage in them does not make the download of the data fail.
            if selection.only.is_empty() {
                restore.arg(format!("--exclude=/{}", site::DIRECTORY));
            }
            repository.finish(restore.args(paths.iter().flat_map(|path| [option.to_owned(), pattern(path)])))
        };
        // If the backup has extended attributes that may not fit here, try once more without the users' ones.
        restore(&[]).or_else(|error| {
            if !backup.has(LARGE_ATTRIBUTES) || restore(&["--exclude-xattr=user.*"]).is_err() {
                return Err(error);
            }
            note(
                "WARNING: some extended attributes are too large for the download, so those named user.* are left out.",
            );
            Ok(())
        })?;
    }

    // Make sure that restic has left out no file. The mount's file at that path would count as newer than the backup,
    // and be set aside.
    let (files, _) = aside::measure(&top)?;
    let advice = match selection.only.is_empty() || selection.except.is_empty() {
        true => "",
        false => ". It cannot select a name that is not UTF-8, so use either --only or --except",
    };
    ensure!(
        files == survey.files,
        "restic has written {files} of {} files{advice}",
        survey.files
    );

    // Sync before the rename, so that the final name never leads to incomplete files after a power failure.
    rustix::fs::syncfs(top.open_directory()?)?;
    top.rename(&finished, RenameFlags::NOREPLACE)?;
    let files = finished.to_root()?;
    checksums::record(&files).map(|()| files)
}

/// Removes a directory's default ACL, which the files that restic writes into it would inherit.
fn remove_default_acl(directory: &RootedPath) -> Result<()> {
    if let Ok(node) = directory.node()
        && node.attribute_names()?.iter().any(|name| name == DEFAULT_ACL)
    {
        node.remove_attribute(DEFAULT_ACL)?;
    }
    Ok(())
}

/// Fails unless the directory's file system has `needed` bytes free.
pub(crate) fn check_room(directory: &RootedPath, needed: u64) -> Result<()> {
    let space = rustix::fs::fstatvfs(directory.open_directory()?)?;
    let free = space.f_bavail * space.f_frsize;
    ensure!(
        needed <= free,
        "{} is needed, but only {} is free",
        words::bytes(needed),
        words::bytes(free)
    );
    Ok(())
}
