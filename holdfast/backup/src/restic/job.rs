//! Makes a backup of a snapshot with restic, and releases a backup that is kept by name.
//!
//! restic also saves a backup from which unreadable files are missing, so tags say which backups are complete. Changing
//! a backup's tags makes restic write a new record of it, with another id, and remove the old one. There are two ways:
//!
//! - Normally a backup is tagged `incomplete`, and becomes `complete` once restic has succeeded.
//! - An append-only repository would keep both records, and the pruning on its server could choose the wrong one. There
//!   a backup is `complete` from the start. The tag `entries=` lets a restore check that by counting its files. This
//!   way is also used for the first backup in a repository, and while a lock could prevent a change of tags.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use holdfast_cluster::terminal::output::note;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_health::status::backups::{AppendOnly, LastBackup};
use holdfast_health::status::words;
use holdfast_system::safe_path::RootedPath;

use super::download::ensure_whole;
use super::history::History;
use super::inventory::Inventory;
use super::locks::{self, Need};
use super::origin::{COMPLETE, ENTRIES, FILE_SYSTEM, INCOMPLETE, KEEP, LARGE_ATTRIBUTES, NUMBER, now};
use super::repository::literal;
use super::state::Records;
use super::{Backup, Failed, Repository, SNAPSHOT, SiteFiles, prune};

/// The exit code with which newer restic releases report that another process has a lock.
const LOCKED: u8 = 11;

/// Fails if a backup is already kept under this name.
pub(crate) fn check_name(repository: &Repository, host: &str, name: &str) -> Result<()> {
    ensure!(
        repository
            .all(host)?
            .iter()
            .all(|backup| backup.kept_as() != Some(name)),
        "a backup is already kept as {name}; choose another name, or run `holdfast backup release {name}`"
    );
    Ok(())
}

/// One run of the backup job.
pub(crate) struct Job<'a> {
    pub repository: &'a Repository,
    /// The path of the snapshot that is backed up.
    pub snapshot: &'a Path,
    pub cluster: &'a str,
    pub node: &'a str,
    /// The creation time of the file system, or 0 if that is not known.
    pub file_system_created_ns: u64,
    /// The name under which the backup is kept, which exempts it from pruning.
    pub keep: Option<&'a str>,
    /// Further options for `restic backup`.
    pub options: &'a [OsString],
}

