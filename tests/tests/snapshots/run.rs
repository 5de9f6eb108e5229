//! `holdfast snapshot run`: exit codes, signals, and one run for the whole cluster.

use std::fs;
use std::process::{Child, Stdio};

use super::{assert_nothing_is_left, list, roles, sh, snapshot, text, without_agent};
use crate::common::{PATIENCE, lab, start, status, wait_problem, wait_status};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, Node};
use holdfast_tests::process::{ProcessId, wait_child};
use rustix::process::Signal;

/// Starts a script in a snapshot named `job`. Returns the `holdfast` process and the script's shell.
pub(super) fn begin(node: &Node, script: &str) -> (Child, ProcessId) {
    let noted = node.dir().join("job.pid");
    let _ = fs::remove_file(&noted);
    let mut command = node.command("holdfast").unwrap();
    let script = format!("echo $$ >\"$0\"; {script}");
    command.args(["snapshot", "run", "--name", "job", "--", "sh", "-c", &script]);
    let child = command.arg(&noted).stderr(Stdio::piped()).spawn().unwrap();
    let shell = wait_for("the command to start", PATIENCE, || {
        Ok(ProcessId::of(fs::read_to_string(&noted)?.trim().parse()?))
    });
    (child, shell.unwrap())
}

/// Returns the exit code and the standard error.
pub(super) fn finish(mut child: Child) -> (Option<i32>, String) {
    assert!(wait_child(&mut child, PATIENCE).unwrap());
    let output = child.wait_with_output().unwrap();
    (output.status.code(), text(&output.stderr))
}

#[test]
fn the_command_runs_in_the_view_and_its_exit_code_is_passed_on() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    sh(&active, &active.mnt(), "echo hello >file");
    let script = "cat file \"$HOLDFAST_SNAPSHOT/file\"; echo $HOLDFAST_CLUSTER $HOLDFAST_NODE";
    let output = snapshot(&standby, &["run", "--", "sh", "-c", script]);
    assert_eq!(text(&output.stdout), format!("hello\nhello\nlab {}\n", standby.name()));
    let local = "printf '#!/bin/sh\\ncat file -' >job; chmod +x job; echo input | holdfast snapshot run -- ./job";
    assert_eq!(sh(&standby, &standby.dir(), local), "hello\ninput\n");
    for (command, code) in [
        (&["true"][..], 0),
        (&["sh", "-c", "exit 7"], 7),
        (&["sh", "-c", "kill -9 $$"], 137),
        (&["/etc/passwd"], 126),
        (&["no-such-program"], 127),
    ] {
        let output = snapshot(&standby, &[&["run", "--"], command].concat());
        assert_eq!(
            output.status.code(),
            Some(code),
            "{command:?}: {}",
            text(&output.stderr)
        );
        assert!(list(&standby).is_empty());
    }

    for (signal, code) in [(Signal::TERM, Some(143)), (Signal::KILL, None)] {
        let (child, shell) = begin(&standby, "exec sleep 600");
        ProcessId::of(child.id().cast_signed()).unwrap().signal(signal).unwrap();
        assert_eq!(finish(child).0, code);
        wait_for("the command to end", PATIENCE, || Ok((!shell.alive()).then_some(()))).unwrap();
        assert_nothing_is_left(&standby, &standby.files().store());
    }
}

#[test]
fn a_run_fails_if_its_snapshot_ends_first_even_if_the_command_exits_with_0() {
    let lab = lab(without_agent());
    let (_, standby) = roles(&lab);
    let assert_fails = |(code, errors): (Option<i32>, String), reason: &str| {
        assert!(code == Some(125) && errors.contains(reason), "{code:?}: {errors}");
    };

    // The command exits at its first error, which is while the daemon is still removing the snapshot.
    for _round in 0..20 {
        let (child, _) = begin(&standby, "while true <.; do :; done");
        assert!(snapshot(&standby, &["delete", "job"]).status.success());
        assert_fails(finish(child), "it was deleted");
    }

    // The command exits between two of the daemon's periodic checks of the mount.
    let script = "sleep 0.2; cd /; umount --lazy \"$HOLDFAST_SNAPSHOT\"";
    let output = snapshot(&standby, &["run", "--", "sh", "-c", script]);
    assert_fails(
        (output.status.code(), text(&output.stderr)),
        "another program unmounted it",
    );
    assert_nothing_is_left(&standby, &standby.files().store());

    // A daemon without file descriptors cannot read the mount table, so it cannot tell whether the mount has lasted.
    let daemon = standby.daemon("holdfast").unwrap().id.pid.to_string();
    let output = snapshot(&standby, &["run", "--", "prlimit", "--pid", &daemon, "--nofile=0:"]);
    assert_fails(
        (output.status.code(), text(&output.stderr)),
        "its mount could not be checked",
    );
}

/// Starts the job on all nodes at once. Returns their sorted exit codes, and the nodes that ran the script.
fn on_all(lab: &Lab, name: &str, script: &str) -> (Vec<i32>, Vec<String>) {
    let ran = lab.node("n1").dir().join(format!("{name}.ran"));
    fs::write(&ran, "").unwrap();
    let begin = |node: &Node| {
        let (node, name, ran) = (node.clone(), name.to_owned(), ran.to_str().unwrap().to_owned());
        let script = format!("echo $HOLDFAST_NODE >>$0; {script}");
        start(move || {
            let words = ["run", "--name", &name, "--once-per-cluster", "sh", "-c", &script, &ran];
            snapshot(&node, &words).status.code().unwrap()
        })
    };
    let jobs: Vec<_> = lab.nodes().iter().map(begin).collect();
    let mut codes: Vec<_> = jobs.iter().map(|job| job.within(PATIENCE * 2).unwrap()).collect();
    codes.sort_unstable();
    (
        codes,
        fs::read_to_string(ran).unwrap().lines().map(String::from).collect(),
    )
}

#[test]
fn a_job_runs_once_per_cluster_and_another_node_takes_over_after_a_failure() {
    let lab = lab(without_agent());
    let (active, _) = roles(&lab);
    for _round in 0..2 {
        let (codes, ran) = on_all(&lab, "good", "sleep 1");
        assert_eq!((codes, ran.len()), (vec![0, 0, 0], 1));
        assert_ne!(ran[0], active.name());
        wait_status(&active, &["good last succeeded on", &ran[0]]);
    }

    let (codes, ran) = on_all(&lab, "flaky", "test $(wc -l <$0) -gt 1");
    assert_eq!((codes, ran.len()), (vec![0, 0, 1], 2));
    let resolved = wait_for("the failure to be resolved", PATIENCE, || {
        Ok((!status(&active).contains("backup-failed")).then_some(()))
    });
    resolved.unwrap();

    let (codes, ran) = on_all(&lab, "bad", "exit 3");
    assert_eq!((codes, ran.len()), (vec![3, 3, 3], 3));
    wait_problem(&active, "backup-failed", &["!", "the job bad failed", "exited with 3"]);
}
