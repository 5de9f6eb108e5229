//! Compares the timers with what the event history shows: how long the PBX takes to start, and how long nodes have
//! paused, as a virtual machine may. It also reports whether a hold is set.

use holdfast_config::Timers;
use holdfast_health::status::words::seconds;
use holdfast_monitoring::events::kind;
use serde_json::Value;

use super::finding::{Check, Finding};
use super::node::Node;

const HOLD: Check = Check("hold");
const TIMERS: Check = Check("timers");

pub(super) async fn check(node: &Node) -> Vec<Finding> {
    let Some(config) = node.config().filter(|_| node.is_valid("timers")) else {
        return Vec::new();
    };
    let history = match node.status {
        Ok(_) => holdfast_monitoring::history::as_json(&node.socket).await.ok(),
        Err(_) => None,
    };
    let unread = || {
        TIMERS.skipped(
            "The history cannot be read, so the timers are not compared with it.",
            "",
        )
    };
    vec![
        judge_hold(&config.timers),
        history.map_or_else(unread, |events| judge_pauses(&config.timers, &events)),
    ]
}

/// Reports `timers.hold_ms`, the time for which the PBX is frozen instead of killed while there is no quorum.
fn judge_hold(timers: &Timers) -> Finding {
    if timers.hold.is_zero() {
        let advice = format!(
            "Set timers.hold_ms = {}, which is the default. The PBX is then frozen and continues.",
            Timers::default().hold.as_millis()
        );
        // The operator has chosen this, so it must not make `--strict` fail.
        return HOLD.skipped(
            "The hold is turned off, so a switch that restarts or a storage array that stalls kills the PBX.",
            advice,
        );
    }
    HOLD.ok(format!(
        "The PBX is held for up to {} without a quorum.",
        humantime::format_duration(timers.hold)
    ))
}

/// Advises a longer election timeout if a recorded pause was long enough to cause a failover, but shorter than that
/// failover with the start of the PBX. `events` are in the form of `holdfast events --json`, oldest first.
fn judge_pauses(timers: &Timers, events: &[Value]) -> Finding {
    let start_time = |event: &Value| {
        event["failover"]["units_ms"]
            .as_u64()?
            .checked_sub(event["failover"]["mounted_ms"].as_u64()?)
    };
    let Some(start_ms) = events.iter().rev().find_map(start_time) else {
        return TIMERS.skipped("The history has no start of the PBX yet.", "");
    };
    let tick_ms = timers.tick.as_millis() as u64;
    let election_ms = tick_ms * u64::from(timers.election_ticks);
    let pauses = events
        .iter()
        .filter(|event| event["kind"] == kind::PAUSE)
        .filter_map(|event| event["duration_ms"].as_u64());
    let facts = format!(
        "A failover begins after {}, and the PBX last took {} to start.",
        seconds(election_ms),
        seconds(start_ms)
    );
    match pauses
        .filter(|pause_ms| (election_ms..election_ms + start_ms).contains(pause_ms))
        .max()
    {
        None => TIMERS.ok(format!("{facts} No recorded pause would be better waited out.")),
        Some(pause_ms) => TIMERS.warning(
            format!(
                "{facts} A node has paused for {}, which is the shorter outage.",
                seconds(pause_ms)
            ),
            format!(
                "If such pauses recur, set timers.election_ticks = {}. See \"Virtual machines\" in docs/configuration.md.",
                (pause_ms + 1000).div_ceil(tick_ms).min(1000)
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status;
    use super::*;
    use serde_json::json;

    #[test]
    fn a_longer_timeout_is_advised_only_if_the_pause_is_the_shorter_outage() {
        let finding = |pause_ms: u64, start_ms: u64| {
            let start = json!({"kind": "election", "failover": {"mounted_ms": 1000, "units_ms": 1000 + start_ms}});
            judge_pauses(
                &Timers::default(),
                &[start, json!({"kind": "pause", "duration_ms": pause_ms})],
            )
        };
        assert!(finding(4000, 30_000).advice.unwrap().contains("election_ticks = 100"));
        assert_eq!(finding(4000, 500).status, Status::Ok);
        assert_eq!(finding(950, 30_000).status, Status::Ok);
        let without_hold = Timers {
            hold: std::time::Duration::ZERO,
            ..Timers::default()
        };
        assert!(judge_hold(&without_hold).advice.unwrap().contains("hold_ms = 300000"));
    }
}
