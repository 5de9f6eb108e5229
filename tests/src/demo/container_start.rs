//! Measures how fast the agent starts the call manager, one of a PBX's 17 containers, after a switchover. The baseline
//! starts it with direct Docker Engine API calls on the same node.

use std::fs;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::clock::{Deadline, now, pause, wait_for};
use crate::containers::{self, engine::Engine};
use crate::lab::{Lab, Node, cluster_status};
use crate::process::run_ok;

const LIMIT: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(2);
const SERVICES: usize = 17;

/// Returns two lists of times until the call manager answers. In the first, the agent starts the containers, and the
/// time counts from the moment the file system is mounted. In the second, this code starts them through the Engine API,
/// and the time counts from its first request.
pub(super) fn measure(lab: &Lab, runs: u32, progress: &dyn Fn(&str)) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let engines = containers::install(lab, containers::PORTSIP_FILE, &containers::portsip_unit())?;
    let mut samples = Vec::new();
    for run in 1..=runs {
        let old = wait_settled(lab, &engines)?;
        let (node, engine) = (&lab.nodes()[(old + 1) % 3], &engines[(old + 1) % 3]);
        let holdfast = |arguments: &[&str]| run_ok(node.command("holdfast")?.args(arguments), LIMIT).map(drop);
        // A switchover is used because, after a failover, the old node would kill its containers on the same cores
        // during the measurement.
        let agent = thread::scope(|scope| {
            let command = scope.spawn(|| holdfast(&["switchover", "--no-wait", node.name()]));
            let mounted = first(|| Ok(fs::metadata(node.mnt().join("pbx")).is_ok()))?;
            let took = answers(node)? - mounted;
            command.join().expect("it does not panic").map(|()| took)
        })?;
        wait_settled(lab, &engines)?;
        holdfast(&["maintenance", "on"])?;
        holdfast(&["pbx", "stop"])?;
        let bare = start_bare(node, engine)?;
        engine.docker("kill database nats callmanager mediaserver");
        holdfast(&["pbx", "restart"])?;
        holdfast(&["maintenance", "off"])?;
        progress(&format!(
            "run {run}: the call manager runs after {agent:.3?}, and with bare calls after {bare:.3?}"
        ));
        samples.push((agent, bare));
    }
    Ok(samples.into_iter().unzip())
}

/// Waits until all services run and both standbys have created their containers. Returns the active node's index.
fn wait_settled(lab: &Lab, engines: &[Engine]) -> Result<usize> {
    wait_for("all containers", LIMIT, || {
        pause(Duration::from_secs(1));
        let view = lab.status()?;
        let ready = lab
            .nodes()
            .iter()
            .filter(|node| cluster_status::could_take_over(&view, node.name()));
        let is_prepared = ready.count() == 2
            && engines
                .iter()
                .all(|engine| engine.docker("ps --all --quiet").lines().count() == SERVICES);
        Ok(engines
            .iter()
            .position(|engine| is_prepared && engine.running().len() == SERVICES))
    })
}

fn first(holds: impl Fn() -> Result<bool>) -> Result<Instant> {
    let deadline = Deadline::after(LIMIT);
    while !holds()? {
        ensure!(!deadline.passed(), "the containers did not start within {LIMIT:?}");
        pause(LOOK_EVERY);
    }
    Ok(now())
}

fn answers(node: &Node) -> Result<Instant> {
    node.netns()
        .run(|| first(|| Ok(TcpStream::connect("127.0.0.1:8080").is_ok())))
}

fn start_bare(node: &Node, engine: &Engine) -> Result<Duration> {
    let start = |name: &str| engine.request(&format!("POST /containers/{name}/start"), "");
    let start_healthy = |name: &str| {
        start(name)?;
        first(|| {
            let check = r#"{"AttachStdout": true, "Cmd": ["/bin/sh", "/service.sh", "check"]}"#;
            let exec = engine.request(&format!("POST /containers/{name}/exec"), check)?;
            let id = exec["Id"].as_str().context("Docker returned no id")?;
            engine.request(&format!("POST /exec/{id}/start"), "{}")?;
            Ok(engine.request(&format!("GET /exec/{id}/json"), "")?["ExitCode"] == 0)
        })
    };
    let began = now();
    thread::scope(|scope| {
        let nats = scope.spawn(|| start_healthy("nats"));
        start_healthy("database").and(nats.join().expect("it does not panic"))?;
        let others = ["callmanager", "mediaserver"].map(|name| scope.spawn(move || start(name)));
        let took = answers(node)? - began;
        others
            .into_iter()
            .try_for_each(|thread| thread.join().expect("it does not panic").map(drop))?;
        Ok(took)
    })
}
