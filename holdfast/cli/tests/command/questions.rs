//! `status`, `check` and `switchover`: their exit codes, and daemons that don't answer.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::daemon::{Answers, Daemon};
use super::{at, holdfast, outcome};

fn ask(daemon: &Daemon, command: &[&str]) -> (i32, String, String) {
    outcome(&holdfast(&[command, &["--socket", at(&daemon.socket())]].concat()))
}

#[test]
fn status_of_an_active_cluster() {
    let daemon = Daemon::with(Answers {
        active: Some("n2"),
        ..Answers::default()
    });
    let (code, said, complaint) = ask(&daemon, &["status"]);
    assert_eq!((code, complaint.as_str()), (0, ""));
    assert!(said.contains("n2 is active"), "{said}");
    let (code, said, _) = ask(&daemon, &["status", "--json"]);
    let document: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((code, &document["active"]), (0, &"n2".into()));
}

#[test]
fn a_daemon_before_release_0_5_0_is_not_taken_for_healthy() {
    let daemon = Daemon::with(Answers {
        active: Some("n2"),
        version: "0.4.0",
        ..Answers::default()
    });
    for command in ["status", "health", "why"] {
        let (code, said, complaint) = ask(&daemon, &[command]);
        let output = said + &complaint;
        assert_ne!(code, 0, "{output}");
        assert!(output.contains("n1 runs Holdfast 0.4.0"), "{output}");
        assert!(output.contains("Bring all nodes to 0.5.0 first"), "{output}");
    }
}

#[test]
fn status_without_an_active_node() {
    let daemon = Daemon::with(Answers::default());
    assert_eq!(ask(&daemon, &["status"]).0, 1);
    assert_eq!(ask(&daemon, &["status", "--json"]).0, 1);
}

#[test]
fn health_is_one_line_with_a_nagios_exit_code() {
    let (code, said, complaint) = ask(&Daemon::with(Answers::default()), &["health"]);
    assert_eq!((code, said.lines().count(), complaint.as_str()), (2, 1, ""));
    assert!(said.starts_with("CRITICAL: no service - [no-active-node]"), "{said}");
    let (code, said, _) = outcome(&holdfast(&["health", "--socket", "/nonexistent/a|b\nc"]));
    assert_eq!((code, said.lines().count()), (3, 1));
    assert!(said.starts_with("UNKNOWN: ") && !said.contains('|'), "{said}");
    assert_eq!(outcome(&holdfast(&["health", "--no-such-flag"])).0, 3);
    assert_eq!(outcome(&holdfast(&["health", "--help"])).0, 0);
}

#[test]
fn status_prints_json_without_a_daemon() {
    for target in ["--socket", "--config"] {
        let (code, said, _) = outcome(&holdfast(&["status", "--json", target, "/nonexistent/file"]));
        let document: serde_json::Value = serde_json::from_str(&said).unwrap();
        assert_eq!((code, &document["health"]), (2, &"critical".into()));
        assert_eq!(document["problems"][0]["id"], "daemon-unreachable");
    }
}

#[test]
fn the_environment_names_the_socket() {
    let daemon = Daemon::with(Answers {
        active: Some("n1"),
        ..Answers::default()
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    let output = command
        .arg("status")
        .env("HOLDFAST_SOCKET", daemon.socket())
        .output()
        .unwrap();
    assert_eq!(outcome(&output).0, 0);
}

#[test]
fn no_daemon() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    let complaint_of = |command: &str| {
        let (code, said, complaint) = outcome(&holdfast(&[command, "--socket", at(&socket)]));
        assert_eq!(said, "");
        assert!(complaint.contains(at(&socket)), "{complaint}");
        (code, complaint)
    };
    let (code, complaint) = complaint_of("status");
    assert_eq!(code, 2);
    assert!(
        complaint.contains("does not exist") && complaint.contains("systemctl start holdfast"),
        "{complaint}"
    );
    assert_eq!(complaint_of("check").0, 2);
    assert_eq!(complaint_of("switchover").0, 1);
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    let (code, complaint) = complaint_of("status");
    assert_eq!(code, 2);
    assert!(
        complaint.contains("left over") && complaint.contains("journalctl"),
        "{complaint}"
    );
}

#[test]
fn a_daemon_that_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    // The kernel accepts the connections, but nothing answers on them.
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let (code, _, complaint) = outcome(&holdfast(&["status", "--socket", at(&socket)]));
    assert_eq!(code, 2);
    assert!(complaint.contains("did not answer within 3 s"), "{complaint}");
}

#[test]
fn a_check_says_same_different_or_incomplete() {
    let of = |answers| ask(&Daemon::with(answers), &["check"]);
    let (code, said, complaint) = of(Answers::default());
    assert_eq!((code, complaint.as_str()), (0, ""));
    assert!(said.starts_with("same: "), "{said}");
    let (code, said, _) = of(Answers {
        differences: 1,
        ..Answers::default()
    });
    assert_eq!(code, 1);
    assert!(
        said.contains("differs: inode 17 (a.wav): n2 is the divergent replica") && said.contains("different: 1"),
        "{said}"
    );
    let (code, said, _) = of(Answers {
        not_checked: vec!["n3: down".into()],
        ..Answers::default()
    });
    assert_eq!(code, 2);
    assert!(said.contains("not checked: n3: down"), "{said}");
    let (code, _, complaint) = of(Answers {
        cut_short: true,
        ..Answers::default()
    });
    assert_eq!(code, 2);
    assert!(complaint.contains("before it had answered"), "{complaint}");
    let (code, said, _) = ask(
        &Daemon::with(Answers {
            differences: 2,
            ..Answers::default()
        }),
        &["check", "--json"],
    );
    let document: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((code, document["differences"].as_array().unwrap().len()), (1, 2));
}

#[test]
fn a_switchover_prints_its_steps() {
    let daemon = Daemon::with(Answers::default());
    let (code, said, _) = ask(&daemon, &["switchover", "--to", "n3"]);
    assert_eq!((code, said.as_str()), (0, "stopping the PBX\nn3 is active.\n"));
    assert!(ask(&daemon, &["switchover", "n2"]).1.ends_with("n2 is active.\n"));
    let (code, _, complaint) = ask(&daemon, &["switchover", "--to", "n9"]);
    assert_eq!(code, 1);
    assert!(complaint.contains("choose one of n1, n2, n3"), "{complaint}");
}

#[test]
fn status_watch_ends_when_its_output_is_closed() {
    let daemon = Daemon::with(Answers {
        active: Some("n1"),
        ..Answers::default()
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    command
        .args(["status", "--watch", "--json", "--socket", at(&daemon.socket())])
        .stdout(Stdio::piped());
    let mut watch = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(watch.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    assert!(line.starts_with('{') && line.ends_with("}\n"), "{line}");
    let output = watch.wait_with_output().unwrap();
    assert_eq!(outcome(&output), (0, String::new(), String::new()));
}
