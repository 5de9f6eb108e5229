//! Runs another program with a deadline.

use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

const WITHIN: Duration = Duration::from_secs(20);

/// The error says why the program gave no result. An exit code other than 0 is a result.
pub(super) async fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(WITHIN, output).await {
        Ok(output) => output.map_err(|error| error.to_string()),
        Err(_) => Err(format!("it did not finish within {} s", WITHIN.as_secs())),
    }
}
