//! A backup brings the legal holds and retention times back when the archive is lost with the cluster.

use std::path::Path;

use holdfast_tests::lab::{Lab, Node};

use super::backup::settings;
use super::{sh, without_agent};
use crate::common::{lab_for, ready, seconds, wait_problem};
use crate::recordings::{listed, wait_until};

fn with_new_archive(work: &Path) -> (Lab, Node) {
    let archive = tempfile::tempdir_in(work).unwrap().keep();
    let options = without_agent().set("archive.url", archive.to_str().unwrap());
    let lab = lab_for(options.set("archive.keep_for", "5s"), seconds(600));
    let active = ready(&lab);
    (lab, active)
}

#[test]
fn a_restore_applies_the_holds_of_the_newest_backup_or_else_stops_the_expiry() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let calls = |node: &Node| node.mnt().join("pbx/recordings");
    let run = |node: &Node, script: &str| {
        sh(
            node,
            work,
            &format!("{restic} set -e; calls={:?}; {script}", calls(node)),
        )
    };
    let (lost, active) = with_new_archive(work);
    run(
        &active,
        "restic init; mkdir -p $calls; echo 1 >$calls/evidence.wav; echo 2 >$calls/other.wav",
    );
    run(
        &active,
        "holdfast backup run --keep older; mv $calls/evidence.wav $calls/renamed.wav",
    );
    run(
        &active,
        "holdfast recordings hold --reason 'case 7' $calls/renamed.wav; holdfast backup run",
    );
    assert!(run(&active, "holdfast backup restore older --to bare").contains("renamed.wav: case 7"));
    drop(lost);

    let (_new, active) = with_new_archive(work);
    let restore = "holdfast backup restore --yes --work-dir . --without-archive";
    run(
        &active,
        &format!("holdfast recordings retention --yes; {restore} older"),
    );
    wait_until("the expiry", || run(&active, "ls $calls") == "evidence.wav\n");
    assert_eq!(
        listed(&active, &calls(&active).join("evidence.wav"), "recordings")[0]["hold"]["reason"],
        "case 7"
    );
    run(
        &active,
        "if holdfast recordings release --reason 'case 6' $calls/evidence.wav; then exit 1; fi
        holdfast recordings release --reason 'case 7' $calls/evidence.wav",
    );
    wait_until("the end of the released recording", || {
        run(&active, "ls $calls").is_empty()
    });

    // This is a backup as release 0.3.0 made it.
    run(
        &active,
        "restic restore latest --target old; cd old; rm holdfast-site/retention; restic backup --host old --tag complete,filesystem=1 *",
    );
    assert!(run(&active, &format!("{restore} --host old")).contains("No recording expires"));
    wait_problem(&active, "recordings-not-expiring", &["!", "holds"]);
    assert!(run(&active, "holdfast recordings retention --yes").contains("Set them again"));
}
