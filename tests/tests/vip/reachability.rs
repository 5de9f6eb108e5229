//! Tests that the active node is judged by whether it can be reached from outside: firewalls, gateways, routes, and the
//! source address of containers.
//!
//! The lab's switch is the nodes' default gateway, but routes nothing to other networks.

use std::net::{IpAddr, UdpSocket};
use std::process::Command;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::netns::Netns;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::run_ok;

use crate::common::{PATIENCE, lab, log, ready, seconds, status, wait_other, wait_status};

/// The web server is public, but probed over loopback. The database listens only on loopback.
const UNITS: &str = r#"
[[unit]]
name = "web"
start = ["/usr/bin/python3", "-m", "http.server", "--directory", "{mnt}", "8080"]
health_http = "http://127.0.0.1:8080/"

[[unit]]
name = "database"
start = ["/usr/bin/python3", "-m", "http.server", "--directory", "{mnt}", "--bind", "127.0.0.1", "5432"]
health_tcp = "127.0.0.1:5432"
"#;

fn netns(lab: &Lab, machine: &str) -> Netns {
    Netns::named(lab.id().namespace(machine))
}

pub(super) fn sh(lab: &Lab, machine: &str, script: &str) -> String {
    let mut shell = Command::new("sh");
    netns(lab, machine).enter(shell.args(["-ec", script])).unwrap();
    run_ok(&mut shell, PATIENCE).unwrap()
}

fn filter(lab: &Lab, machine: &str, hook: &str, rule: &str) {
    let chain = format!("chain on_{hook} {{ type filter hook {hook} priority 0; {rule}; }}");
    sh(lab, machine, &format!("nft 'table inet wall {{ {chain}; }}'"));
}

