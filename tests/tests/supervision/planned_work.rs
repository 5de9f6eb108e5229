//! Restarts and stops of vip-agent, and commands that wait for the calls to end.

use crate::common::{PATIENCE, holds_vip, lab, seconds, start, wait_other, wait_problem, wait_status};
use crate::failover::holds::wait_unit;
use crate::failover::takeover::{settled, wait_gone, with_pbx};
use holdfast_replicator::runtime::register_file;
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::Node;
use holdfast_tests::process::run_ok;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

fn holdfast(node: &Node, arguments: &str) -> anyhow::Result<String> {
    run_ok(node.command("holdfast")?.args(arguments.split(' ')), PATIENCE)
}

fn wait_event(node: &Node, kind: &str) -> Value {
    wait_for(kind, PATIENCE, || {
        let events: Vec<Value> = serde_json::from_str(&holdfast(node, "events --json")?)?;
        Ok(events
            .into_iter()
            .rfind(|event| event["kind"] == kind && event["failover"]["to"] == node.name()))
    })
    .unwrap()
}

fn stop_agent(node: &Node) {
    let agent = node.daemon("vip-agent").unwrap().id;
    agent.signal(Signal::TERM).unwrap();
    wait_gone(agent);
}

#[test]
fn a_restart_of_the_agent_keeps_the_pbx_and_a_stop_switches_over() {
    let lab = lab(with_pbx());
    let (first, pbx) = settled(&lab);
    first.restart_agent().unwrap();
    wait_unit(&first, "healthy");
    assert!(pbx.alive() && holds_vip(&lab, first.name()));

    // Not even maintenance leaves a PBX behind.
    holdfast(&first, "maintenance on").unwrap();
    stop_agent(&first);
    assert!(!pbx.alive());
    let second = wait_other(&lab, &first);
    holdfast(&second, "maintenance off").unwrap();
    assert_eq!(wait_event(&second, "switchover")["failover"]["from"], first.name());

    // The event includes the ten seconds for which the daemon waits for a crashed agent.
    second.kill_daemon("vip-agent").unwrap();
    let event = wait_event(&wait_other(&lab, &second), "failover");
    assert!(event["duration_ms"].as_u64() >= Some(10_000), "{event}");
}

#[test]
fn a_reboot_by_the_manual_records_no_warning() {
    let lab = lab(with_pbx());
    let (first, _) = settled(&lab);
    holdfast(&first, &format!("node drain {}", first.name())).unwrap();
    let second = wait_other(&lab, &first);
    wait_event(&second, "switchover");
    stop_agent(&first);
    crate::common::stop(&first);
    holdfast_tests::clock::pause(seconds(8));
    first.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let events: Vec<Value> = serde_json::from_str(&holdfast(&second, "events --json").unwrap()).unwrap();
    assert!(events.iter().any(|event| event["problem"]["id"] == "node-unreachable"));
    assert!(events.iter().all(|event| event["severity"] == "info"), "{events:#?}");
}

#[test]
fn planned_work_waits_for_zero_calls_and_a_fault_does_not() {
    let mut options = with_pbx();
    options.units += "calls_command = ['/bin/cat', '{dir}/../calls']\n";
    let lab = lab(options);
    let (first, pbx) = settled(&lab);
    let set_calls = |text: &str| fs::write(lab.dir().join("calls"), text).unwrap();
    for (text, shown, command) in [
        ("", "unknown", "switchover"),
        ("2\n", "2", "pbx restart"),
        ("-1", "unknown", &format!("node drain {}", first.name())),
    ] {
        set_calls(text);
        wait_status(&first, &["Calls:", shown]);
        let refusal = holdfast(&first, &format!("{command} --when-idle --deadline 1s")).unwrap_err();
        assert!(
            format!("{refusal:#}").contains("the deadline has passed"),
            "{refusal:#}"
        );
        assert!(pbx.alive());
    }

    let refusal = holdfast(&first, "switchover n9 --when-idle").unwrap_err();
    assert!(format!("{refusal:#}").contains("no node"), "{refusal:#}");
    holdfast(&first, "pbx stop").unwrap();
    holdfast(&first, "pbx restart --when-idle").unwrap();

    set_calls("3");
    let switch_over = |node: Node| start(move || holdfast(&node, "switchover --when-idle"));
    let waiting = switch_over(first.clone());
    assert!(waiting.within(seconds(4)).is_none());
    set_calls("0");
    assert!(
        waiting
            .within(PATIENCE)
            .unwrap()
            .unwrap()
            .contains("3 calls in progress")
    );

    set_calls("7");
    let (second, _) = settled(&lab);
    wait_status(&first, &["Calls: 7"]);
    let waiting = switch_over(first);
    assert!(waiting.within(seconds(2)).is_none());
    second.kill().unwrap();
    assert_eq!(
        wait_event(&wait_other(&lab, &second), "failover")["failover"]["calls"],
        7
    );
    waiting.within(PATIENCE).unwrap().unwrap_err();
}

