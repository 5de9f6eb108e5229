//! Runs the real steps of every procedure against a model of the cluster, with one fault in each run.
//!
//! Every action fails, hangs, is killed and is repeated. At every action, each node is lost and the operator gives each
//! order, and the record of that moment later returns from a restored disk. The tests named `the_model_notices_*` break
//! a procedure on purpose, to show that these checks would find it.

mod cases;
mod faults;
mod model;
mod released;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use holdfast_backup::procedures::restore::Begins;
use holdfast_cluster::procedure::runner::{Action, Check, Effect, Outcome, Procedure, Runner, obstacles};
use holdfast_health::status::Key;

use self::cases::{Case, case, cases, migration, restore, serving_cluster};
use self::faults::{Command, Death, Fault, Moment};
use self::model::Model;

/// The result of a trial. An error says which promise was broken.
type Promise = Result<(), &'static str>;

fn check(holds: bool, promise: &'static str) -> Promise {
    holds.then_some(()).ok_or(promise)
}

/// Runs a procedure, or with `is_takeover` takes it over from its record. Returns `None` if the process has died.
fn run(model: &mut Model, mut procedure: Procedure, is_takeover: bool) -> Option<Outcome> {
    let name = procedure.command.split(' ').next().unwrap();
    model.owner = procedure.marks_orders.then(|| format!("{name} {}", procedure.id));
    model.id = procedure.id;
    let ended = catch_unwind(AssertUnwindSafe(|| match Runner::new(model, &mut procedure) {
        runner if is_takeover => runner.take_over(),
        runner => runner.run(),
    }));
    model.settle();
    ended.map_err(|cause| assert!(cause.is::<Death>())).ok()
}

/// Does what the daemons do, a few times: node 0 continues its procedure if it is up, and an active node completes a
/// restore whose marker it finds.
fn supervise(model: &mut Model) {
    for _ in 0..3 {
        if let Some(record) = model.record.clone().filter(|_| !model.nodes[0].is_down) {
            run(model, record, true);
        }
        if let Some(heir) = model.active.filter(|node| *node != 0 || model.record.is_none())
            && model.has_marker
        {
            let first = (model.record.take(), model.request.take());
            model.here = heir;
            let mut inherited = restore(Begins::Inherited, true);
            inherited.id = model.own_end.map_or(2, |end| end.id + 1);
            run(model, inherited, false);
            if heir != 0 {
                model.here = 0;
                model.record = first.0;
                model.request = first.1;
            }
        }
    }
}

fn serves_or_is_told_not_to(model: &Model) -> bool {
    model.serves() || model.operators_orders.contains(&Key::Stop.to_string())
}

