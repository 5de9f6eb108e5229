//! Formats the results of the demo.

use std::time::Duration;

use super::scenario::Outcome;
use crate::workload::client::silence;

/// One row for each fault.
pub(super) fn table(outcome: &Outcome) -> String {
    let row = |[fault, nodes, calls, least, median, most, new_call, commits]: [&str; 8]| {
        format!("{fault:<19}{nodes:<9}{calls:>10}{least:>9}{median:>9}{most:>9}{new_call:>10}{commits:>9}\n")
    };
    let seconds = |time: Option<&Duration>| time.map_or("-".to_owned(), |time| format!("{:.2} s", time.as_secs_f64()));
    let mut text = row(["", "", "calls", "silence", "silence", "silence", "first", "commit"]);
    text += &row([
        "fault",
        "nodes",
        "recovered",
        "min",
        "median",
        "max",
        "new call",
        "pause",
    ]);
    for recovery in &outcome.recoveries {
        let silences = &recovery.silences;
        let commit_pause = silence(&outcome.commits, recovery.began, recovery.ended).map(|(_, pause)| pause);
        text += &row([
            recovery.fault.name(),
            &format!("{} → {}", recovery.from, recovery.to),
            &format!("{} of {}", recovery.recovered, silences.len()),
            &seconds(silences.first()),
            &seconds(silences.get(silences.len() / 2)),
            &seconds(silences.last()),
            &seconds(Some(&recovery.first_new_call)),
            &seconds(commit_pause.as_ref()),
        ]);
    }
    let (restarts, faults) = (outcome.media_servers.saturating_sub(1), outcome.recoveries.len());
    text + &format!("\nrtpengine was started again {restarts} times for {faults} faults.\n")
}