#[test]
fn why_predicts_and_explains_a_failover_and_a_later_order_cancels_a_waiting_one() {
    let mut options = with_pbx();
    options.units += "calls_command = ['/bin/echo', '2']\n";
    let lab = lab(options);
    let (first, _) = settled(&lab);
    let standbys = lab.others(first.name());
    let (drained, successor) = (standbys[0].clone(), standbys[1]);
    let why = |options: &str| -> Value {
        serde_json::from_str(&holdfast(successor, &format!("why --json{options}")).unwrap()).unwrap()
    };
    let is_waiting = |expected: bool| {
        let shown = || Ok((lab.status()?["intended"]["waiting"].is_object() == expected).then_some(()));
        wait_for("the waiting order in status", PATIENCE, shown).unwrap();
    };
    holdfast(&drained, "pbx restart --when-idle --deadline 1s").unwrap_err();
    is_waiting(false);
    let node = drained.clone();
    let waiting = start(move || holdfast(&node, "switchover --when-idle"));
    is_waiting(true);
    assert!(why("")["next"].as_str().unwrap().contains("`holdfast switchover` runs"));
    holdfast(&first, &format!("node drain {}", drained.name())).unwrap();
    let refusal = waiting.within(PATIENCE).unwrap().unwrap_err();
    assert!(format!("{refusal:#}").contains("has cancelled it"), "{refusal:#}");
    is_waiting(false);

    wait_for("the drained node's grade", PATIENCE, || {
        Ok((why("")["successors"] == serde_json::json!([successor.name()])).then_some(()))
    })
    .unwrap();
    assert_eq!(why(&format!(" --if {}=down", first.name()))["target"], successor.name());
    first.kill().unwrap();
    assert_eq!(wait_other(&lab, &first).name(), successor.name());
    let event = wait_event(successor, "failover");
    let explained = why(&format!(" --event {:.8}", event["id"].as_str().unwrap()));
    assert_eq!(explained["target"], successor.name());
    assert!(explained["nodes"].to_string().contains("barred"), "{explained}");
}

#[test]
fn a_restarted_agent_outlasts_an_invalid_file_and_replaces_a_renamed_unit() {
    let lab = lab(with_pbx());
    let (first, pbx) = settled(&lab);
    let before = fs::read_to_string(first.files().config()).unwrap();
    fs::write(
        first.files().config(),
        format!("{before}\n[[unit]]\nname = 'no-start'\n"),
    )
    .unwrap();
    first.restart_agent().unwrap();
    wait_problem(&first, "unit-reload-failed", &[]);
    wait_unit(&first, "healthy");
    assert!(pbx.alive());

    let after = before
        .replace("name = \"pbx\"", "name = \"renamed\"")
        .replace("name = 'pbx'", "name = 'renamed'");
    assert_ne!(before, after);
    fs::write(first.files().config(), after).unwrap();
    first.restart_agent().unwrap();
    wait_gone(pbx);
    wait_status(&first, &["renamed"]);
    wait_unit(&first, "healthy");
    assert!(holds_vip(&lab, first.name()));
}

