//! Gives an operator at a terminal a moment to cancel a command that is about to interrupt calls.
//!
//! This asks no question, because a script that somebody has started from a terminal must not block.

use std::path::Path;
use std::time::Duration;

use holdfast_daemon::report::view::Cluster;

use crate::local::Daemon;
use crate::{output, words};

const CANCEL_WITHIN: Duration = Duration::from_secs(5);

/// Returns the number of calls in progress if there are any, and if somebody is watching. With a node's name, only the
/// calls on that node count.
pub(crate) async fn calls_at_stake(socket: &Path, node: Option<&str>) -> Option<u64> {
    if !output::is_progress_shown() {
        return None;
    }
    // The command itself reports a daemon that does not answer.
    let status = Daemon::connect(socket.to_owned()).await.ok()?.cluster().await.ok()?;
    let count = Cluster::of(&status).calls()?.count?;
    (count > 0 && node.is_none_or(|node| node == status.active)).then_some(count)
}

pub(crate) async fn warn(socket: &Path, node: Option<&str>) {
    if let Some(count) = calls_at_stake(socket, node).await {
        let (calls, seconds) = (words::count(count, "call"), CANCEL_WITHIN.as_secs());
        output::progress("");
        output::complain(&format!(
            "This interrupts {calls} in progress. Press Ctrl-C within {seconds} seconds to cancel."
        ));
        tokio::time::sleep(CANCEL_WITHIN).await;
    }
}
