//! What follows a backup: the daily check of the repository, and then the prune.
//!
//! One node at a time does both, so they never overlap. Backups go on during a check, and wait for a prune. Nothing is
//! pruned while the check fails, because an older backup may be the only one that restores.
//!
//! Each check verifies the repository's structure and reads one *share* of its data, so that all data is read in
//! `HOLDFAST_BACKUP_VERIFY_DAYS` days. The outcomes are records that the nodes share; `state` explains those, and the
//! *turn* that keeps the other nodes out.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::terminal::output::{note, say};
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::backups::{AppendOnly, Attempts, Check, Prune, Share, State};
use holdfast_health::status::words;
use holdfast_proto::control::ClusterStatus;
use holdfast_system::clock::unix_ms;
use serde::{Deserialize, Serialize};

use super::choice::host_and_file_system;
use super::locks::{self, Need};
use super::origin::now;
use super::state::{Records, Turn};
use super::{Listed, Origin, Repository, SNAPSHOT, prune};

const TURN: &str = "backup-upkeep";
const DAYS: &str = "HOLDFAST_BACKUP_VERIFY_DAYS";
const DAYS_DEFAULT: u16 = 30;
/// restic divides the data by the first byte of its files' names, so there are at most 256 shares.
const DAYS_MAX: u16 = 256;
/// The pause before a failed check is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// The timer's job repeats a failed prune this often.
const RETRY_MS: u64 = 3_600_000;

/// Who has started the backup.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Occasion {
    Timer,
    /// After an operator's backup, a failed check or prune is repeated at once.
    Operator,
}

pub(crate) struct Housekeeping<'a> {
    repository: &'a Repository,
    records: Records,
    cluster: String,
    node: String,
    /// The creation time of the cluster's file system, in nanoseconds.
    file_system: u64,
}

/// The repository's id and the share of a check that has failed once and is being repeated. If that repetition is
/// interrupted, the next check reads the same share.
#[derive(Default, Serialize, Deserialize)]
struct Suspect(Option<(String, Share)>);

impl State for Suspect {
    const NAME: &'static str = "suspect";
}

/// This node's turn, with the repository's id and backups at its beginning.
struct Round {
    turn: Turn,
    id: String,
    listed: Vec<Listed>,
}

impl Round {
    fn newest_unix_ms(&self) -> u64 {
        self.listed
            .iter()
            .rfind(|listed| listed.origin == Origin::Own)
            .map_or(0, |listed| listed.backup.unix_ms())
    }
}

impl<'a> Housekeeping<'a> {
    pub(crate) fn new(repository: &'a Repository, status: ClusterStatus, target: &Target) -> Result<Self> {
        let (cluster, file_system) = host_and_file_system(&status, None);
        Ok(Self {
            repository,
            records: Records::new(target, repository)?,
            cluster,
            node: status.asked,
            file_system,
        })
    }

    /// Takes the turn and lists the backups. Returns `None` if it does not get the turn; see `Records::take_turn`.
    fn begin(&self, wait: bool) -> Result<Option<Round>> {
        let Some(turn) = self.records.take_turn(TURN, wait)? else {
            return Ok(None);
        };
        let find = || {
            anyhow::Ok((
                self.repository.id()?,
                self.repository.classified(&self.cluster, self.file_system)?,
            ))
        };
        // If the repository cannot be read, record an unfinished attempt. A check that can never begin is then reported
        // like one that never finishes.
        let (id, listed) = find().or_else(|error| {
            let mut check: Check = self.records.read()?;
            check.attempts.begin(unix_ms());
            self.records.write(&check).and(Err(error))
        })?;
        Ok(Some(Round { turn, id, listed }))
    }

    /// Checks and prunes the repository if that is due. It fails as long as the last check has failed.
    pub(crate) fn after_backup(&self, occasion: Occasion) -> Result<()> {
        let Some(round) = self.begin(false)? else {
            return Ok(());
        };
        let check: Check = self.records.read()?;
        let is_repeated = occasion == Occasion::Operator && check.attempts.is_open();
        let is_checked =
            self.records.is_timer_repository && (is_repeated || check.is_due(&round.id, round.newest_unix_ms()));
        if is_checked {
            self.check_share(&round, false)?;
        } else if let Some(failure) = check.attempts.failure {
            bail!("the last check of the repository {failure}. Run `holdfast backup check`");
        }
        let Prune(last) = self.records.read()?;
        if occasion == Occasion::Timer && last.failure.is_some() && last.ended_unix_ms.abs_diff(unix_ms()) < RETRY_MS {
            return Ok(());
        }
        let is_first_failure = last.failure.is_none();
        let pruned = self
            .prune(&round, last, is_checked)
            .context("the expired backups were not removed");
        // A prune may fail because the repository is damaged, so its first failure is followed by a check.
        if pruned.is_err() && is_first_failure && !is_checked {
            self.check_share(&round, false)?;
        }
        pruned
    }

    /// Checks the repository now. It waits while another node checks or prunes it.
    pub(crate) fn check(&self, reads_all: bool) -> Result<()> {
        let round = self
            .begin(true)?
            .context("the daemon stopped while the check waited for its turn; try again")?;
        self.check_share(&round, reads_all)
    }

