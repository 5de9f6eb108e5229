//! Phones reach the VIP whatever happens to the network under it, or status says why they cannot.
//!
//! The phones have a network of their own here, so that replication is never affected.

use std::fs;
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node};

use crate::common::{PATIENCE, lab, ready, status, wait_other, wait_problem, wait_status};

const VIP: &str = "10.78.0.10";

/// Runs `ip` commands in a machine's network namespace.
fn ip(lab: &Lab, machine: &str, commands: &[&str]) -> String {
    let run = |command: &&str| {
        let mut ip = Command::new("ip");
        ip.args(["-n", &lab.id().namespace(machine)]).args(command.split(' '));
        let output = ip.output().unwrap();
        assert!(output.status.success(), "ip {command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    commands.iter().map(run).collect()
}

/// Connects a new interface eth1, which has no address, to the phones' network.
fn plug_in(lab: &Lab, machine: &str) {
    let namespace = lab.id().namespace(machine);
    let add = format!("link add q-{machine} type veth peer name eth1 netns {namespace}");
    ip(lab, "switch", &[&add, &format!("link set q-{machine} master br1 up")]);
    ip(lab, machine, &["link set eth1 up"]);
}

fn lab_with_a_network_for_the_phones() -> (Lab, Node) {
    let lab = lab(LabOptions::default());
    ready(&lab);
    ip(
        &lab,
        "switch",
        &["link add br1 type bridge forward_delay 0", "link set br1 up"],
    );
    plug_in(&lab, "client");
    ip(&lab, "client", &["address add 10.78.0.100/24 dev eth1"]);
    for node in lab.nodes() {
        node.kill().unwrap();
        plug_in(&lab, node.name());
        let file = node.files().config();
        let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let vip = config["vip"].as_table_mut().unwrap();
        vip.insert("address".into(), format!("{VIP}/24").into());
        vip.insert("interface".into(), "eth1".into());
        fs::write(file, config.to_string()).unwrap();
    }
    for node in lab.nodes() {
        node.start().unwrap();
    }
    let active = ready(&lab);
    wait_answer(&lab, "the start");
    (lab, active)
}

fn wait_answer(lab: &Lab, after: &str) {
    let answered = wait_for("an answer from the VIP", PATIENCE, || {
        Ok(lab.client(&["ping", "-c1", "-W1", VIP])?.status.success().then_some(()))
    });
    answered.unwrap_or_else(|error| panic!("{error:#} after {after}\n{}", lab.log_tails(20)));
}

fn wait_gone(node: &Node, words: &str) {
    let gone = wait_for(words, PATIENCE, || Ok((!status(node).contains(words)).then_some(())));
    gone.unwrap_or_else(|error| panic!("{error:#}\n{}", status(node)));
}

#[test]
fn the_vip_is_restored_in_place_when_its_network_is_rearranged() {
    let (lab, active) = lab_with_a_network_for_the_phones();
    let node = active.name();
    let changes: [&[&str]; 6] = [
        &["address del 10.78.0.10/32 dev eth1"],
        &["route flush dev eth1"],
        &["address add 10.78.0.1/24 dev eth1", "address flush dev eth1"],
        &["link set eth1 address 02:00:00:00:78:01"],
        &[
            "link add phones type bridge forward_delay 0",
            "link set phones up",
            "link set eth1 master phones",
        ],
        &["link del phones"],
    ];
    for commands in changes {
        ip(&lab, node, commands);
        wait_answer(&lab, commands[0]);
    }
    ip(&lab, node, &["link del eth1"]);
    plug_in(&lab, node);
    wait_answer(&lab, "recreating the interface");

    // A second instance of the VIP without a lifetime would not expire when the node hangs, so the agent must remove
    // it.
    ip(&lab, node, &["address add 10.78.0.10/32 dev lo"]);
    wait_for("the second instance to go", PATIENCE, || {
        Ok((!ip(&lab, node, &["address show dev lo"]).contains(VIP)).then_some(()))
    })
    .unwrap();

    ip(
        &lab,
        node,
        &["link set eth1 down", "link set eth1 name voice", "link set voice up"],
    );
    wait_problem(&active, "vip-no-interface", &["eth1"]);
    wait_answer(&lab, "renaming the interface");
    assert_eq!(ready(&lab).name(), node);

    ip(&lab, node, &["link del voice"]);
    wait_other(&lab, &active);
    wait_answer(&lab, "deleting the interface");
}

#[test]
fn a_host_that_claims_the_vip_is_named_and_the_phones_are_won_back() {
    let (lab, active) = lab_with_a_network_for_the_phones();
    let mac = "02:00:00:00:78:66";
    // With arp_notify, the new MAC address makes the host announce the VIP.
    let notify = "echo 1 >/proc/sys/net/ipv4/conf/br1/arp_notify";
    let mut shell = Command::new("ip");
    shell.args(["netns", "exec", &lab.id().namespace("switch"), "sh", "-c", notify]);
    assert!(shell.status().unwrap().success());
    ip(
        &lab,
        "switch",
        &[
            "address add 10.78.0.10/32 dev br1",
            &format!("link set br1 address {mac}"),
        ],
    );
    wait_problem(&active, "vip-conflict", &[mac]);
    wait_for("the phone to have the node's MAC address again", PATIENCE, || {
        Ok((!ip(&lab, "client", &["neighbour show 10.78.0.10"]).contains(mac)).then_some(()))
    })
    .unwrap();
    ip(&lab, "switch", &["address del 10.78.0.10/32 dev br1"]);
    wait_gone(&active, "! [vip-conflict]");
    assert_eq!(ready(&lab).name(), active.name());
}

#[test]
fn a_standby_that_answers_phones_by_proxy_arp_is_a_conflict() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let standby = lab.others(active.name())[0];
    let set = |value: u8| {
        let script = format!(
            "cd /proc/sys/net/ipv4; for key in ip_forward conf/eth0/proxy_arp_pvlan; do echo {value} >$key; done"
        );
        assert!(
            standby
                .command("sh")
                .unwrap()
                .args(["-c", &script])
                .status()
                .unwrap()
                .success()
        );
    };
    set(1);
    wait_problem(&active, "vip-conflict", &["proxy ARP"]);
    set(0);
    wait_gone(&active, "! [vip-conflict]");
    assert_eq!(ready(&lab).name(), active.name());
}

#[test]
fn a_rule_that_drops_the_vips_traffic_causes_a_failover() {
    let (lab, first) = lab_with_a_network_for_the_phones();
    ip(&lab, first.name(), &["rule add from 10.78.0.10 blackhole"]);
    let second = wait_other(&lab, &first);
    wait_answer(&lab, "the failover");
    wait_status(&second, &["VIP failed"]);
    ip(&lab, first.name(), &["rule del from 10.78.0.10 blackhole"]);
    wait_gone(&second, "VIP failed");
}

/// The node has a link and correct routes, so only the standbys can detect the fault.
#[test]
fn a_switch_port_that_stops_forwarding_causes_a_failover() {
    let (lab, first) = lab_with_a_network_for_the_phones();
    // Wait until every node has sent its first probes.
    holdfast_tests::clock::pause(crate::common::seconds(5));
    ip(&lab, "switch", &[&format!("link set q-{} nomaster", first.name())]);
    let second = wait_other(&lab, &first);
    wait_answer(&lab, "the failover");
    wait_problem(&second, "vip-network-silent", &[]);
}

#[test]
fn removing_a_vip_from_the_network_files_spares_the_other_addresses() {
    let (lab, active) = lab_with_a_network_for_the_phones();
    let standby = lab.others(active.name())[0].clone();
    standby.kill().unwrap();
    let forget = "sysctl -qw net.ipv4.conf.all.promote_secondaries=0 net.ipv4.conf.eth1.promote_secondaries=0";
    assert!(
        standby
            .exec_within(&["sh", "-c", forget], PATIENCE)
            .unwrap()
            .status
            .success()
    );
    let first = format!("address add {VIP}/24 dev eth1");
    ip(&lab, standby.name(), &[&first, "address add 10.78.0.22/24 dev eth1"]);
    standby.start().unwrap();
    let left = wait_for("the VIP to be removed", PATIENCE, || {
        Ok(Some(ip(&lab, standby.name(), &["address show eth1"])).filter(|it| !it.contains(&format!("{VIP}/"))))
    });
    assert!(left.unwrap().contains("10.78.0.22/24"));
}

#[test]
fn an_interface_whose_only_address_is_the_vip_keeps_its_routes() {
    let (lab, first) = lab_with_a_network_for_the_phones();
    let add_route = "route add 10.200.0.0/24 via 10.78.0.100 dev eth1 onlink";
    let wait_route = |node: &Node| {
        let way = || ip(&lab, node.name(), &["route get 10.200.0.1"]);
        let expected = format!("via 10.78.0.100 dev eth1 src {VIP}");
        let found = wait_for("the route", PATIENCE, || Ok(way().contains(&expected).then_some(())));
        found.unwrap_or_else(|error| panic!("{error:#}: {}", way()));
    };
    ip(&lab, first.name(), &[add_route]);
    wait_route(&first);
    wait_problem(&first, "vip-routes-differ", &["10.200.0.0/24 via 10.78.0.100"]);
    for standby in lab.others(first.name()) {
        ip(&lab, standby.name(), &[add_route]);
    }
    wait_gone(&first, "vip-routes-differ");

    // The VIP is removed behind the agent's back, and then expires while no agent runs.
    ip(&lab, first.name(), &[&format!("address del {VIP}/32 dev eth1")]);
    wait_route(&first);
    first.kill().unwrap();
    let second = wait_other(&lab, &first);
    wait_route(&second);
    let own_route = |node: &Node| ip(&lab, node.name(), &["route show 10.200.0.0/24"]);
    wait_for("the route to go", PATIENCE, || {
        Ok(own_route(&first).is_empty().then_some(()))
    })
    .unwrap();
    first.start().unwrap();
    let switch = |from: &Node, to: &Node| {
        for command in ["wait --node", "switchover"] {
            crate::supervision::holdfast(from, &format!("{command} {}", to.name())).unwrap();
        }
    };
    switch(&second, &first);
    wait_route(&first);
    assert!(own_route(&second).contains("via 10.78.0.100"));

    // A route that the operator removes stays removed.
    for node in lab.nodes() {
        ip(&lab, node.name(), &["route del 10.200.0.0/24"]);
    }
    holdfast_tests::clock::pause(crate::common::seconds(5));
    switch(&first, &second);
    assert_eq!(own_route(&first) + &own_route(&second), "");
}
