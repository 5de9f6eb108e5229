//! `holdfast backup restore --to DIR`: restores a backup into a plain directory, without a daemon.
//!
//! 1. Files are downloaded into a work directory and verified, and only then moved into the target. Nothing in the
//!    target is ever overwritten.
//! 2. The recordings come in a second download, so that the PBX can start before they have arrived.
//! 3. The same command continues after an interruption, even while the PBX runs. `BEGUN` and `MOVING` in the work
//!    directory record how far it has come.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::terminal::output::tell;
use holdfast_health::status::words;
use holdfast_setup::import::attributes;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape;
use holdfast_system::program::Output;
use holdfast_system::safe_path::RootedPath;
use rustix::fs::{FlockOperation, RenameFlags};

use super::choice::choose;
use super::deleted::Filter;
use super::holds::Holds;
use super::origin::now;
use super::site::{self, Site};
use super::{Backup, Failed, Repository, SNAPSHOT, check_room, checksums, download};
use crate::restore::{DATABASE_MARKERS, Extent, Options, Rules, Selection, aside};

/// The name of the work directory, or its suffix. See `Standalone::directories`.
const WORK: &str = ".holdfast-restore";
/// A symbolic link whose target is the backup's id. It is created before the first file is moved into the target.
const BEGUN: &str = "begun";
/// A directory that exists while the first download is being moved into the target.
const MOVING: &str = "moving";
const DAMAGED: &str =
    "the backup cannot be read whole. Name an earlier one, or leave out the files that restic names with --except";

pub(crate) struct Standalone<'a> {
    pub repository: &'a Repository,
    /// The absolute path of `--to`.
    pub to: &'a Path,
    pub options: &'a Options,
}

/// What the selected part of a backup contains.
#[derive(Default)]
struct Contents {
    bytes: u64,
    owners: BTreeSet<(u32, u32)>,
    /// The directories of recordings that come in the second download. Their paths are relative.
    recordings: Vec<String>,
    /// True if the first download may have recordings too, because they share a directory with a database or with
    /// everything else.
    has_early_recordings: bool,
    /// True if there are files outside the directories in `recordings`.
    has_other_files: bool,
    /// The top-level directories and those of databases. A run that continues must still find them in the target.
    essential: Vec<PathBuf>,
}

