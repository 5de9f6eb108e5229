//! The backup job's records about its restic repository, and the alarms that follow from them.
//!
//! A *check* verifies the repository and reads one *share* of its data. A *prune* removes expired backups. The records
//! are stored in the register, the key-value store that the nodes share, because any node may run the job. The rules
//! are:
//!
//! 1. A check is due when the newest backup is a day apart from the one that the last check saw.
//! 2. After a check that has passed, the next one reads the next share. After a failure, it reads the same share again.
//! 3. The alarm about a check ends only when a check passes, and the alarm about a prune only when a prune succeeds.

use holdfast_proto::control::Orders;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalog::{Kind, Problem};
use crate::status::keys::Key;
use crate::status::{jobs, words};

const HOUR_MS: u64 = 3_600_000;
/// This is less than a day, so that each nightly backup is followed by a check.
const CHECK_EVERY_MS: u64 = 23 * HOUR_MS;
/// A check or a prune is reported if no attempt has reached its end for this long.
const FINISHED_WITHIN_MS: u64 = 48 * HOUR_MS;

/// A record of the backup job, which is stored as JSON under `Key::BackupState(NAME)`.
pub trait State: Default + Serialize + DeserializeOwned {
    const NAME: &'static str;

    /// Reads the record from the register. Returns the default if it is missing or cannot be parsed.
    fn of(given: &Orders) -> Self {
        Key::BackupState(Self::NAME).parsed(given).unwrap_or_default()
    }
}

/// The results of the checks, or of the prunes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempts {
    /// When the oldest attempt began that has not reached its end. An attempt that was killed leaves this set.
    pub unfinished_unix_ms: Option<u64>,
    pub ended_unix_ms: u64,
    pub succeeded_unix_ms: Option<u64>,
    /// Why the last attempt that has ended has failed.
    pub failure: Option<String>,
}

impl Attempts {
    pub fn begin(&mut self, now_unix_ms: u64) {
        self.unfinished_unix_ms.get_or_insert(now_unix_ms);
    }

    pub fn end(&mut self, failure: Option<String>, now_unix_ms: u64) {
        if failure.is_none() {
            self.succeeded_unix_ms = Some(now_unix_ms);
        }
        self.failure = failure.map(|why| words::abridge(&why));
        self.unfinished_unix_ms = None;
        self.ended_unix_ms = now_unix_ms;
    }

    /// Returns true if the last attempt has failed or has not ended.
    pub fn is_open(&self) -> bool {
        self.failure.is_some() || self.unfinished_unix_ms.is_some()
    }

    /// Returns what is wrong, as the end of a sentence about the check or the prune.
    fn problem(&self, now_unix_ms: u64) -> Option<&str> {
        let is_stuck = self
            .unfinished_unix_ms
            .is_some_and(|began_unix_ms| now_unix_ms > began_unix_ms + FINISHED_WITHIN_MS);
        self.failure
            .as_deref()
            .or(is_stuck.then_some("has not finished in two days"))
    }
}

/// One of several equal parts of the repository's data. If `parts` is 0, a check verifies only the structure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The number of the part, counted from 1.
    pub part: u16,
    pub parts: u16,
}

/// The record of the repository's checks.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Check {
    /// restic's id of the repository.
    pub repository: String,
    /// The time of the newest backup that the last check saw.
    pub backup_unix_ms: u64,
    /// The share that the last check read.
    pub share: Share,
    pub attempts: Attempts,
}

impl State for Check {
    const NAME: &'static str = "check";
}

impl Check {
    /// Returns true if a check should run: by rule 1, because the repository is another one, or because the last check
    /// has not ended. `backup_unix_ms` is the time of the newest backup.
    pub fn is_due(&self, repository: &str, backup_unix_ms: u64) -> bool {
        let is_old = self.backup_unix_ms.abs_diff(backup_unix_ms) >= CHECK_EVERY_MS;
        is_old || self.repository != repository || self.attempts.unfinished_unix_ms.is_some()
    }

