//! Supervises a database and a PBX that are modelled systemd services, with the Asterisk profile's timers.
//!
//! The model has jobs that wait for their permit, the settings of `Restart=`, the signals of two versions of systemd,
//! and answers that come late. The real `History`, `Reading` and `Pbx` decide. Each seed plays one scenario and checks
//! its rule.

mod agent;
mod service;

use std::time::Duration;

use holdfast_config::Unit;

use self::agent::Node;
use self::service::{Restart, Service};
use crate::mutation::{self, Mutation};
use crate::world::probe;

const DATABASE: usize = 0;
const PBX: usize = 1;
const SEEDS: std::ops::Range<u64> = 0..240;
const PROGRAMS_ERROR: &str = "cannot read pbx.conf";

type Verdict = Result<(), String>;
type Story = fn(&mut Random) -> Verdict;

const STORIES: [Story; 12] = [
    an_orderly_exit_moves_nothing,
    orderly_restarts_are_no_faults,
    every_crash_counts,
    a_crash_during_maintenance_is_only_an_event,
    a_service_that_dies_in_each_start_is_given_up,
    two_hangs_do_not_add_up,
    two_hangs_take_the_time_of_the_slower,
    a_pbx_that_waits_for_its_database_is_not_killed,
    crashes_while_the_database_is_down_count_as_one,
    a_unit_serves_from_the_moment_that_it_answers,
    fast_probes_blame_no_unit_for_its_database,
    fast_probes_blame_no_unit_for_the_mount,
];

/// SplitMix64.
#[derive(Clone)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.next() % (most - least + 1)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.next()).unwrap() % choices.len()]
    }
}

fn require(holds: bool, otherwise: &str) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn policy(name: &str, restarts: u32) -> Unit {
    Unit {
        health_every: Duration::from_secs(2),
        restarts,
        probes: vec![probe(None)],
        ..Unit::named(name)
    }
}

/// Returns a node on which nothing has been started yet. Only the PBX has this budget and this `Restart=`.
fn node(random: &mut Random, restarts: u32, restart: Restart, latency_ms_max: u64) -> Node {
    let database = Service::new(random, Restart::OnFailure, 1500);
    // A start of the PBX can take longer than three checks.
    let pbx = Service::new(random, restart, 15_000);
    let policies = vec![policy("database", 1), policy("pbx", restarts)];
    Node::new(policies, vec![database, pbx], latency_ms_max, Random(random.next()))
}

/// Starts both services, and lets their grace periods and a part of an interval pass.
fn start(node: &mut Node, random: &mut Random) -> Verdict {
    require(node.run_until(90_000, Node::is_healthy), "the units did not start")?;
    node.run(random.between(13_000, 16_000));
    require(node.is_untouched(), "a healthy start was taken for a failure")
}

fn any_restart(random: &mut Random) -> Restart {
    random.pick(&[Restart::No, Restart::OnFailure, Restart::Always])
}

/// A busy machine answers after up to two seconds.
fn any_latency(random: &mut Random) -> u64 {
    random.pick(&[20, 300, 2000])
}

fn a_unit_serves_from_the_moment_that_it_answers(random: &mut Random) -> Verdict {
    let latency = any_latency(random);
    let mut node = node(random, 0, Restart::No, latency);
    node.services[DATABASE].report_late(80_000);
    node.services[PBX].report_late(80_000);
    let is_launched = |node: &Node| !node.services[PBX].read().is_down();
    require(node.run_until(30_000, is_launched), "the PBX has waited for systemd")?;
    require(
        node.services[DATABASE].listens(),
        "the PBX did not wait for its database",
    )?;
    require(
        node.run_until(40_000, Node::is_healthy),
        "status has waited for systemd",
    )?;
    node.run(90_000);
    start(&mut node, random)?;
    node.services[PBX].request_restart();
    require(
        node.run_until(20_000, |node| !node.is_healthy()),
        "nothing has restarted",
    )?;
    require(
        node.run_until(45_000, Node::is_healthy),
        "a restart has waited for systemd",
    )?;
    node.run(90_000);
    require(
        node.is_healthy() && node.is_untouched(),
        "a restart was taken for a failure",
    )
}

fn orderly_restarts_are_no_faults(random: &mut Random) -> Verdict {
    let latency = any_latency(random);
    let mut node = node(random, 0, Restart::Always, latency);
    start(&mut node, random)?;
    for _ in 0..4 {
        match random.pick(&[true, false]) {
            true => node.services[PBX].exit(),
            false => node.services[PBX].request_restart(),
        }
        // A second restart may meet the first in any phase.
        if random.pick(&[true, false]) {
            node.run(random.between(100, 8000));
            node.services[PBX].request_restart();
        }
        node.run(random.between(45_000, 50_000));
        require(node.is_healthy(), "the PBX did not come back")?;
    }
    require(node.is_untouched(), "an orderly restart was taken for a crash")
}

