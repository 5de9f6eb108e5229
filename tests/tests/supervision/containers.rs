//! A compose unit on three real Docker engines.

mod contract;
mod portsip;
mod vendor;

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::{ProcessId, run_ok};
use rustix::process::Signal;

use crate::common::skip::skip;
use crate::common::{PATIENCE, content, lab, ready, seconds, status, wait_other, wait_problem, wait_status};
use holdfast_tests::containers::{
    self,
    engine::{self, Engine},
};

const UNIT: &str = r#"
[[unit]]
name = "pbx"
compose = "{dir}/pbx/compose.yml"
docker_socket = "{dir}/docker/docker.sock"
non_critical = ["databoard", "provision"]
compare = ["{dir}/pbx/compose.yml"]
restarts = 1
"#;
const LONG_RUNNING: [&str; 5] = ["callmanager", "database", "databoard", "nats", "voicemail"];

struct Cluster {
    /// The engines are declared first, because they must end before the lab does.
    engines: Vec<Engine>,
    lab: Lab,
    files: tempfile::TempDir,
}

impl Cluster {
    /// Nodes n1 and n2 have Compose as a plug-in of `docker`. Node n3 has to find `docker-compose`.
    fn up(compose: &Path, file: &str, unit: &str) -> Self {
        let files = tempfile::tempdir().unwrap();
        for node in ["n1", "n2"] {
            let plugins = files.path().join(node).join("cli-plugins");
            fs::create_dir_all(&plugins).unwrap();
            std::os::unix::fs::symlink(compose, plugins.join("docker-compose")).unwrap();
        }
        let docker_config = format!("{}/{{node}}", files.path().display());
        // Each node's PATH begins with `files/NODE`, so a test can replace a program for one node there.
        let options = LabOptions::default().env("PATH", &format!("{docker_config}:{}", engine::path()));
        let lab = lab(options.env("DOCKER_CONFIG", &docker_config));
        let engines = containers::install(&lab, file, unit).unwrap();
        Self { engines, lab, files }
    }

    /// Points the tag to another image, as a pull would.
    fn move_tag(&self, node: &Node) {
        let tree = self.files.path().join("new.tar");
        if !tree.exists() {
            engine::write_image(&tree, "new");
        }
        self.engine(node).docker(&format!("import {} pbx:22", tree.display()));
    }

    fn engine(&self, node: &Node) -> &Engine {
        let index = self.lab.nodes().iter().position(|it| it.name() == node.name());
        &self.engines[index.unwrap()]
    }

    /// Waits until the node's unit is healthy and exactly these containers run.
    fn wait_serving(&self, node: &Node, containers: &[&str]) {
        wait(node, "the PBX to be healthy", || {
            let view = cluster_status::of_node(node).unwrap_or_default();
            let is_healthy = cluster_status::unit_is(&view, node.name(), "healthy");
            is_healthy && self.engine(node).running() == containers
        });
    }

    fn wait_nothing_runs(&self, node: &Node) {
        wait(node, "all containers to end", || self.engine(node).running().is_empty());
    }

    fn assert_active(&self, node: &Node) {
        assert_eq!(self.lab.wait_active(PATIENCE).unwrap(), node.name());
    }

    /// Waits for the failover, and returns the node that has taken over.
    fn wait_failover(&self, from: &Node) -> Node {
        let next = wait_other(&self.lab, from);
        self.wait_serving(&next, &LONG_RUNNING);
        self.wait_nothing_runs(from);
        next
    }
}

fn wait(node: &Node, what: &str, holds: impl Fn() -> bool) {
    let held = wait_for(what, seconds(90), || Ok(holds().then_some(())));
    held.unwrap_or_else(|error| panic!("{error:#} on {}:\n{}", node.name(), status(node)));
}

/// Returns the services that have logged this event on `node`, in order. The log is read through the mount of `active`.
fn events(active: &Node, node: &Node, event: &str) -> Vec<String> {
    let log = String::from_utf8(content(&active.mnt().join("pbx/log"))).unwrap();
    let prefix = format!("{} {event} ", node.name());
    Vec::from_iter(
        log.lines()
            .filter_map(|line| line.strip_prefix(&prefix))
            .map(str::to_owned),
    )
}

