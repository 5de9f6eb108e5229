//! The shipped PortSIP profile with 17 stand-in services.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::process::Stdio;

use holdfast_tests::clock::pause;
use holdfast_tests::containers::{self, engine::Engine};
use holdfast_tests::lab::{Node, cluster_status};
use holdfast_tests::process::{ProcessId, run_ok};
use rustix::process::Signal;

use super::{Cluster, events, fault, holdfast, starts, wait};
use crate::common::skip::skip;
use crate::common::{PATIENCE, ready, seconds, status, wait_other, wait_problem, wait_status};

impl Cluster {
    fn engine_mut(&mut self, node: &Node) -> &mut Engine {
        &mut self.engines[self.lab.nodes().iter().position(|it| it.name() == node.name()).unwrap()]
    }

    fn version(&self, node: &Node) -> String {
        self.engine(node).docker("exec callmanager /bin/cat /version")
    }
}

fn wait_whole(node: &Node) {
    wait(node, "17 healthy services", || {
        let view = cluster_status::of_node(node).unwrap_or_default();
        let unit = &cluster_status::entry(&view, node.name())["units"][0];
        let healthy = unit["services"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it["state"] == "healthy");
        unit["state"] == "healthy" && healthy.count() == 17
    });
}

fn wait_ready(active: &Node, standby: &Node) {
    wait_status(active, &[&format!("{}: yes", standby.name())]);
}

fn refusal(node: &Node, arguments: &[&str]) -> String {
    format!(
        "{:#}",
        run_ok(node.command("holdfast").unwrap().args(arguments), PATIENCE).unwrap_err()
    )
}

#[test]
fn each_fault_costs_the_smallest_action_that_restores_calls() {
    let Some(compose) = containers::compose_program() else {
        return skip(containers::NO_COMPOSE);
    };
    let unit = containers::portsip_unit().replace("health_grace_ms = 30000", "health_grace_ms = 2000");
    let mut cluster = Cluster::up(&compose, containers::PORTSIP_FILE, &unit);
    let first = ready(&cluster.lab);
    let [second, third] = [0, 1].map(|index| cluster.lab.others(first.name())[index].clone());
    wait_whole(&first);
    let view = cluster_status::of_node(&first).unwrap();
    let services = cluster_status::entry(&view, first.name())["units"][0]["services"].clone();
    let critical = services
        .as_array()
        .unwrap()
        .iter()
        .filter(|service| service["critical"] == true);
    assert_eq!(
        BTreeSet::from_iter(critical.map(|service| service["name"].as_str().unwrap())),
        BTreeSet::from(["callmanager", "database", "mediaserver", "nats"])
    );
    services_are_restarted_alone(&cluster, &first);
    a_moved_tag_upgrades_nothing(&cluster, &first, &second);
    an_upgrade_during_maintenance_is_followed(&cluster, &second, &third);
    an_edited_file_waits_for_a_restart(&cluster, &third);
    an_update_of_docker_is_no_crash(&mut cluster, &third);
    let next = a_dead_docker_causes_a_failover(&mut cluster, &third);
    let next = two_restarts_of_docker_cause_at_most_one_move(&mut cluster, &next);
    a_hung_docker_is_bypassed(&cluster, &next);
    cluster.engine(&next).signal(Signal::CONT);
    wait(&next, "Docker to answer", || {
        !status(&next).contains("unit-engine-down")
    });
    cluster.engine_mut(&next).kill_containerd();
    // The new agent has never seen containerd alive.
    next.restart_agent().unwrap();
    wait_problem(&next, "unit-engine-down", &[]);
}

fn services_are_restarted_alone(cluster: &Cluster, node: &Node) {
    wait(node, "every service to write", || {
        events(node, node, "start").len() == 17
    });
    fs::write(fault(node, "crash-voicemail"), "").unwrap();
    cluster
        .engine(node)
        .docker("kill callpark anncmnt voicemail mediaserver");
    wait_problem(node, "unit-failed", &["pbx/voicemail"]);
    cluster.engine(node).docker("kill --signal USR1 callmanager");
    wait(node, "the hung service to restart", || starts(node, "callmanager") == 2);
    fs::remove_file(fault(node, "crash-voicemail")).unwrap();
    for name in ["voicemail", "pbx/gateway"] {
        holdfast(node, &["pbx", "restart", name]);
    }
    assert!(refusal(node, &["pbx", "restart", "portsip.gateway"]).contains("pbx/gateway"));
    wait_whole(node);
    assert_eq!(events(node, node, "stop").last().unwrap(), "gateway");
    let restarted = BTreeSet::from_iter(events(node, node, "start").split_off(17));
    assert_eq!(
        Vec::from_iter(restarted),
        [
            "anncmnt",
            "callmanager",
            "callpark",
            "gateway",
            "mediaserver",
            "voicemail"
        ]
    );
}

fn a_moved_tag_upgrades_nothing(cluster: &Cluster, active: &Node, standby: &Node) {
    wait(standby, "the containers to be prepared", || {
        cluster.engine(standby).docker("ps --all --quiet").lines().count() == 17
    });
    for node in [active, standby] {
        cluster.move_tag(node);
    }
    cluster.engine(standby).docker("rm callmanager");
    fs::write(fault(active, "deaf-websvc"), "").unwrap();
    holdfast(active, &["pbx", "restart"]);
    wait_whole(active);
    fs::remove_file(fault(active, "deaf-websvc")).unwrap();
    assert_eq!(cluster.version(active), "old");
    assert!(!status(active).contains("software-differs"));

    let firewall = standby.dir().join("portsip-pbx.xml");
    fs::write(&firewall, "<!-- a comment -->").unwrap();
    wait_problem(active, "software-differs", &["portsip-pbx.xml"]);
    pause(seconds(2));
    assert!(refusal(active, &["switchover", standby.name()]).contains("--force"));
    holdfast(active, &["switchover", standby.name(), "--force"]);
    wait_whole(standby);
    fs::remove_file(firewall).unwrap();
    assert_eq!(cluster.version(standby), "old");
}