/// Runs a case with a fault at the action with the number `at`, and fails with the first promise that is broken.
fn trial(case: &Case, at: usize, moment: Moment, fault: Fault) -> Promise {
    let mut model = case.model.clone();
    model.fault = Some((at, moment, fault));
    let outcome = run(&mut model, case.procedure.clone(), false);
    if matches!(outcome, Some(Outcome::Finished | Outcome::Postponed(_))) {
        check(serves_or_is_told_not_to(&model), "success is reported without a PBX")?;
    }
    supervise(&mut model);

    // The cause is still there. Only a lasting failure or the loss of the procedure's own node may cost the service.
    let progress = model.record.as_ref().map(Procedure::progress);
    let is_installation = matches!(case.name, "setup" | "join");
    let is_restore = case.name.starts_with("restore");
    let is_excused = fault == Fault::KeepsFailing || (fault == Fault::Loses(0) && !is_restore) || is_installation;
    if !serves_or_is_told_not_to(&model) {
        check(is_excused, "the PBX is down")?;
        let is_reported = progress.as_ref().is_some_and(|progress| progress.failure.is_some());
        let has_other_alarm =
            model.has_marker || model.has_order(&Key::Stop.to_string()) || model.nodes[0].is_down || is_installation;
        check(is_reported || has_other_alarm, "the PBX is down without an alarm")?;
    }

    // The operator fixes the cause, and does nothing else.
    model.failing = None;
    model.is_disk_full = false;
    match fault {
        Fault::Loses(node) => model.boot(node),
        Fault::KilledAndLosesPeer => model.boot(2),
        _ => {}
    }
    supervise(&mut model);
    model.broken.map_or(Ok(()), Err)?;
    // A step that an operator's order forbids is reported, and waits for the end of that order.
    let has_switched_over = matches!(
        fault,
        Fault::Operator(Command::Switchover(_)) | Fault::OperatorAndCtrlC(Command::Switchover(_))
    );
    let waits_for_operator = (has_switched_over || !model.operators_orders.is_empty())
        && (model.record.as_ref()).is_some_and(|record| record.failure.is_some() && !record.is_down());
    check(model.record.is_none() || waits_for_operator, "the procedure never ends")?;
    if model.has_left {
        return check(serves_or_is_told_not_to(&model), "the PBX stays down");
    }
    check(model.copied_out.is_none(), "a copy is left")?;
    check(!model.is_read_only, "the mount stays read-only")?;
    check(
        !model.are_jobs_guarded || model.is_set_aside || model.has_binds || waits_for_operator,
        "the jobs stay guarded",
    )?;
    if is_installation {
        return check(
            model.is_installed || !model.has_some_files,
            "half a configuration is left",
        );
    }
    check(serves_or_is_told_not_to(&model), "the PBX stays down")?;
    check(
        model
            .nodes
            .iter()
            .all(|node| node.has_new_scripts == model.has_new_units),
        "the scripts and the units are of different versions",
    )?;
    check(!model.has_marker, "the restore stays unfinished")?;
    check(
        model.old_is_enabled || !model.old_runs,
        "the old PBX would not survive a reboot",
    )?;
    // An abort gives up the steps that would end the drains, and status then shows those as the operator's.
    let is_incomplete = fault.aborts() || waits_for_operator;
    check(
        model.orders_in_force() == model.operators_orders || is_incomplete,
        "an order is left",
    )?;
    check(
        !(model.has_binds || model.nodes[0].backs_up || model.is_set_aside)
            || (case.is_complete)(&model)
            || is_incomplete,
        "a node is left out",
    )
}

/// Returns each moment of each action of a run without a fault.
fn moments(case: &Case) -> impl Iterator<Item = (usize, Moment)> + use<> {
    let mut model = case.model.clone();
    run(&mut model, case.procedure.clone(), false);
    (1..=model.actions).flat_map(|at| [Moment::Before, Moment::Halfway, Moment::After].map(|moment| (at, moment)))
}

fn failures_with(case: &Case, faults: Vec<Fault>) -> impl Iterator<Item = String> {
    let all = moments(case).flat_map(move |point| faults.clone().into_iter().map(move |fault| (point, fault)));
    // An earlier release has not marked its orders, so they cannot be told from the operator's.
    let all = all.filter(|(_, fault)| {
        case.procedure.marks_orders
            || case.model.orders_in_force().is_empty()
            || !matches!(fault, Fault::Operator(_) | Fault::OperatorAndCtrlC(_))
    });
    all.filter_map(|((at, moment), fault)| {
        let promise = trial(case, at, moment, fault).err()?;
        Some(format!("{}: {fault:?} {moment:?} action {at}: {promise}", case.name))
    })
}

fn failures(case: &Case) -> impl Iterator<Item = String> {
    failures_with(case, Fault::all())
}

