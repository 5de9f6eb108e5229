//! The result of a drill, as text and as JSON.

use std::fmt::Write as _;

use holdfast_health::status::view::phases;
use holdfast_health::status::words;
use holdfast_proto::failover::DrillResult;
use serde_json::{Map, Value, json};

/// Returns the phases of the failover with their times. The first write is left out, because it depends on the PBX. The
/// drill's test file, the marker, stands in for it.
fn timeline(result: &DrillResult) -> impl Iterator<Item = (&'static str, Option<u64>)> {
    let all = result.failover.iter().flat_map(phases);
    all.filter(|(name, _)| *name != "first_write")
}

pub(crate) fn to_json(result: &DrillResult) -> Value {
    let phases: Map<_, _> = timeline(result)
        .map(|(name, ms)| (format!("{name}_ms"), json!(ms)))
        .collect();
    json!({
        "passed": result.failure.is_empty(),
        "error": Some(&result.failure).filter(|why| !why.is_empty()),
        "from": result.from,
        "to": Some(&result.to).filter(|to| !to.is_empty()),
        "phases": phases,
        "silence_ms": result.silence_ms,
        "marker_survived": result.marker_survived,
    })
}

pub(crate) fn to_text(result: &DrillResult) -> String {
    let mut text = String::new();
    for (name, ms) in timeline(result) {
        let what = match name {
            "detected" => "failure detected",
            "lease" => "standby elected",
            "mounted" => "file system mounted",
            "vip" => "VIP added",
            "units" => "PBX healthy",
            other => other,
        };
        if let Some(ms) = ms {
            let _ = writeln!(text, "  {:>8}  {what}", words::seconds(ms));
        }
    }
    if let Some(silence) = result.silence_ms.map(words::seconds) {
        let _ = writeln!(
            text,
            "Phones had no answer for {silence}, from the loss of the VIP until the PBX was healthy."
        );
        // The drilled node answers phones until its lease ends, which a node that has really failed does not.
        if let Some(total) = timeline(result).filter_map(|(_, ms)| ms).max() {
            let _ = writeln!(
                text,
                "A real failure would take about {}, because phones also wait until it is detected.",
                words::seconds(total)
            );
        }
    }
    text += match result.marker_survived {
        Some(true) => "The test file survived.\n",
        Some(false) => "The test file was LOST.\n",
        None => "The test file could not be read.\n",
    };
    let DrillResult { from, to, failure, .. } = result;
    let _ = if failure.is_empty() {
        writeln!(
            text,
            "The drill passed: {to} is active, and {from} rejoins as a standby."
        )
    } else {
        writeln!(
            text,
            "The drill FAILED: {failure}. See `holdfast status` and `holdfast events`."
        )
    };
    text
}
