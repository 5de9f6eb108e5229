//! The commands that change the repository: saving, releasing and pruning backups.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_host::SET_ASIDE;
use jiff::Timestamp;
use serde::Deserialize;

use super::origin::{COMPLETE, FILE_SYSTEM, INCOMPLETE, KEEP, SPARED_FOR, prunable};
use super::{Backup, Failed, Origin, Repository, SNAPSHOT};

/// The exit code with which newer restic releases report that another process has a lock.
const LOCKED: u8 = 11;
/// A dead node's lock expires after 30 minutes.
const LOCK_ATTEMPTS: u32 = 120;
const LOCK_PAUSE: Duration = Duration::from_secs(30);
/// Pruning reads much of the repository, so frequent backups are removed a day's worth at a time.
const PRUNE_EVERY: jiff::SignedDuration = jiff::SignedDuration::from_hours(23);

/// The snapshot that is backed up.
pub struct Source<'a> {
    pub path: &'a Path,
    pub cluster: &'a str,
    pub node: &'a str,
    /// It is 0 if the daemon is of an older release.
    pub file_system_created_ns: u64,
}

/// Fails if a backup is already kept under this name.
pub fn check_name(repository: &Repository, host: &str, name: &str) -> Result<()> {
    ensure!(
        repository
            .all(host)?
            .iter()
            .all(|backup| backup.kept_as() != Some(name)),
        "a backup is already kept as {name}; choose another name, or run `holdfast backup release {name}`"
    );
    Ok(())
}

/// Waits while a prune or a check has the exclusive lock. Older restic releases have no exit code for that.
fn wait_for_access(repository: &Repository) -> Result<()> {
    for _ in 0..LOCK_ATTEMPTS {
        // A node that crashed during a backup leaves a stale lock. Locks that are in use are kept.
        repository.finish(&mut repository.restic(&["unlock"]))?;
        let ask = |mut restic: holdfast_system::Program| restic.output_to(super::repository::ANSWER).capture();
        if ask(repository.reader(&["list", "locks", "--quiet"]))?.output.is_empty()
            || ask(repository.restic(&["cat", "config"]))?.status.success()
        {
            break;
        }
        let _ = crossbeam_channel::after(LOCK_PAUSE).recv();
    }
    Ok(())
}

/// Backs the snapshot up, and returns the backup as the repository lists it. `options` go to `restic backup`.
pub fn save(repository: &Repository, source: &Source<'_>, keep: Option<&str>, options: &[OsString]) -> Result<Backup> {
    wait_for_access(repository)?;
    let before = HashSet::<_>::from_iter(repository.all(source.cluster)?.into_iter().map(|backup| backup.id));
    let origin = Some(source.file_system_created_ns).filter(|created_ns| *created_ns > 0);
    let origin = origin.map(|created_ns| format!("{FILE_SYSTEM}{created_ns}"));
    let tags = Vec::from_iter([INCOMPLETE, source.node].into_iter().chain(origin.as_deref()));

    // The backup names the directory from outside, because that also saves the owner and mode of the directory itself.
    // With the cluster's name as the host, it builds on the previous backup, whichever node made that.
    let mut backup = repository.restic(&["backup", "--host", source.cluster, "--tag", &tags.join(",")]);
    backup.args(["--exclude", &format!("{SNAPSHOT}/{SET_ASIDE}")]);
    backup
        .args(repository.words("HOLDFAST_BACKUP_OPTIONS"))
        .args(options)
        .arg(SNAPSHOT);
    repository.finish(backup.current_dir(source.path.join("..")))?;

    // restic also saves a backup from which unreadable files are missing. Only one that gets here is fit for a restore.
    let first = source
        .path
        .read_dir()
        .and_then(|mut entries| entries.next().transpose());
    first.context("the snapshot has ended")?;
    let is_new = |backup: &Backup| !before.contains(&backup.id) && tags.iter().all(|tag| backup.has(tag));
    let saved = repository.all(source.cluster)?.into_iter().find(is_new);
    let saved = saved.context("restic has ended without an error, but the repository has no new backup")?;
    let kept = keep.map(|name| format!("{KEEP}{name}"));
    let tags = [COMPLETE.to_owned()].into_iter().chain(origin).chain(kept);
    retag(repository, &saved, &Vec::from_iter(tags)).context("marking the backup as complete")
}

