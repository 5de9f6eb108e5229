//! Runs the alert command for one event. The event reaches it as data, never as part of a command line.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_system::escape::printable;
use holdfast_system::program::Output;
use holdfast_system::{Limit, Program};

use crate::events::Event;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs the program and arguments in `words`, with the event in its environment and as JSON on its standard input.
/// Dropping the future kills the command with all its children.
pub(super) async fn run(words: &[String], event: &Event, sender: &str, within: Duration) -> anyhow::Result<()> {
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
    let mut command = Program::new(program, Limit::Total(within));
    command
        .args(arguments)
        .env_clear()
        .envs(variables.map(|(name, value)| (name, printable(value))))
        .input(format!("{}\n", serde_json::to_string(event)?).into_bytes())
        .output_to(Output::Discarded);
    // The error leaves out what the command has printed. That may hold secrets, such as the URL that it called.
    let status = command.capture_async().await?.status;
    ensure!(status.success(), "{program} ended with {status}");
    Ok(())
}
