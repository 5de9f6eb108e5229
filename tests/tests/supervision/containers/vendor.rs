//! Runs a vendor's scripts, which know nothing of Holdfast, on a Compose project. At each start, the project's services
//! log the version of their software and of their data.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use holdfast_tests::clock::pause;
use holdfast_tests::containers::{self, engine};
use holdfast_tests::lab::Node;
use holdfast_tests::process::run_ok;

use super::{Cluster, holdfast, wait};
use crate::common::skip::skip;
use crate::common::{content, ready, seconds, status, wait_other, wait_problem};
use crate::supervision::holdfast as try_holdfast;

const UNIT: &str = r#"
[[unit]]
name = "pbx"
compose = "{dir}/pbx/compose.yml"
docker_socket = "{dir}/docker/docker.sock"
compare = ["{dir}/pbx/compose.yml"]
"#;
const SERVICES: [&str; 2] = ["calls", "voicemail"];
const SERVICE: &str =
    "trap exit TERM; echo $$(cat /version) on $$(cat /data/VERSION || echo old) >>/data/starts; sleep 9999 & wait";

fn file(image: &str, services: &[&str], script: &str) -> String {
    let service = |name: &&str| {
        format!(
            "  {name}: {{image: '{image}', container_name: {name}, network_mode: host, volumes: ['data:/data'], command: [/bin/sh, -c, '{script}']}}\n"
        )
    };
    let volume = "volumes: {data: {driver_opts: {type: none, o: bind, device: '${HOLDFAST_MOUNT}/pbx'}}}";
    format!(
        "{volume}\nservices:\n{}",
        String::from_iter(services.iter().map(service))
    )
}

fn up() -> Option<(Cluster, Node)> {
    let cluster = Cluster::up(
        &containers::compose_program()?,
        &file("pbx:22", &SERVICES, SERVICE),
        UNIT,
    );
    let active = ready(&cluster.lab);
    cluster.wait_serving(&active, &SERVICES);
    Some((cluster, active))
}

fn compose(node: &Node, file: &str, arguments: &str) {
    try_compose(node, file, arguments).unwrap();
}

fn try_compose(node: &Node, file: &str, arguments: &str) -> anyhow::Result<()> {
    let mut command = node.command(containers::compose_program().unwrap()).unwrap();
    command.env(
        "DOCKER_HOST",
        format!("unix://{}/docker/docker.sock", node.dir().display()),
    );
    command
        .env("HOLDFAST_MOUNT", node.mnt())
        .arg("--file")
        .arg(node.dir().join("pbx").join(file));
    run_ok(command.args(arguments.split(' ')), seconds(120)).map(drop)
}

fn pull(cluster: &Cluster, node: &Node, image: &str, version: &str) {
    let archive = cluster.files.path().join("pulled.tar");
    engine::write_image(&archive, version);
    cluster
        .engine(node)
        .docker(&format!("import {} {image}", archive.display()));
}

fn starts(node: &Node) -> Vec<String> {
    let text = String::from_utf8(content(&node.mnt().join("pbx/starts"))).unwrap();
    text.lines().map(str::to_owned).collect()
}

fn write_version(node: &Node, version: &str) {
    fs::write(node.mnt().join("pbx/VERSION"), version).unwrap();
}

fn wait_ok(node: &Node) {
    wait(node, "both standbys to be ready", || status(node).starts_with("OK"));
}

fn accept_version(active: &Node, description: &str) {
    // The record of an upgrade may arrive late from the former active node, and the agent then lists the versions anew.
    wait(active, "the offer of this version", || {
        try_holdfast(active, "pbx accept").is_ok_and(|commands| commands.contains(description))
    });
    let commands = try_holdfast(active, "pbx accept").unwrap();
    let line = commands.lines().find(|line| line.contains(description)).unwrap();
    holdfast(active, &Vec::from_iter(line.split(' ').skip(1).take(3)));
}