impl Standalone<'_> {
    /// Finds the backup. `begun` is the id of the one that an earlier run has begun, if there is one.
    fn backup(&self, begun: Option<&str>) -> Result<Backup> {
        let Options { host, backup, yes, .. } = self.options;
        let hosts = self
            .repository
            .hosts()
            .context("the repository cannot be opened. Check its address and its password. Nothing was changed")?;
        ensure!(
            host.is_some() || hosts.len() < 2,
            "the repository has backups of several clusters, so name one with --host: {hosts:?}"
        );
        let host = host
            .as_ref()
            .or(hosts.first())
            .context("the repository has no complete backup")?;
        let wanted = backup.as_deref().or(begun).unwrap_or("latest");
        choose(self.repository.complete(host, 0)?, wanted, host, !yes)
    }

    pub(crate) fn run(&self) -> Result<()> {
        let name = escape::path(self.to);
        let (target, work) = self.directories().with_context(|| format!("--to {name}"))?;

        // The target must be empty, or have a part of the same backup from an earlier run.
        let is_empty = || anyhow::Ok(target.find()?.is_none() || target.is_empty_except(&[WORK, "lost+found"])?);
        let begun = if is_empty()? {
            None
        } else {
            let id = work.join(BEGUN).read_link().ok();
            let id = id.with_context(|| format!("{name} is not empty. Nothing was changed"))?;
            Some(id.to_string_lossy().into_owned())
        };
        let backup = &self.backup(begun.as_deref())?;
        ensure!(
            begun.as_ref().is_none_or(|id| *id == backup.id),
            "{name} has a part of another backup. Repeat the command without an id, or use another directory"
        );
        let age = words::duration(unix_ms().saturating_sub(backup.unix_ms()) / 1000);
        let age = (!backup.is_in_future(now())).then(|| format!(" It is {age} old."));
        tell(&format!(
            "Restoring backup {backup} into {name}.{}",
            age.unwrap_or_default()
        ));

        // Check the backup and the free space, and show what the PBX needs, before anything is written.
        let selection = Selection::new(self.to, &[], &self.options.except)?;
        let site = Site::of(self.repository, backup).unwrap_or_else(|error| {
            tell(&format!(
                "WARNING: the backup's description of the server cannot be read: {error:#}."
            ));
            None
        });
        let contents = self.survey(backup, site.as_ref(), &selection).context(DAMAGED)?;
        if begun.is_none() && work.find()?.is_none() {
            check_room(&work.parent().context("it has no parent")?, contents.bytes)
                .with_context(|| format!("{name} is too small. Nothing was changed"))?;
        }
        describe(site.as_ref(), &contents);
        if self.options.dry_run {
            self.describe_holds(backup)?;
            tell("Nothing was changed, because this was a dry run.");
            return Ok(());
        }
        work.create_directory()?;
        let held = work.open_directory()?;
        rustix::fs::flock(&held, FlockOperation::NonBlockingLockExclusive)
            .context("another restore is using that directory")?;
        // If the operator has emptied the target, the restore begins again.
        if work.join(BEGUN).find()?.is_some() && is_empty()? {
            work.join(BEGUN).remove_file()?;
        }
        let outcome = self.restore(backup, site.as_ref(), &contents, &selection, (&target, &work));
        // The work directory stays only if a later run needs it to continue.
        match (outcome, work.join(BEGUN).find()?) {
            (Err(error), Some(_)) => Err(error.context(format!("{name} is incomplete. The same command continues"))),
            (outcome, _) => outcome
                .with_context(|| format!("nothing was written to {name}"))
                .and(work.remove_tree().map_err(Into::into)),
        }
    }

    /// Returns the target and the work directory. The latter is next to the target, or inside it if the target is a
    /// volume of its own, so that files can be moved by renaming them.
    fn directories(&self) -> Result<(RootedPath, RootedPath)> {
        let path = holdfast_system::safe_path::resolve(self.to)?;
        let parent = RootedPath::open_root(path.parent().context("expected a directory other than /")?)
            .context("opening its parent")?;
        let target = parent.join(path.file_name().unwrap_or_default());
        let device = parent.metadata()?.dev();
        let is_volume = holdfast_system::mounts::is_point(&path);
        Ok(match target.find()? {
            Some(found) if is_volume || found.dev() != device => {
                (RootedPath::open_root(&path)?, RootedPath::open_root(&path)?.join(WORK))
            }
            _ => (target.clone(), target.with_suffix(WORK)),
        })
    }

    /// Reads the backup's list of files, and decides which directories come in the second download.
    fn survey(&self, backup: &Backup, site: Option<&Site>, selection: &Selection) -> Result<Contents> {
        // A backup of an earlier release does not name its directories of recordings, so the usual ones are assumed.
        let usual = [
            "pbx/recordings",
            "pbx/storage",
            "recordings",
            "var/spool/asterisk/monitor",
        ]
        .map(str::to_owned);
        let named = site.map_or(&usual[..], |site| &site.recordings);
        let mut found = Contents::default();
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
            match found
                .recordings
                .iter()
                .position(|directory| path.starts_with(directory))
            {
                // The PBX needs a database before it starts, so this directory cannot wait.
                Some(position) if is_database => {
                    found.recordings.remove(position);
                    found.has_early_recordings = true;
                }
                None if entry.kind == "dir" && named.contains(&escape::path(path)) => match path.parent() {
                    Some(_) => found.recordings.push(path.display().to_string()),
                    None => found.has_early_recordings = true,
                },
                None => found.has_other_files |= entry.kind != "dir",
                Some(_) => {}
            }
        })?;
        // restic lists a name that is not UTF-8 with replacement characters, so no file has the listed name.
        found
            .essential
            .retain(|path| !path.to_string_lossy().contains(char::REPLACEMENT_CHARACTER));
        // If there is nothing but recordings, one download takes them all.
        if !found.has_other_files {
            found.recordings = Vec::new();
            found.has_early_recordings = true;
        }
        Ok(found)
    }

    fn describe_holds(&self, backup: &Backup) -> Result<()> {
        let holds = Holds::of(self.repository, backup)?;
        let lines = holds.describe(true);
        lines.iter().for_each(|line| tell(line));
        if !lines.is_empty() {
            tell(
                "Nothing enforces these holds in a plain directory. A later cluster without the old archive needs them set again.",
            );
        }
        if holds.may_lack_some() {
            tell("WARNING: the backups do not list all legal holds. Only the archive has them, if there were any.");
        }
        Ok(())
    }

    /// Downloads the backup in up to two parts, and moves each into the target.
    fn restore(
        &self,
        backup: &Backup,
        site: Option<&Site>,
        contents: &Contents,
        selection: &Selection,
        (target, work): (&RootedPath, &RootedPath),
    ) -> Result<()> {
        let repository = self.repository;
        let late = &contents.recordings;
        let fetch = |part: &str, selection, empty: &[String], has_recordings: bool| {
            let rules = Rules {
                selection,
                ..Rules::default()
            };
            let files = download(repository, backup, &rules, empty, target, &work.join(part)).map_err(|error| {
                if error.is::<Failed>() {
                    error.context(DAMAGED)
                } else {
                    error
                }
            })?;
            if has_recordings {
                let mut filter = Filter::new(repository, backup, &files, work)?;
                let archives = filter.ask_backups(repository, backup, self.options.without_archive)?;
                filter.ask_archives(&archives)?;
                filter.apply()?.iter().for_each(|line| tell(line));
            }
            anyhow::Ok(files)
        };
        // A path that was opened as a root cannot be renamed, so this returns the download by its name in `work`.
        let verified = |part: &str, files: RootedPath| {
            checksums::ensure_unchanged(&files)?;
            anyhow::Ok(work.join(part).join(files.path().file_name().unwrap_or_default()))
        };

        // The first part is everything but the recordings. It is skipped if an earlier run has finished moving it.
        // Release 0.3.0 had no `MOVING`, and kept the files that it had yet to move in the directory `verified`.
        let is_moving = work.join(MOVING).find()?.is_some()
            || aside::measure(&work.join("verified")).is_ok_and(|(files, _)| files > 0);
        let has_begun = work.join(BEGUN).find()?.is_some();
        if is_moving || !has_begun {
            let early = Selection {
                only: Vec::new(),
                except: [&selection.except[..], late].concat(),
            };
            let files = fetch("first", early, late, contents.has_early_recordings)?;
            if site.is_some() {
                self.restore_settings(backup, target)?;
            }
            let files = verified("first", files)?;
            // The markers are durable before any file moves, and `MOVING` is removed only once all moves are durable.
            work.join(MOVING).create_directory()?;
            if !has_begun {
                work.join(BEGUN).create_symlink(backup.id.as_ref())?;
            }
            rustix::fs::syncfs(work.open_directory()?)?;
            merge(&files, target, Pbx::Stopped)?;
            rustix::fs::syncfs(work.open_directory()?)?;
            work.join(MOVING).remove_directory()?;
        }
        if let Some(path) = contents
            .essential
            .iter()
            .find(|path| target.join(path).metadata().is_err())
        {
            bail!(
                "{} has gone since the last run. Put it back, or empty the directory to begin again",
                escape::path(path)
            );
        }
        rustix::fs::syncfs(target.open_directory()?)?;
        tell(
            "The database and the settings are restored and verified. Make sure that the old site is off, then start the PBX.",
        );
        self.describe_holds(backup)?;

        // The second part is the recordings. The PBX may be running by now.
        if !late.is_empty() {
            let files = fetch(
                "recordings",
                Selection {
                    only: late.clone(),
                    ..selection.clone()
                },
                &[],
                true,
            )?;
            merge(&verified("recordings", files)?, target, Pbx::MayRun)?;
            rustix::fs::syncfs(target.open_directory()?)?;
        }
        tell("The restore is complete.");
        Ok(())
    }

    /// Restores the backup's site directory, with the server's own files, into a private directory next to the target.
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
        restore
            .arg("--target")
            .arg(directory.path_for_child())
            .output_to(Output::Discarded);
        if self.repository.finish(&mut restore).is_err() {
            tell("WARNING: some of the server's own files are damaged. Do not use those that restic has named.");
        }
        tell(&format!(
            "The server's own files, such as its compose file, are in {}/{}.",
            escape::path(path),
            site::DIRECTORY
        ));
        Ok(())
    }
}

