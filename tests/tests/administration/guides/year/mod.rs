//! Simulates a year of ordinary operation at an Asterisk site. Administration tasks and faults are chosen from a seed,
//! and the result is judged from outside the cluster.
//!
//! `events.toml` lists the events. docs/internals/testing.md describes the four rules that must hold.

mod observer;
mod plan;
mod round;
mod site;
mod timeline;

use observer::Observer;
use site::Site;

fn setting(name: &str) -> Option<String> {
    std::env::var(format!("HOLDFAST_YEAR_{name}"))
        .ok()
        .filter(|it| !it.is_empty())
}

#[test]
fn ordinary_operation_keeps_the_promises() {
    // `make year` sets a seed, and must fail instead of skipping.
    if setting("SEED").is_none() && super::skips_without_asterisk() {
        return;
    }
    let seed = setting("SEED").map_or(1, |it| it.parse().expect("SEED must be a number"));
    let count = setting("EVENTS").map_or(6, |it| it.parse().expect("EVENTS must be a number"));
    let table = plan::table();
    let rounds = setting("ONLY").map_or_else(
        || plan::draw(&table, seed, count),
        |it| plan::parse(&table, &it).unwrap(),
    );
    eprintln!("make year SEED={seed} EVENTS={count}");
    let site = Site::build();
    let mut failures = Vec::new();
    Observer::watch(&site, |observer| {
        for (number, round) in rounds.iter().enumerate() {
            let name = plan::name(round);
            site.log(&format!("== {}/{} {name}", number + 1, rounds.len()));
            let mut broken = Vec::new();
            let ended = round::play(&site, observer, round, &mut broken);
            broken.extend(ended.as_ref().err().map(|error| format!("{error:#}")));
            let commands = site.take_commands();
            if !broken.is_empty() {
                let report = format!("FAILED: {}\nmake year ONLY={name}", broken.join("\nFAILED: "));
                eprintln!("{report}\nThe journals are in {}", site.save_journals().display());
                failures.push(format!("{report}\n{commands}"));
            }
            if ended.is_err() {
                break;
            }
        }
    });
    assert!(
        failures.is_empty(),
        "make year SEED={seed} EVENTS={count}\n\n{}",
        failures.join("\n\n")
    );
    super::sh(&site.machines.all()[0], "holdfast check");
}
