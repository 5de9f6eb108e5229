//! A standby on which the PBX would not work reports that before any failover.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{LabOptions, Node};

use super::{holdfast, lab_with, wait_ready, wait_unit};
use crate::common::{lab, ready, seconds, status, wait_other, wait_problem, wait_status};

fn wait_finding(node: &Node, id: &str, detail: &str) {
    let is_named = |line: &str| line.contains(&format!("[{id}] {}", node.name())) && line.contains(detail);
    let found = wait_for(id, seconds(40), || Ok(status(node).lines().any(is_named).then_some(())));
    found.unwrap_or_else(|_| panic!("no {id} with {detail}:\n{}", status(node)));
    wait_status(node, &[&format!("{}: no, because", node.name())]);
}

#[test]
fn a_standby_without_a_script_or_probe_is_refused_and_is_still_the_last_resort() {
    let units = "[[unit]]\nname = 'pbx'\nstart = ['/bin/sh', '{dir}/pbx.sh']\nhealth_command = ['{dir}/probe']";
    let lab = lab(LabOptions {
        units: units.into(),
        ..LabOptions::default()
    });
    let install = |node: &Node| {
        fs::write(node.dir().join("pbx.sh"), "exec sleep 100000").unwrap();
        fs::copy("/bin/true", node.dir().join("probe")).unwrap();
    };
    lab.nodes().iter().for_each(install);
    holdfast(&ready(&lab), "clear").unwrap();
    lab.nodes().iter().for_each(wait_ready);
    let first = ready(&lab);
    let [second, third] = [0, 1].map(|at| lab.others(first.name())[at].clone());
    holdfast(&first, &format!("switchover {}", second.name())).unwrap();
    wait_status(&third, &[&format!("on {}: now", second.name())]);

    fs::remove_file(first.dir().join("pbx.sh")).unwrap();
    fs::write(third.dir().join("probe"), "#!/bin/no-such-shell\n").unwrap();
    wait_finding(&first, "unit-unavailable", "pbx.sh");
    wait_finding(&third, "unit-unavailable", "no-such-shell");
    wait_status(&third, &[&format!("on {}:", first.name()), "software has changed"]);
    assert!(holdfast(&second, "switchover").unwrap_err().contains("is not ready"));

    second.kill().unwrap();
    wait_other(&lab, &second);
}

/// A standby tells the active node its findings at its next tick. The ticks are long here, so status is well ahead.
#[test]
fn a_switchover_and_a_drill_are_refused_as_soon_as_status_shows_that_no_target_is_ready() {
    let options = LabOptions {
        units: "[[unit]]\nname = 'pbx'\nstart = ['/bin/sh', '{dir}/pbx.sh']".into(),
        ..LabOptions::default()
    };
    let lab = lab(options
        .set("timers.tick_ms", 1000)
        .set("timers.heartbeat_ticks", 1)
        .set("timers.election_ticks", 5));
    let install = |node: &Node| fs::write(node.dir().join("pbx.sh"), "exec sleep 100000").unwrap();
    lab.nodes().iter().for_each(install);
    holdfast(&ready(&lab), "clear").unwrap();
    lab.nodes().iter().for_each(wait_ready);
    let active = ready(&lab);
    let [second, third] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    let remove_script = |node: &Node| {
        fs::remove_file(node.dir().join("pbx.sh")).unwrap();
        wait_problem(&active, "unit-unavailable", &[&format!("{}/pbx.sh", node.name())]);
    };

    remove_script(&second);
    let refusal = holdfast(&active, &format!("switchover {}", second.name())).unwrap_err();
    assert!(
        refusal.contains("pbx.sh") && refusal.contains("Nothing was changed"),
        "{refusal}"
    );
    remove_script(&third);
    let refusal = holdfast(&active, "drill --yes").unwrap_err();
    assert!(refusal.contains("nothing was changed"), "{refusal}");
}

#[test]
fn a_standby_whose_port_is_taken_is_passed_over() {
    let script = "from socket import *; import time; t = create_server((\"\", 5061)); \
                  u = socket(type=SOCK_DGRAM); u.bind((\"\", 5060)); time.sleep(1e5)";
    let (lab, first) = lab_with(&format!(
        "[[unit]]\nname = 'pbx'\nstart = ['/usr/bin/python3', '-c', '{script}']"
    ));
    let [second, third] = [0, 1].map(|at| lab.others(first.name())[at].clone());
    let _unrelated = third.netns().run(|| Ok(TcpListener::bind("0.0.0.0:5060")?)).unwrap();
    let taken = second
        .netns()
        .run(|| Ok((UdpSocket::bind("127.0.0.1:5060")?, TcpListener::bind("[::]:5061")?)))
        .unwrap();
    wait_finding(&second, "port-in-use", "UDP port 5060");
    wait_finding(&second, "port-in-use", "TCP port 5061");
    holdfast(&first, "pbx stop").unwrap();
    holdfast(&first, &format!("wait --node {} --timeout 16", second.name())).unwrap_err();
    first.kill().unwrap();
    holdfast(&third, "pbx start").unwrap();
    wait_unit(&lab, &third, "healthy");
    drop(taken);
    wait_ready(&second);
}

#[test]
fn a_missing_user_and_another_gid_are_named_with_the_fix() {
    let (lab, _) = lab_with("[[unit]]\nname = 'pbx'\nstart = ['/bin/sleep', '100000']");
    let set_accounts = |node: &Node, user: &str, gid: u32| {
        fs::write(
            node.dir().join("passwd"),
            format!("root:x:0:0::/:/bin/sh\n{user}:x:60104:{gid}::/:/bin/sh\n"),
        )
        .unwrap();
        fs::write(node.dir().join("group"), format!("root:x:0:\nvoice:x:{gid}:\n")).unwrap();
    };
    for node in lab.nodes() {
        set_accounts(node, "pbx", 60200);
        node.kill().unwrap();
        let mut start = Command::new(env!("CARGO_BIN_EXE_holdfast-lab"));
        start
            .args(["start", node.name(), "--dir"])
            .arg(lab.dir())
            .env("LD_PRELOAD", "libnss_wrapper.so");
        start
            .env("NSS_WRAPPER_PASSWD", node.dir().join("passwd"))
            .env("NSS_WRAPPER_GROUP", node.dir().join("group"));
        assert!(start.status().unwrap().success());
        wait_ready(node);
    }
    let first = ready(&lab);
    let [second, third] = [0, 1].map(|at| lab.others(first.name())[at].clone());
    fs::create_dir_all(first.mnt().join("pbx/spool")).unwrap();
    std::os::unix::fs::chown(first.mnt().join("pbx/spool"), Some(60104), Some(60200)).unwrap();
    set_accounts(&second, "someone-else", 60200);
    set_accounts(&third, "pbx", 60201);
    wait_finding(&second, "account-differs", "user pbx");
    wait_problem(&first, "account-differs", &[third.name(), "gid 60201"]);
    wait_status(&first, &["groupmod --gid 60200 voice"]);
    set_accounts(&second, "pbx", 60200);
    wait_ready(&second);
}