fn cut(cluster: &Cluster, node: &Node) -> Node {
    cluster.lab.cut(node.name()).unwrap();
    let next = wait_other(&cluster.lab, node);
    // Leave enough time for a wrong start of the PBX to happen.
    pause(seconds(4));
    cluster.lab.heal().unwrap();
    cluster.wait_nothing_runs(node);
    next
}

/// The steps of PortSIP's `pbx_ctl.sh upgrade`.
const STEPS: [&str; 7] = ["down", "pull", "begin", "half", "convert", "end", "up"];

fn upgrade(cluster: &Cluster, node: &Node, step: &str, image: &str, version: &str) {
    let save = |name: &str, text| fs::write(node.dir().join("pbx").join(name), text).unwrap();
    match step {
        "down" => compose(node, "compose.yml", "down --volumes"),
        "pull" => pull(cluster, node, image, version),
        "begin" => {
            save(
                "init.yml",
                file(image, &["initdt"], "trap exit TERM; sleep 9999 & wait"),
            );
            compose(node, "init.yml", "up --detach");
        }
        "half" => write_version(node, "half"),
        "convert" => compose(node, "init.yml", "exec -T initdt /bin/sh -c cat</version>/data/VERSION"),
        "fail" => drop(try_compose(node, "init.yml", "exec -T initdt /bin/sh -c false").unwrap_err()),
        "end" => compose(node, "init.yml", "down --volumes"),
        _ => {
            save("compose.yml", file(image, &SERVICES, SERVICE));
            compose(node, "compose.yml", "up --detach");
        }
    }
}

