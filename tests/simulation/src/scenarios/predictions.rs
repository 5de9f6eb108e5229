//! Compares the answers of `holdfast why --if` with what then happens.

use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::status::Key;
use holdfast_health::status::why::Explanation;
use serde_json::{Value, json};

use super::register::give_and_wait;
use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use crate::clock::SECOND;
use crate::world::World;

const LINKS: [(u64, u64); 3] = [(1, 2), (1, 3), (2, 3)];
/// A standby has one of these, from ready to unable.
const DRAWBACKS: [Option<Finding>; 6] = [
    None,
    None,
    Some(Finding::Updating),
    Some(Finding::OtherSoftware),
    Some(Finding::ProgramMissing),
    Some(Finding::NoInterface),
];

/// Each of the eight combinations of cut links gets one fault or order.
pub fn why_if_predicts_the_outcome_with_any_links_cut(world: &mut World) {
    let priorities = world.random.one_of(&[[1, 1, 1], [1, 2, 3], [2, 2, 1]]);
    world.set_priorities(priorities);
    for combination in 0..1 << LINKS.len() {
        let (first, ..) = world.serve_with_register();
        let cuts = (0..).zip(LINKS).filter(|(bit, _)| combination >> bit & 1 == 1);
        for (_, (one, other)) in cuts {
            world.net.cut(one, other, FOR_GOOD);
            world.net.cut(other, one, FOR_GOOD);
        }
        // The clients pause for most of the time, which makes the run cheap. A cut-off standby still misses entries.
        world.run_for(SECOND / 2);
        world.clients.rest_until_us = world.now_us + 3 * FAILOVER_US + 2 * SECOND;
        world.run_for(FAILOVER_US);
        let active = world.active();
        for id in NODES.into_iter().filter(|id| Some(*id) != active) {
            let drawback = world.random.one_of(&DRAWBACKS);
            world.set_findings(id, Findings::from_iter(drawback));
        }
        world.run_for(2 * SECOND);

        let asked = active.unwrap_or(first);
        let (victim, what) = match (
            active,
            world.random.one_of(&["down", "down", "other", "drained", "pbx-failed"]),
        ) {
            (None, _) | (_, "other") => (world.others(asked).0, "down"),
            (Some(active), what) => (active, what),
        };
        let answer = why_if(world, asked, &format!("n{victim}={what}"));
        let drain = Key::Drain(&format!("n{victim}")).to_string();
        match what {
            "down" => world.cut_power(victim),
            "drained" => drop(world.give(victim, drain.clone(), true)),
            _ => world.break_pbx(victim),
        }
        expect(world, &answer, active);

        for id in NODES {
            world.set_findings(id, Findings::NONE);
            world.machines[id as usize - 1].pbx_broken_until_us = 0;
        }
        world.clients.rest_until_us = world.now_us;
        world.restore_everything();
        let active = world.expect_service(4 * FAILOVER_US);
        give_and_wait(world, active, &drain, false);
        give_and_wait(world, active, &Key::Clear.to_string(), true);
    }
}

fn why_if(world: &mut World, asked: u64, supposition: &str) -> Value {
    let facts = world
        .replica(asked)
        .node
        .view()
        .placement
        .clone()
        .expect("it has not halted");
    let event = json!({"nodes": ["n1", "n2", "n3"], "facts": *facts});
    let mut explanation = Explanation::of_event(&event).expect("these are facts");
    explanation.suppose(supposition).expect("the node exists");
    world.tell(&format!("why --if {supposition}: {}", explanation.text()));
    explanation.json()
}

fn expect(world: &mut World, answer: &Value, before: Option<u64>) {
    let has_moved = |world: &World| world.active().is_some_and(|id| Some(id) != before);
    world.run_until(world.now_us + 2 * FAILOVER_US, has_moved);
    let now = world.active().map(|id| format!("n{id}"));
    let is_as_predicted = match answer["action"].as_str() {
        Some("stay") => world.active() == before,
        Some("hold" | "nowhere") => now.is_none(),
        _ => answer["successors"]
            .as_array()
            .is_some_and(|names| names.contains(&json!(now))),
    };
    assert!(
        is_as_predicted,
        "the active node is {now:?}, but the prediction was {answer}"
    );
}
