//! Stores that a released daemon wrote. `scripts/record-stores.sh` and `scripts/record-early-stores.sh` show what they
//! contain.

use std::fs;
use std::path::Path;

use holdfast_tests::lab::LabOptions;
use holdfast_tests::lab::names::NODES;
use holdfast_tests::lab::options::find_binaries;

use crate::administration::survivor::wait_quorum;
use crate::common::disks::{self, command};
use crate::common::{PATIENCE, assert_same, content, lab, ready, wait_problem};
use crate::recordings::{listed, run};

#[test]
fn stores_of_format_2_open() {
    let directory = disks::directory();
    let root = directory.path().to_str().unwrap();
    command(&["tar", "-xf", "fixtures/stores-2-d0b5a97.tar.xz", "-C", root]);
    assert_eq!(identity(root, "n1", "holdfast store, format "), "2");
    let recorded_ids = store_ids(root);
    let lab = lab(LabOptions::default()
        .set("cluster.id", identity(root, "n1", "cluster "))
        .set("store.path", format!("{root}/{{node}}")));
    assert_has_early_files(&ready(&lab).mnt());
    assert_same(&lab);
    assert_eq!(store_ids(root), recorded_ids, "a node was resynced");
}

#[test]
fn a_store_that_release_0_2_0_left_serving_alone_serves_and_takes_new_peers() {
    let directory = disks::directory();
    let root = directory.path().to_str().unwrap();
    command(&["tar", "-xf", "fixtures/survivor-5a04c3b.tar.xz", "-C", root]);
    let lab = lab(LabOptions::default()
        .set("cluster.id", identity(root, "n1", "cluster "))
        .set("store.path", format!("{root}/stores/{{node}}")));
    // The lab has started with three new stores, which the recorded one replaces.
    for node in lab.nodes() {
        node.kill().unwrap();
        fs::remove_dir_all(format!("{root}/stores/{}", node.name())).unwrap();
    }
    fs::rename(format!("{root}/n1"), format!("{root}/stores/n1")).unwrap();

    let survivor = lab.node("n1");
    survivor.start().unwrap();
    lab.wait_writable("n1", PATIENCE).unwrap();
    wait_problem(survivor, "serving-alone", &[]);
    for node in lab.others("n1") {
        node.start().unwrap();
    }
    wait_quorum(survivor);
    let mount = ready(&lab).mnt();
    assert_has_early_files(&mount);
    assert_eq!(content(&mount.join("alone")), b"alone\n");
    assert_same(&lab);
}

#[test]
fn stores_of_release_0_2_0_open() {
    assert_opens_whole("fixtures/stores-3-5a04c3b.tar.xz", None);
}

#[test]
fn stores_of_format_3_open_with_their_kept_versions_and_archive_records() {
    assert_opens_whole("fixtures/stores-3-af2807b.tar.xz", None);
}

/// These stores also have an ancestry, so a node that misread it would report a conflict or be resynced.
#[test]
fn stores_of_release_0_3_0_open_with_their_ancestry() {
    assert_opens_whole("fixtures/stores-3-d0b53d7.tar.xz", None);
}

#[test]
fn stores_of_release_0_4_0_open_with_their_legal_hold() {
    assert_opens_whole("fixtures/stores-3-8ca0bc72.tar.xz", Some("case 7"));
}

#[test]
fn stores_of_release_0_5_0_open_with_both_reasons_of_their_legal_hold() {
    assert_opens_whole("fixtures/stores-4-d983fd46.tar.xz", Some("case 7; case 8"));
}