#[test]
fn a_cut_at_any_step_of_an_upgrade_starts_no_software_on_other_data() {
    let Some((cluster, mut active)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    let mut version = "old".to_owned();
    for (position, last) in STEPS.into_iter().enumerate() {
        wait_ok(&active);
        let (upgraded, new) = (active.clone(), format!("v{position}"));
        let image = if last == "up" { "pbx:23" } else { "pbx:22" };
        STEPS[..=position]
            .iter()
            .for_each(|step| upgrade(&cluster, &upgraded, step, image, &new));
        if last == "up" {
            cluster.wait_serving(&upgraded, &SERVICES);
            for standby in cluster.lab.others(upgraded.name()) {
                wait(standby, "the new image", || {
                    !cluster.engine(standby).docker("images --quiet pbx:23").is_empty()
                });
            }
        }
        active = cut(&cluster, &upgraded);
        let accept = |description: &str| {
            wait_problem(&active, "upgrade-unfinished", &[]);
            assert!(try_holdfast(&active, "pbx start").is_err() && try_holdfast(&active, "pbx restart").is_err());
            assert!(cluster.engine(&active).running().is_empty());
            wait(&active, "both images", || {
                let status = status(&active);
                status.contains("holdfast pbx accept")
                    && !status.contains("software-differs")
                    && !status.contains("lacks")
            });
            accept_version(&active, description);
        };
        match last {
            // The data is untouched, and the loss of the node ends a stop of the last minute.
            "down" | "pull" => {}
            "begin" | "half" => {
                write_version(&active, &version);
                accept("that last ran");
            }
            "convert" | "end" => {
                accept("the other image");
                version = new;
            }
            _ => version = new,
        }
        cluster.wait_serving(&active, &SERVICES);
        wait(&active, "a start on the right data", || {
            starts(&active).last() == Some(&format!("{version} on {version}"))
        });
        for line in starts(&active) {
            assert!(
                line.split_once(" on ").is_some_and(|(software, data)| software == data),
                "after {last}: {line}"
            );
        }
        if last == "up" {
            wait_problem(&active, "version-differs", &["pbx:22"]);
            holdfast(&active, &["pbx", "restart"]);
            assert!(
                try_holdfast(&upgraded, "pbx sync --yes")
                    .unwrap_err()
                    .contains("--force")
            );
            assert!(
                try_holdfast(&upgraded, "pbx sync --yes --force")
                    .unwrap()
                    .contains("+  calls: {image: 'pbx:23'")
            );
            assert_eq!(starts(&active).last(), Some(&format!("{version} on {version}")));
        }
    }
    wait_ok(&active);
}

#[test]
fn after_a_failed_conversion_a_start_by_hand_is_refused() {
    let Some((cluster, active)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&active);
    for step in ["down", "pull", "begin", "fail", "end"] {
        upgrade(&cluster, &active, step, "pbx:22", "new");
    }
    for _ in 0..2 {
        // Compose fails unless it starts the containers before the agent has removed them.
        let _ = try_compose(&active, "compose.yml", "up --detach");
        cluster.wait_nothing_runs(&active);
        pause(seconds(3));
        wait_problem(&active, "upgrade-unfinished", &[]);
    }
    let before = starts(&active).len();
    accept_version(&active, "that last ran");
    wait_ok(&active);
    wait(&active, "the old software", || {
        starts(&active)[before..] == ["old on old"; 2]
    });
}

#[test]
fn an_upgrade_of_a_stopped_pbx_ends_and_the_pbx_stays_stopped() {
    let Some((cluster, active)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&active);
    holdfast(&active, &["pbx", "stop"]);
    for step in STEPS {
        upgrade(&cluster, &active, step, "pbx:22", "new");
        // Leave enough time for a wrong stop of the converter to happen.
        pause(seconds(if step == "begin" { 5 } else { 0 }));
    }
    cluster.wait_nothing_runs(&active);
    pause(seconds(5));
    assert!(cluster.engine(&active).running().is_empty());
    let before = starts(&active).len();
    holdfast(&active, &["pbx", "start"]);
    wait(&active, "the new software", || {
        starts(&active)[before..] == ["new on new"; 2]
    });
    wait_ok(&active);
}

/// Gives the node a `docker` that runs this line of shell first. The command is `$2`.
fn wrap_docker(cluster: &Cluster, node: &Node, line: &str) -> PathBuf {
    let directory = cluster.files.path().join(node.name());
    fs::create_dir_all(&directory).unwrap();
    let docker = directory.join("docker");
    let script = format!("#!/bin/sh\nPATH='{}'\n{line}\nexec docker \"$@\"\n", engine::path());
    fs::write(&docker, script).unwrap();
    fs::set_permissions(&docker, fs::Permissions::from_mode(0o755)).unwrap();
    docker
}

#[test]
fn an_archive_without_layers_is_no_copy_and_the_old_image_does_not_start() {
    let Some((cluster, first)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&first);
    // This is all that Docker's containerd store exports of an image whose pull has skipped a layer.
    let digest = format!("sha256:{}", "ab".repeat(32));
    let lists = cluster.files.path().join("lists");
    fs::create_dir(&lists).unwrap();
    fs::write(
        lists.join("index.json"),
        format!(r#"{{"manifests": [{{"digest": "{digest}"}}]}}"#),
    )
    .unwrap();
    fs::write(lists.join("manifest.json"), r#"[{"Config": "a", "Layers": ["b"]}]"#).unwrap();
    let save = format!(
        "[ $2 = save ] && exec tar -C {} -c index.json manifest.json",
        lists.display()
    );
    wrap_docker(&cluster, &first, &save);
    // The registry is a file, which appears later.
    let registry = cluster.files.path().join("registry.tar");
    let pull = format!(
        "[ $2 = pull ] && [ $5 = pbx@{digest} ] && exec docker $1 load -i {}",
        registry.display()
    );
    for standby in cluster.lab.others(first.name()) {
        wrap_docker(&cluster, standby, &format!("{pull}\n[ $2 = pull ] && exit 1"));
    }
    for step in STEPS {
        upgrade(&cluster, &first, step, "pbx:22", "new");
    }
    wait_problem(&first, "image-copy-failed", &[&format!("docker pull pbx@{digest}")]);

    cluster.lab.cut(first.name()).unwrap();
    let second = wait_other(&cluster.lab, &first);
    // Compose 1 fails if there is no container, and Compose 2 may not.
    let _ = try_compose(&second, "compose.yml", "start");
    assert_eq!(cluster.engine(&second).docker("ps --all --quiet"), "");
    assert!(!starts(&second).contains(&"old on new".to_owned()));

    let new = cluster.files.path().join("new-image.tar");
    let id = cluster.engine(&first).docker("images --quiet pbx:22");
    cluster
        .engine(&first)
        .docker(&format!("save --output {} {id}", new.display()));
    fs::rename(new, registry).unwrap();
    cluster.lab.heal().unwrap();
    wait(&second, "the new software", || {
        let active = ready(&cluster.lab);
        cluster.engine(&active).running() == SERVICES && !status(&active).contains("[image-copy-failed]")
    });
    assert_eq!(starts(&ready(&cluster.lab)).last().unwrap(), "new on new");
}

/// Returns what `docker info` prints for this version with the containerd store.
fn containerd_store(version: &str) -> String {
    format!(r#"{{"ServerVersion": "{version}", "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}}"#)
}

#[test]
fn uncompressed_layers_are_refused_and_reported_where_they_would_break_the_next_pull() {
    let Some((cluster, first)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&first);
    let standby = cluster.lab.others(first.name())[0];
    let run_docker = |version: &str| {
        let script = format!("[ $2 != info ] || exec echo '{}'", containerd_store(version));
        wrap_docker(&cluster, standby, &script);
    };
    let has_image = || !cluster.engine(standby).docker("images --quiet pbx:22").is_empty();
    run_docker("28.5.2");
    cluster.engine(standby).docker("system prune --all --force");
    wait_problem(
        &first,
        "image-copy-failed",
        &["its layers are uncompressed", "Docker 28.5.2"],
    );
    assert!(!has_image());
    run_docker("29.1.2");
    wait(standby, "the image", has_image);
    wait_ok(&first);

    // The node now has the kind of copy that an older release loads with any version of Docker.
    run_docker("28.5.2");
    standby.kill_daemon("holdfast").unwrap();
    standby.start().unwrap();
    wait_problem(&first, "image-copy-failed", &["an upgrade of the PBX would fail here"]);
    run_docker("29.1.2");
    wait_ok(&first);
}

#[test]
fn a_node_with_the_containerd_store_pulls_by_digest_and_copies_if_it_cannot() {
    let Some((cluster, first)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&first);
    let reference = format!("pbx@sha256:{}", "ab".repeat(32));
    let tell_digest = format!(r#"case $4 in *RepoDigests*) exec echo '["{reference}"]';; esac"#);
    wrap_docker(&cluster, &first, &tell_digest);
    let requests = |node: &Node| cluster.files.path().join(format!("requests-{}", node.name()));
    let standbys = cluster.lab.others(first.name());
    let registry = format!("docker --host=unix://{}/docker/docker.sock", first.dir().display());
    let pulls = [format!("{registry} save pbx:22 | docker $1 load"), "false".to_owned()];
    for (standby, pull) in standbys.iter().zip(pulls) {
        let script = format!(
            r#"{tell_digest}
            case $2 in
            info) exec echo '{1}';;
            pull) echo pull $5 >>{0}; {pull}; exit;;
            load) echo load >>{0};;
            esac"#,
            requests(standby).display(),
            containerd_store("29.1.2")
        );
        wrap_docker(&cluster, standby, &script);
    }
    for step in STEPS {
        upgrade(&cluster, &first, step, "pbx:22", "new");
    }
    let expected = [format!("pull {reference}\n"), format!("pull {reference}\nload\n")];
    for (standby, expected) in standbys.iter().zip(expected) {
        wait(standby, "the requests for the image", || {
            fs::read_to_string(requests(standby)).is_ok_and(|requests| requests == expected)
        });
    }
    wait_ok(&first);
}

#[test]
fn stops_and_restarts_by_hand_are_no_faults_and_pruned_images_return() {
    let Some((cluster, first)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&first);
    for round in 2..5 {
        compose(&first, "compose.yml", if round == 2 { "restart" } else { "stop" });
        pause(seconds(2));
        compose(&first, "compose.yml", "start");
        cluster.wait_serving(&first, &SERVICES);
        wait_ok(&first);
        assert_eq!(starts(&first).len(), 2 * round);
    }
    cluster.assert_active(&first);

    for standby in cluster.lab.others(first.name()) {
        let engine = cluster.engine(standby);
        engine.docker("system prune --all --force");
        wait(standby, "the image", || {
            !engine.docker("images --quiet pbx:22").is_empty()
        });
    }
    wait_ok(&first);
    cluster.engine(&first).docker("stop voicemail");
    wait_problem(&first, "unit-stopped", &["pbx/voicemail"]);
    assert!(
        try_holdfast(&first, "drill --yes")
            .unwrap_err()
            .contains("Start the PBX first")
    );
    // A younger stop would end with its node.
    pause(seconds(61));
    let second = cut(&cluster, &first);
    wait(&second, "only the other service", || {
        cluster.engine(&second).running() == ["calls"]
    });
    holdfast(&second, &["pbx", "start"]);
    cluster.wait_serving(&second, &SERVICES);
    assert_eq!(starts(&second).len(), 10);

    // A new image in the compose file takes effect only when the operator restarts the PBX.
    pull(&cluster, &second, "pbx:23", "new");
    fs::write(second.dir().join("pbx/compose.yml"), file("pbx:23", &SERVICES, SERVICE)).unwrap();
    wait_problem(&second, "version-differs", &["pbx:23"]);
    holdfast(&second, &["pbx", "restart"]);
    wait(&second, "the new image", || {
        starts(&second).last().unwrap() == "new on old"
    });
    holdfast(&second, &["pbx", "sync", "--yes"]);
    wait_ok(&second);
}

#[test]
fn a_pruned_one_shot_stays_completed_and_standbys_follow_a_moved_volume() {
    let Some((cluster, active)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&active);
    compose(&active, "compose.yml", "down --volumes");
    fs::create_dir(active.mnt().join("moved")).unwrap();
    let text = file("pbx:22", &SERVICES, SERVICE).replace("}/pbx", "}/moved")
        + "  once: {image: 'pbx:22', network_mode: host, restart: on-failure, volumes: ['data:/data'], command: [/bin/sh, -c, 'echo >>/data/once']}\n";
    fs::write(active.dir().join("pbx/compose.yml"), text).unwrap();
    holdfast(&active, &["pbx", "restart"]);
    holdfast(&active, &["pbx", "sync", "--yes"]);
    for standby in cluster.lab.others(active.name()) {
        wait(standby, "the new containers", || {
            cluster.engine(standby).docker("ps --all").contains("once")
        });
        assert!(
            cluster
                .engine(standby)
                .docker("volume inspect pbx_data")
                .contains("/moved")
        );
    }
    wait_ok(&active);
    cluster.engine(&active).docker("container prune --force");
    pause(seconds(5));
    assert_eq!(content(&active.mnt().join("moved/once")), b"\n");
    assert!(status(&active).starts_with("OK"));
}

#[test]
fn a_failed_image_copy_local_data_and_a_difference_from_compose_are_reported() {
    let Some((cluster, active)) = up() else {
        return skip(containers::NO_COMPOSE);
    };
    wait_ok(&active);
    let standby = cluster.lab.others(active.name())[0];
    let docker = wrap_docker(&cluster, standby, "[ $2 = load ] && exit 1");
    for step in STEPS {
        upgrade(&cluster, &active, step, "pbx:23", "new");
    }
    wait_problem(&active, "image-copy-failed", &[standby.name(), "`docker load` failed"]);
    fs::remove_file(docker).unwrap();
    wait(&active, "the copy", || !status(&active).contains("[image-copy-failed]"));

    let text = file("pbx:23", &SERVICES, SERVICE).replace("/data']", "/data', '/cache'], stop_grace_period: 1h");
    fs::write(active.dir().join("pbx/compose.yml"), text).unwrap();
    wait_problem(&active, "unit-local-data", &["!", "calls:/cache"]);
    wait_problem(&active, "compose-differs", &["stop_grace_period"]);
}
