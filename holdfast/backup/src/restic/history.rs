//! What the cluster remembers of its backups, because a repository cannot tell that it has lost a backup or has been
//! replaced.
//!
//! This record is in the *register*, the values that the nodes share outside the log (see `state`). It knows a backup
//! by the sequence number in its `number=` tag.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_cluster::terminal::output::note;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::backups::{Check, State, UnsavedPassword};
use holdfast_system::clock::unix_ms;
use serde::{Deserialize, Serialize};

use super::origin::NUMBER;
use super::state::Records;
use super::{Backup, Repository};

/// The most entries in `History::replaced`. The lists are short, because the register is sent with every status.
const REPLACED_MAX: usize = 4;
/// The most backups that are kept by name in `History::needed`.
const KEPT_MAX: usize = 50;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// The id of the repository that has the last backup.
    repository: String,
    /// The numbers of the last backup, and of those that were kept by name at that time. No prune removes these, so the
    /// repository must still have them at the next backup.
    needed: BTreeSet<u64>,
    /// The ids of the repositories that `holdfast backup setup` has replaced, the latest first.
    replaced: Vec<String>,
    /// True if no tag has been changed since `holdfast backup setup`, so it is not known yet whether the repository is
    /// append-only.
    pub(super) is_untried: bool,
}

impl State for History {
    const NAME: &'static str = "history";
}

/// Records whether only the nodes have the password of the timer's repository.
pub(crate) fn note_password(is_unsaved: bool, socket: &Path) -> Result<()> {
    Records::of_timer(socket).write(&UnsavedPassword(is_unsaved))
}

impl History {
    pub(super) fn last_number(&self) -> u64 {
        self.needed.last().copied().unwrap_or(0)
    }

    /// Records the new backup `saved`. `all` are the host's backups in the repository with this `id`. If a needed
    /// backup is not among them, that is reported as a failed check.
    pub(super) fn note_backup(records: &Records, id: String, saved: &Backup, all: &[Backup]) -> Result<()> {
        let mut history: Self = records.read()?;
        let present = BTreeSet::from_iter(all.iter().filter_map(|backup| backup.tagged(NUMBER)));
        if history.repository == id && !history.needed.is_subset(&present) {
            let mut check: Check = records.read()?;
            let why = "has found that the previous backup, or one that was kept by name, has gone";
            note(&format!("Warning: the job {why}."));
            // The alarm stays until an operator checks the repository, or for a day.
            check.backup_unix_ms = saved.unix_ms();
            check.attempts.end(Some(why.to_owned()), unix_ms());
            records.write(&check)?;
        }
        let kept = all
            .iter()
            .rev()
            .filter(|backup| backup.kept_as().is_some() && backup.file_system() == saved.file_system());
        history.needed = kept
            .take(KEPT_MAX)
            .chain([saved])
            .filter_map(|backup| backup.tagged(NUMBER))
            .collect();
        records.write(&Self {
            repository: id,
            // A backup has an `original` once its tags have been changed.
            is_untried: history.is_untried && saved.original.is_none(),
            ..history
        })
    }
}

/// Records that the operator has chosen this repository in place of the present one.
pub(crate) fn note_setup(repository: &Repository, socket: &Path) -> Result<()> {
    let records = Records::of_timer(socket);
    let id = repository.id()?;
    let mut history: History = records.read()?;
    history.replaced.insert(0, history.repository.clone());
    history
        .replaced
        .retain(|replaced| *replaced != id && !replaced.is_empty());
    history.is_untried = true;
    history.replaced.dedup();
    history.replaced.truncate(REPLACED_MAX);
    records.write(&history)
}

/// Fails if this node's settings still name a replaced repository, as on a machine that was restored from an image.
pub(crate) fn check_current(repository: &Repository, target: &Target) -> Result<()> {
    // Errors are ignored here, because the backup itself reports a daemon or a repository that does not answer.
    let History { replaced, .. } = Records::new(target, repository)?.read().unwrap_or_default();
    ensure!(
        replaced.is_empty() || !repository.id().is_ok_and(|id| replaced.contains(&id)),
        "this node's backup.env names a repository that has been replaced. Repeat `holdfast backup setup` with the one to use"
    );
    Ok(())
}
