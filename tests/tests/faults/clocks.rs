//! The nodes' clocks are wrong by hours, and jump. Files get the active node's time, but failover and replication do
//! not depend on any wall clock.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::common::sampler::Sampler;
use crate::common::{
    Appender, PATIENCE, assert_records, assert_same, lab, ready, seconds, status, wait_logged, wait_other,
    wait_problem, write,
};
use holdfast_tests::clock::pause;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::run_ok;
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

/// The wall clock of each node, as its daemons see it.
struct Clocks(TempDir);

impl Clocks {
    fn new() -> Self {
        let directory = tempfile::Builder::new()
            .prefix("holdfast-clocks-")
            .tempdir_in("/var/tmp")
            .unwrap();
        let clocks = Self(directory);
        let (source, library) = (clocks.path("wrong_clock.c"), clocks.path("wrong_clock.so"));
        fs::write(&source, include_str!("clocks/wrong_clock.c")).unwrap();
        let mut compile = Command::new("cc");
        compile.args(["-O1", "-shared", "-fPIC", "-o"]).arg(library).arg(source);
        run_ok(&mut compile, seconds(60)).unwrap_or_else(|error| panic!("{error:#}"));
        for node in ["n1", "n2", "n3"] {
            clocks.set(node, 0);
        }
        clocks
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Sets the node's clock to the true time plus `hours`, with immediate effect.
    fn set(&self, node: &str, hours: i64) {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(self.path(node));
        file.unwrap().write_all_at(&(hours * 3600).to_ne_bytes(), 0).unwrap();
    }

    fn options(&self) -> LabOptions {
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        LabOptions::default()
            // Use a longer election timeout, so that a one-second stall of a busy machine is not blamed on the clocks.
            .set("timers.election_ticks", 40)
            .env("LD_PRELOAD", &text(self.path("wrong_clock.so")))
            .env("WRONG_CLOCK", &text(self.path("{node}")))
    }
}

/// Returns by how many hours the file's mtime is ahead of the true time, rounded to the nearest hour.
fn hours_ahead(path: &Path) -> i64 {
    let modified = fs::metadata(path).unwrap().mtime();
    let now = clock_gettime(ClockId::Realtime).tv_sec;
    (modified - now + 1800).div_euclid(3600)
}

fn hours_of_a_new_file(node: &Node, name: &str) -> i64 {
    let path = node.mnt().join(name);
    write(path.clone(), "x").within(PATIENCE).unwrap().unwrap();
    hours_ahead(&path)
}

fn term(lab: &Lab) -> u64 {
    let view = lab.status().unwrap();
    let active = cluster_status::active(&view).expect("an active node").to_owned();
    cluster_status::entry(&view, &active)["term"].as_u64().unwrap()
}

#[test]
fn clocks_that_jump_by_hours_move_no_role_and_lose_nothing() {
    let clocks = Clocks::new();
    let lab = lab(clocks.options());
    let old = ready(&lab);
    let sampler = Sampler::start(&lab);
    assert_eq!(hours_of_a_new_file(&old, "before"), 0);
    let term_before = term(&lab);
    let durable = Appender::start(old.mnt().join("durable"), true);
    durable.wait_for(20);
    for (round, hours) in [5, -7, 0, 9, -3].into_iter().enumerate() {
        for (node, hours) in [("n1", hours), ("n2", -hours), ("n3", 2 * hours)] {
            clocks.set(node, hours);
        }
        pause(Duration::from_millis(700));
        let own = match old.name() {
            "n1" => hours,
            "n2" => -hours,
            _ => 2 * hours,
        };
        assert_eq!(
            hours_of_a_new_file(&old, &format!("jump-{round}")),
            own,
            "round {round}"
        );
    }
    durable.wait_for(durable.acknowledged() + 20);
    assert_eq!(term(&lab), term_before, "a jump of a clock moved the role");
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), old.name());

    old.kill().unwrap();
    let new = wait_other(&lab, &old);
    let (acknowledged, _error) = durable.finish();
    assert_records(&new.mnt().join("durable"), acknowledged);
    let own = match new.name() {
        "n1" => -3,
        "n2" => 3,
        _ => -6,
    };
    assert_eq!(hours_of_a_new_file(&new, "after"), own);
    old.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    pause(seconds(1));
    sampler.finish();
    assert_same(&lab);
}

