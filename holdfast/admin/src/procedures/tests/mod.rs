//! Every action of every procedure fails, is killed and is repeated, and each node is lost at it.

mod model;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use holdfast_status::orders::{STOP, drain};

use self::model::{Death, Fault, Model, Moment, NAMES};
use super::drill::Tour;
use super::{backups, leave, migrate, restart, restore, setup};
use crate::migrate::Stage;
use crate::runner::{Action, Outcome, Procedure, Runner, obstacles};

struct Case {
    name: &'static str,
    procedure: Procedure,
    model: Model,
    /// The procedure has had its whole effect.
    is_complete: fn(&Model) -> bool,
}

/// Returns a cluster whose first node serves.
fn serving_cluster() -> Model {
    let mut model = Model {
        active: Some(0),
        is_configured: true,
        is_installed: true,
        ..Model::default()
    };
    for node in &mut model.nodes {
        (node.instance, node.is_prepared, node.has_units) = (1, true, true);
    }
    model
}

fn migration(name: &'static str, begun: Option<Stage>, starts_pbx: bool) -> Case {
    let plan = migrate::Plan {
        names: NAMES.to_vec(),
        this: 0,
        adds_classes: true,
        outdated: Vec::new(),
        starts_pbx,
        begun,
        is_restarted: false,
    };
    let mut model = Model {
        active: Some(if begun.is_some() { 0 } else { 1 }),
        old_runs: starts_pbx && begun.is_none(),
        old_is_enabled: starts_pbx && begun.is_none_or(|stage| stage == Stage::Import),
        is_set_aside: matches!(begun, Some(Stage::Configure | Stage::Start)),
        is_configured: begun == Some(Stage::Start),
        is_installed: true,
        ..Model::default()
    };
    for node in &mut model.nodes {
        (node.instance, node.is_prepared) = (1, begun == Some(Stage::Start));
    }
    if begun.is_some() {
        model.orders = [STOP.to_owned(), drain("n2"), drain("n3")].into();
    }
    Case {
        name,
        procedure: plan.procedure(),
        model,
        is_complete: |model| model.nodes.iter().all(|node| node.is_prepared && node.has_units),
    }
}

fn cases() -> Vec<Case> {
    let rolling = restart::Restart {
        all: false,
        when_idle: true,
        deadline: None,
        timeout: Duration::from_secs(60),
    };
    let (mut outdated, mut new) = (serving_cluster(), serving_cluster());
    outdated.nodes.iter_mut().for_each(|node| node.is_outdated = true);
    (new.active, new.is_installed) = (None, false);
    for node in &mut new.nodes[1..] {
        (node.is_down, node.instance) = (true, 0);
    }
    let tour = Tour::new(NAMES.map(str::to_owned).to_vec());
    let restore = |name, is_resumed| Case {
        name,
        procedure: restore::procedure("restore", true, is_resumed),
        model: Model {
            has_marker: is_resumed,
            is_half_restored: is_resumed,
            ..serving_cluster()
        },
        is_complete: |model| !model.has_marker && !model.is_half_restored,
    };
    vec![
        migration("migrate", None, true),
        migration("migrate, begun before the final pass", Some(Stage::Import), true),
        migration("migrate, begun and set aside", Some(Stage::Configure), true),
        migration("migrate, begun and configured", Some(Stage::Start), true),
        Case {
            name: "migrate --from-links",
            procedure: migrate::conversion(&NAMES, 0, true),
            model: serving_cluster(),
            is_complete: |model| model.nodes.iter().all(|node| node.is_unlinked),
        },
        Case {
            name: "leave",
            procedure: leave::procedure(
                "n1",
                [1, 2],
                vec![STOP.to_owned(), drain("n2"), drain("n3")],
                Duration::ZERO,
            ),
            model: serving_cluster(),
            is_complete: |model| model.runs_alone && model.nodes.iter().all(|node| node.is_out),
        },
        Case {
            name: "backup setup",
            procedure: backups::procedure(&[(0, "n1"), (1, "n2"), (2, "n3")]),
            model: serving_cluster(),
            is_complete: |model| model.nodes.iter().all(|node| node.backs_up),
        },
        restore("restore", false),
        restore("restore, resumed", true),
        Case {
            name: "restart",
            procedure: rolling.procedure(&NAMES, &[(0, 1), (1, 1), (2, 1)], 0),
            model: outdated,
            is_complete: |model| model.nodes.iter().all(|node| node.instance == 2),
        },
        Case {
            name: "drill",
            procedure: tour.procedure("n1"),
            model: Model {
                tour: Some(tour),
                ..serving_cluster()
            },
            is_complete: |model| model.tour.as_ref().unwrap().passed == 3 && model.active == Some(0),
        },
        Case {
            name: "setup",
            procedure: setup::procedure(),
            model: new,
            is_complete: |model| model.is_installed && model.nodes.iter().all(|node| !node.is_down),
        },
    ]
}