fn holdfast(node: &Node, arguments: &[&str]) {
    let output = node
        .exec_within(&[&["holdfast"], arguments].concat(), PATIENCE)
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Waits until the VIP problems that need action are exactly `expected`, given as pairs of problem id and node.
fn wait_problems(asked: &Node, expected: &[(&str, &Node)]) {
    let found = wait_for("the problems", PATIENCE, || {
        let view = cluster_status::of_node(asked)?;
        let all = view["problems"].as_array().unwrap().iter();
        let all = Vec::from_iter(
            all.filter(|it| it["id"].as_str().unwrap().starts_with("vip-") && it["needs_action"] == true),
        );
        let has = |(id, node): &(&str, &Node)| all.iter().any(|it| it["id"] == *id && it["node"] == node.name());
        Ok((all.len() == expected.len() && expected.iter().all(has)).then_some(()))
    });
    found.unwrap_or_else(|error| panic!("{error:#}:\n{}", status(asked)));
}

/// Waits until all reachability checks have had time to pass. Returns the active node and the standbys.
fn settled(lab: &Lab) -> [Node; 3] {
    let active = ready(lab);
    wait_status(&active, &["OK"]);
    pause(seconds(8));
    wait_problems(&active, &[]);
    let others = lab.others(active.name());
    [active.clone(), others[0].clone(), others[1].clone()]
}

fn assert_stays(lab: &Lab, active: &Node) {
    for _ in 0..15 {
        pause(seconds(1));
        assert_eq!(
            cluster_status::of_node(active).unwrap()["active"],
            active.name(),
            "{}",
            lab.log_tails(20)
        );
    }
}

fn lab_with_units() -> Lab {
    lab(LabOptions {
        units: UNITS.into(),
        ..LabOptions::default()
    })
}

#[test]
fn a_firewall_that_rejects_a_port_causes_a_failover_once_maintenance_is_over() {
    let lab = lab_with_units();
    let [first, ..] = settled(&lab);
    holdfast(&first, &["maintenance", "on"]);
    filter(
        &lab,
        first.name(),
        "input",
        &format!("ip daddr {} tcp dport 8080 reject", lab.vip()),
    );
    wait_problems(&first, &[("vip-service-blocked", &first)]);
    assert_stays(&lab, &first);
    holdfast(&first, &["maintenance", "off"]);
    let second = wait_other(&lab, &first);
    assert!(!log(&first, "vip-agent").contains("[unit-restarted]"));
    wait_status(&second, &["8080 stopped answering"]);
    holdfast(&second, &["clear"]);
    wait_problems(&second, &[]);
}

#[test]
fn the_probes_of_a_routed_vip_ignore_icmp_redirects() {
    const VIP: &str = "198.51.100.130";
    let options = LabOptions {
        units: UNITS.into(),
        ..LabOptions::default()
    };
    let lab = Lab::up_without_waiting(&options.set("vip.address", format!("{VIP}/32"))).unwrap();
    let address_of = |node: &Node| {
        let address = sh(
            &lab,
            node.name(),
            "ip -4 -o address show scope global | awk -F'[ /]+' '{ print $4; exit }'",
        );
        address.trim().to_owned()
    };
    let route_to = |node: &Node| {
        sh(
            &lab,
            "switch",
            &format!("ip route replace {VIP} via {}", address_of(node)),
        )
    };
    sh(
        &lab,
        "switch",
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=1",
    );
    for node in lab.nodes() {
        sh(
            &lab,
            node.name(),
            "sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.all.accept_redirects=1",
        );
    }
    route_to(&ready(&lab));
    let [first, second, third] = settled(&lab);
    wait_for("a redirect", PATIENCE, || {
        // On a virtual link, the redirect for a TCP probe arrives during `connect`, and the kernel then ignores it.
        let script = format!("bash -c 'echo >/dev/udp/{VIP}/9'; ip route get {VIP}");
        let route = sh(&lab, third.name(), &script);
        Ok(route.contains("redirected").then_some(()))
    })
    .unwrap();
    let doctor = first.exec_within(&["holdfast", "doctor"], PATIENCE).unwrap();
    assert!(
        String::from_utf8_lossy(&doctor.stdout).contains("send_redirects"),
        "{doctor:?}"
    );

    holdfast(&first, &["switchover", second.name(), "--no-wait"]);
    route_to(&second);
    assert_stays(&lab, &second);
    wait_status(&second, &["OK"]);
    // The third node's kernel still has the redirect to the first.
    let probes = format!("ip saddr {} tcp dport 8080 counter", address_of(&third));
    filter(&lab, second.name(), "input", &probes);
    wait_for("a probe of the third node", seconds(20), || {
        let rules = sh(&lab, second.name(), "nft list table inet wall");
        Ok((!rules.contains("packets 0 ")).then_some(()))
    })
    .unwrap();
}

#[test]
fn a_firewall_that_admits_only_the_phones_moves_nothing() {
    let lab = lab_with_units();
    let [first, ..] = settled(&lab);
    let phone = lab.id().address("client");
    filter(
        &lab,
        first.name(),
        "input",
        &format!("iifname != lo ip saddr != {phone} tcp dport 8080 drop"),
    );
    for _ in 0..20 {
        sh(
            &lab,
            "client",
            &format!("curl --silent --noproxy '*' {}:8080; sleep 0.5", lab.vip()),
        );
    }
    assert_stays(&lab, &first);
    wait_problems(&first, &[("vip-probes-blocked", &first)]);
    assert!(status(&first).starts_with("DEGRADED"));
}

#[test]
fn a_drill_fails_if_the_standbys_keep_the_phones_out() {
    let lab = lab_with_units();
    let [first, standbys @ ..] = settled(&lab);
    for node in &standbys {
        filter(&lab, node.name(), "input", "iifname != lo tcp dport 8080 reject");
    }
    let output = first
        .exec_within(&["holdfast", "drill", "--yes"], seconds(200))
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("The drill FAILED"),
        "{output:?}"
    );
    assert!(!output.status.success());
}

#[test]
fn firewalls_that_drop_the_answers_on_all_nodes_do_not_rotate_the_pbx() {
    let lab = lab_with_units();
    let [first, ..] = settled(&lab);
    for node in lab.nodes() {
        filter(&lab, node.name(), "output", "oifname eth0 tcp sport 8080 drop");
    }
    let second = wait_other(&lab, &first);
    let third = wait_other(&lab, &second);
    wait_problems(
        &third,
        &[&first, &second, &third].map(|node| ("vip-service-blocked", node)),
    );
    assert_stays(&lab, &third);
    holdfast(&third, &["clear"]);
    wait_problems(&third, &[("vip-service-unverified", &third)]);
    assert_stays(&lab, &third);
}

