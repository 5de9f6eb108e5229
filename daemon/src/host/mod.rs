//! What `setup`, `join`, `migrate` and `cluster restart` do to a machine, and the service through which they reach it.

pub mod files;
pub mod migration;
pub mod mounts;
mod restart;

use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use holdfast_proto::setup::host_server::Host;
use holdfast_proto::setup::{Done, MigrateRequest, RestartRequest};
use tonic::{Request, Response, Status};

use crate::local::LocalNode;
use crate::orders::Register;
use crate::peers::{Peers, admit};
use crate::sync::blocking;

pub use restart::is_up;
pub(crate) use restart::state as restart_state;

#[derive(Clone)]
pub(crate) struct HostService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
}

#[tonic::async_trait]
impl Host for HostService {
    async fn restart(&self, request: Request<RestartRequest>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        // A task of its own completes the request even if the command is killed.
        let task = tokio::spawn(restart::run(self.clone(), request.into_inner()));
        answer(task.await.unwrap_or_else(|panic| Err(panic.into())))
    }

    async fn migrate(&self, request: Request<MigrateRequest>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        let running = self.local.config.clone();
        answer(blocking(move || migration::prepare(&running, request.get_ref())).await?)
    }
}

fn answer(outcome: anyhow::Result<()>) -> Result<Response<Done>, Status> {
    outcome
        .map(|()| Response::new(Done {}))
        .map_err(|error| Status::failed_precondition(format!("{error:#}")))
}

/// Runs a program without a shell. The error quotes the command and its complaint.
pub fn run(words: &[impl AsRef<str>]) -> anyhow::Result<()> {
    output(words).map(drop)
}

/// Like `run`, and returns what the program has printed.
fn output(words: &[impl AsRef<str>]) -> anyhow::Result<String> {
    let words = Vec::from_iter(words.iter().map(AsRef::as_ref));
    let output = Command::new(words[0])
        .args(&words[1..])
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .output();
    let output = output.with_context(|| format!("starting {}", words[0]))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`{}` failed ({}): {}",
        words.join(" "),
        output.status,
        complaint.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
