//! After a move, callers get the same PBX, or status says how it differs.

use std::fs;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{LabOptions, Node, cluster_status};

use super::{holdfast, lab_with, wait_no_alarm, wait_unit};
use crate::common::{PATIENCE, ip, lab, ready, seconds, status, wait_problem};

/// This PBX opens its TLS port only once its node has a certificate. The web server is not critical, and works on the same
/// condition.
const UNITS: &str = r#"
[[unit]]
name = "pbx"
start = ["/usr/bin/python3", "-c", """
import os, socket, time
ports = [socket.create_server(("", 5060)), socket.create_server(("", 0))]
open("{dir}/starts", "a").write("start\\n")
while not os.path.exists("{dir}/certificate"): time.sleep(0.1)
ports.append(socket.create_server(("", 5061)))
time.sleep(1e5)"""]

[[unit]]
name = "web"
critical = false
start = ["/usr/bin/python3", "-c", """
import os, socket, time
while not os.path.exists("{dir}/certificate"): time.sleep(0.1)
port = socket.create_server(("", 443))
time.sleep(1e5)"""]
"#;

/// Gives the node a certificate, and leaves the agent and the daemon the time to record the new port.
fn open_tls_port(node: &Node) {
    fs::write(node.dir().join("certificate"), "").unwrap();
    let connect = || node.netns().run(|| Ok(std::net::TcpStream::connect("127.0.0.1:5061")?));
    wait_for("the TLS port", PATIENCE, || connect().map(Some)).unwrap();
    pause(seconds(5));
}

#[test]
fn a_lost_port_fails_the_drill_and_is_an_alarm_until_it_is_back_or_accepted() {
    let (lab, first) = lab_with(UNITS);
    open_tls_port(&first);
    let output = first
        .exec_within(&["holdfast", "drill", "--yes"], seconds(120))
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    let failure = "FAILED: the PBX does not listen on TCP port 5061, as it did before it moved";
    assert!(!output.status.success() && report.contains(failure), "{report}");
    let second = ready(&lab);
    wait_problem(&first, "port-missing", &[second.name(), "port 5061,"]);
    open_tls_port(&second);
    wait_no_alarm(&first);
    assert_eq!(super::starts(&second).len(), 1, "a missing port restarts nothing");

    let mut others = lab.others(first.name()).into_iter();
    let third = others.find(|node| node.name() != second.name()).unwrap();
    holdfast(&second, &format!("switchover {}", third.name())).unwrap();
    pause(seconds(20));
    wait_problem(&first, "port-missing", &[third.name()]);
    assert!(holdfast(&first, "clear").unwrap().contains("Accepted: "));
    wait_no_alarm(&first);
    holdfast(&first, "drill --yes").unwrap();
}

#[test]
fn a_missing_network_is_an_alarm_that_changes_no_grade_and_outlasts_the_reference() {
    let lab = lab(LabOptions {
        units: "[[unit]]\nname = 'pbx'\nstart = ['/bin/sleep', '100000']".into(),
        ..LabOptions::default()
    });
    let first = ready(&lab);
    wait_unit(&lab, &first, "healthy");
    for command in [
        "link add trunk type veth peer name far",
        "address add 10.9.0.2/30 dev trunk",
        "link set far up",
        "link set trunk up",
        "route add 10.201.0.0/24 via 10.9.0.1",
        "link add docker0 type bridge",
        "address add 172.17.0.1/16 dev docker0",
    ] {
        ip(&first, command);
    }
    pause(seconds(10));
    let what = format!("it has no address in 10.9.0.0/30, as {} has", first.name());
    for standby in lab.others(first.name()) {
        wait_problem(
            &first,
            "server-differs",
            &[standby.name(), &what, "no route to 10.201.0.0/24"],
        );
        let view = lab.status().unwrap();
        assert!(cluster_status::could_take_over(&view, standby.name()));
    }
    assert!(!status(&first).contains("172.17"));

    first.kill().unwrap();
    let second = crate::common::wait_other(&lab, &first);
    wait_unit(&lab, &second, "healthy");
    pause(seconds(5));
    wait_problem(&second, "server-differs", &[second.name(), &what]);
    holdfast(&second, "clear").unwrap();
    first.start().unwrap();
    wait_no_alarm(&second);

    // The acceptance is in the register.
    second.kill().unwrap();
    second.start().unwrap();
    ready(&lab);
    pause(seconds(20));
    assert!(!status(&first).contains("server-differs"), "{}", status(&first));
}
