//! `holdfast config diff` and `holdfast config apply`, with real daemons and agents.

use std::fs;
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};

use crate::common::{PATIENCE, lab, ready, seconds};

/// The unit is the same on all nodes. Its files are next to the node's mount point.
const PBX: &str = r#"
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "echo $$ >>$HOLDFAST_MOUNT.pids; exec sleep 100000"]
health_command = ["/bin/sh", "-c", "echo old-probe >$HOLDFAST_MOUNT.probe"]
health_every_ms = 200
"#;

fn lab_with_pbx() -> (Lab, Node) {
    let lab = lab(LabOptions {
        units: PBX.to_owned(),
        ..LabOptions::default()
    });
    let active = ready(&lab);
    wait_probe(&active, "old-probe");
    (lab, active)
}

fn wait_probe(node: &Node, expected: &str) {
    let file = node.mnt().with_extension("probe");
    let seen = wait_for(expected, PATIENCE, || {
        Ok(fs::read_to_string(&file)
            .is_ok_and(|text| text.trim() == expected)
            .then_some(()))
    });
    seen.unwrap_or_else(|error| panic!("{error:#}\n{}", node.log_tails(20)));
}

/// The exit code and the whole output of `holdfast config …`.
fn config(node: &Node, arguments: &[&str]) -> (i32, String) {
    let output = node
        .exec_within(&[&["holdfast", "config"], arguments].concat(), seconds(90))
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_says((code, text): (i32, String), expected: i32, parts: &[&str]) {
    assert!(
        code == expected && parts.iter().all(|part| text.contains(part)),
        "{code}: {text}"
    );
}

fn text(node: &Node) -> String {
    fs::read_to_string(node.files().config()).unwrap()
}

fn edit(node: &Node, from: &str, to: &str) {
    assert!(text(node).contains(from), "{from} is not in {}", text(node));
    fs::write(node.files().config(), text(node).replace(from, to)).unwrap();
}

#[test]
fn a_changed_probe_takes_effect_on_all_nodes_without_restarting_the_pbx() {
    let (lab, active) = lab_with_pbx();
    let (editor, third) = (
        lab.others(active.name())[0].clone(),
        lab.others(active.name())[1].clone(),
    );
    let pids = || fs::read_to_string(active.mnt().with_extension("pids")).unwrap();
    let pid = pids();
    edit(&active, "[timers]", "# Only this node has this comment.\n[timers]");
    let before = text(&active);
    assert_says(config(&active, &["diff"]), 0, &["are the same"]);
    assert_says(
        config(
            &active,
            &["validate", "--strict", active.files().config().to_str().unwrap()],
        ),
        0,
        &["good"],
    );

    edit(&editor, "old-probe", "new-probe");
    let pending = format!("Pending on {}", editor.name());
    assert_says(config(&third, &["diff"]), 1, &["unit.pbx.health_command", &pending]);
    assert_says(config(&editor, &["apply", "--dry-run"]), 0, &["Would take effect"]);
    assert_eq!(text(&active), before);
    assert_says(
        config(&editor, &["apply"]),
        0,
        &["n1, n2, n3:\n  In effect now", "new-probe"],
    );
    wait_probe(&active, "new-probe");
    assert_eq!(pids(), pid, "the PBX was started again");
    assert!(
        fs::exists(format!("/proc/{}", pid.trim())).unwrap(),
        "the PBX has ended"
    );
    assert_eq!(text(&active), before.replace("old-probe", "new-probe"));
    assert_eq!(
        fs::read_to_string(active.dir().join("holdfast.toml.bak")).unwrap(),
        before
    );
    assert_says(config(&third, &["diff"]), 0, &["in effect"]);

    let events = editor.exec_within(&["holdfast", "events"], PATIENCE).unwrap();
    let events = String::from_utf8_lossy(&events.stdout);
    assert_eq!(events.matches("`holdfast config apply`").count(), 1, "{events}");

    edit(&third, "grace_ms = 3000", "grace_ms = \"4s\"");
    assert_says(
        config(&third, &["apply"]),
        0,
        &["Needs a restart", "timers.grace_ms: 3000 -> 4000"],
    );
    assert_says(config(&active, &["diff"]), 1, &["are the same", "until a restart"]);
    assert_eq!(pids(), pid);

    let refused = active
        .exec_within(&["holdfast", "switchover", "--to", "n4"], PATIENCE)
        .unwrap();
    assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
    let refused = active
        .exec_within(&["holdfast", "switchover", active.name()], PATIENCE)
        .unwrap();
    assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
    let moved = active
        .exec_within(&["holdfast", "switchover", third.name()], PATIENCE)
        .unwrap();
    assert!(
        String::from_utf8_lossy(&moved.stdout).contains("stopping the PBX"),
        "{moved:?}"
    );
    wait_probe(&third, "new-probe");
    assert_eq!(cluster_status::active(&lab.status().unwrap()), Some(third.name()));
}

#[test]
fn nothing_changes_anywhere_if_one_node_refuses_or_two_are_down() {
    let (lab, active) = lab_with_pbx();
    let (second, third) = (
        lab.others(active.name())[0].clone(),
        lab.others(active.name())[1].clone(),
    );
    let candidate = active.dir().join("candidate.toml");
    let refuses = |from: &str, to: &str, parts: &[&str]| {
        let before = [&active, &second, &third].map(text);
        fs::write(&candidate, text(&active).replace(from, to)).unwrap();
        let outcome = config(&active, &["apply", candidate.to_str().unwrap()]);
        assert_says(outcome, 1, &[parts, &["Nothing was changed on any node"]].concat());
        assert_eq!([&active, &second, &third].map(text), before);
        for node in lab.nodes() {
            let mut names = fs::read_dir(node.dir())
                .unwrap()
                .map(|entry| entry.unwrap().file_name());
            assert_eq!(
                names.find(|name| name.to_string_lossy().starts_with("holdfast.toml.")),
                None
            );
        }
    };
    refuses("tick_ms = 50", "tick_ms = 1", &["error: timers.tick_ms"]);
    refuses("/bin/sh", "/bin/shh", &["warning: unit[0].start", "--force"]);

    // A node's request deadline must exceed the grace period, so only the third node refuses the new grace period.
    edit(&third, "request_deadline_ms = 10000", "request_deadline_ms = 4000");
    refuses(
        "grace_ms = 3000",
        "grace_ms = 5000",
        &[third.name(), "mount.request_deadline_ms"],
    );

    let chattr = |flag| {
        assert!(
            Command::new("chattr")
                .arg(flag)
                .arg(third.files().config())
                .status()
                .unwrap()
                .success()
        );
    };
    chattr("+i");
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        refuses("old-probe", "new-probe", &["cannot replace"]);
    }));
    chattr("-i");
    outcome.unwrap();

    second.kill().unwrap();
    third.kill().unwrap();
    refuses(
        "old-probe",
        "new-probe",
        &[&format!("{}: it cannot be reached", third.name())],
    );
    assert_says(config(&active, &["diff"]), 2, &["was not compared"]);
}