/// Upgrades the PBX on `active` during maintenance. `lagging` is the only node that does not have the new image yet.
fn an_upgrade_during_maintenance_is_followed(cluster: &Cluster, active: &Node, lagging: &Node) {
    holdfast(active, &["maintenance", "on"]);
    let mut compose = active.command(containers::compose_program().unwrap()).unwrap();
    compose
        .env(
            "DOCKER_HOST",
            format!("unix://{}/docker/docker.sock", active.dir().display()),
        )
        .env("HOLDFAST_MOUNT", active.mnt())
        .env("HOLDFAST_NODE", active.name());
    run_ok(
        compose
            .arg("--file")
            .arg(active.dir().join("pbx/compose.yml"))
            .args(["up", "--detach"]),
        seconds(120),
    )
    .unwrap();
    wait_whole(active);
    wait(lagging, "the new image", || {
        // The copy has a second name, which marks it as one.
        BTreeSet::from_iter(cluster.engine(lagging).docker("images --quiet").lines()).len() == 2
    });
    // Each node lists its installed software every five seconds.
    pause(seconds(8));
    wait_ready(active, lagging);
    holdfast(active, &["maintenance", "off"]);
    holdfast(active, &["switchover", lagging.name()]);
    wait_whole(lagging);
    assert_eq!(cluster.version(lagging), "new");
}

/// The edit renames the service `callpark` in the compose file, but leaves its `container_name` unchanged.
fn an_edited_file_waits_for_a_restart(cluster: &Cluster, active: &Node) {
    let save = |text: &str| {
        cluster
            .lab
            .nodes()
            .iter()
            .for_each(|node| fs::write(node.dir().join("pbx/compose.yml"), text).unwrap());
    };
    let renamed = containers::PORTSIP_FILE.replace("  callpark:", "  park:");
    save(&renamed.replace("pbx:22", "pbx:absent"));
    wait_status(active, &["pbx:absent"]);
    active.restart_agent().unwrap();
    wait_whole(active);
    wait_problem(active, "version-differs", &["pbx:absent"]);
    assert!(refusal(active, &["pbx", "restart"]).contains("load it first"));
    assert_eq!(events(active, active, "start").len(), 17);
    save(&renamed);
    wait_problem(active, "unit-misconfigured", &["has other services"]);
    wait(active, "the corrected image", || !status(active).contains("pbx:absent"));
    holdfast(active, &["pbx", "restart"]);
    wait_whole(active);
}

fn an_update_of_docker_is_no_crash(cluster: &mut Cluster, node: &Node) {
    let restarts = || {
        let events = node.exec_within(&["holdfast", "events"], PATIENCE).unwrap();
        String::from_utf8_lossy(&events.stdout).matches("was restarted").count()
    };
    let before = restarts();
    let hold_lock = "mount -t tmpfs none /var/lib/dpkg && python3 -c \"import fcntl, sys
lock = open('/var/lib/dpkg/lock', 'w'); fcntl.lockf(lock, fcntl.LOCK_EX); print(flush=True); sys.stdin.read()\"
        umount /var/lib/dpkg";
    let mut apt = node.command("sh").unwrap();
    let apt = apt.args(["-c", hold_lock]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut apt = apt.spawn().unwrap();
    apt.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    cluster.engine_mut(node).stop();
    // Without an update, the PBX would move in this time.
    pause(seconds(12));
    cluster.engine_mut(node).start_again();
    wait_whole(node);
    assert!(apt.wait().unwrap().success());
    cluster.assert_active(node);
    assert_eq!(restarts(), before);
}

fn a_dead_docker_causes_a_failover(cluster: &mut Cluster, node: &Node) -> Node {
    cluster.engine_mut(node).stop();
    wait_problem(node, "unit-engine-down", &[]);
    let next = wait_other(&cluster.lab, node);
    wait_whole(&next);
    cluster.engine_mut(node).start_again();
    holdfast(&next, &["clear"]);
    wait_ready(&next, node);
    next
}

fn two_restarts_of_docker_cause_at_most_one_move(cluster: &mut Cluster, node: &Node) -> Node {
    let term = || {
        cluster_status::entry(&cluster_status::of_node(node).unwrap(), node.name())["term"]
            .as_u64()
            .unwrap()
    };
    let before = term();
    for _ in 0..2 {
        cluster.engine_mut(node).stop();
        cluster.engine_mut(node).start_again();
        pause(seconds(4));
    }
    pause(seconds(6));
    let active = ready(&cluster.lab);
    wait_whole(&active);
    assert!(term() <= before + 1);
    active
}

/// The agent is restarted while Docker hangs, so the new agent has never had an answer from Docker.
fn a_hung_docker_is_bypassed(cluster: &Cluster, node: &Node) {
    let engine = cluster.engine(node);
    let [media_server, database] = ["mediaserver", "database"].map(|name| {
        ProcessId::of(
            engine
                .docker(&format!("inspect --format {{{{.State.Pid}}}} {name}"))
                .parse()
                .unwrap(),
        )
        .unwrap()
    });
    engine.signal(Signal::STOP);
    node.restart_agent().unwrap();
    wait_problem(node, "unit-engine-down", &[]);
    pause(seconds(8));
    wait_whole(node);
    media_server.signal(Signal::KILL).unwrap();
    wait_whole(&wait_other(&cluster.lab, node));
    assert!(!database.alive());
}
