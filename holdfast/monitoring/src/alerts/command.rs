//! Runs the alert command for one event. The event reaches it as data, never as part of a command line.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::events::Event;
use holdfast_logging::escape::printable;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Kills the command with all its children if it is dropped before the command has exited.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // There is an id only until the child is reaped, so the group cannot be another process's.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

pub(super) async fn run(words: &[String], event: &Event, sender: &str) -> anyhow::Result<()> {
    let problem = event.details.get("problem").and_then(|problem| problem["id"].as_str());
    let variables = [
        ("HOLDFAST_EVENT_ID", event.id.as_str()),
        ("HOLDFAST_EVENT_KIND", &event.kind),
        ("HOLDFAST_EVENT_SEVERITY", event.severity.as_str()),
        ("HOLDFAST_EVENT_TIME", &event.time),
        ("HOLDFAST_EVENT_NODE", event.node.as_deref().unwrap_or_default()),
        ("HOLDFAST_EVENT_MESSAGE", &event.message),
        ("HOLDFAST_EVENT_PROBLEM", problem.unwrap_or_default()),
        ("HOLDFAST_EVENT_TEXT", &super::text::plain(event)),
        ("HOLDFAST_CLUSTER", &event.cluster),
        ("HOLDFAST_SENDER", sender),
        ("PATH", PATH),
    ];
    let (program, arguments) = words.split_first().context("the command is empty")?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(variables.map(|(name, value)| (name, printable(value))))
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        // The output may hold secrets, such as the URL that the command called.
        .stderr(Stdio::null());
    // Starting a program reads its file, and that disk may hang.
    let started = tokio::task::spawn_blocking(move || command.spawn().map(Running)).await?;
    let mut running = started.with_context(|| format!("cannot start {program}"))?;
    if let Some(mut input) = running.0.stdin.take() {
        // The command does not have to read its input.
        let _ = input
            .write_all(format!("{}\n", serde_json::to_string(event)?).as_bytes())
            .await;
    }
    let status = running.0.wait().await?;
    ensure!(status.success(), "{program} ended with {status}");
    Ok(())
}
