//! `holdfast backup restore --to DIR`: restores a backup into a plain directory, without a daemon.
//!
//! 1. Nothing gets into the directory before it has been downloaded and verified. Nothing there is ever overwritten.
//! 2. The recordings come last, so that the PBX can start before. If the repository has faults, all is verified first.
//! 3. The same command continues after an interruption, even while the PBX runs.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_beneath::RootedPath;
use holdfast_system::program::Output;
use rustix::fs::{FlockOperation, RenameFlags};

use super::deleted::Filter;
use super::repository::Entry;
use super::{Backup, Failed, Repository, SNAPSHOT, check_room, download, site, site::Site};
use crate::clock::Clock;
use crate::restore::{DATABASE_MARKERS, Extent, Rules, Selection};
use crate::{Observer, escape, words};

const WORK: &str = ".holdfast-restore";
/// A link to the backup's id, which exists once the directory may have files of it.
const BEGUN: &str = "begun";
const DAMAGED: &str =
    "the backup cannot be read whole. Name an earlier one, or leave out the files that restic names with --except";

pub struct Standalone<'a> {
    pub repository: &'a Repository,
    pub to: &'a Path,
    pub except: &'a [PathBuf],
    pub without_archive: bool,
    pub dry_run: bool,
    pub observer: &'a dyn Observer,
    /// Shows a line of the result.
    pub say: &'a dyn Fn(&str),
}

#[derive(Default)]
struct Contents {
    bytes: u64,
    owners: BTreeSet<(u32, u32)>,
    /// The directories that come last. Their paths are relative.
    recordings: Vec<Entry>,
    /// Some recordings share a directory with a database or with everything else.
    has_early_recordings: bool,
    has_other_files: bool,
    /// The uppermost directories and those of databases. A run that continues must still find them.
    essential: Vec<PathBuf>,
}