/// The lab's certificates are valid for twenty years of 365 days.
#[test]
fn a_certificate_that_runs_out_soon_is_warned_of() {
    let clocks = Clocks::new();
    let lab = lab(clocks.options());
    let node = ready(&lab);
    let said_before_the_end = |days: i64| {
        clocks.set(node.name(), (20 * 365 - days) * 24 - 12);
        status(&node)
    };
    let said = said_before_the_end(31);
    assert!(said.contains(node.name()) && !said.contains("expires"), "{said}");
    let said = said_before_the_end(30);
    assert!(said.contains("expires on") && said.contains("in 30 days"), "{said}");
    wait_logged(&node, "holdfast", &["the certificate", "in 30 days"]);
    wait_problem(&node, "certificate-expiring", &["in 30 days"]);
    wait_problem(&node, "clock-skew", &["ahead of"]);
}

/// Certificates from earlier releases have a start date. A start date in the future has the same effect as a clock that
/// is behind.
#[test]
fn certificates_that_are_not_valid_yet_work_for_every_connection() {
    let lab = lab(LabOptions::default());
    let conf = lab.dir().join("conf");
    let read = |name: &str| fs::read_to_string(conf.join(name)).unwrap();
    let key = |name: &str| rcgen::KeyPair::from_pem(&read(name)).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&read("ca/ca.pem"), key("ca/ca.key")).unwrap();
    for node in lab.nodes() {
        node.kill().unwrap();
        let mut params = rcgen::CertificateParams::new([node.name().to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, node.name());
        params.not_before = rcgen::date_time_ymd(2200, 1, 1);
        let certificate = params
            .signed_by(&key(&format!("{}/node.key", node.name())), &issuer)
            .unwrap();
        fs::write(conf.join(node.name()).join("node.pem"), certificate.pem()).unwrap();
    }
    for node in lab.nodes() {
        node.start().unwrap();
    }
    let old = ready(&lab);
    let doctor = String::from_utf8(old.exec_within(&["holdfast", "doctor"], PATIENCE).unwrap().stdout).unwrap();
    assert_eq!(doctor.matches("agrees with this one").count(), 2, "{doctor}");
    old.kill_daemon("holdfast").unwrap();
    wait_logged(&old, "vip-agent", &["reported the daemon's exit"]);

    let (new, token, into) = (wait_other(&lab, &old), old.dir().join("token"), old.dir().join("new"));
    let mut replace = new.command("holdfast").unwrap();
    replace
        .args(["node", "replace", old.name(), "--ca"])
        .arg(conf.join("ca"));
    run_ok(
        replace
            .arg("--config")
            .arg(new.files().config())
            .arg("--out")
            .arg(&token),
        PATIENCE,
    )
    .unwrap();
    let mut join = old.command("holdfast").unwrap();
    join.args(["join", "--file"]).arg(token).arg("--into").arg(&into);
    run_ok(join.arg("--store").arg(into.join("store")), PATIENCE).unwrap();
}

#[test]
fn a_kept_version_with_a_date_in_the_future_is_reported() {
    let clocks = Clocks::new();
    let lab = lab(clocks.options().set("recordings.keep_deleted", true));
    let active = ready(&lab);
    let call = active.mnt().join("pbx/recordings/call.wav");
    fs::create_dir_all(call.parent().unwrap()).unwrap();
    clocks.set(active.name(), 72);
    fs::write(&call, vec![1; 10_000]).unwrap();
    fs::remove_file(&call).unwrap();
    clocks.set(active.name(), 0);
    wait_problem(&active, "recordings-misdated", &["a kept version"]);
}
