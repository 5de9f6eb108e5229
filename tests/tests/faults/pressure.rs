//! A server that struggles keeps its PBX. docs/failover.md#a-busy-pbx has the rules.

use std::fs;

use holdfast_tests::clock::pause;
use holdfast_tests::lab::{Lab, LabOptions, Node};

use crate::common::{PATIENCE, lab, log, ready, seconds, wait_other, wait_problem, wait_status};

/// It answers SIP with the status code in the file `code` on the mount.
const UNITS: &str = r#"
[[unit]]
name = "pbx"
start = ["/usr/bin/python3", "-c", '''
import pathlib, socket
code, sip = pathlib.Path("{mnt}/code"), socket.socket(type=socket.SOCK_DGRAM)
code.write_text("200")
sip.bind(("", 5060))
while True:
    text, peer = sip.recvfrom(4096)
    sip.sendto(b"SIP/2.0 " + code.read_bytes() + b" X" + text[text.index(13):], peer)
''']
health_sip = "udp:{vip}:5060"
health_grace_ms = 0
calls_command = ["/bin/echo", "7"]
"#;

fn site() -> (Lab, Node) {
    let lab = lab(LabOptions {
        units: UNITS.into(),
        ..LabOptions::default()
    });
    let active = ready(&lab);
    wait_status(&active, &["OK"]);
    (lab, active)
}

fn sh(node: &Node, script: &str) -> String {
    let output = node.exec_within(&["sh", "-ec", script], PATIENCE).unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_undisturbed(active: &Node) {
    pause(seconds(8));
    let log = log(active, "vip-agent");
    assert!(
        !log.contains("killing") && !log.contains("stopping") && !log.contains("vip-vanished"),
        "{log}"
    );
}

#[test]
fn a_busy_pbx_and_a_refused_probe_stay_but_an_unreachable_one_moves() {
    let (lab, active) = site();
    fs::write(active.mnt().join("code"), "503").unwrap();
    wait_problem(&active, "unit-overloaded", &["503"]);
    assert_undisturbed(&active);
    sh(
        &active,
        "nft 'table inet wall { chain a { type filter hook output priority 0; udp dport 5060 drop; }; }'",
    );
    wait_problem(&active, "unit-probe-refused", &["not permitted"]);
    active.restart_agent().unwrap();
    wait_status(&active, &["DEGRADED", "unit-probe-refused"]);
    assert_undisturbed(&active);
    sh(
        &active,
        "nft 'table inet wall { chain b { type filter hook input priority 0; udp dport 5060 drop; }; }'",
    );
    wait_other(&lab, &active);
}

#[test]
fn a_blocklist_of_100_000_routes_costs_nothing_and_stays_in_force() {
    let (lab, active) = site();
    let next = lab.others(active.name())[0].clone();
    for node in [&active, &next] {
        sh(
            node,
            r#"seq 100000 | awk '{ printf "route add blackhole 100.%d.%d.%d\n", 64 + $1 / 65536, $1 / 256 % 256, $1 % 256 }' | ip -batch -
            ip route add blackhole 198.51.100.0/24
            ip route add 198.51.100.0/24 metric 9 via "$(ip route show default | cut -d' ' -f3)""#,
        );
    }
    assert_undisturbed(&active);
    let route = sh(
        &next,
        &format!(
            "holdfast switchover {} >&2; ip route get 192.0.2.1; ! ip route get 198.51.100.1",
            next.name()
        ),
    );
    assert!(route.contains(&format!("src {}", lab.vip())), "{route}");
}

#[test]
fn doctor_warns_of_a_pbx_at_real_time_priority_unless_it_leaves_a_core() {
    let (_lab, active) = site();
    let pid = sh(&active, "ss -Hulpn sport = 5060 | grep -oP 'pid=\\K\\d+'");
    let warns = |change: &str| {
        sh(&active, &format!("{change} {pid} holdfast doctor || true")).contains("real-time priority on all")
    };
    assert!(!warns(":") && warns("chrt --pid 1") && !warns("taskset --pid 1"));
}