/// Replaces a backup's tags, which gives it another id. restic only warns if it cannot, so this looks for the result.
fn retag(repository: &Repository, backup: &Backup, tags: &[String]) -> Result<Backup> {
    // The lock of a node that has just died would block an exclusive lock. Tagging needs none, because it saves a new
    // record before it removes the old one. Newer restic releases lock anyway.
    for attempt in 1.. {
        let outcome = repository.finish(&mut repository.reader(&["tag", "--set", &tags.join(","), &backup.id]));
        let code = outcome
            .as_ref()
            .err()
            .and_then(|error| error.downcast_ref())
            .map(Failed::code);
        if code != Some(LOCKED) || attempt == LOCK_ATTEMPTS {
            outcome?;
            break;
        }
        let _ = crossbeam_channel::after(LOCK_PAUSE).recv();
        repository.finish(&mut repository.restic(&["unlock"]))?;
    }
    let is_it = |found: &Backup| (found.time, &found.tree, &found.tags[..]) == (backup.time, &backup.tree, tags);
    let found = repository.all(&backup.hostname)?.into_iter().find(is_it);
    found.context("the repository does not show the new tags; check that it has space and can be written")
}

/// Makes a kept backup an ordinary one, and returns it.
pub fn release(repository: &Repository, host: &str, name: &str) -> Result<Backup> {
    let kept = repository
        .all(host)?
        .into_iter()
        .find(|backup| backup.kept_as() == Some(name));
    let kept = kept.with_context(|| format!("no backup is kept as {name:?}; see `holdfast backup list`"))?;
    let tags = kept.tags.iter().filter(|tag| !tag.starts_with(KEEP)).cloned();
    retag(repository, &kept, &Vec::from_iter(tags))
}

/// One group in the answer of `restic forget`.
#[derive(Deserialize)]
struct Group {
    remove: Option<Vec<Backup>>,
}

/// Removes the expired backups of one file system, and returns their number.
///
/// restic only evaluates `HOLDFAST_BACKUP_KEEP`. `prunable` decides, so no option can remove more than its rules allow.
pub fn prune(repository: &Repository, host: &str, own: u64, now: Timestamp) -> Result<usize> {
    let policy = repository.words("HOLDFAST_BACKUP_KEEP");
    if policy.is_empty() || own == 0 {
        return Ok(0);
    }
    let expired_among = |tag: &str, grouping: &str| {
        let mut forget = repository.reader(&[
            "forget",
            "--dry-run",
            "--host",
            host,
            "--tag",
            tag,
            "--group-by",
            grouping,
        ]);
        let groups: Vec<Group> = repository.query(forget.args(&policy))?;
        anyhow::Ok(groups.into_iter().flat_map(|group| group.remove).flatten())
    };
    let listed = repository.classified(host, own)?;
    let mut expired = HashSet::from_iter(expired_among(&format!("{FILE_SYSTEM}{own}"), "host,tags")?.map(|it| it.id));
    // The backups of earlier releases age together with the later ones. restic cannot select just these two kinds.
    for tag in [COMPLETE, INCOMPLETE] {
        let is_untagged = |backup: &Backup| backup.has(tag) && backup.file_system().is_none();
        if listed
            .iter()
            .any(|it| it.origin == Origin::Own && is_untagged(&it.backup))
        {
            expired.extend(expired_among(tag, "host")?.filter(is_untagged).map(|it| it.id));
        }
    }
    let ids = prunable(&listed, &expired, now);
    let is_overdue =
        |backup: &Backup| ids.contains(&&*backup.id) && now.duration_since(backup.time) > SPARED_FOR + PRUNE_EVERY;
    if !listed.iter().any(|it| is_overdue(&it.backup)) {
        return Ok(0);
    }
    // With ids, restic ignores the policy. Its other options, such as --max-unused, still apply.
    repository.finish(repository.restic(&["forget", "--prune"]).args(&policy).args(&ids))?;
    Ok(ids.len())
}
