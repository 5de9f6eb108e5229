//! `holdfast recover --alone`, from the loss of two nodes to a full cluster.

use std::fs;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::client::{Client, Endpoint};
use holdfast_tests::workload::verify;

use super::recover::{put_aside, recover};
use crate::applications::postgres::{sql, unit};
use crate::common::{
    PATIENCE, assert_same, lab, lab_for, pbx, ready, seconds, status, stop, wait_other, wait_problem, wait_status,
};
use crate::supervision::holdfast;

pub(super) const CONFIRMED: &str = "yes\nlab\n";

#[track_caller]
fn assert_refused(node: &Node, typed: &str, because: &str) {
    let (is_done, output) = recover(node, &["--alone"], typed);
    assert!(!is_done && output.contains(because), "{output}");
    assert!(!node.dir().join("store/recovered.jsonl").exists());
}

pub(crate) fn serve_alone(node: &Node) {
    let (is_done, output) = recover(node, &["--alone"], CONFIRMED);
    assert!(
        is_done && output.contains("will be lost") && output.contains("only copy"),
        "{output}"
    );
    node.start().unwrap();
    wait_problem(node, "serving-alone", &["!", "one disk"]);
}

pub(crate) fn wait_quorum(node: &Node) {
    let returned = wait_for("the quorum", seconds(90), || {
        Ok((!status(node).contains("[serving-alone]")).then_some(()))
    });
    returned.unwrap_or_else(|error| panic!("{error:#}\n{}", status(node)));
}

#[test]
fn postgresql_serves_alone_and_keeps_every_transaction_when_two_nodes_join() {
    let lab = lab_for(
        LabOptions {
            units: unit(),
            ..LabOptions::default()
        },
        seconds(600),
    );
    let endpoint = Endpoint::of(&lab);
    sql(
        &endpoint,
        seconds(120),
        "CREATE TABLE demo (number bigint PRIMARY KEY, at timestamptz DEFAULT now())",
    );
    let first = ready(&lab);
    let (lost, survivor) = ([&first, lab.others(first.name())[0]], lab.others(first.name())[1]);
    let before = Client::start(endpoint.clone());
    wait_for("commits", PATIENCE, || Ok(before.last().filter(|ack| ack.number > 20))).unwrap();
    lab.cut_together(&lost.map(|node| node.name().to_owned())).unwrap();
    for node in lost {
        fs::remove_dir_all(put_aside(&lab, node)).unwrap();
    }
    before.stop();
    stop(survivor);
    serve_alone(survivor);
    assert_ne!(sql(&endpoint, seconds(60), "SELECT count(*) FROM demo").trim(), "0");
    sql(&endpoint, PATIENCE, "TRUNCATE demo");

    let client = Client::start(endpoint.clone());
    let progress = |what: &str| {
        let from = client.last().map_or(0, |ack| ack.number);
        let committed = wait_for(what, seconds(60), || {
            Ok(client.last().filter(|ack| ack.number >= from + 20))
        });
        committed.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    };
    progress("commits on one node");
    survivor.kill().unwrap();
    survivor.start().unwrap();
    progress("commits after a crash of that node");
    let started = || sql(&endpoint, PATIENCE, "SELECT pg_postmaster_start_time()");
    let started_alone = started();
    lab.heal().unwrap();
    lost[0].start().unwrap();
    wait_quorum(survivor);
    progress("commits on two nodes");
    lost[1].start().unwrap();
    for node in lost {
        holdfast(survivor, &format!("wait --node {}", node.name())).unwrap();
    }
    assert_eq!(started(), started_alone);
    survivor.kill().unwrap();
    wait_other(&lab, survivor);
    progress("commits after a failover");
    survivor.start().unwrap();
    verify::transactions(&endpoint, &client.stop()).into_result().unwrap();
    verify::amcheck(&lab).unwrap();
    ready(&lab);
    assert_same(&lab);
}

#[test]
fn a_node_serves_alone_only_by_order_and_only_until_a_second_one_joins() {
    let lab = lab(LabOptions {
        units: pbx("exec sleep 100000"),
        ..LabOptions::default()
    });
    let old = ready(&lab);
    let [survivor, new] = lab.others(old.name()).try_into().unwrap();
    stop(survivor);
    put_aside(&lab, new);
    assert_refused(survivor, CONFIRMED, "still answers");
    old.kill().unwrap();
    lab.reboot_network(old.name()).unwrap();
    let address = |verb: &str| {
        run_ok(
            lab.client_command("ip")
                .unwrap()
                .args(["address", verb, &format!("{}/32", lab.vip()), "dev", "lo"]),
            PATIENCE,
        )
        .unwrap()
    };
    address("add");
    assert_refused(survivor, CONFIRMED, "holds the VIP");
    address("del");
    assert_refused(survivor, "no\n", "not confirmed");
    serve_alone(survivor);
    wait_status(survivor, &["DEGRADED", "is serving alone"]);

    // The operator's commands need no quorum either.
    holdfast(survivor, "pbx restart").unwrap();
    let file = survivor.files().config();
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap() + "\n[recordings]\nrepair_after_failover = false\n",
    )
    .unwrap();
    holdfast(survivor, "config apply").unwrap();
    assert!(
        holdfast(survivor, &format!("node drain {}", survivor.name()))
            .unwrap_err()
            .contains("cannot serve")
    );

    let identity = || fs::read(old.dir().join("store/identity")).unwrap();
    let kept = identity();
    old.start().unwrap();
    wait_problem(&old, "store-obsolete", &[survivor.name()]);
    new.start().unwrap();
    wait_quorum(survivor);
    assert_eq!(identity(), kept);
    assert!(holdfast(survivor, "events --json").unwrap().contains("serving-alone"));

    for node in lab.nodes() {
        node.kill().unwrap();
    }
    survivor.start().unwrap();
    wait_problem(survivor, "no-quorum", &[]);
}

#[test]
fn a_second_survivor_yields_and_an_obsolete_node_has_no_say() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    let [first, second] = lab.others(old.name()).try_into().unwrap();
    second.kill().unwrap();
    holdfast(&old, "maintenance on").unwrap();
    for node in [&old, first] {
        node.kill().unwrap();
        lab.reboot_network(node.name()).unwrap();
    }
    assert!(recover(first, &["--alone"], CONFIRMED).0);
    serve_alone(second);
    lab.wait_writable(second.name(), PATIENCE).unwrap();
    first.start().unwrap();
    wait_status(first, &[&format!("[store-obsolete] {}", first.name())]);
    assert!(holdfast(first, "if-active").is_err() && holdfast(second, "if-active").is_ok());
    old.start().unwrap();
    wait_status(&old, &[&format!("[store-obsolete] {}", old.name())]);
    assert!(holdfast(second, "if-active").is_ok());
    assert!(!status(second).contains("[maintenance-on]"));
    stop(&old);
    assert!(recover(&old, &[], "").1.contains("this store is obsolete"));
}