fn describe(site: Option<&Site>, contents: &Contents) {
    tell("The PBX needs:");
    let unknown = ["The same software and address as before. This backup tells neither.".to_owned()];
    site.map_or(&unknown[..], |site| &site.needs)
        .iter()
        .for_each(|line| tell(&format!("  {line}")));
    let owners = Vec::from_iter(contents.owners.iter().map(|(uid, gid)| format!("{uid}:{gid}")));
    tell(&format!(
        "  Owners of the files, as user id:group id: {}",
        owners.join(" ")
    ));
}

#[derive(Clone, Copy, PartialEq)]
enum Pbx {
    Stopped,
    MayRun,
}

/// Moves a tree into another, without overwriting anything. A file whose name the running PBX has taken meanwhile gets
/// the suffix `.restored`.
fn merge(from: &RootedPath, to: &RootedPath, pbx: Pbx) -> Result<()> {
    let saved = from.metadata()?;
    match to.find()? {
        None => Ok(from.rename(to, RenameFlags::NOREPLACE)?),
        Some(there) if there.is_dir() && saved.is_dir() => {
            for (name, _) in from.entries()?.collect::<Result<Vec<_>, _>>()? {
                merge(&from.join(&name), &to.join(&name), pbx)?;
            }
            // A directory keeps the attributes that a running PBX may have given it.
            if pbx == Pbx::Stopped {
                attributes::set(&to.node()?, &saved, &attributes::all(&from.node()?)?)?;
            }
            if pbx == Pbx::Stopped || there.modified()? == saved.modified()? {
                attributes::times(&to.node()?, &saved)?;
            }
            Ok(())
        }
        // An interrupted run has already moved this file.
        Some(_) if checksums::fingerprint(from)? == checksums::fingerprint(to)? => Ok(()),
        Some(_) if pbx == Pbx::MayRun => merge(from, &to.with_suffix(".restored"), pbx),
        Some(_) => bail!("{} differs from the backup. Move it away", escape::path(to.path())),
    }
}
