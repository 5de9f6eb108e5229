//! `holdfast scrub`: has this node's daemon read and verify its whole replica at once, and shows what it found.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::target::Target;
use holdfast_cluster::terminal::{output, progress};
use holdfast_health::status::words::{bytes, count};
use holdfast_proto::control::{Scrub as State, ScrubRequest};
use holdfast_system::escape::printable;

const EVENT_WITHIN: Duration = Duration::from_secs(60);

const HELP: &str = "\
Example:
  holdfast scrub

Exit codes:
  0  the store is intact, possibly after repairs
  1  corrupt or unverified data remains
  2  the scrub could not run";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Scrub {
    #[command(flatten)]
    target: Target,
}

impl Scrub {
    pub fn run(self) -> Result<ExitCode> {
        block_on(async {
            let daemon = Daemon::connect(self.target.resolve()?).await?;
            let mut client = daemon.client();
            let mut events = daemon.answer(EVENT_WITHIN, client.scrub(ScrubRequest {})).await?;
            loop {
                let event = daemon
                    .next(EVENT_WITHIN, &mut events)
                    .await
                    .inspect_err(|_| progress::clear())?;
                let state = event.scrub.unwrap_or_default();
                if !event.done {
                    progress::show(state.keys, state.keys_total, progress_text(&state));
                    continue;
                }
                progress::clear();
                output::print(&outcome(&state, &event.damaged))?;
                let is_intact = event.damaged.is_empty() && !state.metadata_differ && state.unjudged == 0;
                return Ok(ExitCode::from(u8::from(!is_intact)));
            }
        })
    }
}

fn progress_text(state: &State) -> String {
    format!(
        "{} of data and {} of metadata read; {} corrupt, {} repaired",
        bytes(state.bytes),
        count(state.keys, "key"),
        state.found,
        state.mended
    )
}

/// Formats the result. `damaged` describes the corrupt blocks that could not be repaired. In the protobuf message,
/// `mended` means repaired and `unjudged` means unverified.
fn outcome(state: &State, damaged: &[String]) -> String {
    let read = format!(
        "{} of data and {} of metadata read from this node's disk",
        bytes(state.bytes),
        count(state.keys, "key")
    );
    if state.found == 0 && damaged.is_empty() && !state.metadata_differ && state.unjudged == 0 {
        return format!("intact: {read}\n");
    }
    let verdict = match (damaged, state.metadata_differ) {
        ([], false) if state.unjudged > 0 => "unverified",
        ([], false) => "repaired",
        ([], true) => "different",
        _ => "corrupt",
    };
    let mut text = format!(
        "{verdict}: {read}; {} corrupt, {} repaired from a peer\n",
        count(state.found, "block"),
        state.mended
    );
    for block in damaged {
        text += &format!("  not repaired: {}\n", printable(block));
    }
    if state.unjudged > 0 {
        text += &format!(
            "  {} could not be verified, because this node was replaying its log or changing them. Scrub again when \
             `holdfast status` shows that it has caught up.\n",
            count(state.unjudged, "block")
        );
    }
    if state.metadata_differ {
        text += "  The metadata (names, attributes, checksums) does not match its digest: it is corrupt, or another \
             program changed it. If the other two replicas agree, this node is resynced automatically.\n";
    }
    text += "  Check the disk's health with `smartctl`: corruption often recurs.\n";
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_names_what_the_scrub_found() {
        let state = |found, mended| State {
            keys: 10,
            bytes: 1 << 20,
            found,
            mended,
            ..State::default()
        };
        assert!(outcome(&state(0, 0), &[]).starts_with("intact: "));
        let unsure = State {
            unjudged: 2,
            ..state(0, 0)
        };
        let text = outcome(&unsure, &[]);
        assert!(
            text.starts_with("unverified: ") && text.contains("2 blocks could not be verified"),
            "{text}"
        );
        let tampered = State {
            metadata_differ: true,
            ..state(0, 0)
        };
        let text = outcome(&tampered, &[]);
        assert!(
            text.starts_with("different: ") && text.contains("resynced automatically"),
            "{text}"
        );
        let text = outcome(&state(2, 2), &[]);
        assert!(
            text.starts_with("repaired: ") && text.contains("2 blocks corrupt, 2 repaired"),
            "{text}"
        );
        let text = outcome(&state(2, 1), &["inode 7 (/a), block at 0: nobody has it".into()]);
        assert!(
            text.starts_with("corrupt: ") && text.contains("not repaired: inode 7 (/a)"),
            "{text}"
        );
    }
}
