//! Runs the simulator on the runs that are known to reach a bug, on all scenarios and on samples of seeds. CI also runs
//! the ignored tests, which take longer. `make sim` runs more seeds, or repeats one.

use std::collections::BTreeSet;

use holdfast_simulation::{
    ENUMERATED, Options, Outcome, SCENARIOS, run, run_actions, run_history, run_scenario, shrink,
};

/// For each mutation, a run that finds it. `make soak STEPS=mutations` fails if one of these runs no longer does.
const FINDING_RUNS: &str = include_str!("../../mutations/seeds.txt");

fn outcome_of(seed: u64) -> Outcome {
    run(&Options {
        seed,
        ..Options::default()
    })
}

fn must_be_kept(outcome: &Outcome) {
    if let Some(broken) = &outcome.broken {
        panic!(
            "{}\nseed {} breaks a promise after {:.3} s: {}: {}\nmake it small with: SEEDS=1 FROM={} make sim",
            outcome.story.join("\n"),
            outcome.seed,
            broken.at_us as f64 / 1e6,
            broken.promise,
            broken.facts,
            outcome.seed
        );
    }
}

fn on_all_cores(seeds: std::ops::Range<u64>, check: impl Fn(u64) + Sync) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for core in 0..cores {
            let (seeds, check) = (seeds.clone(), &check);
            scope.spawn(move || seeds.skip(core).step_by(cores).for_each(check));
        }
    });
}

#[test]
#[ignore = "a larger sample, for CI"]
fn every_promise_is_kept_in_a_sample_of_runs() {
    on_all_cores(1..251, |seed| must_be_kept(&outcome_of(seed)));
}

#[test]
fn every_promise_is_kept_in_the_runs_that_find_the_mutations() {
    // Many mutations share a run. The mutation's name is the first word of a line.
    let lines = FINDING_RUNS.lines().filter(|line| !line.starts_with('#'));
    let runs: BTreeSet<&str> = lines.map(|line| line.split_once(' ').unwrap().1).collect();
    let runs: Vec<&str> = runs.into_iter().collect();
    assert!(!runs.is_empty());
    on_all_cores(0..runs.len() as u64, |position| {
        let words: Vec<&str> = runs[position as usize].splitn(3, ' ').collect();
        let options = Options {
            seed: words[1].parse().unwrap(),
            ..Options::default()
        };
        match words[0] {
            "random" => must_be_kept(&run(&options)),
            // The next test plays each scenario with its first seed.
            "scenario" if options.seed < SCENARIOS.len() as u64 => {}
            "scenario" => assert_scenario_holds(options.seed),
            "history" => assert_history_holds(&run_history(&options)),
            "actions" => assert_history_holds(&run_actions(&options, words[2]).unwrap()),
            kind => panic!("tests/mutations/seeds.txt has the unknown kind of run {kind}"),
        }
    });
}

#[test]
fn every_scenario_comes_out_as_it_must() {
    on_all_cores(0..SCENARIOS.len() as u64, assert_scenario_holds);
}

#[test]
#[ignore = "a larger sample, for CI"]
fn every_scenario_comes_out_as_it_must_with_three_more_seeds() {
    let count = SCENARIOS.len() as u64;
    on_all_cores(count..4 * count, assert_scenario_holds);
}

/// A restored survivor commits only an empty entry and a check in a term that it has used before, and is then resynced.
#[test]
fn a_resync_may_replace_entries_that_change_nothing() {
    must_be_kept(&outcome_of(119_351));
}

/// Empty nodes take an order from a survivor, which is then lost, and go on to create a file system.
#[test]
fn a_new_file_system_has_no_orders_of_an_earlier_one() {
    must_be_kept(&outcome_of(119_648));
}

/// A survivor is reverted after two nodes have copied its files, but before they have the entries that wrote those.
#[test]
fn copies_of_a_reverted_survivor_report_a_conflict_and_are_replaced() {
    must_be_kept(&outcome_of(540_378_029));
}

/// `holdfast-sim --scenarios` plays the same scenario for the same seed.
fn assert_scenario_holds(seed: u64) {
    let scenario = &SCENARIOS[seed as usize % SCENARIOS.len()];
    let options = Options {
        seed,
        ..Options::default()
    };
    let outcome = run_scenario(&options, scenario);
    assert_eq!(
        outcome.broken,
        None,
        "{}\n{}: repeat it with `holdfast-sim --scenarios --seed {seed}`",
        outcome.story.join("\n"),
        scenario.name
    );
}

