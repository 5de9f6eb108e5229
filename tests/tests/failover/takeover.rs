//! The fast paths of a failover with real processes: a crashed daemon, a short outage, and `holdfast drill`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Output;
use std::time::Duration;

use crate::common::sampler::Sampler;
use crate::common::{
    PATIENCE, content, holds_vip, lab, log, pbx, ready, seconds, stop, wait_logged, wait_other, write_synced,
};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::faults::Fault;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::{ProcessId, run_with_input};
use rustix::process::Signal;
use serde_json::Value;

pub(crate) fn with_pbx() -> LabOptions {
    LabOptions {
        units: pbx("exec sleep 100000"),
        ..LabOptions::default()
    }
}

/// Waits until both standbys could take over, and returns the active node and its PBX.
pub(crate) fn settled(lab: &Lab) -> (Node, ProcessId) {
    let active = ready(lab);
    let pbx = wait_for("a PBX and two ready standbys", PATIENCE, || {
        let view = lab.status()?;
        let pid = fs::read_to_string(active.dir().join("pbx.pid"))?.trim().parse()?;
        Ok(ProcessId::of(pid).filter(|_| cluster_status::is_redundant(&view, active.name())))
    });
    (active, pbx.unwrap())
}

pub(crate) fn wait_gone(process: ProcessId) {
    wait_for("the end of the old PBX", PATIENCE, || {
        Ok((!process.alive()).then_some(()))
    })
    .unwrap();
}

fn drill(node: &Node, arguments: &[&str], answer: &str) -> Output {
    let mut command = node.command("holdfast").unwrap();
    run_with_input(command.arg("drill").args(arguments), answer.as_bytes(), seconds(90)).unwrap()
}

#[test]
fn a_crashed_daemon_is_reported_by_its_agent_and_a_stopped_one_is_not() {
    let lab = lab(with_pbx());
    let (first, pbx) = settled(&lab);
    let sampler = Sampler::start(&lab);
    let written = write_synced(first.mnt().join("file"), "synced").within(PATIENCE);
    written.expect("the write ends").unwrap();
    first.kill_daemon("holdfast").unwrap();
    // A new daemon on the same machine must not disturb the successor.
    first.start().unwrap();
    let second = wait_other(&lab, &first);
    wait_gone(pbx);
    assert_eq!(content(&second.mnt().join("file")), b"synced");
    assert_eq!(settled(&lab).0.name(), second.name());
    let history = |node: &Node| {
        let events = node.exec_within(&["holdfast", "events"], seconds(10)).unwrap();
        String::from_utf8_lossy(&events.stdout).into_owned()
    };
    wait_for("the reason in the events", PATIENCE, || {
        let reason = "the daemon of the former active node exited";
        Ok(history(&second).contains(reason).then_some(()))
    })
    .unwrap();

    second.signal_daemon("holdfast", Signal::STOP).unwrap();
    wait_other(&lab, &second);
    second.signal_daemon("holdfast", Signal::CONT).unwrap();
    assert!(!log(&second, "vip-agent").contains("the daemon has exited"));
    sampler.finish();
}

#[test]
fn a_daemon_that_is_stopped_without_a_standby_lets_the_pbx_close_its_files() {
    let script = "trap 'sleep 1; echo closed >{mnt}/database; kill $!; exit' TERM; sleep 100000 & wait";
    let lab = lab(LabOptions {
        units: pbx(script),
        ..LabOptions::default()
    });
    let (active, pbx) = settled(&lab);
    let sampler = Sampler::start(&lab);
    for standby in lab.others(active.name()) {
        let drain = active.exec_within(&["holdfast", "node", "drain", standby.name()], PATIENCE);
        assert!(drain.as_ref().unwrap().status.success(), "{drain:?}");
    }
    stop(&active);
    assert!(!pbx.alive() && !holds_vip(&lab, active.name()));

    active.start().unwrap();
    wait_for("a new PBX on the same node", PATIENCE, || {
        let pid = fs::read_to_string(active.dir().join("pbx.pid"))?.trim().parse()?;
        Ok(ProcessId::of(pid).filter(|_| holds_vip(&lab, active.name())))
    })
    .unwrap();
    assert_eq!(content(&active.mnt().join("database")), b"closed\n");
    sampler.finish();
}

#[test]
fn short_outages_leave_the_active_node_and_its_pbx_alone() {
    let lab = lab(with_pbx());
    let (active, pbx) = settled(&lab);
    for (is_silent, ms) in [(false, 1300), (true, 1300), (false, 2500), (true, 2500)] {
        let length = Duration::from_millis(ms);
        Fault::Outage { is_silent, length }.inject(&lab, &active).unwrap();
        pause(seconds(2));
        assert_eq!(settled(&lab).0.name(), active.name(), "{}", lab.log_tails(20));
        assert!(pbx.alive() && holds_vip(&lab, active.name()), "{}", lab.log_tails(20));
    }
}

#[test]
fn a_drill_moves_the_role_only_when_it_is_confirmed_and_safe() {
    let lab = lab(with_pbx());
    let (first, pbx) = settled(&lab);
    for answer in ["", "no\n"] {
        assert_eq!(drill(&first, &[], answer).status.code(), Some(1));
    }
    assert!(pbx.alive());

    let busy = fs::File::create(first.mnt().join("busy")).unwrap();
    std::thread::spawn(move || {
        while busy.write_at(b"a line", 0).is_ok() {
            pause(Duration::from_millis(20));
        }
    });
    let passed = drill(lab.others(first.name())[0], &["--yes", "--json"], "");
    assert!(passed.status.success(), "{passed:?}");
    let result: Value = serde_json::from_slice(&passed.stdout).unwrap();
    wait_gone(pbx);
    let (second, _) = settled(&lab);
    assert_ne!(first.name(), second.name());
    assert!(
        result["from"] == first.name() && result["to"] == second.name(),
        "{result}"
    );
    assert_eq!(result["marker_survived"], true);
    wait_logged(&first, "holdfast", &["discarding uncommitted entries"]);
    pause(seconds(2));
    assert!(!lab.status().unwrap().to_string().contains("uncommitted-writes-dropped"));
    for phase in ["lease_ms", "mounted_ms", "vip_ms", "units_ms"] {
        assert!(result["phases"][phase].is_u64(), "{result}");
    }

    let passed = drill(&second, &[], "yes\n");
    let text = String::from_utf8_lossy(&passed.stdout);
    assert!(text.contains("The test file survived.\nThe drill passed"), "{passed:?}");
    let (third, pbx) = settled(&lab);
    let listing = third.exec_within(&["ls", "-A", &third.mnt().to_string_lossy()], PATIENCE);
    assert!(!String::from_utf8_lossy(&listing.unwrap().stdout).contains("drill"));

    lab.others(third.name())[0].kill().unwrap();
    pause(seconds(2));
    let refused = drill(&third, &["--yes"], "");
    let why = String::from_utf8_lossy(&refused.stderr);
    assert!(why.contains("an election needs both standbys"), "{refused:?}");
    assert!(refused.status.code() == Some(1) && pbx.alive());
}
