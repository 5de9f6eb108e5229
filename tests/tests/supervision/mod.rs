//! The restart policy and the operator's commands, with real daemons and agents.

mod containers;
mod jobs;
mod ocf;
mod outcomes;
mod parity;
mod planned_work;
mod priorities;
mod readiness;
mod reload;

use std::fs;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::ProcessId;
use rustix::process::Signal;

use crate::common::{PATIENCE, holds_vip, lab, ready, seconds, status, wait_other, wait_problem, wait_status};

/// A PBX unit that runs in the foreground and logs each start with its environment. Its probe fails on a node that has
/// the file `hung`.
const PBX: &str = r#"
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "echo $$ >{dir}/pid; echo $HOLDFAST_NODE $HOLDFAST_VIP $HOLDFAST_MOUNT >>{dir}/starts; exec sleep 100000"]
health_command = ["/bin/test", "!", "-e", "{dir}/hung"]
health_every_ms = 200
health_grace_ms = 0
start_timeout_ms = 3000
"#;

fn lab_with(units: &str) -> (Lab, Node) {
    let lab = lab(LabOptions {
        units: units.to_owned(),
        ..LabOptions::default()
    });
    let active = ready(&lab);
    wait_unit(&lab, &active, "healthy");
    (lab, active)
}

fn wait_ready(node: &Node) {
    holdfast(node, &format!("wait --node {} --timeout 60", node.name())).unwrap();
}

fn wait_unit(lab: &Lab, node: &Node, state: &str) {
    let reached = wait_for("the unit's state", PATIENCE, || {
        let view = lab.status()?;
        Ok(cluster_status::unit_is(&view, node.name(), state).then_some(()))
    });
    reached.unwrap_or_else(|error| panic!("{error:#}: {state}\n{}", lab.log_tails(30)));
}

