//! The record: the JSON file in which a procedure is stored, with the data that its steps need. Later releases read it,
//! so no field or variant may be renamed.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use holdfast_health::status::procedures::Progress;
use holdfast_system::{escape, processes};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::job::Job;
use crate::procedure::files::Files;
use crate::procedure::runner::Procedure;

/// The contents of the file. The type parameter lets a record be written from a reference.
#[derive(Serialize, Deserialize)]
pub struct Record<P = Procedure> {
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
    /// The only key is `Job::KEY`.
    pub job: BTreeMap<String, Box<RawValue>>,
}

impl Record {
    pub fn read(files: &Files) -> Result<Option<Self>> {
        let read = || anyhow::Ok(files.read()?.as_deref().map(serde_json::from_slice).transpose()?);
        read().with_context(|| {
            let path = escape::path(files.record());
            format!("reading {path}. If it is damaged, `holdfast procedure abort --force` deletes it")
        })
    }

    pub fn job<J: Job>(&self) -> Result<J> {
        let job = self.job.get(J::KEY).map_or("null", |job| job.get());
        serde_json::from_str(job).with_context(|| {
            let command = &self.progress.command;
            format!("reading the record of `holdfast {command}`. If it is damaged, `holdfast procedure abort --force` deletes it")
        })
    }
}

impl<P: Serialize> Record<P> {
    pub fn write(&self, files: &Files) -> Result<()> {
        let written = files.write(&serde_json::to_vec(self)?);
        written.with_context(|| format!("writing {}", escape::path(files.record())))
    }
}

/// The process that wrote a record. It means something only while the procedure's lock is held.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Process {
    pub id: u32,
    /// The id of the parent process, which is the operator's command that shows this process's output.
    parent: i32,
}

impl Process {
    pub fn own() -> Self {
        Self {
            id: std::process::id(),
            parent: rustix::process::Pid::as_raw(rustix::process::getppid()),
        }
    }

    /// Returns true if the operator's command has ended, so that the process has got another parent.
    pub fn has_lost_terminal(self) -> bool {
        let status = processes::Process::with_id(self.id).status();
        status.is_some_and(|status| status.ppid != self.parent)
    }

    pub(crate) fn is_suspended(self) -> bool {
        let status = processes::Process::with_id(self.id).status();
        status.is_some_and(|status| status.state.starts_with('T'))
    }
}