/// Returns nothing if the process has died.
fn run(model: &mut Model, mut procedure: Procedure, is_earlier: bool) -> Option<Outcome> {
    let ended = catch_unwind(AssertUnwindSafe(|| {
        let runner = Runner::new(model, &mut procedure);
        if is_earlier { runner.take_over() } else { runner }.run()
    }));
    ended.map_err(|cause| assert!(cause.is::<Death>())).ok()
}

/// The daemon continues the procedure a few times, if its node is up.
fn supervise(model: &mut Model) {
    for _ in 0..3 {
        if let Some(record) = model.record.clone().filter(|_| !model.nodes[0].is_down) {
            run(model, record, true);
        }
    }
}

/// Returns the promise that a case breaks with this fault.
fn trial(case: &Case, at: usize, moment: Moment, fault: Fault) -> Result<(), &'static str> {
    let check = |holds: bool, promise| holds.then_some(()).ok_or(promise);
    let mut model = case.model.clone();
    model.fault = Some((at, moment, fault));
    let outcome = run(&mut model, case.procedure.clone(), false);
    if matches!(outcome, Some(Outcome::Finished | Outcome::Postponed(_))) {
        check(model.serves(), "success is reported without a PBX")?;
    }
    supervise(&mut model);

    // The cause is still there. Only a lasting failure or the loss of the procedure's own node may cost the service.
    let progress = model.record.as_ref().map(Procedure::progress);
    let is_setup = case.name == "setup";
    let has_moved_in_restore = model.has_marker && model.active != Some(0);
    let is_excused = matches!(fault, Fault::KeepsFailing | Fault::Loses(0)) || has_moved_in_restore || is_setup;
    // This is how release 5a04c3b has left it, and the model's operator does not repeat the command.
    let is_as_found = !case.model.serves() && model.orders == case.model.orders && model.record.is_none();
    if !model.serves() && !is_as_found {
        check(is_excused || is_stopped_after_move(&model), "the PBX is down")?;
        let is_reported = progress
            .as_ref()
            .is_some_and(|it| it.failure.is_some() || model.nodes[0].is_down);
        let has_other_alarm = model.has_marker || model.orders.contains(STOP) || model.nodes[0].is_down || is_setup;
        check(is_reported || has_other_alarm, "the PBX is down without an alarm")?;
    }

    // The operator fixes the cause, and does nothing else.
    (model.failing, model.is_disk_full) = (None, false);
    match fault {
        Fault::Loses(node) => model.boot(node),
        Fault::KilledAndLosesPeer => model.boot(2),
        _ => {}
    }
    supervise(&mut model);
    model.broken.map_or(Ok(()), Err)?;
    check(model.record.is_none(), "the procedure never ends")?;
    if model.has_left {
        return check(model.runs_alone, "the PBX stays down");
    }
    check(model.copied_out.is_none(), "a copy is left")?;
    check(!model.is_read_only, "the mount stays read-only")?;
    if is_setup {
        return check(
            model.is_installed || !model.has_some_files,
            "half a configuration is left",
        );
    }
    if (model.has_marker && model.active != Some(0)) || is_stopped_after_move(&model) || is_as_found {
        return Ok(());
    }
    check(model.serves(), "the PBX stays down")?;
    check(
        model.old_is_enabled || !model.old_runs,
        "the old PBX would not survive a reboot",
    )?;
    // An abort gives up the steps that would end the drains, and status then shows those as the operator's.
    check(model.orders.is_empty() || fault == Fault::Aborted, "an order is left")?;
    check(
        !(model.has_binds || model.nodes[0].backs_up || model.is_set_aside)
            || (case.is_complete)(&model)
            || fault == Fault::Aborted,
        "a node is left out",
    )
}

/// A restore that has lost its node cannot know what another has done since, so its order to stop stays in the status.
fn is_stopped_after_move(model: &Model) -> bool {
    !model.is_set_aside && model.is_configured && model.active != Some(0) && model.orders.contains(STOP)
}

fn faults(case: &Case) -> impl Iterator<Item = (usize, Moment, Fault)> {
    use Fault::*;
    let mut model = case.model.clone();
    run(&mut model, case.procedure.clone(), false);
    let kinds = [
        Fails,
        KeepsFailing,
        Repeats,
        Killed,
        KilledAndStarted,
        KilledAndLosesPeer,
        CtrlC,
        Aborted,
        DiskFull,
        Reboots,
    ];
    let kinds = kinds.into_iter().chain((0..3).map(Loses));
    let moments = [Moment::Before, Moment::Halfway, Moment::After];
    kinds.flat_map(move |fault| (1..=model.actions).flat_map(move |at| moments.map(|moment| (at, moment, fault))))
}

fn failures(case: &Case) -> impl Iterator<Item = String> {
    faults(case).filter_map(|(at, moment, fault)| {
        let promise = trial(case, at, moment, fault).err()?;
        Some(format!("{}: {fault:?} {moment:?} action {at}: {promise}", case.name))
    })
}