#[test]
fn loss_and_ignored_pings_move_nothing_but_a_wrong_gateway_does() {
    let lab = lab_with_units();
    filter(&lab, "switch", "input", "icmp type echo-request drop");
    let [first, ..] = settled(&lab);
    for hook in ["input", "output"] {
        let others = "th dport != 7400 th sport != 7400";
        filter(
            &lab,
            first.name(),
            hook,
            &format!("{others} numgen random mod 100 < 5 drop"),
        );
    }
    assert_stays(&lab, &first);
    wait_problems(&first, &[]);
    let (right, unused) = (lab.id().address("switch"), lab.id().address("router"));
    let script = format!("nft flush ruleset; ip route del default; ip route add default via {unused}");
    sh(&lab, first.name(), &script);
    let second = wait_other(&lab, &first);
    wait_status(&second, &[first.name(), "cannot reach the default gateway"]);
    sh(&lab, first.name(), &format!("ip route replace default via {right}"));
    wait_problems(&second, &[]);
}

#[test]
fn a_firewall_that_blocks_an_ipv6_gateway_causes_a_failover_unless_the_pbx_is_stopped() {
    let options = LabOptions {
        units: UNITS.into(),
        ..LabOptions::default()
    };
    let lab = lab(options.set("vip.additional_addresses", vec!["fd00::130/64 dev eth0"]));
    sh(&lab, "switch", "ip address add fe80::1/64 dev br0 nodad");
    for node in lab.nodes() {
        sh(&lab, node.name(), "ip -6 route add default via fe80::1 dev eth0");
    }
    let [first, ..] = settled(&lab);
    holdfast(&first, &["pbx", "stop"]);
    filter(&lab, first.name(), "input", "ip6 saddr fe80::1 drop");
    wait_status(&first, &["cannot reach gateway fe80::1"]);
    assert_stays(&lab, &first);
    holdfast(&first, &["pbx", "start"]);
    wait_other(&lab, &first);
}

#[test]
fn a_target_moves_the_pbx_only_to_the_standby_that_reaches_it() {
    let command = vec!["/bin/sh", "-c", "! ip link show broken"];
    let lab = lab(LabOptions::default().set("vip.reach", vec![toml::Value::from("ping:10.79.0.2"), command.into()]));
    let first = ready(&lab);
    wait_status(&first, &["cannot reach host 10.79.0.2", "no standby"]);
    assert_stays(&lab, &first);
    sh(&lab, "switch", "ip address add 10.79.0.2/32 dev br0");
    let [active, second, third] = settled(&lab);
    assert_eq!(active.name(), first.name());
    // Among equally good standbys with equal logs, the last one, `third`, would take over. Make its `vip.reach` command
    // fail, so that `second` is the better standby.
    sh(&lab, third.name(), "ip link add name broken type bridge");
    filter(&lab, first.name(), "output", "ip daddr 10.79.0.2 drop");
    assert_eq!(wait_other(&lab, &first).name(), second.name());
    wait_problems(&second, &[&first, &third].map(|node| ("vip-target-unreachable", node)));
}

#[test]
fn a_standby_without_the_route_to_the_phones_is_named_and_passed_over() {
    let lab = lab(LabOptions::default());
    let [first, second, third] = settled(&lab);
    let route = format!("ip route add 10.79.0.0/24 via {}", lab.id().address("client"));
    for node in [&first, &second] {
        sh(&lab, node.name(), &route);
    }
    wait_problems(&first, &[("vip-routes-differ", &third)]);
    first.kill().unwrap();
    assert_eq!(wait_other(&lab, &first).name(), second.name());
    pause(seconds(5));
    wait_problems(&second, &[("vip-routes-differ", &third)]);
    sh(&lab, third.name(), &route);
    wait_problems(&third, &[]);
}

const MASQUERADE: &str = "nft 'table ip nat { chain out { type nat hook postrouting priority srcnat; \
                          ip saddr 172.18.0.0/16 oifname != pbx0 masquerade; }; }'";