/// Sequences of an operator's actions that once ended wrongly, or that each need one rule to end well.
const HISTORIES: [&str; 14] = [
    "off 2, rehearse 3, wait, wait, off 1!, off 3!, on 2!, revert 3, on 1",
    "hot-snapshot 2, rehearse 3, wait, wait, off 1!, off 3!, revert 2, revert 3, on 1",
    "rehearse 3, restart-all, revert 3",
    "off 3, recover 3!, off 3, off 2, wait, on 2, on 3",
    "cut 3, recover 3, off 2, on 2, wait, wait, heal",
    "others-off 3, recover 3, wait, off 3, others-on 3, on 3",
    "off 3, others-off 3, recover 3!, others-on 3",
    "hot-snapshot 3, cut 3, recover 3, wait, swap 3, heal, restart-all, swap 3",
    "stop 3, revert-others 3, on 3",
    "restart-all, stop 3, revert-others 3, restart-all, restart-all, on 3",
    "stop 3, revert-others 3, others-off 3, revert 2, on 3, on 1",
    "restore-others 3, turn-over, on 3",
    "off 3, empty 1, empty 2, confirm 1",
    "others-off 1, empty 1, empty 2, empty 3, empty 1, empty 2, empty 3",
];

#[track_caller]
fn assert_history_holds(outcome: &Outcome) {
    assert_eq!(
        outcome.broken,
        None,
        "seed {}:\n{}",
        outcome.seed,
        outcome.story.join("\n")
    );
}

#[test]
fn known_sequences_of_an_operator_s_actions_end_well() {
    on_all_cores(0..HISTORIES.len() as u64, |seed| {
        let options = Options {
            seed,
            ..Options::default()
        };
        assert_history_holds(&run_actions(&options, HISTORIES[seed as usize]).unwrap());
    });
}

/// The first store is obsolete beside a side that was restored to a prefix of its log. The second is unrelated to the
/// winner, and has lost its commit index in a power cut.
#[test]
fn the_export_that_status_advises_has_every_unshared_write() {
    for (seed, actions) in [
        (2522, "revert-others 3, recover 1, revert-others 2!"),
        (
            2755,
            "revert-others 2, rehearse 2!, turn-over, confirm 1, others-off 3, confirm 3, others-on 3, swap 3, \
             replace 1, revert-others 3",
        ),
    ] {
        let options = Options {
            seed,
            ..Options::default()
        };
        assert_history_holds(&run_actions(&options, actions).unwrap());
    }
}

/// A standby meets the new store of a replaced node. That node and the leader are then reverted to a time before the
/// replacement. The seed decides that the leader is not the node whose store the standby ignores.
#[test]
fn a_standby_accepts_the_earlier_store_to_which_its_leader_replicates() {
    let options = Options {
        seed: 2676,
        ..Options::default()
    };
    assert_history_holds(&run_actions(&options, "idle: replace 3, swap 2!, revert-others 2").unwrap());
}

/// `make soak STEPS=histories` plays all enumerated sequences.
#[test]
#[ignore = "a larger sample, for CI"]
fn a_sample_of_an_operator_s_actions_ends_well() {
    on_all_cores(0..60, |number| {
        let seed = if number < 30 {
            number * 73 % ENUMERATED
        } else {
            ENUMERATED + number
        };
        assert_history_holds(&run_history(&Options {
            seed,
            ..Options::default()
        }));
    });
}

#[test]
fn a_seed_is_a_whole_run() {
    for seed in [5, 10_001] {
        let (one, again, other) = (outcome_of(seed), outcome_of(seed), outcome_of(seed + 1));
        assert_eq!((&one.trace, &one.figures), (&again.trace, &again.figures));
        assert_ne!(one.trace, other.trace);
        assert!(one.figures.acknowledged() > 0 && !one.figures.faults.is_empty());
    }
}

/// Checks the simulator itself. No software can keep its promises on a disk that confirms syncs without doing them, so
/// the simulator must report a broken promise.
#[test]
#[ignore = "shrinking the run takes a minute, so only CI does it"]
fn a_disk_that_lies_is_found_out() {
    let found = (1..=20).find_map(|seed| {
        let options = Options {
            seed,
            lying_disks: true,
            ..Options::default()
        };
        let outcome = run(&options);
        outcome.broken.is_some().then_some((options, outcome))
    });
    let (options, outcome) = found.expect("one of twenty runs breaks a promise");
    let promise = outcome.broken.as_ref().unwrap().promise;
    let (smaller, skip) = shrink(&options, outcome);
    assert!(!skip.is_empty(), "faults that don't matter are left out");
    assert_eq!(smaller.broken.unwrap().promise, promise);
}