#[test]
fn without_a_fault_every_procedure_has_its_effect() {
    for Case {
        name,
        procedure,
        mut model,
        is_complete,
    } in cases()
    {
        // A later process gets the steps in their stored form.
        let procedure: Procedure = serde_json::from_value(serde_json::json!(procedure)).unwrap();
        assert_eq!(obstacles(&mut model, &procedure, Duration::ZERO), [""; 0], "{name}");
        assert_eq!(run(&mut model, procedure, false), Some(Outcome::Finished), "{name}");
        let is_clean = model.record.is_none() && (model.orders.is_empty() || model.has_left) && model.broken.is_none();
        assert!(
            is_complete(&model) && (model.cluster_serves() || model.runs_alone) && is_clean,
            "{name}"
        );
    }
}

#[test]
fn every_procedure_ends_with_one_serving_pbx_or_a_true_alarm() {
    let found = Vec::from_iter(cases().iter().flat_map(failures));
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_model_notices_each_undo_that_is_left_out() {
    let mut mutations = 0;
    for name in ["leave", "migrate", "restore", "setup"] {
        let mut case = cases().into_iter().find(|case| case.name == name).unwrap();
        for step in 0..case.procedure.steps.len() {
            for index in 0..case.procedure.steps[step].undo.len() {
                let action = case.procedure.steps[step].undo.remove(index);
                assert!(failures(&case).next().is_some(), "{name} does not need {action:?}");
                case.procedure.steps[step].undo.insert(index, action);
                mutations += 1;
            }
        }
    }
    assert_eq!(mutations, 8);
}

#[test]
fn the_model_notices_a_final_pass_that_is_not_repeated() {
    let mut case = migration("migrate", None, true);
    case.procedure
        .steps
        .iter_mut()
        .for_each(|step| step.is_volatile = false);
    assert!(failures(&case).next().is_some());
}

#[test]
fn a_standby_takes_over_if_the_leaving_node_is_lost_before_its_last_order() {
    let case = cases().into_iter().find(|case| case.name == "leave").unwrap();
    let mut actions = case.procedure.steps.iter().flat_map(|step| &step.actions);
    for at in 1..actions.position(|it| *it == Action::MarkAsLeft).unwrap() {
        let mut model = case.model.clone();
        model.fault = Some((at, Moment::After, Fault::Loses(0)));
        run(&mut model, case.procedure.clone(), false);
        assert!(model.cluster_serves(), "action {at}");
    }
}

#[test]
fn a_stopped_pbx_stays_stopped() {
    let mut stopped = serving_cluster();
    stopped.orders.insert(STOP.to_owned());
    let Case { procedure, model, .. } = migration("migrate", None, false);
    for (procedure, mut model) in [
        (procedure, model),
        (restore::procedure("restore", false, false), stopped),
    ] {
        assert_eq!(run(&mut model, procedure, false), Some(Outcome::Finished));
        assert_eq!(model.orders, [STOP.to_owned()].into());
    }
    // The operator can start it while the migration still waits for a node.
    let Case {
        procedure, mut model, ..
    } = migration("migrate", None, false);
    model.failing = Some(Action::Prepare(2));
    assert!(matches!(run(&mut model, procedure, false), Some(Outcome::Postponed(_))));
    let progress = model.record.unwrap().progress();
    assert_eq!((progress.orders, &*progress.step), (vec![drain("n3")], "Preparing n3"));
}

#[test]
fn completing_the_migration_of_an_earlier_release_leaves_a_serving_pbx_alone() {
    let plan = migrate::Plan {
        names: NAMES.to_vec(),
        this: 0,
        adds_classes: false,
        outdated: Vec::new(),
        starts_pbx: true,
        begun: Some(Stage::Start),
        is_restarted: true,
    };
    let mut model = serving_cluster();
    model.failing = Some(Action::Give(vec![STOP.to_owned(), drain("n2"), drain("n3")]));
    assert_eq!(run(&mut model, plan.procedure(), false), Some(Outcome::Finished));
    assert!(model.serves() && model.nodes.iter().all(|node| node.instance == 1));
}

#[test]
fn all_obstacles_are_reported_before_anything_is_done() {
    let Case {
        procedure, mut model, ..
    } = migration("migrate", None, true);
    model.nodes[1..].iter_mut().for_each(|node| node.is_down = true);
    let found = obstacles(&mut model, &procedure, Duration::ZERO).join("\n");
    assert!(
        found.contains("AcceptsMigration(1)") && found.contains("AcceptsMigration(2)"),
        "{found}"
    );
}

#[test]
fn a_procedure_of_the_first_format_is_continued() {
    let stored = include_str!("migration-1.json");
    let Case {
        mut model, is_complete, ..
    } = migration("migrate", Some(Stage::Configure), true);
    let record: super::live::Record = serde_json::from_str(stored).unwrap();
    assert!(
        record
            .procedure
            .steps
            .iter()
            .any(|step| step.actions == [Action::Configure])
    );
    model.nodes[0].is_prepared = true;
    assert_eq!(run(&mut model, record.procedure, true), Some(Outcome::Finished));
    assert!(is_complete(&model) && model.cluster_serves());
}