/// Connects a namespace to the node as Docker does. The namespace is named `phones`, because the lab's teardown removes
/// the one with that name.
fn add_container(lab: &Lab, node: &Node) {
    let container = lab.id().namespace("phones");
    run_ok(Command::new("ip").args(["netns", "add", &container]), PATIENCE).unwrap();
    let script = format!(
        "ip link add pbx0 up type bridge; ip address add 172.18.0.1/16 dev pbx0; sysctl -qw net.ipv4.ip_forward=1
         ip link add veth0 up master pbx0 type veth peer name eth0 netns {container}; {MASQUERADE}"
    );
    sh(lab, node.name(), &script);
    sh(
        lab,
        "phones",
        "ip address add 172.18.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.18.0.1",
    );
}

/// Waits until a new flow from the container arrives at this address of the client with the expected source.
fn wait_source(lab: &Lab, to: impl Into<IpAddr>, expected: impl Into<IpAddr>) {
    wait_source_of(lab, "phones", to, expected);
}

fn wait_source_of(lab: &Lab, sender: &str, to: impl Into<IpAddr>, expected: impl Into<IpAddr>) {
    let (to, expected) = (to.into(), expected.into());
    let seen = wait_for("the source address", PATIENCE, || {
        let trunk = lab.client_netns().run(|| Ok(UdpSocket::bind((to, 0))?))?;
        trunk.set_read_timeout(Some(seconds(1)))?;
        netns(lab, sender)
            .run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?
            .send_to(b"x", trunk.local_addr()?)?;
        Ok(trunk.recv_from(&mut [0]).ok().filter(|(_, from)| from.ip() == expected))
    });
    seen.unwrap_or_else(|error| panic!("{error:#} {expected}\n{}", lab.log_tails(20)));
}

#[test]
fn the_pbx_sends_from_the_vip_behind_a_firewall_that_masquerades_everything() {
    let lab = lab(LabOptions::default());
    let (active, client) = (ready(&lab), lab.id().address("client"));
    let standby = lab.others(active.name())[0];
    let firewall = "nft 'table inet wall { chain out { type nat hook postrouting priority srcnat; masquerade; }; }'";
    for node in [&active, standby] {
        sh(
            &lab,
            node.name(),
            &format!("! nft list table ip holdfast && {firewall}"),
        );
    }
    wait_source_of(&lab, active.name(), client, lab.vip());
    wait_source_of(&lab, standby.name(), client, lab.id().address(standby.name()));
    holdfast(&active, &["switchover", "--to", standby.name()]);
    wait_source_of(&lab, standby.name(), client, lab.vip());
}

#[test]
fn a_container_sends_from_the_vip_only_while_its_node_has_it() {
    let lab = lab(LabOptions::default());
    let first = ready(&lab);
    let second = lab.others(first.name())[0];
    let (client, own) = (lab.id().address("client"), lab.id().address(second.name()));
    add_container(&lab, second);
    wait_source(&lab, client, own);
    holdfast(&first, &["switchover", "--to", second.name()]);
    wait_source(&lab, client, lab.vip());
    second.kill().unwrap();
    wait_source(&lab, client, own);
}

#[test]
fn a_container_sends_from_the_vip_of_each_route_even_after_a_firewall_reload() {
    let lab = lab(LabOptions::default().set("vip.additional_addresses", vec!["192.168.5.10/24 dev eth0"]));
    let (active, client) = (ready(&lab), lab.id().address("client"));
    sh(
        &lab,
        "client",
        "ip address add 192.168.5.99/24 dev eth0; ip address add 10.79.0.2/32 dev lo",
    );
    sh(
        &lab,
        active.name(),
        &format!("ip route add 10.79.0.0/24 nexthop via {client} nexthop via {client}"),
    );
    add_container(&lab, &active);
    for _ in 0..2 {
        wait_source(&lab, [192, 168, 5, 99], [192, 168, 5, 10]);
        wait_source(&lab, [10, 79, 0, 2], lab.vip());
        let handles = || sh(&lab, active.name(), "nft --handle list table ip holdfast");
        let before = handles();
        pause(seconds(3));
        assert_eq!(handles(), before, "intact rules are not loaded again");
        sh(&lab, active.name(), &format!("nft flush ruleset; {MASQUERADE}"));
    }
}
