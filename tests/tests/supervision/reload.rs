//! Reloading the units of a running cluster.

use std::fs;

use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use rustix::process::Signal;

use crate::common::{PATIENCE, lab, ready, seconds, status, wait_problem};

/// A unit that logs its starts and graceful stops to the file `history`, which all nodes share.
fn unit(name: &str, version: u32, keys: &str) -> String {
    let log = |event| format!("echo {event}-{name}{version} >>{{dir}}/../history");
    let script = format!(
        "trap '{}; exit' TERM; {}; sleep 100000 & wait",
        log("stop"),
        log("start")
    );
    format!("[[unit]]\nname = \"{name}\"\nstart = [\"/bin/sh\", \"-c\", \"{script}\"]\n{keys}\n")
}

fn write_units(node: &Node, units: &str) {
    let file = node.files().config();
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    let units = units.replace("{dir}", node.dir().to_str().unwrap());
    config.extend(units.parse::<toml::Table>().unwrap());
    fs::write(file, config.to_string()).unwrap();
}

fn reload(lab: &Lab, units: &[&str]) {
    for node in lab.nodes() {
        write_units(node, &units.concat());
        node.signal_daemon("vip-agent", Signal::HUP).unwrap();
    }
}

fn history(lab: &Lab) -> String {
    let text = fs::read_to_string(lab.dir().join("history")).unwrap_or_default();
    text.lines().collect::<Vec<_>>().join(" ")
}

fn wait_healthy(lab: &Lab, active: &Node, units: usize, expected_history: &str) {
    let reached = wait_for("healthy units", PATIENCE, || {
        let view = lab.status()?;
        let states = cluster_status::entry(&view, active.name())["units"].as_array();
        let are_healthy = states.is_some_and(|all| all.len() == units && all.iter().all(|it| it["state"] == "healthy"));
        Ok((are_healthy && history(lab) == expected_history).then_some(()))
    });
    reached.unwrap_or_else(|error| panic!("{error:#}: {}\n{}", history(lab), lab.log_tails(30)));
}

#[test]
fn a_reload_touches_only_the_units_whose_commands_changed() {
    // With no restarts to spare, a reload that counted as a failure would cause a failover.
    let (db, pbx) = (unit("db", 1, "restarts = 0"), unit("pbx", 1, "restarts = 0"));
    let lab = lab(LabOptions {
        units: db.clone() + &pbx + &unit("old", 1, ""),
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let mut expected = "start-db1 start-pbx1 start-old1".to_owned();
    wait_healthy(&lab, &active, 3, &expected);

    // Saving the file does nothing, and a file with a mistake is refused as a whole.
    write_units(&active, &(unit("db", 2, "") + &unit("pbx", 1, "restarts = 1000")));
    pause(seconds(2));
    active.signal_daemon("vip-agent", Signal::HUP).unwrap();
    wait_problem(&active, "unit-reload-failed", &[]);
    assert_eq!(history(&lab), expected);

    let probe = "health_command = [\"/bin/touch\", \"{dir}/probed\"]\nstop_timeout_ms = 9000\nrestarts = 0";
    let (db, pbx, new) = (unit("db", 2, "restarts = 0"), unit("pbx", 1, probe), unit("new", 1, ""));
    reload(&lab, &[&db, &pbx, &new]);
    expected += " stop-old1 stop-db1 start-db2 start-new1";
    wait_healthy(&lab, &active, 3, &expected);
    wait_for("the new probe", PATIENCE, || {
        Ok(active.dir().join("probed").exists().then_some(()))
    })
    .unwrap();
    let quiet = wait_for("a status without alarms", PATIENCE, || {
        Ok((!status(&active).contains("\n  ! ")).then_some(()))
    });
    quiet.unwrap_or_else(|error| panic!("{error:#}\n{}", status(&active)));
    assert_eq!(ready(&lab).name(), active.name());

    // The standbys have the new units too.
    let standby = lab.others(active.name())[0];
    let switched = active.exec_within(&["holdfast", "switchover", "--to", standby.name()], seconds(90));
    assert!(switched.as_ref().unwrap().status.success(), "{switched:?}");
    expected += " stop-new1 stop-pbx1 stop-db2 start-db2 start-pbx1 start-new1";
    wait_healthy(&lab, standby, 3, &expected);
}
