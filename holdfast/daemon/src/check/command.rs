//! `holdfast check`: has the daemon compare the three replicas, and shows where they differ. With `--store`, it
//! verifies the store of a stopped node instead.
//!
//! In the protobuf messages and the JSON, `mended` means repaired, and `odd_one_out` is the divergent replica.

mod store;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_cluster::terminal::target::Target;
use holdfast_cluster::terminal::{output, progress};
use holdfast_health::status::words::{bytes, count};
use holdfast_proto::control::check_event::Event;
use holdfast_proto::control::{CheckDifference, CheckProgress, CheckRequest, CheckVerdict};
use holdfast_system::escape::printable;
use serde_json::json;

/// The time limit for the daemon's next event. Each node reads a few MiB between two events.
const EVENT_WITHIN: Duration = Duration::from_secs(60);

const HELP: &str = "\
Examples:
  holdfast check
  holdfast check --repair
  holdfast check --store /var/lib/holdfast

Exit codes:
  0  the replicas are identical, or the store is intact
  1  the replicas differ, or the store has problems
  2  the check is incomplete or could not run";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Check {
    /// Print one JSON document at the end instead of text
    #[arg(long)]
    json: bool,
    /// Stop after N ranges of keys and blocks
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    max_ranges: u64,
    /// Compare only one digest per replica, without reading data
    #[arg(long, conflicts_with_all = ["repair", "full"])]
    quick: bool,
    /// Compare all metadata and read all data from the disks (the default)
    #[arg(long)]
    full: bool,
    /// Repair a divergent replica from the two that agree. With --store, make the repairs that need no peer
    #[arg(long)]
    repair: bool,
    /// Verify the metadata and checksums in the store of a stopped node instead. Only --repair changes it
    #[arg(long, value_name = "DIR", conflicts_with_all = ["quick", "full", "max_ranges", "socket", "config"])]
    store: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// The result of the comparison, with the command's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Same = 0,
    Different = 1,
    /// No difference was found, but not everything was compared.
    Incomplete = 2,
}

impl Outcome {
    fn of(verdict: &CheckVerdict, differences: &[CheckDifference]) -> Self {
        if verdict.differences > verdict.mended || (verdict.differences == 0 && !differences.is_empty()) {
            Self::Different
        } else if !verdict.not_checked.is_empty() {
            Self::Incomplete
        } else if verdict.same {
            Self::Same
        } else {
            Self::Different
        }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Same => "same",
            Self::Different => "different",
            Self::Incomplete => "incomplete",
        }
    }
}

impl Check {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        if let Some(store) = &self.store {
            return store::run(store, self.repair, self.json);
        }
        block_on(async {
            let daemon = Daemon::connect(self.target.resolve()?).await?;
            let mut client = daemon.client();
            let request = CheckRequest {
                max_ranges: self.max_ranges,
                repair: self.repair,
                quick: self.quick,
            };
            let mut events = daemon.answer(EVENT_WITHIN, client.check(request)).await?;
            let mut differences = Vec::new();
            loop {
                let event = match daemon.next(EVENT_WITHIN, &mut events).await {
                    Ok(event) => event.event,
                    Err(error) => {
                        progress::clear();
                        if self.json {
                            output::print(&format!("{:#}\n", aborted_json(&error, &differences)))?;
                        }
                        return Err(error.into());
                    }
                };
                match event {
                    Some(Event::Progress(progress)) => show_progress(&progress),
                    Some(Event::Difference(difference)) => {
                        progress::clear();
                        if !self.json {
                            output::print(&difference_lines(&difference))?;
                        }
                        differences.push(difference);
                    }
                    Some(Event::Verdict(verdict)) => {
                        progress::clear();
                        let outcome = Outcome::of(&verdict, &differences);
                        let text = if self.json {
                            format!("{:#}\n", verdict_json(outcome, &verdict, &differences))
                        } else {
                            verdict_lines(outcome, &verdict, self.max_ranges > 0)
                        };
                        output::print(&text)?;
                        return Ok(ExitCode::from(outcome as u8));
                    }
                    // This is a kind of event that only a newer daemon knows.
                    None => {}
                }
            }
        })
    }
}

/// Shows the progress line. It has a bar only once data is compared, because the total amount is known only after the
/// metadata, which is compared first.
fn show_progress(done: &CheckProgress) {
    let keys = count(done.keys, "key");
    let total = bytes(done.bytes_total);
    if done.bytes == 0 {
        progress::show(0, 0, format!("compared {keys} of metadata; {total} of data to compare"));
    } else {
        let text = format!("compared {} of {total}, and {keys} of metadata", bytes(done.bytes));
        progress::show(done.bytes, done.bytes_total, text);
    }
}

fn difference_lines(difference: &CheckDifference) -> String {
    let path = if difference.path.is_empty() {
        String::new()
    } else {
        format!(" ({})", printable(&difference.path))
    };
    // Each group lists nodes that agree with each other, such as `n1+n3`.
    let divergent = match difference.odd_one_out.as_str() {
        "" if difference.groups.iter().any(|group| group.contains('+')) => "the correct replica is unknown".to_owned(),
        "" => "no two nodes agree".to_owned(),
        divergent => format!("{divergent} is the divergent replica"),
    };
    let mut line = format!(
        "differs: {}{path}: {divergent} [{}]\n",
        printable(&difference.what),
        difference.groups.join(" | ")
    );
    if !difference.mended.is_empty() {
        line += &format!("  {}\n", difference.mended);
    }
    line
}