/// Completes a procedure, and then puts back the disk that its node had at one action. `tamper` may change the model
/// at that time.
fn with_restored_disk(case: &Case, at: usize, moment: Moment, tamper: fn(&mut Model)) -> Promise {
    let mut model = case.model.clone();
    model.fault = Some((at, moment, Fault::Killed));
    run(&mut model, case.procedure.clone(), false);
    let disk = (model.record.clone(), model.own_end);
    supervise(&mut model);
    // The peers of a server that has left no longer run Holdfast, so nobody can know the end.
    if model.has_left || !model.has_quorum() {
        return Ok(());
    }
    tamper(&mut model);
    let may_act_alone = matches!(case.name, "setup" | "join" | "leave") || case.name.starts_with("migrate");
    let actions = model.actions;
    (model.record, model.own_end) = disk;
    if !may_act_alone {
        model.nodes[1..].iter_mut().for_each(|node| node.is_down = true);
        model.boot(0);
        supervise(&mut model);
        check(model.actions == actions, "an old record is acted on without a quorum")?;
        model.boot(1);
        model.boot(2);
    }
    model.boot(0);
    supervise(&mut model);
    check(model.actions == actions, "an old record is acted on")?;
    check(model.record.is_none(), "an old record stays")
}

fn failures_with_restored_disk(case: &Case, tamper: fn(&mut Model)) -> impl Iterator<Item = String> {
    moments(case).filter_map(move |(at, moment)| {
        let promise = with_restored_disk(case, at, moment, tamper).err()?;
        Some(format!("{}: {moment:?} action {at}: {promise}", case.name))
    })
}

/// Runs a procedure on a working PBX that would not start again.
fn with_pbx_that_cannot_start(case: &Case, is_hidden: bool) -> Promise {
    let mut model = Model {
        cannot_start: true,
        hides_that_it_cannot_start: is_hidden,
        ..case.model.clone()
    };
    let outcome = run(&mut model, case.procedure.clone(), false);
    let is_reported = matches!(outcome, Some(Outcome::Unfinished(_)));
    check(model.serves() || is_reported, "success is reported without a PBX")?;
    check(model.serves() || is_hidden, "a PBX is stopped that cannot start again")
}

fn cases_that_stop_a_working_pbx() -> impl Iterator<Item = Case> {
    let stops = |case: &Case| case.procedure.steps.iter().any(|step| step.effect == Effect::Stops);
    cases()
        .into_iter()
        .filter(move |case| stops(case) && case.model.serves())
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
        let has_no_orders = model.orders_in_force().is_empty() || model.has_left;
        let is_clean = model.record.is_none() && has_no_orders && model.broken.is_none();
        assert!(
            is_complete(&model) && (model.cluster_serves() || model.runs_alone) && is_clean,
            "{name}"
        );
    }
}