    fn days(&self) -> Result<u16> {
        let Some(text) = self.repository.setting(DAYS).filter(|text| !text.is_empty()) else {
            return Ok(DAYS_DEFAULT);
        };
        let days = text.trim().parse().ok().filter(|days| *days <= DAYS_MAX);
        days.with_context(|| {
            format!("{DAYS}: expected a number from 0 to {DAYS_MAX}; got {text:?}. Correct backup.env")
        })
    }

    fn run_check(&self, Share { part, parts }: Share) -> Result<()> {
        // The repository's own server may be pruning.
        locks::wait(self.repository, Need::SharedAccess, note)?;
        let subset = (parts > 0).then(|| format!("--read-data-subset={part}/{parts}"));
        self.repository
            .finish(self.repository.reader(&["check", "--quiet"]).args(subset))
    }

    fn failure(&self, outcome: &Result<()>) -> Option<String> {
        outcome
            .as_ref()
            .err()
            .map(|error| format!("failed on {}: {error:#}", self.node))
    }

    /// Runs one check and records its outcome. A failure counts only if it happens twice.
    fn check_share(&self, round: &Round, reads_all: bool) -> Result<()> {
        let mut check = self.records.read::<Check>()?;
        let days = self.days();
        let share = match self.records.read::<Suspect>()?.0 {
            _ if reads_all => Share { part: 1, parts: 1 },
            Some((id, share)) if id == round.id => share,
            _ => check.next_share(&round.id, *days.as_ref().unwrap_or(&0)),
        };
        // Record the attempt first, so that one that never ends is noticed. Another repository's success does not
        // count.
        if check.repository != round.id {
            check.attempts.succeeded_unix_ms = None;
        }
        check.attempts.begin(unix_ms());
        self.records.write(&check)?;
        let outcome = days.and_then(|_| {
            let has_backup = round.listed.iter().any(|listed| listed.backup.is_complete());
            ensure!(has_backup, "the repository has no complete backup of this cluster");
            self.run_check(share).or_else(|_| {
                self.records.write(&Suspect(Some((round.id.clone(), share))))?;
                note("The check has failed. Repeating it, because a backup or the network can disturb it.");
                let _ = crossbeam_channel::after(REPEAT_AFTER).recv();
                self.run_check(share)
            })
        });
        ensure!(
            !round.turn.is_lost(),
            "the check does not count, because the daemon stopped meanwhile"
        );
        check.repository = round.id.clone();
        check.backup_unix_ms = round.newest_unix_ms();
        check.share = share;
        check.attempts.end(self.failure(&outcome), unix_ms());
        self.records.write(&check)?;
        self.records.write(&Suspect(None))?;
        outcome.context(
            "the check of the repository has failed, so its backups may not restore. `holdfast status` says what to do",
        )?;
        let _ = say(&match share {
            Share { parts: 0, .. } => "The repository's structure is verified. No data was read.".to_owned(),
            Share { parts: 1, .. } => "The repository's structure and all of its data are verified.".to_owned(),
            Share { part, parts } => {
                format!("The repository's structure and part {part} of {parts} of its data are verified.")
            }
        });
        Ok(())
    }

    /// Removes the expired backups and records the outcome. `is_daily` is true if this round has also run a check.
    fn prune(&self, round: &Round, mut attempts: Attempts, is_daily: bool) -> Result<()> {
        let outcome = self.remove_expired(round, &mut attempts, is_daily);
        if outcome.is_err() || attempts.is_open() {
            attempts.end(self.failure(&outcome), unix_ms());
            self.records.write(&Prune(attempts))?;
        }
        outcome
    }

    fn remove_expired(&self, round: &Round, attempts: &mut Attempts, is_daily: bool) -> Result<()> {
        let repository = self.repository;
        let is_append_only = self.records.read::<AppendOnly>()?.0.as_ref() == Some(&round.id);
        if is_append_only && !is_daily {
            return Ok(());
        }
        let mut ids = prune::due(repository, &round.listed, self.file_system, now())?;
        // An earlier attempt that is still open may have removed its backups but not their data, so it is completed
        // even if nothing is due.
        if ids.is_empty() && (is_append_only || !attempts.is_open()) {
            return Ok(());
        }
        locks::wait(repository, Need::ExpiredLocksRemoved, note)?;
        // The turn at the backup job makes the backups on all nodes wait during the prune.
        let count = ids.len();
        let _backup_turn = self.records.take_turn(SNAPSHOT, true)?;
        ensure!(!round.turn.is_lost(), "the daemon stopped meanwhile");
        // One attempt a day shows whether the repository still is append-only.
        if is_append_only {
            if !prune::try_forget(repository, &ids.remove(0))? {
                return Ok(());
            }
            self.records.write(&AppendOnly(None))?;
        }
        attempts.begin(unix_ms());
        self.records.write(&Prune(attempts.clone()))?;
        prune::remove(repository, &ids)?;
        let _ = say(&format!("Removed {}.", words::count(count as u64, "expired backup")));
        Ok(())
    }
}