impl Job<'_> {
    /// Backs the snapshot up, and returns the backup as the repository lists it.
    pub(crate) fn run(&self, target: &Target) -> Result<Backup> {
        let repository = self.repository;
        let records = Records::new(target, repository)?;

        // Write the server's settings for the backup, and leave out what restic could not restore.
        let site = SiteFiles::write(self.snapshot, &records.socket).context("describing the server for the backup")?;
        let inventory = Inventory::of(&RootedPath::open_root(self.snapshot)?).context("reading the snapshot")?;
        let mut arguments = vec![site.argument().into()];
        if inventory.file_with_large_attributes.is_some() {
            arguments.push(format!("--tag={LARGE_ATTRIBUTES}").into());
        }
        for pattern in inventory.patterns() {
            arguments.push(self.exclusion(pattern)?);
        }
        if let Some(lacks) = inventory.lacks() {
            note(&format!("Warning: this backup lacks {lacks}."));
        }

        // Choose between the two ways of tagging, and make the backup.
        let id = repository.id()?;
        let history = records.read::<History>()?;
        let was_append_only = records.read::<AppendOnly>()?.0.as_ref() == Some(&id);
        // Newer restic releases cannot change a tag while any lock exists, and a dead node's lock lasts half an hour.
        let can_retag = !was_append_only && repository.list("locks")?.is_empty();
        let entries = (!can_retag || history.is_untried).then_some(inventory.entries);
        let (mut saved, mut all) = self.save(&arguments, entries, history.last_number())?;
        if history.is_untried && can_retag {
            // Changing a tag shows whether a new repository is append-only. If it is, both of the records that it keeps
            // are `complete`.
            let tags = [&saved.tags[..], &[saved.tree_tag()]].concat();
            (saved, all) = retag(repository, &saved, &tags, note)?;
        }
        History::note_backup(&records, id.clone(), &saved, &all)?;

        // The repository is append-only if it still has the record from before the change of tags, and refuses to
        // remove it.
        let earlier_record = all.iter().find(|backup| Some(&backup.id) == saved.original.as_ref());
        let is_append_only =
            earlier_record.map_or(Ok(was_append_only), |backup| prune::is_refused(repository, &backup.id))?;
        if !was_append_only {
            records.write(&AppendOnly(is_append_only.then_some(id)))?;
        }
        if is_append_only {
            let kept = self
                .keep
                .map(|name| format!(" Give it `--keep-tag {KEEP}{name}`, or this backup expires there."));
            note(&format!(
                "The repository is append-only, so its server must do the pruning, with `restic forget --prune --tag {COMPLETE},{FILE_SYSTEM}{}`.{}",
                self.file_system_created_ns,
                kept.unwrap_or_default()
            ));
        }

        // Record what the status should report about this backup.
        let own = all.iter().filter(|backup| backup.file_system() == saved.file_system());
        let misdated = own
            .filter(|backup| backup.is_in_future(now()))
            .max_by_key(|backup| backup.time);
        let lacks = inventory.lacks().or(site.lacks.clone());
        records.write(&LastBackup {
            lacks: lacks.map(|what| words::abridge(&what)),
            misdated: misdated.map(|backup| format!("{:.8} from {:.0}", backup.id, backup.time)),
        })?;
        Ok(saved)
    }

    /// Returns the option that excludes what a pattern matches at the top of the snapshot, and nowhere else.
    fn exclusion(&self, pattern: OsString) -> Result<OsString> {
        let top = std::fs::canonicalize(self.snapshot).context("the snapshot has ended")?;
        Ok(OsString::from_iter([
            format!("--exclude={}/", literal(&top.to_string_lossy())).into(),
            pattern,
        ]))
    }

    /// Runs `restic backup`. Returns the new backup, and all backups of this host.
    ///
    /// If the number of the snapshot's `entries` is given, the backup is tagged `complete` from the start. Its sequence
    /// number is higher than `last_number` and than all in the repository.
    pub(crate) fn save(
        &self,
        arguments: &[OsString],
        entries: Option<u64>,
        last_number: u64,
    ) -> Result<(Backup, Vec<Backup>)> {
        let repository = self.repository;
        locks::wait(repository, Need::SharedAccess, note)?;
        let before = repository.all(self.cluster)?;

        // Prepare both sets of tags.
        let number = before
            .iter()
            .filter_map(|backup| backup.tagged(NUMBER))
            .fold(last_number, u64::max)
            .saturating_add(1);
        let file_system = Some(self.file_system_created_ns).filter(|created_ns| *created_ns > 0);
        let origin = Vec::from_iter(
            file_system
                .map(|created_ns| format!("{FILE_SYSTEM}{created_ns}"))
                .into_iter()
                .chain([format!("{NUMBER}{number}")]),
        );
        let incomplete = [&[INCOMPLETE.to_owned(), self.node.to_owned()], &origin[..]].concat();
        let mut complete = [&[COMPLETE.to_owned()], &origin[..]].concat();
        complete.extend(self.keep.map(|name| format!("{KEEP}{name}")));
        let configured = repository
            .words("HOLDFAST_BACKUP_OPTIONS")
            .into_iter()
            .map(OsString::from);
        let options = Vec::from_iter(configured.chain(self.options.iter().cloned()));
        // If the operator's options exclude files, the backup has fewer entries than were counted.
        let excludes = |option: &OsString| {
            ["-e", "--exclude", "--iexclude"]
                .iter()
                .any(|prefix| option.to_string_lossy().starts_with(prefix))
        };
        complete.extend(
            entries
                .filter(|_| !options.iter().any(excludes))
                .map(|count| format!("{ENTRIES}{count}")),
        );
        let tags = if entries.is_some() { &complete } else { &incomplete };

        // restic runs in the snapshot's parent, because it then also saves the owner and mode of the top directory.
        // With the cluster's name as the host, it builds on the previous backup, whichever node made that.
        let mut backup = repository.restic(&["backup", "--host", self.cluster, "--tag", &tags.join(",")]);
        backup
            .arg(self.exclusion(SET_ASIDE.into())?)
            .args(arguments)
            .args(options)
            .arg(SNAPSHOT);
        let outcome = repository
            .finish(backup.current_dir(self.snapshot.join("..")))
            .and_then(|()| {
                // A snapshot can end early. The backup counts only if the snapshot is still readable afterwards.
                let first = self
                    .snapshot
                    .read_dir()
                    .and_then(|mut entries| entries.next().transpose());
                first.map(drop).context("the snapshot has ended")
            });

        // restic's exit code is not trusted: the new backup must be found in the repository.
        let before = HashSet::<_>::from_iter(before.iter().map(|backup| &backup.id));
        let find_new = || {
            let all = repository.all(self.cluster)?;
            let saved = all
                .iter()
                .find(|backup| !before.contains(&backup.id) && tags.iter().all(|tag| backup.has(tag)));
            anyhow::Ok((
                saved
                    .context("restic has ended without an error, but the repository has no new backup")?
                    .clone(),
                all,
            ))
        };
        if entries.is_none() {
            let (saved, _) = outcome.and_then(|()| find_new())?;
            complete.extend(saved.has(LARGE_ATTRIBUTES).then(|| LARGE_ATTRIBUTES.to_owned()));
            complete.push(saved.tree_tag());
            return retag(repository, &saved, &complete, note).context("marking the backup as complete");
        }

        // The backup is tagged `complete` already, so that must be withdrawn if restic has failed or saved too little.
        let found = match find_new() {
            Ok(found) => found,
            Err(error) => return outcome.and(Err(error)),
        };
        if let Err(error) = outcome.and_then(|()| ensure_whole(repository, &found.0, drop)) {
            retag(repository, &found.0, &incomplete, note)
                .with_context(|| format!("{error:#}; marking the backup as incomplete"))?;
            return Err(error);
        }
        Ok(found)
    }
}

