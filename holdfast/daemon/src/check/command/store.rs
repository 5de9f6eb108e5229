//! `holdfast check --store`: prints the result of checking a stopped node's store.

use std::path::Path;
use std::process::ExitCode;

use holdfast_cluster::terminal::output::{complain, print};
use holdfast_health::status::words::{bytes, count};
use holdfast_setup::check;
use serde_json::json;

pub(super) fn run(directory: &Path, repair: bool, as_json: bool) -> anyhow::Result<ExitCode> {
    let checked = check::run(directory, repair, as_json)?;
    let left = checked.problems - checked.repaired;
    let code = ExitCode::from(u8::from(left > 0));
    if as_json {
        let document = json!({
            "sound": left == 0,
            "at_index": checked.at.0,
            "keys": checked.keys,
            "bytes": checked.bytes,
            "wrong": checked.problems,
            "mended": checked.repaired,
            "found": checked.found,
        });
        print(&format!("{document:#}\n"))?;
        return Ok(code);
    }
    let scope = format!(
        "{} of metadata and {} of data, as of log entry {}",
        count(checked.keys, "key"),
        bytes(checked.bytes),
        checked.at
    );
    let unlisted = checked.problems - checked.found.len() as u64;
    if unlisted > 0 {
        complain(&format!("and {unlisted} more"));
    }
    let text = match (left, checked.repaired) {
        (0, 0) => format!("intact: {scope}\n"),
        (0, repaired) => format!("intact now: {repaired} repaired; {scope}\n"),
        (left, repaired) => format!(
            "not intact: {} left, {repaired} repaired; {scope}\n  The remaining repairs need the peers. Start the \
             daemon, then run `holdfast scrub` for corrupt blocks and `holdfast check --repair` for other \
             differences.\n  If the daemon does not start, see \"Resync a node\" in docs/operations.md.\n",
            count(left, "problem")
        ),
    };
    print(&text)?;
    Ok(code)
}
