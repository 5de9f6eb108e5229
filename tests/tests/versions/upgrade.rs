//! A rolling upgrade from the binaries of an earlier commit, which `make soak STEPS=upgrade` builds.

mod site;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::options::find_binaries;
use holdfast_tests::lab::state::State;
use holdfast_tests::lab::{Lab, Node, temporary_directory};
use holdfast_tests::process::{ProcessId, run_ok};
use rustix::process::Signal;

use super::switch_to;
use super::workload::Workload;
use crate::administration::survivor::{serve_alone, wait_quorum};
use crate::common::skip::skip;
use crate::common::watch::{TEST_LIMIT, watch};
use crate::common::{
    PATIENCE, assert_all_run, assert_same, content, holds_vip, pbx, ready, stop, wait_other, write_synced,
};
use crate::replication::copies::lose_store;
use crate::supervision::holdfast;

/// Starts a lab with the `holdfast-lab` in `binaries`, because the daemons of an earlier release refuse newer
/// configuration keys.
fn old_lab(binaries: &Path) -> Lab {
    old_lab_with(binaries, "--unit-file", "")
}

/// `option` gets a file with this text.
fn old_lab_with(binaries: &Path, option: &str, text: &str) -> Lab {
    let dir = temporary_directory().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let mut command = Command::new(binaries.join("holdfast-lab"));
    // This variable would make the lab start the new programs.
    command.env_remove("HOLDFAST_BINARIES");
    command.args(["up", "--dir"]).arg(&dir);
    let started = run_ok(command.arg(option).arg(file.path()), 2 * PATIENCE);
    // A lab that has started only partly must be removed too.
    let lab = Lab::adopt(&dir);
    let lab = started.and(lab).unwrap();
    watch(&lab, TEST_LIMIT);
    lab
}

/// Stops a standby gracefully and starts it from `binaries`. The returned `Node` starts those binaries from now on,
/// whereas the lab's own `Node` values still start the old ones.
fn upgrade(lab: &Lab, node: &Node, binaries: &Path) -> Node {
    println!("upgrading {}", node.name());
    node.signal_daemon("vip-agent", Signal::TERM).unwrap();
    wait_for("the end of the agent", PATIENCE, || {
        Ok(node.daemon("vip-agent").is_none().then_some(()))
    })
    .unwrap();
    stop(node);
    let node = Node::new(&State::new(lab.dir(), binaries.to_owned()), node.name()).unwrap();
    node.start().unwrap();
    ready(lab);
    node
}

fn assert_run_from(nodes: &[Node], binaries: &Path) {
    for node in nodes {
        for name in ["holdfast", "vip-agent"] {
            let pid = node.daemon(name).expect("the daemon runs").id.pid;
            let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap();
            assert_eq!(program, binaries.join(name).canonicalize().unwrap(), "{}", node.name());
        }
    }
}

/// Makes the node active, kills it under load and lets it rejoin.
fn fail_over(lab: &Lab, node: &Node, workload: &Workload) {
    switch_to(lab, node);
    workload.wait_progress();
    assert_all_run(lab);
    node.kill().unwrap();
    let next = wait_other(lab, node);
    wait_for("the VIP", PATIENCE, || Ok(holds_vip(lab, next.name()).then_some(()))).unwrap();
    println!("failed over from {} to {}", node.name(), next.name());
    workload.wait_progress();
    node.start().unwrap();
    ready(lab);
}

#[test]
fn a_rolling_upgrade_with_failovers_keeps_everything_that_was_acknowledged() {
    let Some(old) = std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from) else {
        return skip("the upgrade needs an earlier release (`make soak STEPS=upgrade RELEASE=COMMIT`)");
    };
    let new = find_binaries(None).unwrap();
    let lab = old_lab(&old);
    let workload = Workload::start(&lab);
    let mut nodes = lab.nodes().to_vec();
    for at in 0..nodes.len() {
        switch_to(&lab, &nodes[(at + 1) % nodes.len()]);
        workload.wait_progress();
        nodes[at] = upgrade(&lab, &nodes[at], &new);
        let (upgraded, waiting) = nodes.split_at(at + 1);
        // One node of each release fails. When it is the only one of its release, the other release must take over.
        for node in waiting.first().into_iter().chain(upgraded.last()) {
            fail_over(&lab, node, &workload);
        }
        assert_run_from(upgraded, &new);
        assert_run_from(waiting, &old);
        assert_same(&lab);
    }
    workload.verify(&lab);
    assert_run_from(&nodes, &new);
    let check = nodes[0].exec_within(&["holdfast", "check"], TEST_LIMIT).unwrap();
    assert!(check.status.success(), "{check:?}");
}

/// Returns the names of the nodes on which the unit of `pbx()` runs.
fn running_pbx(nodes: &[Node]) -> Vec<&str> {
    let process = |node: &Node| {
        ProcessId::of(
            fs::read_to_string(node.dir().join("pbx.pid"))
                .ok()?
                .trim()
                .parse()
                .ok()?,
        )
    };
    let runs = |node: &&Node| process(node).is_some_and(ProcessId::alive);
    nodes.iter().filter(runs).map(Node::name).collect()
}