#[test]
fn a_store_that_release_0_5_0_was_resyncing_gives_its_earlier_state() {
    let directory = disks::directory();
    let root = directory.path().to_str().unwrap();
    let fixture = "fixtures/stores-4-d983fd46.tar.xz";
    command(&["tar", "-xf", fixture, "-C", root, "resyncing", "resyncing.toml"]);
    let identity = fs::read_to_string(format!("{root}/resyncing/identity")).unwrap();
    assert!(identity.starts_with("holdfast store, format 4"), "{identity}");
    let file = format!("{root}/resyncing.toml");
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    config["store"]["path"] = format!("{root}/resyncing").into();
    fs::write(&file, config.to_string()).unwrap();

    let holdfast = find_binaries(None).unwrap().join("holdfast");
    let holdfast = holdfast.to_str().unwrap();
    let assert_exports = |name: &str| {
        let out = format!("{root}/{name}");
        command(&[holdfast, "export", "--config", &file, "--out", &out]);
        assert_eq!(fs::read_dir(&out).unwrap().count(), 500);
        for number in 1..=500 {
            let expected = format!("{:>5000}", format!("before {number}"));
            assert!(
                fs::read_to_string(format!("{out}/{number}")).unwrap() == expected,
                "{number}"
            );
        }
    };
    assert_exports("kept");
    command(&[
        "sh",
        "-c",
        r#"echo lab | "$0" recover --force --config "$1""#,
        holdfast,
        &file,
    ]);
    assert_exports("recovered");
}

/// Returns the rest of the line that begins with `field` in the identity of the store `root/node`.
fn identity(root: &str, node: &str, field: &str) -> String {
    let text = fs::read_to_string(format!("{root}/{node}/identity")).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(field));
    value.unwrap().to_owned()
}

fn store_ids(root: &str) -> [String; 3] {
    NODES.map(|node| identity(root, node, "store "))
}

fn assert_has_early_files(mount: &Path) {
    let large = mount.join("calls/large");
    assert!(content(&large) == (" ".repeat(99_995) + "first").as_bytes());
    assert_eq!(content(&mount.join("before")), b"before\n");
    assert_eq!(fs::read_link(mount.join("link")).unwrap(), Path::new("calls/large"));
    let mut caller = [0; 2];
    rustix::fs::getxattr(&large, "user.caller", &mut caller).unwrap();
    assert_eq!(&caller, b"42");
}

/// `hold` is the reason for which the recording `large` is under a legal hold, if it is.
fn assert_opens_whole(fixture: &str, hold: Option<&str>) {
    let directory = disks::directory();
    let root = directory.path().to_str().unwrap();
    command(&["tar", "-xf", fixture, "-C", root]);
    assert_eq!(identity(root, "n1", "holdfast store, format "), "3");
    let recorded_ids = store_ids(root);
    // One store is verified without peers that could repair it. The daemons replay the logs of the other two.
    let holdfast = find_binaries(None).unwrap().join("holdfast");
    command(&[holdfast.to_str().unwrap(), "check", "--store", &format!("{root}/n1")]);

    let lab = lab(LabOptions::default()
        .set("cluster.id", identity(root, "n1", "cluster "))
        .set("store.path", format!("{root}/{{node}}"))
        .set("archive.url", format!("{root}/archive"))
        .set("recordings.keep_s", "36500d"));
    let active = ready(&lab);
    let (mount, calls) = (active.mnt(), active.mnt().join("calls"));
    assert!(content(&mount.join("stream")) == b"stream\n".repeat(2 << 20));
    assert_eq!(fs::read_link(mount.join("link")).unwrap(), Path::new("calls/small"));
    let mut caller = [0; 2];
    rustix::fs::getxattr(calls.join("small"), "user.caller", &mut caller).unwrap();
    assert_eq!(&caller, b"42");

    for (name, len) in [("small", 5000), ("large", 100_000)] {
        let (path, restored) = (calls.join(name), mount.join(name));
        assert_eq!(content(&path), b"second\n");
        assert_eq!(listed(&active, &path, "recordings")[0]["matches_seal"], true);
        let version = &listed(&active, &path, "versions")[0];
        assert_eq!(version["reason"], "truncated");
        let id = version["id"].as_str().unwrap();
        run(
            &active,
            &["restore", "--id", id, "--to", restored.to_str().unwrap()],
            &path,
        );
        assert!(
            content(&restored) == (" ".repeat(len - 5) + "first").as_bytes(),
            "{name}"
        );
    }
    let large = listed(&active, &calls.join("large"), "recordings");
    assert_eq!(large[0]["hold"]["reason"].as_str(), hold);
    let archived = calls.join("archived");
    assert!(!archived.exists());
    run(&active, &["restore"], &archived);
    assert_eq!(content(&archived), b"only in the archive\n");
    assert_same(&lab);
    assert_eq!(store_ids(root), recorded_ids, "a node was resynced");
}