fn starts(node: &Node) -> Vec<String> {
    let text = fs::read_to_string(node.dir().join("starts")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn kill_pbx(node: &Node) {
    let pid = fs::read_to_string(node.dir().join("pid")).unwrap();
    let process = ProcessId::of(pid.trim().parse().unwrap()).unwrap();
    process.signal(Signal::KILL).unwrap();
}

/// Runs `holdfast` on the node, and returns its output or, if it fails, its error message.
pub(crate) fn holdfast(node: &Node, arguments: &str) -> Result<String, String> {
    let words: Vec<&str> = ["holdfast"].into_iter().chain(arguments.split(' ')).collect();
    let output = node.exec_within(&words, seconds(90)).unwrap();
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

fn wait_no_alarm(node: &Node) {
    let quiet = wait_for("a status without alarms", PATIENCE, || {
        Ok((!status(node).contains("\n  ! ")).then_some(()))
    });
    quiet.unwrap_or_else(|error| panic!("{error:#}\n{}", status(node)));
}

#[test]
fn an_unhealthy_pbx_visits_each_node_once_and_moves_again_after_clear() {
    let (lab, first) = lab_with(PBX);
    let environment = format!("{} {} {}", first.name(), lab.vip(), first.mnt().display());
    assert_eq!(starts(&first), [environment]);
    for node in lab.nodes() {
        fs::write(node.dir().join("hung"), "").unwrap();
    }
    let second = wait_other(&lab, &first);
    assert_eq!(starts(&first).len(), 2, "it was restarted in place first");
    let third = wait_other(&lab, &second);
    assert_ne!(third.name(), first.name());
    wait_problem(
        &first,
        "unit-probe-suspect",
        &["!", third.name(), "restarts did not help"],
    );
    fs::remove_file(first.dir().join("hung")).unwrap();
    pause(seconds(4));
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), third.name());

    second.kill().unwrap();
    holdfast(&first, "clear").unwrap();
    wait_unit(&lab, &first, "healthy");
}

#[test]
fn stop_start_and_restart_work_from_any_node_and_outlast_a_failover_and_a_restart_of_all() {
    let (lab, first) = lab_with(PBX);
    let standby = lab.others(first.name())[0];
    holdfast(standby, "pbx restart").unwrap();
    assert_eq!(starts(&first).len(), 2);
    holdfast(standby, "pbx stop").unwrap();
    assert!(holds_vip(&lab, first.name()));
    wait_status(&first, &["holdfast pbx start"]);
    wait_no_alarm(&first);

    for node in lab.nodes() {
        node.kill().unwrap();
    }
    for node in lab.nodes() {
        node.start().unwrap();
    }
    let crashed = ready(&lab).clone();
    crashed.kill().unwrap();
    let active = wait_other(&lab, &crashed);
    pause(seconds(2));
    assert_eq!(lab.nodes().iter().map(|node| starts(node).len()).sum::<usize>(), 2);
    assert_eq!(lab.status().unwrap()["intended"]["pbx_stopped"], true);

    let said = holdfast(&active, "pbx start").unwrap();
    assert!(said.contains(crashed.name()) && said.contains("is running"), "{said}");
    // The node that missed the order learns it from its peers.
    crashed.start().unwrap();
    ready(&lab);
    holdfast(&active, "clear").unwrap();
    let switchover = format!("switchover --to {}", crashed.name());
    wait_for("a switchover", PATIENCE, || Ok(holdfast(&active, &switchover).ok())).unwrap();
    wait_unit(&lab, &crashed, "healthy");
    // The crash of all three nodes raised an alarm, which `holdfast clear` has removed.
    wait_no_alarm(&crashed);
}

#[test]
fn maintenance_leaves_a_dead_pbx_alone_but_a_dead_node_still_fails_over() {
    let (lab, first) = lab_with(PBX);
    holdfast(lab.others(first.name())[0], "maintenance on").unwrap();
    kill_pbx(&first);
    wait_unit(&lab, &first, "stopped");
    pause(seconds(3));
    assert_eq!(starts(&first).len(), 1);
    wait_status(&first, &["holdfast maintenance off"]);
    wait_no_alarm(&first);

    first.kill().unwrap();
    let second = wait_other(&lab, &first);
    wait_unit(&lab, &second, "healthy");
    kill_pbx(&second);
    wait_unit(&lab, &second, "stopped");
    holdfast(&second, "maintenance off").unwrap();
    wait_unit(&lab, &second, "healthy");
}

#[test]
fn a_drained_node_gives_the_role_away_and_does_not_take_it() {
    let (lab, first) = lab_with(PBX);
    let unknown = holdfast(&first, "node drain n4").unwrap_err();
    assert!(unknown.contains("n1, n2, n3"), "{unknown}");
    holdfast(&first, &format!("node drain {}", first.name())).unwrap();
    let second = wait_other(&lab, &first);
    let third = lab
        .others(first.name())
        .into_iter()
        .find(|node| node.name() != second.name())
        .unwrap();
    wait_status(third, &[&format!("holdfast node undrain {}", first.name())]);
    wait_no_alarm(third);
    holdfast(&first, &format!("node drain {}", third.name())).unwrap();
    let last = holdfast(&first, &format!("node drain {}", second.name())).unwrap_err();
    assert!(last.contains("Undrain one first"), "{last}");

    second.kill().unwrap();
    pause(seconds(5));
    assert!(!holds_vip(&lab, first.name()) && !holds_vip(&lab, third.name()));
    // An operator's order needs a quorum, but no active node.
    holdfast(third, &format!("node undrain {}", first.name())).unwrap();
    assert_eq!(wait_other(&lab, &second).name(), first.name());
    third.kill().unwrap();
    let alone = holdfast(&first, "maintenance on").unwrap_err();
    assert!(
        alone.contains("no quorum") && alone.contains("Nothing was changed"),
        "{alone}"
    );
}

#[test]
fn a_standby_with_other_files_is_named_and_takes_over_only_if_no_other_can() {
    let (lab, first) = lab_with(&format!("{PBX}compare = [\"{{dir}}/firewall\"]\n"));
    let [differing, matching] = lab.others(first.name())[..] else {
        panic!("three nodes");
    };
    for (node, rules) in [(&first, "new"), (matching, "new"), (differing, "old")] {
        fs::write(node.dir().join("firewall"), rules).unwrap();
    }
    wait_problem(&first, "software-differs", &["!", differing.name(), "firewall differs"]);
    wait_status(&first, &[&format!("{}: yes", matching.name())]);
    first.kill().unwrap();
    assert_eq!(wait_other(&lab, &first).name(), matching.name());

    first.start().unwrap();
    fs::write(first.dir().join("firewall"), "old").unwrap();
    wait_problem(
        matching,
        "software-differs",
        &["!", &format!("{}: software", first.name()), "firewall differs"],
    );
    matching.kill().unwrap();
    let last = wait_other(&lab, matching);
    wait_unit(&lab, &last, "healthy");
}

/// A control script that trusts its pid file on the mount. Its third argument stands for the version of the PBX.
const CONTROL: &str = r#"
pid=$(cat "$2/pbx.pid" 2>/dev/null)
runs() { [ -n "$pid" ] && grep -qs '^State:.[RSD]' "/proc/$pid/status"; }
case $1 in
start) runs || { setsid sleep "${3:-100000}" </dev/null >/dev/null 2>&1 & echo $! >"$2/pbx.pid"; } ;;
stop) ! runs || kill "$pid" ;;
status) runs ;;
esac
"#;

