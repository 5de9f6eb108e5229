//! Gives an operator at a terminal a moment to cancel a command that is about to interrupt calls.
//!
//! This asks no question, because a script that somebody has started from a terminal must not block.

use std::path::Path;
use std::time::Duration;

use holdfast_health::status::view::Cluster;
use holdfast_health::status::words;

use crate::client;
use crate::client::idle::Interrupts;
use crate::terminal::{output, progress};

const CANCEL_WITHIN: Duration = Duration::from_secs(5);

/// Returns the number of calls that a command would interrupt, if there are any and standard error is a terminal.
pub async fn calls_at_stake(socket: &Path, interrupts: Interrupts<'_>) -> Option<u64> {
    if !progress::is_shown() {
        return None;
    }
    // Errors are ignored here, because the command itself reports a daemon that does not answer.
    let status = client::status(socket).await.ok()?;
    let cluster = Cluster::of(&status);
    let is_affected = match interrupts {
        Interrupts::Active => true,
        Interrupts::ActiveFor(to) => to != status.active && cluster.nodes.iter().any(|node| node.name == to),
        Interrupts::Node(node) => node == status.active,
    };
    cluster.calls()?.count.filter(|count| is_affected && *count > 0)
}

/// If calls would be interrupted, prints a warning and waits for `CANCEL_WITHIN`. Returns true if it has done so.
pub async fn warn(socket: &Path, interrupts: Interrupts<'_>) -> bool {
    let at_stake = calls_at_stake(socket, interrupts).await;
    if let Some(count) = at_stake {
        let calls = words::count(count, "call");
        let seconds = CANCEL_WITHIN.as_secs();
        output::note(&format!(
            "This interrupts {calls} in progress. Press Ctrl-C within {seconds} seconds to cancel."
        ));
        tokio::time::sleep(CANCEL_WITHIN).await;
    }
    at_stake.is_some()
}
