//! The record: the JSON file in which a procedure is stored, with the data that its steps need. Later releases read it,
//! so no field or variant may be renamed.

use anyhow::{Context as _, Result};
use holdfast_health::status::procedures::Progress;
use holdfast_host::procedures::Files;
use holdfast_system::{escape, processes};
use serde::{Deserialize, Serialize};

use super::{backups, drill, join, leave, migrate, restart, restore, setup, upgrade};
use crate::runner::Procedure;

/// The data that the checks and actions of one kind of procedure need.
#[derive(Serialize, Deserialize)]
pub(super) enum Job {
    Backups(backups::Job),
    Drill(drill::Tour),
    Join(join::Job),
    Leave(Box<leave::Job>),
    Migrate(Box<migrate::Job>),
    Restart(restart::Job),
    Restore(Box<restore::Job>),
    Setup(setup::Job),
    Upgrade(upgrade::Job),
}

/// The contents of the file. The type parameters let a record be written from references.
#[derive(Serialize, Deserialize)]
pub(super) struct Record<P = Procedure, J = Job> {
    /// The summary for `holdfast status`. The daemon reads only this field.
    pub progress: Progress,
    /// The daemon, not an operator, has started the process that wrote this record.
    pub is_unattended: bool,
    #[serde(default)]
    pub process: Process,
    /// When the PBX was told to stop, or 0.
    #[serde(default)]
    pub down_since_unix_ms: u64,
    pub procedure: P,
    pub job: J,
}

impl Record {
    pub(super) fn read(files: &Files) -> Result<Option<Self>> {
        let read = || anyhow::Ok(files.read()?.as_deref().map(serde_json::from_slice).transpose()?);
        read().with_context(|| {
            let path = escape::path(files.record());
            format!("reading {path}. If it is damaged, `holdfast procedure abort --force` deletes it")
        })
    }
}

impl<P: Serialize, J: Serialize> Record<P, J> {
    pub(super) fn write(&self, files: &Files) -> Result<()> {
        let written = files.write(&serde_json::to_vec(self)?);
        written.with_context(|| format!("writing {}", escape::path(files.record())))
    }
}

/// The process that wrote a record. It means something only while the procedure's lock is held.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Process {
    pub id: u32,
    /// The id of the parent process, which is the operator's command that shows this process's output.
    parent: i32,
}

impl Process {
    pub(super) fn own() -> Self {
        Self {
            id: std::process::id(),
            parent: rustix::process::Pid::as_raw(rustix::process::getppid()),
        }
    }

    /// Returns true if the operator's command has ended, so that the process has got another parent.
    pub(super) fn has_lost_terminal(self) -> bool {
        let status = processes::Process::with_id(self.id).status();
        status.is_some_and(|status| status.ppid != self.parent)
    }

    pub(super) fn is_suspended(self) -> bool {
        let status = processes::Process::with_id(self.id).status();
        status.is_some_and(|status| status.state.starts_with('T'))
    }
}
