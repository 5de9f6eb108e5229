//! Removes expired backups. restic only evaluates the operator's policy, `HOLDFAST_BACKUP_KEEP`, in a dry run.
//! `origin::prunable` then decides, so no option in the policy can remove more than the rules in `origin` allow.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use holdfast_health::status::words;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use super::origin::{COMPLETE, FILE_SYSTEM, NUMBER, SPARED_FOR, prunable};
use super::{Backup, Listed, Origin, Repository};

const POLICY: &str = "HOLDFAST_BACKUP_KEEP";
/// Pruning reads much of the repository, so it waits until an expired backup is this much older than `SPARED_FOR`.
/// Frequent backups are then removed a day's worth at a time.
const PRUNE_EVERY: SignedDuration = SignedDuration::from_hours(23);
/// The most ids or tags that one run of restic gets, which keeps its command line short.
const ARGUMENTS_MAX: usize = 5000;

/// One group in the answer of `restic forget`.
#[derive(Deserialize)]
struct Group {
    remove: Option<Vec<Backup>>,
}

/// Returns the ids of the backups of the file system `own` that should be removed now.
pub(crate) fn due(repository: &Repository, listed: &[Listed], own: u64, now: Timestamp) -> Result<Vec<String>> {
    let policy = repository.words(POLICY);
    let backups = Vec::from_iter(
        listed
            .iter()
            .filter(|listed| listed.origin == Origin::Own)
            .map(|listed| &listed.backup),
    );
    if policy.is_empty() || backups.is_empty() {
        return Ok(Vec::new());
    }
    // Asks restic which of the backups with these tags the policy would remove.
    let expired_among = |tags: &[String]| {
        let mut forget = repository.reader(&[
            "forget",
            "--dry-run",
            "--host",
            &backups[0].hostname,
            "--group-by",
            "host",
        ]);
        let groups: Vec<Group> =
            repository.query(forget.args(tags.iter().flat_map(|tag| ["--tag", tag])).args(&policy))?;
        anyhow::Ok(groups.into_iter().flat_map(|group| group.remove).flatten())
    };
    let mut tags = vec![format!("{COMPLETE},{FILE_SYSTEM}{own}")];
    let mut expired = HashSet::<_>::from_iter(expired_among(&tags)?.map(|backup| backup.id));
    // Backups with dates in the future would take the places that the policy has for the correctly dated ones. A
    // numbered backup therefore expires only if it also does among the correctly dated ones alone.
    if backups.iter().any(|backup| backup.is_in_future(now)) {
        let numbers = backups
            .iter()
            .filter(|backup| !backup.is_in_future(now))
            .filter_map(|backup| backup.tagged(NUMBER));
        tags = numbers
            .take(ARGUMENTS_MAX)
            .map(|number| format!("{},{NUMBER}{number}", tags[0]))
            .collect();
        let confirmed = HashSet::<_>::from_iter(expired_among(&tags)?.map(|backup| backup.id));
        for backup in backups
            .iter()
            .filter(|backup| backup.tagged(NUMBER).is_some() && !confirmed.contains(&backup.id))
        {
            expired.remove(&backup.id);
        }
    }
    // The backups from before release 0.3.0 have no file system tag, and age together with the later ones. restic
    // cannot select just these two kinds, so it is asked about all complete backups.
    let is_untagged = |backup: &Backup| backup.file_system().is_none();
    if backups.iter().any(|backup| is_untagged(backup)) {
        expired.extend(
            expired_among(&[COMPLETE.to_owned()])?
                .filter(is_untagged)
                .map(|backup| backup.id),
        );
    }

    // Apply the rules, and remove nothing until one of the backups that may go is incomplete or old enough.
    let ids = prunable(listed, &expired, now);
    let is_overdue = |backup: &&Backup| {
        (!backup.is_complete() || now.duration_since(backup.time) > SPARED_FOR + PRUNE_EVERY)
            && ids.contains(&&*backup.id)
    };
    Ok(match backups.iter().any(is_overdue) {
        true => ids.into_iter().map(str::to_owned).collect(),
        false => Vec::new(),
    })
}

/// Removes these backups, and then all data that no backup needs.
///
/// These are two commands with a check between them. With `forget --prune`, restic 0.17 and 0.18 would delete the data
/// of a backup that they have failed to remove.
pub(crate) fn remove(repository: &Repository, ids: &[String]) -> Result<()> {
    for ids in ids.chunks(ARGUMENTS_MAX) {
        repository.finish(repository.restic(&["forget"]).args(ids))?;
    }
    let present = repository.list("snapshots")?;
    let left = ids.iter().filter(|id| present.contains(*id)).count();
    ensure!(
        left == 0,
        "`restic forget` has left {}; check the repository's permissions",
        words::count(left as u64, "backup")
    );
    repository.finish(
        repository
            .restic(&["prune"])
            .args(prune_options(repository.words(POLICY))),
    )
}

/// Tries to remove one backup. Returns true if it stays although no lock is in the way, which shows that the repository
/// is append-only.
pub(super) fn is_refused(repository: &Repository, id: &str) -> Result<bool> {
    Ok(!try_forget(repository, id)? && repository.list("locks")?.is_empty())
}

/// Tries to remove one backup, and returns true if it has gone. restic's exit code does not tell that.
pub(super) fn try_forget(repository: &Repository, id: &str) -> Result<bool> {
    let _ = repository.finish(&mut repository.restic(&["forget", id]));
    Ok(!repository.list("snapshots")?.contains(id))
}

/// Returns those of the options for `restic forget` that `restic prune` has too, with their values.
fn prune_options(mut policy: Vec<String>) -> Vec<String> {
    const SHARED: [&str; 6] = [
        "--max-",
        "--repack-",
        "--limit-",
        "--compression",
        "--pack-size",
        "--retry-lock",
    ];
    let mut is_shared = false;
    policy.retain(|word| {
        if word.starts_with('-') {
            is_shared = SHARED.iter().any(|prefix| word.starts_with(prefix));
        }
        is_shared
    });
    policy
}
