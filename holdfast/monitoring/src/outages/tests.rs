use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::*;

const STEP_MS: u64 = 500;

/// Three nodes with unrelated clocks exchange their times, restart, and serve in turns. A quorum of two is up whenever
/// one serves.
#[test]
fn the_node_that_serves_next_measures_each_outage() {
    for seed in 0..200 {
        let mut dice = StdRng::seed_from_u64(seed);
        let mut trackers: [Tracker; 3] = Default::default();
        let mut clocks = [(); 3].map(|()| dice.random_range(0..1_000_000u64));
        let mut expected_ms = None;
        for _ in 0..10 {
            let server = dice.random_range(0..3);
            let absent = (server + dice.random_range(1..3)) % 3;
            let mut found = Vec::new();
            for _ in 0..dice.random_range(10..40) {
                clocks = clocks.map(|now| now + STEP_MS);
                for node in 0..3 {
                    found.extend(trackers[node].step(clocks[node], node == server, SETTLE_MS));
                }
                for (from, to) in [(server, 3 - server - absent), (3 - server - absent, server)] {
                    let unserved_ms = trackers[from].unserved_ms(clocks[from]);
                    trackers[to].hear(unserved_ms, clocks[to] + dice.random_range(0..100));
                }
            }
            let lengths = Vec::from_iter(found.iter().map(|(_, length_ms)| *length_ms));
            match (expected_ms, lengths.as_slice()) {
                (None, []) => {}
                (Some(expected_ms), [length_ms]) if length_ms.abs_diff(expected_ms) <= 2 * STEP_MS => {}
                _ => panic!("seed {seed}: {lengths:?} instead of {expected_ms:?}"),
            }
            let outage_ms = dice.random_range(2000..10_000_000);
            expected_ms = Some(outage_ms);
            for (tracker, now) in trackers.iter_mut().zip(&mut clocks) {
                *now += outage_ms;
                if dice.random() {
                    let stored = tracker.unserved_ms(*now);
                    (*tracker, *now) = (Tracker::default(), 5000);
                    tracker.hear(stored, *now);
                }
                assert_eq!(tracker.step(*now, false, SETTLE_MS), None);
            }
        }
    }
}

#[test]
fn a_moment_of_service_divides_two_outages() {
    let mut tracker = Tracker::default();
    tracker.hear(0, 1000);
    let samples = [(4000, true), (5000, true), (5500, false), (9000, true), (12_000, true)];
    let outages = samples
        .into_iter()
        .filter_map(|(now_ms, serves)| tracker.step(now_ms, serves, SETTLE_MS));
    assert_eq!(Vec::from_iter(outages), [(4000, 3000), (9000, 4000)]);
}

#[test]
fn a_node_without_its_agent_has_served_only_until_its_last_status() {
    let mut tracker = Tracker::default();
    assert!(!tracker.has_served_within(2000, 0));
    for now_ms in [1000, 5000] {
        tracker.step(now_ms, true, SETTLE_MS);
        assert!(tracker.has_served_within(2000, now_ms + 2000));
        assert!(!tracker.has_served_within(2000, now_ms + 2001));
    }
}

#[test]
fn an_outage_is_recorded_although_the_clock_is_behind() {
    let store = tempfile::tempdir().unwrap();
    let outage = || {
        let mut tracker = file::load(store.path());
        tracker
            .step(1000, true, SETTLE_MS)
            .or(tracker.step(5000, true, SETTLE_MS))
    };
    assert_eq!(outage(), None);
    let tomorrow = std::time::UNIX_EPOCH + Duration::from_millis(unix_ms() + 86_400_000);
    let file = std::fs::File::create(store.path().join("last-served")).unwrap();
    file.set_modified(tomorrow).unwrap();
    assert_eq!(outage(), Some((1000, u64::MAX)));
}

#[test]
fn a_failover_accounts_only_for_an_outage_of_its_own_length() {
    let failover = |began: u64, duration_ms: u64| {
        let draft = Draft::new(kind::FAILOVER, Severity::Warning, String::new())
            .with("failover", json!({ "began_unix_ms": began }))
            .with("duration_ms", duration_ms);
        Event::new(draft, "pbx", "n2", began + duration_ms)
    };
    assert!(accounts_for(&failover(100_900, 2000), &(100_000..103_400)));
    assert!(!accounts_for(&failover(136_000, 2000), &(100_000..138_000)));
    assert!(!accounts_for(&failover(100_900, 2000), &(100_000..138_000)));
}