#[test]
fn a_node_that_was_down_installs_the_change_from_any_peer_and_only_once() {
    let (lab, active) = lab_with_pbx();
    let (editor, away) = (
        lab.others(active.name())[0].clone(),
        lab.others(active.name())[1].clone(),
    );
    away.kill().unwrap();
    edit(&editor, "old-probe", "secret-probe");
    assert_says(
        config(&editor, &["apply"]),
        0,
        &["In effect now", &format!("{} takes no part", away.name())],
    );
    wait_probe(&active, "secret-probe");
    let register = fs::metadata(active.files().store().join("orders.json")).unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&register) & 0o777, 0o600);

    editor.kill().unwrap();
    away.start().unwrap();
    wait_for("the new file", PATIENCE, || {
        Ok(text(&away).contains("secret-probe").then_some(()))
    })
    .unwrap();
    editor.start().unwrap();
    ready(&lab);
    // vip-agent reloads a moment after the file is installed.
    wait_for("the reload", PATIENCE, || {
        Ok((config(&away, &["diff"]).0 == 0).then_some(()))
    })
    .unwrap();

    away.kill().unwrap();
    edit(&away, "secret-probe", "own-probe");
    away.start().unwrap();
    ready(&lab);
    assert_says(config(&away, &["diff"]), 1, &["own-probe"]);
}

/// A procedure that has lost its process learns in this way whether its configuration was applied.
#[test]
fn a_dry_run_waits_for_an_apply_whose_command_has_ended() {
    let (lab, active) = lab_with_pbx();
    let slow = lab.others(active.name())[0];
    edit(&active, "old-probe", "new-probe");
    slow.pause().unwrap();
    let interrupted = active.exec_within(&["timeout", "0.5", "holdfast", "config", "apply"], PATIENCE);
    assert_eq!(interrupted.unwrap().status.code(), Some(124));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::park_timeout(seconds(1));
            slow.resume().unwrap();
        });
        assert_says(config(&active, &["apply", "--dry-run"]), 0, &[]);
        assert!(text(lab.others(active.name())[1]).contains("new-probe"));
    });
}

#[test]
fn a_node_that_cannot_install_a_missed_change_reports_it_and_retries() {
    let (lab, active) = lab_with_pbx();
    let away = lab.others(active.name())[0].clone();
    away.kill().unwrap();
    edit(&away, "request_deadline_ms = 10000", "request_deadline_ms = 4000");
    edit(&active, "grace_ms = 3000", "grace_ms = 5000");
    assert_says(config(&active, &["apply"]), 0, &["Restart nothing until"]);
    away.start().unwrap();
    crate::common::wait_problem(&active, "config-not-applied", &["mount.request_deadline_ms"]);
    assert!(text(&away).contains("grace_ms = 3000"));
    edit(&away, "request_deadline_ms = 4000", "request_deadline_ms = 10000");
    wait_for("the new file", PATIENCE, || {
        Ok(text(&away).contains("grace_ms = 5000").then_some(()))
    })
    .unwrap();
}