    /// Returns the share that the next check reads.
    pub fn next_share(&self, repository: &str, parts: u16) -> Share {
        match self.repository == repository {
            true if self.attempts.failure.is_some() => self.share,
            true if self.share.part < parts => Share {
                part: self.share.part + 1,
                parts,
            },
            _ => Share { part: 1, parts },
        }
    }
}

/// The record of the prunes.
#[derive(Default, Serialize, Deserialize)]
pub struct Prune(pub Attempts);

impl State for Prune {
    const NAME: &'static str = "prune";
}

/// The id of the repository, if that repository refuses to remove backups.
#[derive(Default, Serialize, Deserialize)]
pub struct AppendOnly(pub Option<String>);

impl State for AppendOnly {
    const NAME: &'static str = "append-only";
}

/// What the job noticed during the last backup.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastBackup {
    /// What is missing from the backup, if anything.
    pub lacks: Option<String>,
    /// The backup whose date is furthest in the future.
    pub misdated: Option<String>,
}

impl State for LastBackup {
    const NAME: &'static str = "last";
}

/// True if Holdfast has generated the repository's password, and the operator has yet to show a copy of it.
#[derive(Default, Serialize, Deserialize)]
pub struct UnsavedPassword(pub bool);

impl State for UnsavedPassword {
    const NAME: &'static str = "unsaved-password";
}

/// Returns when a check of the repository last passed.
pub fn verified_unix_ms(given: &Orders) -> Option<u64> {
    Check::of(given).attempts.succeeded_unix_ms
}

/// Returns the alarms about the repository and the last backup. There are none if no backups are expected.
pub fn problems(given: &Orders, now_unix_ms: u64) -> Vec<Problem> {
    if jobs::max_age_s(given).is_none() {
        return Vec::new();
    }
    let check = Check::of(given).attempts;
    let Prune(prune) = Prune::of(given);
    let last = LastBackup::of(given);
    let is_unsaved = UnsavedPassword::of(given).0 && Key::BackupsSetUp.in_force(given).is_some();
    let all = [
        (
            Kind::BackupPasswordUnsaved,
            "the setup of backups is unfinished:",
            is_unsaved.then_some("only the nodes have the password"),
        ),
        (
            Kind::BackupCheckFailed,
            "the backups may not restore, because the check of their repository",
            check.problem(now_unix_ms),
        ),
        (
            Kind::BackupPruneFailed,
            "the removal of expired backups",
            prune.problem(now_unix_ms),
        ),
        (Kind::BackupPartial, "the last backup lacks", last.lacks.as_deref()),
        (
            Kind::BackupMisdated,
            "a backup has a date in the future:",
            last.misdated.as_deref(),
        ),
    ];
    all.into_iter()
        .filter_map(|(kind, start, rest)| Some(Problem::new(kind, format!("{start} {}", rest?))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Backups follow every hour for 40 days. Returns the parts that were read, and the last state.
    fn parts_read(damaged: u16) -> (Vec<u16>, Check) {
        let (mut check, mut read) = (Check::default(), Vec::new());
        for now in (0..40 * 24).map(|hour| hour * HOUR_MS) {
            if check.is_due("id", now) {
                (check.share, check.repository, check.backup_unix_ms) = (check.next_share("id", 30), "id".into(), now);
                check.attempts.end((check.share.part == damaged).then(String::new), now);
                read.push(check.share.part);
            }
        }
        (read, check)
    }

    #[test]
    fn daily_checks_read_every_share_and_stay_with_one_that_fails() {
        assert_eq!(parts_read(0).0, Vec::from_iter((1..=30).chain(1..=12)));
        let (read, check) = parts_read(7);
        assert!(read[6..].iter().all(|part| *part == 7) && check.attempts.problem(0).is_some());
        assert!(check.is_due("new", check.backup_unix_ms) && check.next_share("new", 30).part == 1);
    }

    #[test]
    fn a_check_that_is_always_killed_is_reported() {
        let mut attempts = Attempts::default();
        for (day, is_reported) in [(0, false), (1, false), (3, true)] {
            attempts.begin(day * 24 * HOUR_MS);
            assert_eq!(attempts.problem(day * 24 * HOUR_MS).is_some(), is_reported);
        }
    }
}