fn an_orderly_exit_moves_nothing(random: &mut Random) -> Verdict {
    let restart = any_restart(random);
    let latency = any_latency(random);
    let mut node = node(random, 0, restart, latency);
    start(&mut node, random)?;
    for _ in 0..3 {
        node.services[PBX].exit();
        node.run(70_000);
        require(node.is_healthy(), "the PBX did not come back")?;
    }
    require(node.is_untouched(), "an orderly exit was taken for a crash")
}

fn every_crash_counts(random: &mut Random) -> Verdict {
    let budget = random.pick(&[0, 1, 3]);
    let restart = any_restart(random);
    let latency = any_latency(random);
    let mut node = node(random, budget, restart, latency);
    start(&mut node, random)?;
    for crash in 1..=budget + 2 {
        node.failed_ms = 0;
        node.services[PBX].crash();
        // Without a standby, a PBX that has failed comes back too.
        node.run(random.between(70_000, 80_000));
        require(node.is_healthy(), "the PBX did not come back")?;
        require(node.events[PBX].len() == crash as usize, "a crash is not one event")?;
        match crash > budget {
            true => require(node.failed_ms >= 4000, "a crash without a budget asks for no failover")?,
            false => require(node.failed_ms == 0, "a crash within the budget asks for a failover")?,
        }
    }
    require(node.kills() == 0, "the start after a crash was killed")
}

fn a_crash_during_maintenance_is_only_an_event(random: &mut Random) -> Verdict {
    let restart = random.pick(&[Restart::OnFailure, Restart::Always]);
    let latency = any_latency(random);
    let mut node = node(random, 1, restart, latency);
    start(&mut node, random)?;
    node.maintenance = true;
    for _ in 0..3 {
        node.services[PBX].crash();
        node.run(45_000);
        require(node.is_healthy(), "the PBX did not come back")?;
    }
    require(node.events[PBX].len() == 3, "a crash is not one event")?;
    node.maintenance = false;
    node.services[PBX].crash();
    node.run(45_000);
    require(
        node.failed_ms == 0 && node.kills() == 0,
        "a crash during maintenance has counted",
    )
}

fn a_service_that_dies_in_each_start_is_given_up(random: &mut Random) -> Verdict {
    let budget = random.pick(&[0, 1, 2]);
    let restart = any_restart(random);
    let mut node = node(random, budget, restart, 20);
    node.services[PBX].dies_after_ms = Some(random.between(20, 1500));
    node.services[PBX].dies_orderly = random.pick(&[false, false, true]);
    require(node.run_until(30_000, Node::has_given_up), "it was not given up")?;
    // One more start may die before a check hears of the last.
    let deaths = node.services[PBX].deaths;
    require(
        (budget + 1..=budget + 2).contains(&deaths),
        "it was not given up when its budget was used",
    )?;
    node.run(4000);
    require(
        node.failure().contains(PROGRAMS_ERROR),
        "the program's error is not shown",
    )?;
    node.run(600_000);
    require(node.services[PBX].deaths < 25, "it is not retried with a growing delay")?;
    node.services[PBX].dies_after_ms = None;
    require(node.run_until(330_000, Node::is_healthy), "it was not retried")
}

fn two_hangs_do_not_add_up(random: &mut Random) -> Verdict {
    let restart = any_restart(random);
    let mut node = node(random, 1, restart, 20);
    start(&mut node, random)?;
    node.services[DATABASE].is_frozen = true;
    node.services[PBX].is_frozen = true;
    let limit = 25_000 + node.services[DATABASE].whole_start_ms();
    let is_replaced = node.run_until(limit, |node| node.services[PBX].kills > 0);
    require(is_replaced, "two hangs have added up")?;
    require(node.run_until(30_000, Node::is_healthy), "the PBX did not come back")?;
    require(node.failed_ms == 0, "one hang of each has asked for a failover")
}

/// The dependency's hang is found before the PBX's first probe has failed, as rtpengine's is.
fn two_hangs_take_the_time_of_the_slower(random: &mut Random) -> Verdict {
    let quick = Unit {
        health_every: Duration::from_millis(500),
        health_timeout: Duration::from_secs(1),
        ..policy("database", 1)
    };
    let services = [1500, 15_000].map(|start_ms_max| Service::new(random, Restart::No, start_ms_max));
    let mut node = Node::new(
        vec![quick, policy("pbx", 1)],
        services.into(),
        20,
        Random(random.next()),
    );
    start(&mut node, random)?;
    node.services[DATABASE].is_frozen = true;
    node.services[PBX].is_frozen = true;
    // Alone, the PBX would need one interval and three probes. One probe may be cut short when the database is back.
    let is_replaced = node.run_until(22_500, |node| node.services[PBX].kills > 0);
    require(is_replaced, "two hangs have added up")
}