fn starts(node: &Node, service: &str) -> usize {
    events(node, node, "start")
        .iter()
        .filter(|name| *name == service)
        .count()
}

fn assert_before(events: &[String], first: &str, second: &str) {
    let position = |service| events.iter().position(|name| name == service);
    let is_ordered = position(first).is_some_and(|first| Some(first) < position(second));
    assert!(is_ordered, "{first} before {second} in {events:?}");
}

fn fault(node: &Node, name: &str) -> PathBuf {
    node.dir().join("pbx/faults").join(name)
}

fn holdfast(node: &Node, arguments: &[&str]) {
    run_ok(node.command("holdfast").unwrap().args(arguments), seconds(90)).unwrap();
}

#[test]
fn only_a_critical_container_causes_a_failover() {
    let Some(compose) = containers::compose_program() else {
        return skip(containers::NO_COMPOSE);
    };
    let cluster = Cluster::up(&compose, include_str!("containers/compose.yml"), UNIT);
    let first = ready(&cluster.lab);
    services_start_in_order_and_a_one_shot_service_completes(&cluster, &first);
    a_hold_restarts_no_container(&cluster, &first);
    a_crash_looping_non_critical_service_disturbs_nothing(&cluster, &first);
    let second = a_dead_container_is_restarted_and_then_fails_over(&cluster, &first);
    let third = a_hung_container_is_restarted_and_then_fails_over(&cluster, &second);
    a_switchover_stops_the_services_in_reverse_order(&cluster, &third, &first);
    a_standby_is_watched(&cluster, &first, &second);
    a_lost_role_kills_every_container_even_while_docker_hangs(&cluster, &first);
}

/// The hold lasts longer than the retries of Docker's health checks, and the agent is restarted during it.
fn a_hold_restarts_no_container(cluster: &Cluster, node: &Node) {
    let started = events(node, node, "start");
    crate::failover::holds::cut_all(&cluster.lab);
    crate::failover::holds::wait_unit(node, "held");
    node.restart_agent().unwrap();
    holdfast_tests::clock::pause(seconds(30));
    cluster.lab.heal().unwrap();
    cluster.wait_serving(node, &LONG_RUNNING);
    holdfast_tests::clock::pause(seconds(5));
    assert_eq!(events(node, node, "start"), started);
}

fn services_start_in_order_and_a_one_shot_service_completes(cluster: &Cluster, node: &Node) {
    cluster.wait_serving(node, &LONG_RUNNING);
    wait(node, "every service to write", || {
        events(node, node, "start").len() == 6
    });
    let started = events(node, node, "start");
    for (first, second) in [("database", "schema"), ("nats", "schema"), ("schema", "callmanager")] {
        assert_before(&started, first, second);
    }
    let format = "--format {{.HostConfig.RestartPolicy.Name}}";
    let policies = cluster
        .engine(node)
        .docker(&format!("inspect {format} {}", LONG_RUNNING.join(" ")));
    assert_eq!(Vec::from_iter(policies.lines()), ["no"; 5]);
}

fn a_crash_looping_non_critical_service_disturbs_nothing(cluster: &Cluster, node: &Node) {
    fs::write(fault(node, "crash-databoard"), "").unwrap();
    cluster.engine(node).docker("kill databoard");
    wait_problem(node, "unit-failed", &["pbx/databoard"]);
    wait_problem(node, "unit-failed", &["pbx/provision"]);
    wait(node, "a retry after the back-off", || starts(node, "databoard") >= 3);
    cluster.assert_active(node);
    for service in ["database", "nats", "schema", "callmanager", "voicemail"] {
        assert_eq!(starts(node, service), 1, "{service}");
    }
    fs::remove_file(fault(node, "crash-databoard")).unwrap();
}