/// Replaces a backup's tags, which gives it another id. Returns the changed backup, and all backups of its host.
fn retag(repository: &Repository, backup: &Backup, tags: &[String], report: fn(&str)) -> Result<(Backup, Vec<Backup>)> {
    // This runs without a lock, because the lock of a node that has just died would block an exclusive one. That is
    // safe, because restic saves the new record before it removes the old one. Newer restic releases lock anyway, and
    // then this waits for the other locks to go.
    let tag = || repository.finish(&mut repository.reader(&["tag", "--set", &tags.join(","), &backup.id]));
    tag().or_else(|error| match error.downcast_ref().map(Failed::code) {
        Some(LOCKED) => locks::wait(repository, Need::ExclusiveAccess, report).and_then(|()| tag()),
        _ => Err(error),
    })?;
    // restic only warns if it cannot save the new record or remove the old one, so the result is checked.
    let all = repository.all(&backup.hostname)?;
    let found = all
        .iter()
        .find(|other| (other.time, &other.tree, &other.tags[..]) == (backup.time, &backup.tree, tags));
    let found =
        found.context("the repository does not show the new tags; check that it has space and can be written")?;
    Ok((found.clone(), all))
}

/// Fails if the repository is known to be append-only. A release would only add a second record there, and the one with
/// the tag `keep=` would stay.
pub(crate) fn check_releasable(repository: &Repository, name: &str, target: &Target) -> Result<()> {
    let AppendOnly(append_only) = Records::new(target, repository)?.read()?;
    ensure!(
        append_only.is_none() || append_only != Some(repository.id()?),
        "the repository is append-only. Run `restic tag --remove {KEEP}{name}` on its server instead"
    );
    Ok(())
}

/// Makes a backup that is kept by name an ordinary one, which can expire, and returns it.
pub(crate) fn release(repository: &Repository, host: &str, name: &str) -> Result<Backup> {
    let is_kept = |backup: &Backup| backup.kept_as() == Some(name);
    let kept = repository.all(host)?.into_iter().find(is_kept);
    let kept = kept.with_context(|| format!("no backup is kept as {name:?}; see `holdfast backup list`"))?;
    let tags = kept.tags.iter().filter(|tag| !tag.starts_with(KEEP)).cloned();
    let (released, all) = retag(repository, &kept, &Vec::from_iter(tags), |_| ())?;
    ensure!(
        !all.iter().any(is_kept),
        "the backup is still kept, because the repository has not removed its record. Run `restic forget {:.8}` on its server",
        kept.id
    );
    Ok(released)
}
