//! Reads the results of jobs that run once per cluster, such as the backup.
//!
//! The results are in the register, the key-value store that the nodes share. Each function takes a copy of it as
//! `given`. docs/internals/formats.md describes the values.

use std::collections::BTreeMap;

use holdfast_proto::control::{Order, Orders};

use crate::catalog::{Kind, Problem};
use crate::status::keys::{Key, Pair};
use crate::status::{orders, words};

/// The name of the shipped backup job.
pub const BACKUP: &str = "backup";
/// A backup is overdue after 36 hours, which lets a nightly backup take twelve hours longer than the one before.
const DEFAULT_MAX_AGE_S: u64 = 36 * 3600;
/// A job that has started claims its turn in the register within this time.
const FIRST_BEGINS_WITHIN_S: u64 = 10;

/// Returns the record of the job's last success, which tells on which node and when that was.
pub fn last_success<'a>(given: &'a Orders, job: &str) -> Option<&'a Order> {
    Key::JobSuccess(job).get(given)
}

/// Returns the time of a successful job's snapshot. A stored record from before release 0.5.0 may have only the time at
/// which the job has ended, and that is returned instead.
pub fn taken_unix_ms(success: &Order) -> u64 {
    success.value.parse().unwrap_or(success.unix_ms)
}

/// Returns a number that rises with each success of the job.
pub fn revision(given: &Orders, job: &str) -> u64 {
    Key::JobSuccess(job).revision(given)
}

/// Returns why and when each job failed on a node, by the job's name. A failure is left out if the job has since
/// succeeded on any node, or if `holdfast clear` has acknowledged it.
pub fn unresolved_failures(given: &Orders, node: &str) -> BTreeMap<String, (String, u64)> {
    let unresolved = |(key, order): (Key<'_>, &Order)| {
        let Key::JobFailure(Pair(failed_node, job)) = key else {
            return None;
        };
        // The value has the revision of the job's last success before the failure, followed by the reason.
        let (last_success_revision, why) = orders::unless_cleared(given, &order.value)?.split_once(' ')?;
        let is_open = failed_node == node && last_success_revision.parse() == Ok(revision(given, job));
        is_open.then(|| (job.to_owned(), (why.to_owned(), order.unix_ms)))
    };
    Key::all(given).filter_map(unresolved).collect()
}

/// Returns a problem for each unresolved failure on a node. If the backup cannot even start on that node, a success on
/// another node does not resolve that.
pub fn failure_problems(given: &Orders, node: &str) -> Vec<Problem> {
    let mut failures = unresolved_failures(given, node);
    if let Some(order) = Key::BackupCannotStart(node).get(given)
        && let Some(why) = orders::unless_cleared(given, &order.value)
    {
        failures.insert(BACKUP.into(), (format!("it cannot start: {why}"), order.unix_ms));
    }
    let problem = |(job, (why, since)): (String, (String, u64))| {
        Problem::new(Kind::BackupFailed, format!("the job {job} failed: {why}"))
            .about(&job)
            .since(since)
    };
    failures.into_iter().map(problem).collect()
}

/// Returns the age at which a backup is overdue, or `None` if no backups are expected.
pub(crate) fn max_age_s(given: &Orders) -> Option<u64> {
    let configured = Key::BackupMaxAge
        .in_force(given)
        .and_then(|order| order.value.parse().ok());
    Some(configured.unwrap_or(DEFAULT_MAX_AGE_S)).filter(|limit| *limit > 0)
}

/// Describes the problem if backups are set up and none is recent enough.
pub fn overdue(given: &Orders, now_unix_ms: u64) -> Option<String> {
    let max_age_s = max_age_s(given)?;
    let Some(success) = last_success(given, BACKUP) else {
        // The first backup may take long. If neither it nor a procedure is running, there is nothing to wait for.
        let is_under_way = Key::all(given)
            .any(|(key, order)| order.on && matches!(key, Key::Turn(Pair(BACKUP, _)) | Key::Procedures(_)));
        let limit_s = if is_under_way { max_age_s } else { FIRST_BEGINS_WITHIN_S };
        let waited_s = now_unix_ms.abs_diff(Key::BackupsSetUp.in_force(given)?.unix_ms) / 1000;
        return (waited_s > limit_s).then(|| "backups are set up, but none has ever succeeded".into());
    };
    // A time far in the future comes from a wrong clock and proves nothing.
    let age_s = now_unix_ms.abs_diff(success.unix_ms) / 1000;
    (age_s > max_age_s).then(|| format!("no backup has succeeded in the last {}", words::duration(max_age_s)))
}