#[test]
fn a_terminal_gets_the_short_status_and_a_moment_to_cancel_an_interruption() {
    let mut options = with_pbx();
    options.units += "calls_command = ['/bin/echo', '2']\n";
    let lab = lab(options);
    let (first, pbx) = settled(&lab);
    let at_terminal = |line: &str| {
        let words = ["--quiet", "--command", line, "/dev/null"];
        run_ok(first.command("script").unwrap().args(words), PATIENCE).unwrap()
    };
    wait_status(&first, &["Calls: 2"]);
    let brief = at_terminal("holdfast status");
    assert!(
        brief.contains("2 calls in progress") && !brief.contains("COMMITTED"),
        "{brief}"
    );
    assert!(at_terminal("holdfast status --verbose").contains("COMMITTED"));

    const WARNING: &str = "This interrupts 2 calls in progress.";
    for command in ["pbx stop", "switchover", "drill --yes"] {
        let mut script = first.command("script").unwrap();
        script.args(["--quiet", "--command", &format!("holdfast {command}"), "/dev/null"]);
        let mut terminal = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(terminal.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(WARNING)), "{command}");
        // This is Ctrl-C.
        terminal.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
        terminal.wait().unwrap();
        assert!(pbx.alive(), "{command}");
    }
    let standby = lab.others(first.name())[0].name();
    for harmless in [
        format!("node drain {standby}"),
        "switchover --to nosuch; true".to_owned(),
    ] {
        assert!(!at_terminal(&format!("holdfast {harmless}")).contains(WARNING));
    }
    assert!(at_terminal("holdfast pbx restart").contains(WARNING));
    wait_gone(pbx);
}

#[test]
fn a_drill_ends_with_its_daemon_even_if_the_machine_is_restored() {
    let lab = lab(with_pbx());
    let (first, _) = settled(&lab);
    let peer = lab.others(first.name())[0];
    let register = |node: &Node| node.dir().join("store/orders.json");
    let is_announced = || {
        let copy = register_file::read(register(peer).parent().unwrap()).unwrap();
        copy.by_key
            .get(&format!("drill/node/{}", first.name()))
            .is_some_and(|order| order.on)
    };
    holdfast(&first, "clear").unwrap();
    let before = fs::read(register(&first)).unwrap();

    let mut drill = peer
        .command("holdfast")
        .unwrap()
        .args(["drill", "--yes"])
        .spawn()
        .unwrap();
    wait_for(
        "the drill's announcement",
        PATIENCE,
        || Ok(is_announced().then_some(())),
    )
    .unwrap();
    first.kill().unwrap();
    drill.wait().unwrap();
    assert!(is_announced());

    fs::write(register(&first), before).unwrap();
    first.start().unwrap();
    wait_for("the end of the drill", PATIENCE, || Ok((!is_announced()).then_some(()))).unwrap();
}

#[test]
fn a_unit_that_restores_its_calls_hangs_up_only_when_it_stays_down() {
    let mut options = with_pbx();
    options.units = crate::common::pbx(
        "hang_up() { touch {dir}/../hung-up; exit; }; trap hang_up TERM; touch {dir}/../started; while true; do sleep 0.1; done",
    );
    options.units +=
        "restores_calls = true\ncheck_command = ['/bin/sh', '-c', 'test -e {dir}/../set || echo Set track-calls.']\n";
    let lab = lab(options);
    let started = || {
        wait_for("a start", PATIENCE, || {
            Ok(fs::remove_file(lab.dir().join("started")).ok())
        })
        .unwrap();
        assert!(!lab.dir().join("hung-up").exists());
    };
    let (first, _) = settled(&lab);
    started();
    wait_status(&first, &["unit-check-failed", "Set track-calls"]);
    holdfast(&first, "pbx restart").unwrap();
    started();
    holdfast(&first, "switchover").unwrap();
    started();
    fs::write(lab.dir().join("set"), "").unwrap();
    holdfast(&first, "wait").unwrap();
    let (second, _) = settled(&lab);
    stop_agent(&second);
    started();
    second.start().unwrap();
    holdfast(&settled(&lab).0, "pbx stop").unwrap();
    assert!(lab.dir().join("hung-up").exists());
}
