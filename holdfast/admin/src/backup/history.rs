//! What the cluster remembers of its backups, because a repository cannot tell what it has lost or that it was replaced.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_status::backups::{Check, State};
use serde::{Deserialize, Serialize};

use super::origin::NUMBER;
use super::state::Records;
use super::{Backup, Repository};
use crate::Observer;
use crate::clock::Clock;

/// The register travels with every status, so its lists are short.
const REPLACED_MAX: usize = 4;
const KEPT_MAX: usize = 50;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// The id of the repository that has the last backup.
    repository: String,
    /// The numbers of the last backup and of those that were kept by name then. No rule removes these.
    needed: BTreeSet<u64>,
    /// The ids of the repositories that `holdfast backup setup` has replaced, the latest first.
    replaced: Vec<String>,
    /// No tag has been changed since that setup, so the repository may be append-only.
    pub(super) is_untried: bool,
}

impl State for History {
    const NAME: &'static str = "history";
}

impl History {
    pub(super) fn last_number(&self) -> u64 {
        self.needed.last().copied().unwrap_or(0)
    }

    /// Notes a new backup among `all`. If a needed one has gone, that counts as a failed check.
    pub(super) fn note_backup(
        records: &Records<'_>,
        id: String,
        saved: &Backup,
        all: &[Backup],
        observer: &dyn Observer,
    ) -> Result<()> {
        let mut history: Self = records.read()?;
        let present = BTreeSet::from_iter(all.iter().filter_map(|it| it.tagged(NUMBER)));
        if history.repository == id && !history.needed.is_subset(&present) {
            let mut check: Check = records.read()?;
            let why = "has found that the previous backup, or one that was kept by name, has gone";
            observer.note(&format!("Warning: the job {why}."));
            // The alarm stays until an operator checks the repository, or for a day.
            check.backup_unix_ms = saved.unix_ms();
            check.attempts.end(Some(why.to_owned()), Clock::read().now_unix_ms);
            records.write(&check)?;
        }
        let kept = all
            .iter()
            .rev()
            .filter(|it| it.kept_as().is_some() && it.file_system() == saved.file_system());
        history.needed = kept
            .take(KEPT_MAX)
            .chain([saved])
            .filter_map(|it| it.tagged(NUMBER))
            .collect();
        records.write(&Self {
            repository: id,
            is_untried: history.is_untried && saved.original.is_none(),
            ..history
        })
    }
}

/// Records that the operator has chosen this repository in place of the present one.
pub(crate) fn note_setup(repository: &Repository, socket: &Path) -> Result<()> {
    let (records, id) = (Records::of_timer(socket), repository.id()?);
    let mut history: History = records.read()?;
    history.replaced.insert(0, history.repository.clone());
    history.replaced.retain(|it| *it != id && !it.is_empty());
    history.is_untried = true;
    history.replaced.dedup();
    history.replaced.truncate(REPLACED_MAX);
    records.write(&history)
}

/// Fails if this node's settings still name a replaced repository, as on a machine that was restored from an image.
pub fn check_current(repository: &Repository, socket: &Path, settings: &Path) -> Result<()> {
    // The backup itself reports a daemon or a repository that does not answer.
    let History { replaced, .. } = Records::new(socket, repository, settings).read().unwrap_or_default();
    ensure!(
        replaced.is_empty() || !repository.id().is_ok_and(|id| replaced.contains(&id)),
        "this node's backup.env names a repository that has been replaced. Repeat `holdfast backup setup` with the one to use"
    );
    Ok(())
}