fn a_dead_container_is_restarted_and_then_fails_over(cluster: &Cluster, node: &Node) -> Node {
    // The container exits with 0, which does not make a long-running service complete.
    cluster.engine(node).docker("exec callmanager /bin/sh -c kill${IFS}1");
    wait(node, "the dependent service to restart", || {
        starts(node, "voicemail") == 2
    });
    cluster.wait_serving(node, &LONG_RUNNING);
    cluster.assert_active(node);
    assert_eq!(
        ["database", "schema", "callmanager"].map(|it| starts(node, it)),
        [1, 1, 2]
    );

    cluster.engine(node).docker("kill callmanager");
    cluster.wait_failover(node)
}

fn a_hung_container_is_restarted_and_then_fails_over(cluster: &Cluster, node: &Node) -> Node {
    fs::write(fault(node, "unhealthy-database"), "").unwrap();
    wait(node, "the dependent services to restart", || {
        starts(node, "voicemail") == 2
    });
    cluster.wait_serving(node, &LONG_RUNNING);
    cluster.assert_active(node);
    assert_eq!(
        ["database", "nats", "callmanager"].map(|it| starts(node, it)),
        [2, 1, 2]
    );

    // This service has no Docker health check, so Docker keeps reporting it as running.
    cluster.engine(node).docker("kill --signal STOP callmanager");
    wait(node, "the restart", || starts(node, "voicemail") == 3);
    cluster.wait_serving(node, &LONG_RUNNING);
    cluster.engine(node).docker("kill --signal STOP callmanager");
    cluster.wait_failover(node)
}

fn a_switchover_stops_the_services_in_reverse_order(cluster: &Cluster, from: &Node, to: &Node) {
    holdfast(from, &["clear"]);
    wait(to, "the node to be eligible again", || {
        let view = cluster_status::of_node(from).unwrap_or_default();
        cluster_status::could_take_over(&view, to.name())
    });
    holdfast(from, &["switchover", "--to", to.name()]);
    // The containers on `to` last ran on a mount that has since ended. They exit if they cannot write.
    assert_eq!(cluster.wait_failover(from).name(), to.name());
    assert_eq!(starts(to, "database"), 2);
    let stopped = events(to, from, "stop");
    for (first, second) in [
        ("voicemail", "callmanager"),
        ("callmanager", "database"),
        ("callmanager", "nats"),
    ] {
        assert_before(&stopped, first, second);
    }
}

fn a_standby_is_watched(cluster: &Cluster, active: &Node, standby: &Node) {
    let engine = cluster.engine(standby);
    engine.docker("update --restart always nats");
    let policy = || engine.docker("inspect --format {{.HostConfig.RestartPolicy.Name}} nats");
    wait(standby, "the restart policy to be removed", || policy() == "no");

    // Docker reports an error if the agent kills the container before its start is complete.
    if let Err(error) = engine.try_docker(&format!("run --detach {ORPHAN}")) {
        println!("{error:#}");
    }
    wait_problem(active, "unit-stray", &[]);
    cluster.wait_nothing_runs(standby);
    engine.docker("rm initdt");

    let file = standby.dir().join("pbx/compose.yml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("databoard", "ai")).unwrap();
    wait_status(active, &["non_critical", "\"databoard\"", "not a service"]);
}

/// A container of the project that the compose file does not name.
const ORPHAN: &str = "--name initdt --network host --label com.docker.compose.project=pbx pbx:22 /bin/sleep 1000";

fn a_lost_role_kills_every_container_even_while_docker_hangs(cluster: &Cluster, node: &Node) {
    let engine = cluster.engine(node);
    let pids = engine.docker(&format!(
        "inspect --format {{{{.State.Pid}}}} {}",
        LONG_RUNNING.join(" ")
    ));
    let processes = Vec::from_iter(pids.lines().map(|pid| ProcessId::of(pid.parse().unwrap()).unwrap()));
    engine.docker(&format!("run --detach {ORPHAN}"));
    engine.docker("pause initdt");
    engine.signal(Signal::STOP);
    cluster.lab.cut(node.name()).unwrap();
    wait_other(&cluster.lab, node);
    cluster.lab.heal().unwrap();
    wait(node, "the services to be killed", || {
        !processes.iter().any(|it| it.alive())
    });
    engine.signal(Signal::CONT);
    cluster.wait_failover(node);
}