fn a_pbx_that_waits_for_its_database_is_not_killed(random: &mut Random) -> Verdict {
    let restart = any_restart(random);
    let mut node = node(random, 1, restart, 20);
    // The database's recovery outlasts the PBX's count.
    node.services[DATABASE].start_ms = random.between(500, 30_000);
    start(&mut node, random)?;
    node.reconnect_ms = Some(random.between(0, 4000));
    match random.pick(&[true, false]) {
        true => node.services[DATABASE].is_frozen = true,
        false => node.services[DATABASE].crash(),
    }
    node.run(90_000);
    require(node.is_healthy(), "the units did not come back")?;
    require(node.services[PBX].kills == 0, "the PBX was killed for its database")
}

/// Returns a node that has started, and whose PBX has Kamailio's timers.
fn node_with_fast_probes(random: &mut Random) -> Result<Node, String> {
    let fast = Unit {
        health_every: Duration::from_millis(500),
        health_timeout: Duration::from_millis(900),
        ..policy("pbx", 1)
    };
    let services = [1500, 1500].map(|start_ms_max| Service::new(random, Restart::No, start_ms_max));
    let policies = vec![policy("database", 1), fast];
    let mut node = Node::new(policies, services.into(), 20, Random(random.next()));
    start(&mut node, random)?;
    Ok(node)
}

fn fast_probes_blame_no_unit_for_its_database(random: &mut Random) -> Verdict {
    let mut node = node_with_fast_probes(random)?;
    node.reconnect_ms = Some(0);
    node.services[DATABASE].is_frozen = true;
    node.run(60_000);
    require(node.is_healthy(), "the units did not come back")?;
    require(node.services[PBX].kills == 0, "the PBX was killed for its database")?;
    node.services[PBX].is_frozen = true;
    let is_replaced = node.run_until(3600, |node| node.services[PBX].kills > 0);
    require(is_replaced, "the check of the database has delayed the restart")
}

fn fast_probes_blame_no_unit_for_the_mount(random: &mut Random) -> Verdict {
    let mut node = node_with_fast_probes(random)?;
    node.services[PBX].is_frozen = true;
    node.run(random.between(500, 1000));
    node.writes_wait = true;
    node.run(random.between(500, 30_000));
    node.services[PBX].is_frozen = false;
    node.writes_wait = false;
    node.run(5000);
    require(node.is_untouched(), "the PBX was killed while writes waited")?;
    // A disk that is often slow must not protect a PBX that hangs.
    node.services[PBX].is_frozen = true;
    for _ in 0..3 {
        node.writes_wait = true;
        node.run(random.between(100, 1000));
        node.writes_wait = false;
        node.run(2000);
    }
    require(node.services[PBX].kills > 0, "a slow disk has protected a hung PBX")
}

fn crashes_while_the_database_is_down_count_as_one(random: &mut Random) -> Verdict {
    let mut node = node(random, 1, Restart::Always, 20);
    node.services[DATABASE].start_ms = random.between(500, 30_000);
    start(&mut node, random)?;
    node.crashes_without_database_ms = Some(random.between(20, 2000));
    match random.pick(&[true, false]) {
        true => node.services[DATABASE].crash(),
        false => node.services[DATABASE].request_restart(),
    }
    node.run(80_000);
    require(
        node.is_healthy() && node.failed_ms == 0,
        "one outage of the database has moved the PBX",
    )?;
    node.services[PBX].crash();
    require(node.run_until(10_000, Node::has_given_up), "those crashes were free")
}

/// Returns each seed that breaks a rule, and how.
fn violations() -> impl Iterator<Item = String> {
    SEEDS.filter_map(|seed| {
        let story = STORIES[usize::try_from(seed).unwrap() % STORIES.len()];
        let violation = story(&mut Random(seed)).err()?;
        Some(format!("seed {seed}: {violation}"))
    })
}

#[test]
fn supervision_keeps_its_rules() {
    assert_eq!(violations().next(), None);
}

#[test]
fn the_model_finds_each_mutation() {
    for (mutation, expected) in [
        (Mutation::CrashesAreFree, "asks for no failover"),
        (Mutation::NoGraceAfterCrash, "taken for a crash"),
        (Mutation::DeadStartIsAwaited, "not given up"),
        (Mutation::HangsAddUp, "added up"),
        (Mutation::NoProbeAfterDependency, "killed for its database"),
    ] {
        mutation::ACTIVE.set(Some(mutation));
        let is_found = violations().any(|violation| violation.contains(expected));
        assert!(is_found, "{mutation:?} is not found");
    }
}