/// Formats the result as text. `is_limited` is true if `--max-ranges` was given.
fn verdict_lines(outcome: Outcome, verdict: &CheckVerdict, is_limited: bool) -> String {
    let compared = if verdict.keys == 0 && verdict.bytes == 0 {
        format!("the digests of the replicas, at log index {}", verdict.at_index)
    } else {
        format!(
            "{} of data read from disk on each node and {} of metadata, at log index {}",
            bytes(verdict.bytes),
            count(verdict.keys, "key"),
            verdict.at_index
        )
    };
    let mut text = match outcome {
        Outcome::Same if verdict.mended > 0 => format!(
            "same now: {} repaired in {compared}\n",
            count(verdict.mended, "difference")
        ),
        Outcome::Same => format!("same: {compared}\n"),
        Outcome::Different => format!(
            "different: {} in {compared}{}\n  Do not switch over to a divergent replica. Run `holdfast check \
             --repair`, and see \"Divergent replica\" in docs/troubleshooting.md.\n",
            count(verdict.differences, "difference"),
            match verdict.mended {
                0 => String::new(),
                repaired => format!("; {repaired} of them repaired"),
            }
        ),
        Outcome::Incomplete if verdict.mended > 0 => format!(
            "incomplete: {} repaired in {compared}, no other found\n",
            count(verdict.mended, "difference")
        ),
        Outcome::Incomplete => format!("incomplete: no difference found in {compared}\n"),
    };
    for node in &verdict.not_checked {
        text += &format!("  not checked: {node}\n");
    }
    // A check that stops at --max-ranges lists the remaining data as one entry. All other entries are nodes.
    if outcome == Outcome::Incomplete && verdict.not_checked.len() > usize::from(is_limited) {
        text += "  `holdfast status` shows what to do about these nodes. Then check again.\n";
    }
    text
}

/// Returns the JSON for a check that ended early: the differences found so far, without the totals of a verdict.
fn aborted_json(why: &impl std::fmt::Display, differences: &[CheckDifference]) -> serde_json::Value {
    json!({
        "verdict": "broken off",
        "same": false,
        "why": why.to_string(),
        "differences": differences.iter().map(difference_json).collect::<Vec<_>>(),
    })
}

fn difference_json(difference: &CheckDifference) -> serde_json::Value {
    json!({
        "what": difference.what,
        "path": (!difference.path.is_empty()).then_some(&difference.path),
        "groups": difference.groups,
        "mended": (!difference.mended.is_empty()).then_some(&difference.mended),
        "odd_one_out": (!difference.odd_one_out.is_empty()).then_some(&difference.odd_one_out),
    })
}

fn verdict_json(outcome: Outcome, verdict: &CheckVerdict, differences: &[CheckDifference]) -> serde_json::Value {
    json!({
        "verdict": outcome.word(),
        "same": outcome == Outcome::Same,
        "at_index": verdict.at_index,
        "bytes": verdict.bytes,
        "keys": verdict.keys,
        "difference_count": verdict.differences,
        "mended_count": verdict.mended,
        "differences": differences.iter().map(difference_json).collect::<Vec<_>>(),
        "not_checked": verdict.not_checked,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(same: bool, differences: u64, not_checked: &[&str]) -> CheckVerdict {
        let not_checked = not_checked.iter().map(ToString::to_string).collect();
        CheckVerdict {
            same,
            differences,
            not_checked,
            at_index: 42,
            bytes: 1 << 30,
            keys: 7,
            mended: 0,
        }
    }

    #[test]
    fn outcomes() {
        assert_eq!(Outcome::of(&verdict(true, 0, &[]), &[]), Outcome::Same);
        assert_eq!(Outcome::of(&verdict(false, 1, &[]), &[]), Outcome::Different);
        assert_eq!(Outcome::of(&verdict(false, 1, &["n3: down"]), &[]), Outcome::Different);
        assert_eq!(Outcome::of(&verdict(true, 0, &["n3: down"]), &[]), Outcome::Incomplete);
        assert_eq!(Outcome::of(&verdict(false, 0, &[]), &[]), Outcome::Different);
    }

    #[test]
    fn a_difference_names_the_divergent_replica() {
        let difference = CheckDifference {
            what: "data of inode 17 at 4096, 4096 bytes".into(),
            path: "pbx/a.wav".into(),
            groups: vec!["n1+n3".into(), "n2".into()],
            odd_one_out: "n2".into(),
            mended: String::new(),
        };
        let line = difference_lines(&difference);
        for part in ["inode 17", "pbx/a.wav", "n2 is the divergent replica", "n1+n3 | n2"] {
            assert!(line.contains(part), "{line}");
        }
        let json = verdict_json(
            Outcome::Different,
            &verdict(false, 1, &[]),
            std::slice::from_ref(&difference),
        );
        assert_eq!(json["same"], false);
        assert_eq!(json["differences"][0]["odd_one_out"], "n2");
        let json = aborted_json(&"n1 went away", std::slice::from_ref(&difference));
        assert_eq!(
            (&json["verdict"], &json["why"]),
            (&json!("broken off"), &json!("n1 went away"))
        );
        assert_eq!(json["differences"][0]["path"], "pbx/a.wav");
        let none = CheckDifference {
            what: "metadata".into(),
            ..CheckDifference::default()
        };
        assert!(difference_lines(&none).contains("no two nodes agree"));
    }

    #[test]
    fn an_incomplete_check_says_who_is_missing() {
        let text = verdict_lines(Outcome::Incomplete, &verdict(true, 0, &["n3: not reached"]), false);
        assert!(
            text.contains("not checked: n3: not reached") && text.contains("holdfast status"),
            "{text}"
        );
        let limited = |entries: &[&str]| verdict_lines(Outcome::Incomplete, &verdict(true, 0, entries), true);
        assert!(!limited(&["the remaining data"]).contains("about these nodes"));
        assert!(limited(&["n3: not reached", "the remaining data"]).contains("about these nodes"));
    }
}