#[test]
fn every_procedure_ends_with_one_serving_pbx_or_a_true_alarm() {
    let found: Vec<_> = cases().iter().flat_map(failures).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_record_from_a_restored_disk_is_neither_continued_nor_undone() {
    let all = cases();
    let found: Vec<_> = all
        .iter()
        .flat_map(|case| failures_with_restored_disk(case, |_| ()))
        .collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_model_notices_an_end_that_is_not_on_a_quorum() {
    for name in ["migrate", "restore", "pbx restart", "backup setup"] {
        let case = case(name);
        let mut found = failures_with_restored_disk(&case, |model| model.recorded_end = None);
        assert!(
            found.any(|failure| failure.ends_with("an old record is acted on")),
            "{name}"
        );
    }
}

#[test]
fn the_model_notices_a_procedure_that_ends_the_operators_orders() {
    for name in ["leave", "migrate", "migrate --from-links", "pbx restart"] {
        let mut case = case(name);
        case.procedure.marks_orders = false;
        let mut found = failures_with(&case, vec![Fault::OperatorAndCtrlC(Command::Stop)]);
        assert!(
            found.any(|failure| failure.ends_with("an operator's order was ended")),
            "{name}"
        );
    }
}

#[test]
fn a_working_pbx_is_not_stopped_if_it_could_not_start_and_its_failure_is_no_success() {
    for case in cases_that_stop_a_working_pbx() {
        for is_hidden in [false, true] {
            assert_eq!(with_pbx_that_cannot_start(&case, is_hidden), Ok(()), "{}", case.name);
        }
    }
}

#[test]
fn the_model_notices_a_missing_guard_and_a_missing_test_of_success() {
    for mut case in cases_that_stop_a_working_pbx() {
        for step in &mut case.procedure.steps {
            step.guards.retain(|guard| *guard != Check::CanStart);
        }
        assert!(with_pbx_that_cannot_start(&case, false).is_err(), "{}", case.name);
        case.procedure.steps.pop();
        assert!(with_pbx_that_cannot_start(&case, true).is_err(), "{}", case.name);
    }
}

#[test]
fn a_broken_pbx_can_be_restored() {
    let Case {
        procedure, mut model, ..
    } = case("restore");
    model.cannot_start = true;
    model.has_been_stopped = true;
    assert_eq!(run(&mut model, procedure, false), Some(Outcome::Finished));
    assert!(model.actions > 0 && !model.has_marker);
}

#[test]
fn the_model_notices_each_undo_that_is_left_out() {
    let mut mutations = 0;
    for name in [
        "leave",
        "migrate",
        "restore",
        "pbx restart",
        "setup",
        "join",
        "config update",
    ] {
        let mut case = case(name);
        for step in 0..case.procedure.steps.len() {
            for index in 0..case.procedure.steps[step].undo.len() {
                let action = case.procedure.steps[step].undo.remove(index);
                // A restore has no order to end. It asks for a start, which only matters during maintenance.
                let is_request = name == "restore" && matches!(action, Action::Release(_));
                assert!(
                    is_request || failures(&case).next().is_some(),
                    "{name} does not need {action:?}"
                );
                case.procedure.steps[step].undo.insert(index, action);
                mutations += 1;
            }
        }
    }
    assert_eq!(mutations, 12);
}

#[test]
fn the_model_notices_a_final_pass_that_is_not_repeated() {
    let mut case = migration("migrate", true);
    case.procedure
        .steps
        .iter_mut()
        .for_each(|step| step.is_volatile = false);
    assert!(failures(&case).next().is_some());
}

#[test]
fn a_standby_takes_over_if_the_leaving_node_is_lost_before_its_last_order() {
    let case = case("leave");
    let mut actions = case.procedure.steps.iter().flat_map(|step| &step.actions);
    for at in 1..actions.position(|action| *action == Action::MarkAsLeft).unwrap() {
        let mut model = case.model.clone();
        model.fault = Some((at, Moment::After, Fault::Loses(0)));
        run(&mut model, case.procedure.clone(), false);
        assert!(model.cluster_serves(), "action {at}");
    }
}

#[test]
fn a_stopped_pbx_stays_stopped() {
    let mut stopped = serving_cluster();
    stopped.set_order(&Key::Stop.to_string(), true, None);
    let Case { procedure, model, .. } = migration("migrate", false);
    for (procedure, mut model) in [(procedure, model), (restore(Begins::Anew, false), stopped)] {
        assert_eq!(run(&mut model, procedure, false), Some(Outcome::Finished));
        assert_eq!(model.orders_in_force(), [Key::Stop.to_string()].into());
    }
    // The operator can start it while the migration still waits for a node.
    let Case {
        procedure, mut model, ..
    } = migration("migrate", false);
    model.failing = Some(Action::Prepare(2));
    assert!(matches!(run(&mut model, procedure, false), Some(Outcome::Postponed(_))));
    let progress = model.record.unwrap().progress();
    assert_eq!(
        (progress.orders, &*progress.step),
        (vec![Key::Drain("n3").to_string()], "Preparing n3")
    );
}

#[test]
fn all_obstacles_are_reported_before_anything_is_done() {
    let Case {
        procedure, mut model, ..
    } = migration("migrate", true);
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
    } = migration("migrate", true);
    // The record was written after the old data had been set aside.
    model.active = Some(0);
    model.old_runs = false;
    model.old_is_enabled = false;
    model.is_set_aside = true;
    for key in [Key::Stop, Key::Drain("n2"), Key::Drain("n3")] {
        model.set_order(&key.to_string(), true, None);
    }
    let record: holdfast_cluster::procedure::record::Record = serde_json::from_str(stored).unwrap();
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
