//! Runs PostgreSQL on the mount under vip-agent, through unplanned failovers.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::common::{PATIENCE, assert_same, lab, ready, seconds};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::process::{ProcessId, run_ok};
use holdfast_tests::workload::client::{Client, Endpoint, psql};
use holdfast_tests::workload::{postgresql, service, verify};
use rustix::process::Signal;

const FAILOVERS: u64 = 3;

/// Returns the configuration of the workload's PostgreSQL unit.
pub(crate) fn unit() -> String {
    let database = service::database(Path::new(env!("CARGO_BIN_EXE_holdfast-demo")));
    service::tables([database.unwrap()]).unwrap()
}

pub(crate) fn sql(endpoint: &Endpoint, limit: Duration, statement: &str) -> String {
    let answer = wait_for("PostgreSQL to answer", limit, || {
        run_ok(
            psql(endpoint)?.args(["-v", "ON_ERROR_STOP=1", "-c", statement]),
            seconds(20),
        )
        .map(Some)
    });
    answer.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Stops the server gracefully and verifies the checksums of all pages. The agent is paused meanwhile, so that it does
/// not restart the server.
fn verify_checksums(active: &Node) {
    let data = active.mnt().join("postgresql/data");
    let noted = fs::read_to_string(data.join("postmaster.pid")).unwrap();
    let server = ProcessId::of(noted.lines().next().unwrap().parse().unwrap()).expect("the server runs");
    active.signal_daemon("vip-agent", Signal::STOP).unwrap();
    server.signal(Signal::INT).unwrap();
    let stopped = wait_for("the server to stop", PATIENCE, || {
        Ok((!data.join("postmaster.pid").exists()).then_some(()))
    });
    stopped.unwrap();
    let mut checksums = Command::new("setpriv");
    checksums.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    checksums
        .arg(postgresql::programs().unwrap().join("pg_checksums"))
        .args(["--check", "-D"])
        .arg(&data)
        .current_dir("/");
    let said = run_ok(&mut checksums, seconds(60)).unwrap_or_else(|error| panic!("{error:#}"));
    assert!(said.contains("Bad checksums:  0"), "{said}");
    active.signal_daemon("vip-agent", Signal::CONT).unwrap();
}

#[test]
fn every_acknowledged_row_survives_three_failovers() {
    let lab = lab(LabOptions {
        units: unit(),
        ..LabOptions::default()
    });
    let endpoint = Endpoint::of(&lab);
    sql(
        &endpoint,
        seconds(120),
        "CREATE TABLE demo (number bigint PRIMARY KEY, at timestamptz DEFAULT now())",
    );
    let client = Client::start(endpoint.clone());
    let progress = |what: &str| {
        let from = client.last().map_or(0, |ack| ack.number);
        let committed = wait_for(what, seconds(60), || {
            Ok(client.last().filter(|ack| ack.number >= from + 20).map(drop))
        });
        committed.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    };
    for failover in 0..FAILOVERS {
        let active = ready(&lab);
        progress("commits before a failover");
        pause(Duration::from_millis(rand::random_range(0..500)));
        active.kill().unwrap();
        lab.wait_active_other_than(active.name(), PATIENCE).unwrap();
        progress(&format!("commits after failover {failover}"));
        active.start().unwrap();
    }
    let acks = client.stop();
    verify::transactions(&endpoint, &acks).into_result().unwrap();
    verify::amcheck(&lab).unwrap();
    verify_checksums(&ready(&lab));
    assert_same(&lab);
}