#[test]
fn fencing_finds_a_pbx_that_was_started_by_hand_and_spares_the_process_of_a_stale_pid_file() {
    let commands = ["start", "stop", "status"]
        .map(|verb| format!("{verb} = ['/bin/sh', '-c', {CONTROL:?}, 'control', '{verb}', '{{dir}}/mnt']\n"));
    let (lab, first) = lab_with(&format!(
        "[[unit]]\nname = 'pbx'\nhealth_every_ms = 200\n{}",
        commands.concat()
    ));
    let pid_file = |node: &Node| node.mnt().join("pbx.pid");
    let pbx = |node: &Node| ProcessId::of(fs::read_to_string(pid_file(node)).unwrap().trim().parse().unwrap()).unwrap();
    let restart_by_hand = |node: &Node, version| {
        pause(seconds(1));
        holdfast(node, "maintenance on").unwrap();
        for (verb, state) in [("stop", "stopped"), ("start", "healthy")] {
            node.exec_within(
                &[
                    "sh",
                    "-c",
                    CONTROL,
                    "control",
                    verb,
                    node.mnt().to_str().unwrap(),
                    version,
                ],
                PATIENCE,
            )
            .unwrap();
            wait_unit(&lab, node, state);
        }
        holdfast(node, "maintenance off").unwrap();
        pbx(node)
    };
    let by_hand = restart_by_hand(&first, "100000");
    let mut unrelated = first.command("sleep").unwrap().arg("1000").spawn().unwrap();
    fs::write(pid_file(&first), unrelated.id().to_string()).unwrap();
    lab.cut(first.name()).unwrap();
    let second = wait_other(&lab, &first);
    lab.heal().unwrap();
    crate::failover::takeover::wait_gone(by_hand);
    wait_unit(&lab, &second, "healthy");
    assert_ne!(pbx(&second).pid.cast_unsigned(), unrelated.id());

    let upgraded = restart_by_hand(&second, "200000");
    wait_problem(&second, "unit-misconfigured", &["outside its cgroup"]);
    holdfast(&second, "pbx restart pbx").unwrap();
    assert!(!upgraded.alive());
    assert_eq!(unrelated.try_wait().unwrap(), None);
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
}

#[test]
fn a_node_that_has_missed_the_stop_does_not_start_the_pbx_when_it_takes_over() {
    let (lab, first) = lab_with(PBX);
    let away = lab.others(first.name())[0];
    let nft = |rules| assert!(away.exec_within(&["nft", rules], PATIENCE).unwrap().status.success());
    nft(
        "table inet late { chain in { type filter hook input priority 0; tcp dport 7401 drop; tcp sport 7401 drop; }; }",
    );
    holdfast(&first, "pbx stop").unwrap();
    let (from, command) = (first.clone(), format!("switchover {}", away.name()));
    let _switchover = crate::common::start(move || holdfast(&from, &command));
    lab.wait_writable(away.name(), PATIENCE).unwrap();
    pause(seconds(6));
    nft("delete table inet late");
    wait_status(away, &["holdfast pbx start"]);
    assert_eq!(starts(away), [""; 0]);
}

#[test]
fn a_mistake_beside_a_password_is_reported_without_the_password() {
    let (_lab, active) = lab_with(PBX);
    let file = active.files().config();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text + "\ncalls_command = \"/bin/calls --password hunter2\n").unwrap();
    active.signal_daemon("vip-agent", Signal::HUP).unwrap();
    for id in ["config-invalid", "unit-reload-failed"] {
        wait_problem(&active, id, &["calls_command"]);
    }
    let shown = status(&active) + &holdfast(&active, "events --json").unwrap() + &active.log_tails(100);
    assert!(!shown.contains("hunter2"), "{shown}");
}
