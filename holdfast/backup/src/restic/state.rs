//! Reads and writes the backup job's records in the register, and takes turns with the other nodes.
//!
//! The *register* has the values that the nodes share outside the log (docs/internals/adr/0039-the-register.md). A
//! *turn* is a claim on a job that the daemon holds for this process, so that no other node runs the job meanwhile.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use anyhow::{Context as _, Result};
use holdfast_cluster::client::{self, ANSWER_WITHIN, Daemon, block_on};
use holdfast_cluster::server::SETTINGS_FILE;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::defaults::CONFIG_FILE;
use holdfast_health::status::backups::{Check, State};
use holdfast_health::status::view::Cluster;
use holdfast_proto::backups::jobs_client::JobsClient;
use holdfast_proto::backups::{self, TurnRequest};
use tokio::sync::oneshot;

use super::Repository;

/// Returns the path of the job's settings, which are next to the configuration file.
pub(crate) fn settings_file(target: &Target) -> PathBuf {
    let config = target.config.as_deref().unwrap_or(Path::new(CONFIG_FILE));
    config.with_file_name(SETTINGS_FILE)
}

/// Access to the job's records, through the local daemon.
pub(super) struct Records {
    pub(super) socket: PathBuf,
    /// True if the caller uses the repository of the timer's job, which is what the records are about. For any other
    /// repository, they read as empty and are never written.
    pub(super) is_timer_repository: bool,
}

/// This node's turn at a job. Dropping it ends the turn.
pub(super) struct Turn {
    /// Disconnects when the thread that holds the turn has ended.
    taken: Receiver<Result<()>>,
    /// Dropping this tells that thread to end.
    _end: oneshot::Sender<()>,
}

impl Turn {
    /// Returns true if the daemon has stopped, so that another node may have the turn now.
    pub(super) fn is_lost(&self) -> bool {
        !matches!(self.taken.try_recv(), Err(TryRecvError::Empty))
    }
}

impl Records {
    /// Opens the records for a command that uses this repository. It counts as the timer's if the job's settings name
    /// it, or if it has the id that the last check has seen.
    pub(super) fn new(target: &Target, repository: &Repository) -> Result<Self> {
        let mut records = Self::of_timer(&target.resolve()?);
        let has_same_id = || anyhow::Ok(records.read::<Check>()?.repository == repository.id()?);
        records.is_timer_repository =
            repository.is_configured_in(&settings_file(target)) || has_same_id().unwrap_or(false);
        Ok(records)
    }

    /// Opens the records of the timer's repository.
    pub(super) fn of_timer(socket: &Path) -> Self {
        Self {
            socket: socket.to_owned(),
            is_timer_repository: true,
        }
    }

    pub(super) fn read<T: State>(&self) -> Result<T> {
        let status = block_on(client::status(&self.socket))?;
        Ok(if self.is_timer_repository {
            T::of(&Cluster::of(&status).orders)
        } else {
            T::default()
        })
    }

    pub(super) fn write<T: State>(&self, state: &T) -> Result<()> {
        if !self.is_timer_repository {
            return Ok(());
        }
        let state = backups::State {
            name: T::NAME.to_owned(),
            value: serde_json::to_string(state)?,
        };
        let request = async |to| JobsClient::new(to).set_state(state).await;
        client::ask(&self.socket, ANSWER_WITHIN, request)?;
        Ok(())
    }

    /// Takes the turn at a job. Returns `None` if the job is running and `wait` is false.
    pub(super) fn take_turn(&self, job: &str, wait: bool) -> Result<Option<Turn>> {
        let socket = self.socket.clone();
        let request = TurnRequest {
            job: job.to_owned(),
            wait,
        };
        let (report, taken) = channel();
        let (_end, ended) = oneshot::channel();
        // The turn lasts as long as the daemon's stream, so a thread keeps that open. The first message grants the
        // turn.
        std::thread::spawn(move || {
            let hold = async {
                let mut client = JobsClient::new(Daemon::connect(socket).await?.channel());
                let mut stream = client.take_turn(request).await?.into_inner();
                if stream.message().await?.is_some() && report.send(Ok(())).is_ok() {
                    tokio::select! {
                        _ = stream.message() => {}
                        _ = ended => {}
                    }
                }
                anyhow::Ok(())
            };
            if let Err(error) = block_on(hold) {
                let _ = report.send(Err(error));
            }
        });
        let answer = taken.recv().ok().transpose().context("waiting for the other nodes")?;
        Ok(answer.map(|()| Turn { taken, _end }))
    }
}