impl Standalone<'_> {
    /// `choose` gets the id of the backup that an earlier run has begun.
    pub fn run(&self, choose: impl FnOnce(Option<&str>) -> Result<Backup>) -> Result<()> {
        let name = escape::path(self.to);
        let (target, work) = self.directories().with_context(|| format!("--to {name}"))?;
        let is_used = |entry: std::io::Result<(std::ffi::OsString, _)>| {
            !entry.is_ok_and(|(name, _)| name == WORK || name == "lost+found")
        };
        let is_empty = || anyhow::Ok(target.find()?.is_none() || !target.entries()?.any(is_used));
        let begun = match is_empty()? {
            true => None,
            false => {
                let id = work.join(BEGUN).read_link().ok();
                Some(
                    id.with_context(|| format!("{name} is not empty. Nothing was changed"))?
                        .to_string_lossy()
                        .into_owned(),
                )
            }
        };
        let backup = &choose(begun.as_deref())?;
        ensure!(
            begun.as_ref().is_none_or(|id| *id == backup.id),
            "{name} has a part of another backup. Repeat the command without an id, or use another directory"
        );
        let age = words::duration(Clock::read().now_unix_ms.saturating_sub(backup.unix_ms()) / 1000);
        (self.say)(&format!("Restoring backup {backup} into {name}. It is {age} old."));
        let (site, selection) = (
            Site::of(self.repository, backup).context(DAMAGED)?,
            Selection::new(self.to, &[], self.except)?,
        );
        let contents = self.survey(backup, site.as_ref(), &selection).context(DAMAGED)?;
        if begun.is_none() && work.find()?.is_none() {
            check_room(&work.parent().context("it has no parent")?, contents.bytes)
                .with_context(|| format!("{name} is too small. Nothing was changed"))?;
        }
        self.describe(site.as_ref(), &contents);
        if self.dry_run {
            (self.say)("Nothing was changed, because this was a dry run.");
            return Ok(());
        }
        work.create_directory()?;
        let held = work.open_directory()?;
        rustix::fs::flock(&held, FlockOperation::NonBlockingLockExclusive)
            .context("another restore is using that directory")?;
        // The operator has emptied the directory to begin again.
        if work.join(BEGUN).find()?.is_some() && is_empty()? {
            work.join(BEGUN).remove_file()?;
        }
        let outcome = self.restore(backup, site.as_ref(), &contents, &selection, (&target, &work));
        match (outcome, work.join(BEGUN).find()?) {
            (Err(error), Some(_)) => Err(error.context(format!("{name} is incomplete. The same command continues"))),
            (outcome, _) => outcome
                .with_context(|| format!("nothing was written to {name}"))
                .and(work.remove_tree().map_err(Into::into)),
        }
    }

    /// The download lies beside the directory, or in it if that is a volume of its own.
    fn directories(&self) -> Result<(RootedPath, RootedPath)> {
        let path = holdfast_beneath::resolve(self.to)?;
        let parent = RootedPath::open_root(path.parent().context("expected a directory other than /")?)
            .context("opening its parent")?;
        let (target, device) = (
            parent.join(path.file_name().unwrap_or_default()),
            parent.metadata()?.dev(),
        );
        let is_volume = holdfast_host::mounts::containing(&path).is_some_and(|it| it.point == path);
        Ok(match target.find()? {
            Some(found) if is_volume || found.dev() != device => {
                (RootedPath::open_root(&path)?, RootedPath::open_root(&path)?.join(WORK))
            }
            _ => (target.clone(), target.with_suffix(WORK)),
        })
    }

    fn survey(&self, backup: &Backup, site: Option<&Site>, selection: &Selection) -> Result<Contents> {
        let usual = [
            "pbx/recordings",
            "pbx/storage",
            "recordings",
            "var/spool/asterisk/monitor",
        ]
        .map(str::to_owned);
        let (named, mut found) = (site.map_or(&usual[..], |it| &it.recordings), Contents::default());
        self.repository.walk(backup, None, |entry| {
            let Ok(path) = Path::new(&entry.path).strip_prefix(format!("/{SNAPSHOT}")) else {
                return;
            };
            if selection.extent(path) == Extent::Nothing {
                return;
            }
            found.bytes += entry.size.next_multiple_of(4096);
            found.owners.insert((entry.uid, entry.gid));
            let is_database = DATABASE_MARKERS.iter().any(|marker| path.ends_with(marker));
            let is_uppermost = entry.kind == "dir" && path.components().count() == 1;
            if is_uppermost && selection.extent(path) == Extent::All {
                found.essential.push(path.to_owned());
            }
            found
                .essential
                .extend(path.parent().filter(|_| is_database).map(Path::to_owned));
            match found.recordings.iter().position(|it| path.starts_with(&it.path)) {
                Some(position) if is_database => {
                    found.recordings.remove(position);
                    found.has_early_recordings = true;
                }
                None if entry.kind == "dir" && named.contains(&escape::path(path)) => match path.parent() {
                    Some(_) => found.recordings.push(Entry {
                        path: path.display().to_string(),
                        ..entry
                    }),
                    None => found.has_early_recordings = true,
                },
                None => found.has_other_files |= entry.kind != "dir",
                Some(_) => {}
            }
        })?;
        if !found.has_other_files {
            (found.recordings, found.has_early_recordings) = (Vec::new(), true);
        }
        Ok(found)
    }

    fn describe(&self, site: Option<&Site>, contents: &Contents) {
        (self.say)("The PBX needs:");
        let unknown = [
            "The same software and address as before. The release that made this backup recorded neither.".to_owned(),
        ];
        site.map_or(&unknown[..], |it| &it.needs)
            .iter()
            .for_each(|line| (self.say)(&format!("  {line}")));
        let owners = Vec::from_iter(contents.owners.iter().map(|(uid, gid)| format!("{uid}:{gid}")));
        (self.say)(&format!(
            "  Owners of the files, as user id:group id: {}",
            owners.join(" ")
        ));
    }

    fn restore(
        &self,
        backup: &Backup,
        site: Option<&Site>,
        contents: &Contents,
        selection: &Selection,
        (target, work): (&RootedPath, &RootedPath),
    ) -> Result<()> {
        let (repository, late) = (
            self.repository,
            Vec::from_iter(contents.recordings.iter().map(|it| it.path.clone())),
        );
        let fetch = |part: &str, selection, has_recordings: bool| {
            let rules = Rules {
                selection,
                ..Rules::default()
            };
            let files =
                download(repository, backup, &rules, target, &work.join(part), self.observer).map_err(|error| {
                    if error.is::<Failed>() {
                        error.context(DAMAGED)
                    } else {
                        error
                    }
                })?;
            if has_recordings {
                let mut filter = Filter::new(repository, backup, &files, work, self.say)?;
                let archives = filter.ask_backups(repository, backup, self.without_archive, self.say)?;
                filter.ask_archives(&archives)?;
                filter.apply()?.iter().for_each(|line| (self.say)(line));
            }
            anyhow::Ok(files)
        };
        let fetch_late = || {
            (!late.is_empty())
                .then(|| {
                    fetch(
                        "recordings",
                        Selection {
                            only: late.clone(),
                            ..selection.clone()
                        },
                        true,
                    )
                })
                .transpose()
        };
        let first = work.join("verified");
        if work.join(BEGUN).find()?.is_none() {
            let files = fetch(
                "first",
                Selection {
                    only: Vec::new(),
                    except: [&selection.except[..], &late].concat(),
                },
                contents.has_early_recordings,
            )?;
            if !late.is_empty()
                && repository
                    .finish(
                        repository
                            .reader(&["check", "--with-cache", "--quiet"])
                            .output_to(Output::Discarded),
                    )
                    .is_err()
            {
                (self.say)("The repository has faults, so the recordings are verified first too.");
                fetch_late()?;
            }
            for Entry {
                path, uid, gid, mode, ..
            } in &contents.recordings
            {
                // Go has the set-group-id bit at 22, and the sticky bit at 20.
                let mode = mode & 0o777 | (mode >> 22 & 1) << 10 | (mode >> 20 & 1) << 9;
                files
                    .join(path)
                    .create_directories(&mut |new| new.set_directory_access((*uid, *gid), mode))?;
            }
            if site.is_some() {
                self.restore_settings(backup, target)?;
            }
            if first.find()?.is_some() {
                first.remove_tree()?;
            }
            work.join("first")
                .join(files.path().file_name().unwrap_or_default())
                .rename(&first, RenameFlags::NOREPLACE)?;
            work.join(BEGUN).create_symlink(backup.id.as_ref())?;
            rustix::fs::syncfs(work.open_directory()?)?;
        }
        if let Some(top) = first.find()? {
            merge(&first, target)?;
            target.set_directory_access((top.uid(), top.gid()), top.mode())?;
        }
        if let Some(path) = contents.essential.iter().find(|it| target.join(it).metadata().is_err()) {
            bail!(
                "{} has gone since the last run. Put it back, or empty the directory to begin again",
                escape::path(path)
            );
        }
        rustix::fs::syncfs(target.open_directory()?)?;
        (self.say)(
            "The database and the settings are restored and verified. Make sure that the old site is off, then start the PBX.",
        );
        if let Some(files) = fetch_late()? {
            merge(&files, target)?;
            rustix::fs::syncfs(target.open_directory()?)?;
        }
        (self.say)("The restore is complete.");
        Ok(())
    }

    fn restore_settings(&self, backup: &Backup, target: &RootedPath) -> Result<()> {
        let path = format!(
            "{}.settings-{:.8}",
            target.path().components().as_path().display(),
            backup.id
        );
        let directory = RootedPath::anywhere(path.as_ref())?;
        directory.create_directory()?;
        let found = directory.metadata()?;
        ensure!(
            found.uid() == 0 && found.mode() & 0o077 == 0,
            "other users have access to {}; remove it",
            escape::path(&path)
        );
        let mut restore = self.repository.reader(&[
            "restore",
            &backup.id,
            "--verify",
            "--include",
            &format!("/{}", site::DIRECTORY),
        ]);
        self.repository
            .finish(
                restore
                    .arg("--target")
                    .arg(directory.path_for_child())
                    .output_to(Output::Discarded),
            )
            .context(DAMAGED)?;
        (self.say)(&format!(
            "The server's own files, such as its compose file, are in {}/{}.",
            escape::path(path),
            site::DIRECTORY
        ));
        Ok(())
    }
}

/// Moves a tree into another. A file whose name the running PBX has taken meanwhile gets a suffix.
fn merge(from: &RootedPath, to: &RootedPath) -> Result<()> {
    match to.find()? {
        None => Ok(from.rename(to, RenameFlags::NOREPLACE)?),
        Some(there) if there.is_dir() && from.metadata()?.is_dir() => {
            let names = from.entries()?.collect::<Result<Vec<_>, _>>()?;
            names
                .iter()
                .try_for_each(|(name, _)| merge(&from.join(name), &to.join(name)))
        }
        Some(_) => merge(from, &to.with_suffix(".restored")),
    }
}
