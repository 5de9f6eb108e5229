//! The PBX is frozen instead of killed while no other node can take over.

use crate::applications::postgres;
use crate::common::disks::Disks;
use crate::common::{
    PATIENCE, assert_same, holds_vip, lab, log, pbx, ready, seconds, start, wait_other, wait_problem, wait_status,
};
use crate::failover::takeover::{settled, wait_gone};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::client::{Endpoint, psql};
use holdfast_tests::workload::postgresql::PORT;
use holdfast_tests::workload::verify;
use rustix::process::Signal;

/// Returns options with a PBX of two processes. One syncs writes to the mount and ends the unit at its first error. The
/// other appends to the file `ticks` outside the mount, which shows whether the unit is running.
fn with_writer() -> LabOptions {
    let ticker = "while :; do echo >>{dir}/ticks; sleep 0.05; done";
    let writer = "while echo >>{mnt}/data && sync {mnt}/data; do sleep 0.05; done";
    LabOptions {
        units: pbx(&format!("{ticker} & {writer}")),
        ..LabOptions::default()
    }
}

fn ticks(node: &Node) -> u64 {
    node.dir().join("ticks").metadata().unwrap().len()
}

pub(crate) fn wait_unit(node: &Node, state: &str) {
    let has_state = || Ok(cluster_status::unit_is(&cluster_status::of_node(node)?, node.name(), state).then_some(()));
    wait_for(state, PATIENCE, has_state).unwrap_or_else(|error| panic!("{error:#}\n{}", node.log_tails(30)));
}

pub(crate) fn cut_all(lab: &Lab) {
    lab.cut_together(&["n1", "n2", "n3"].map(String::from)).unwrap();
}

#[test]
fn a_held_pbx_continues_after_an_outage_and_never_after_a_failover() {
    let lab = lab(with_writer());
    let (active, pbx) = settled(&lab);
    cut_all(&lab);
    wait_unit(&active, "held");
    wait_problem(&active, "pbx-held", &["no quorum", "until"]);
    let frozen_at = ticks(&active);
    active.kill_daemon("vip-agent").unwrap();
    active.start().unwrap();
    // Wait until the PBX's blocked request is older than the normal request deadline.
    pause(seconds(7));
    assert!(ticks(&active) == frozen_at && !holds_vip(&lab, active.name()));
    lab.heal().unwrap();
    wait_unit(&active, "healthy");
    pause(seconds(1));
    assert!(settled(&lab).1 == pbx && ticks(&active) > frozen_at);

    lab.cut(active.name()).unwrap();
    wait_other(&lab, &active);
    wait_unit(&active, "held");
    let frozen_at = ticks(&active);
    lab.heal().unwrap();
    wait_gone(pbx);
    wait_unit(&active, "stopped");
    assert_eq!(ticks(&active), frozen_at);
    assert_same(&lab);
}

#[test]
fn a_stop_or_a_crash_ends_the_hold() {
    let lab = lab(with_writer());
    let endings: [fn(&Node) -> anyhow::Result<()>; 4] = [
        |node| node.signal_daemon("vip-agent", Signal::TERM),
        |node| node.signal_daemon("holdfast", Signal::TERM),
        |node| node.kill_daemon("holdfast"),
        |node| run_ok(node.command("holdfast")?.args(["pbx", "stop"]), PATIENCE).map(drop),
    ];
    for end in endings {
        let (active, pbx) = settled(&lab);
        cut_all(&lab);
        wait_unit(&active, "held");
        let frozen_at = ticks(&active);
        end(&active).unwrap();
        wait_gone(pbx);
        pause(seconds(3));
        assert_eq!(ticks(&active), frozen_at);
        active.start().unwrap();
        lab.heal().unwrap();
    }
}

#[test]
fn only_a_unit_that_cannot_be_frozen_is_killed() {
    let mut options = with_writer();
    options.units += "[[unit]]\nname = 'outside'\nstart = ['/bin/sleep', '1000']\nkill = ['/bin/true']\n";
    let lab = lab(options);
    let (active, pbx) = settled(&lab);
    wait_status(&active, &["Nothing needs attention"]);
    cut_all(&lab);
    wait_problem(&active, "unit-restarted", &["outside"]);
    lab.heal().unwrap();
    wait_for("health", PATIENCE, || {
        Ok((lab.status()?["health"] == "ok").then_some(()))
    })
    .unwrap();
    assert!(pbx.alive());
}

#[test]
fn postgresql_under_load_survives_a_freeze_of_all_stores() {
    let disks = Disks::ext4([1500; 3]);
    let lab = lab(LabOptions {
        units: postgres::unit(),
        ..disks.options()
    });
    let endpoint = Endpoint::of(&lab);
    postgres::sql(
        &endpoint,
        seconds(120),
        "create table rows (n int); create table done ()",
    );
    let active = ready(&lab);
    let load =
        "do $$ begin while not exists (select from done) loop insert into rows values (1); commit; end loop; end $$";
    let mut session = psql(&endpoint).unwrap();
    session.args(["-d", &format!("host={} port={PORT} user=postgres", lab.vip())]);
    let session = start(move || run_ok(session.args(["-v", "ON_ERROR_STOP=1", "-c", load]), seconds(120)));
    pause(seconds(3));
    let frozen: Vec<_> = disks.of_nodes.iter().map(|disk| disk.freeze()).collect();
    pause(seconds(30));
    wait_problem(&active, "pbx-held", &["disks"]);
    assert!(holds_vip(&lab, active.name()));
    drop(frozen);

    wait_unit(&active, "healthy");
    for _ in 0..4 {
        pause(seconds(3));
        let view = lab.status().unwrap();
        assert!(
            view["active"] == active.name() && cluster_status::is_redundant(&view, active.name()),
            "{view:#}"
        );
    }
    postgres::sql(&endpoint, PATIENCE, "insert into done default values");
    session.within(PATIENCE).unwrap().unwrap();
    assert!(!log(&active, "vip-agent").contains("[unit-restarted]"));
    verify::amcheck(&lab).unwrap();
}