#[test]
fn a_stop_of_the_pbx_holds_through_a_failover_to_the_other_release() {
    let Some(old) = std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from) else {
        return skip("the upgrade needs an earlier release (`make soak STEPS=upgrade RELEASE=COMMIT`)");
    };
    let new = find_binaries(None).unwrap();
    let lab = old_lab_with(&old, "--unit-file", &pbx("exec sleep 100000"));
    let mut nodes = lab.nodes().to_vec();
    // The active node is the only one of its release, so the other release takes over.
    for (upgraded, active) in [(0, 0), (1, 2)] {
        switch_to(&lab, &nodes[2]);
        nodes[upgraded] = upgrade(&lab, &nodes[upgraded], &new);
        let active = &nodes[active];
        let wait_pbx_on = |expected: &[&str]| {
            let found = wait_for("the PBX", PATIENCE, || {
                Ok((running_pbx(&nodes) == expected).then_some(()))
            });
            found.unwrap_or_else(|error| panic!("{error:#}: {expected:?}\n{}", lab.log_tails(30)));
        };
        switch_to(&lab, active);
        wait_pbx_on(&[active.name()]);
        holdfast(active, "pbx stop").unwrap();
        wait_pbx_on(&[]);

        ready(&lab);
        active.kill().unwrap();
        let next = wait_other(&lab, active);
        let next = nodes.iter().find(|node| node.name() == next.name()).unwrap();
        wait_for("the VIP", PATIENCE, || Ok(holds_vip(&lab, next.name()).then_some(()))).unwrap();
        active.start().unwrap();
        ready(&lab);
        assert_eq!(running_pbx(&nodes), [""; 0]);

        // The node of the other release ends the stop.
        holdfast(active, "pbx start").unwrap();
        wait_pbx_on(&[next.name()]);
    }
}

#[test]
fn each_release_resyncs_an_empty_node_of_the_other() {
    let Some(old) = std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from) else {
        return skip("the upgrade needs an earlier release (`make soak STEPS=upgrade RELEASE=COMMIT`)");
    };
    let lab = old_lab(&old);
    let workload = Workload::start(&lab);
    let mut nodes = lab.nodes().to_vec();
    switch_to(&lab, &nodes[1]);
    nodes[0] = upgrade(&lab, &nodes[0], &find_binaries(None).unwrap());
    for (source, receiver) in [(&nodes[1], &nodes[0]), (&nodes[0], &nodes[1])] {
        switch_to(&lab, source);
        workload.wait_progress();
        lose_store(receiver);
        receiver.start().unwrap();
        ready(&lab);
        assert_same(&lab);
    }
    workload.verify(&lab);
}

#[test]
fn a_store_that_was_left_serving_alone_opens_whole_and_takes_its_peers_back() {
    let Some(old) = std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from) else {
        return skip("the upgrade needs an earlier release (`make soak STEPS=upgrade RELEASE=COMMIT`)");
    };
    let lab = old_lab(&old);
    let survivor = ready(&lab);
    let record = |name: &str| {
        write_synced(survivor.mnt().join(name), name)
            .within(PATIENCE)
            .unwrap()
            .unwrap();
    };
    record("before");
    for node in lab.nodes() {
        node.kill().unwrap();
        lab.reboot_network(node.name()).unwrap();
    }
    serve_alone(&survivor);
    lab.wait_writable(survivor.name(), PATIENCE).unwrap();
    record("alone");
    survivor.kill().unwrap();

    let state = State::new(lab.dir(), find_binaries(None).unwrap());
    let start = |node: &Node| Node::new(&state, node.name()).unwrap().start().unwrap();
    start(&survivor);
    lab.wait_writable(survivor.name(), PATIENCE).unwrap();
    for node in lab.others(survivor.name()) {
        fs::remove_dir_all(node.files().store()).unwrap();
        start(node);
    }
    wait_quorum(&survivor);
    let active = ready(&lab);
    for name in ["before", "alone"] {
        assert_eq!(content(&active.mnt().join(name)), name.as_bytes());
    }
    assert_same(&lab);
}

/// The lab has no systemd, so `holdfast cluster restart` asks the operator to restart each node. The test therefore
/// also works without an earlier release.
#[test]
fn cluster_restart_asks_for_each_node_that_it_cannot_restart() {
    let new = find_binaries(None).unwrap();
    let lab = old_lab(&std::env::var_os("HOLDFAST_UPGRADE_FROM").map_or(new.clone(), PathBuf::from));
    let first = ready(&lab);
    let mut command = first.command(new.join("holdfast")).unwrap();
    command
        .args(["cluster", "restart", "--all", "--timeout", "30s", "--config"])
        .arg(first.files().config());
    let (mut restart, mut asked) = (command.stdout(Stdio::piped()).spawn().unwrap(), Vec::new());
    for line in BufReader::new(restart.stdout.take().unwrap()).lines() {
        if let Some((name, _)) = line.unwrap().split_once(" has no systemd service") {
            assert_ne!(ready(&lab).name(), name);
            asked.push(upgrade(&lab, lab.node(name), &new));
        }
    }
    assert!(restart.wait().unwrap().success());
    assert_eq!((asked.len(), asked[2].name()), (3, first.name()));
}
