//! A node that cannot catch up from the log gets a resync: the differences from the active node's store are transferred
//! while that store is in use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;

use crate::administration::recover::confirm_empty;
use crate::common::{
    Appender, Held, PATIENCE, apart::apart, assert_records, assert_same, content, forget_log, lab, log, ready, seconds,
    start, stop, wait_logged, wait_other, wait_problem, wait_status, write_synced,
};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::pattern::noise;

const MIB: usize = 1 << 20;
/// The size of a lab's log in MiB.
const LOG: usize = 64;

/// Creates a large file, many small ones, a sparse file, links and an unusual mode.
fn make_tree(mnt: PathBuf) {
    let made = apart(move || {
        fs::write(mnt.join("large"), noise(1, 40 * MIB))?;
        fs::create_dir(mnt.join("small"))?;
        for number in 0..400_u64 {
            fs::write(
                mnt.join(format!("small/{number}")),
                noise(number, 100 + 40 * number as usize),
            )?;
        }
        File::create(mnt.join("sparse"))?.write_all_at(b"far", 3 << 40)?;
        fs::hard_link(mnt.join("large"), mnt.join("link"))?;
        std::os::unix::fs::symlink("large", mnt.join("symbolic"))?;
        fs::set_permissions(mnt.join("small/7"), PermissionsExt::from_mode(0o4710))?;
        File::open(mnt.join("large"))?.sync_all()
    });
    made.within(seconds(120)).expect("making the tree ends").unwrap();
}

/// Starts a lab and creates the test tree. Returns the lab, the active node and a standby.
fn with_tree() -> (Lab, Node, Node) {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    make_tree(active.mnt());
    let standby = lab.others(active.name())[0].clone();
    (lab, active, standby)
}

fn third(lab: &Lab, one: &Node, other: &Node) -> Node {
    let mut others = lab.others(one.name()).into_iter();
    others
        .find(|node| node.name() != other.name())
        .expect("a third")
        .clone()
}

/// Overwrites one file with three times the log size, so that a node that has missed this needs a resync.
pub(crate) fn outrun_the_log(mnt: PathBuf) {
    let made = apart(move || {
        let file = File::create(mnt.join("churned"))?;
        for round in 0..(3 * LOG as u64 / 8) {
            file.write_all_at(&noise(round, 8 * MIB), 0)?;
            file.sync_all()?;
        }
        io::Result::Ok(())
    });
    made.within(seconds(200)).expect("churning ends").unwrap();
}

pub(crate) fn lose_store(node: &Node) {
    node.lose_store().unwrap();
}

/// Returns the number of data bytes that the node received in its last resync, according to its log output.
fn bytes_copied(node: &Node) -> usize {
    let text = log(node, "holdfast");
    let line = text
        .lines()
        .rev()
        .find(|line| line.contains("the resync has transferred all differences"));
    let line = line.unwrap_or_else(|| panic!("{} made no copy:\n{}", node.name(), node.log_tails(30)));
    let (_, rest) = line.split_once(" bytes=").expect("it says how many bytes");
    rest.split(' ').next().expect("a word").parse().expect("a number")
}

/// Switches over to the resynced node, and asserts that it serves the test tree.
fn serves_alone_with(lab: &Lab, copied: &Node) {
    // Retry, because a switchover to a node that has just started is refused.
    wait_for("a switch to the copied node", PATIENCE, || {
        let words = ["holdfast", "switchover", "--to", copied.name()];
        Ok(lab.exec(copied.name(), &words)?.status.success().then_some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    lab.wait_writable(copied.name(), PATIENCE).unwrap();
    assert_eq!(content(&copied.mnt().join("large")), noise(1, 40 * MIB));
    assert_eq!(content(&copied.mnt().join("small/399")), noise(399, 100 + 40 * 399));
}

#[test]
fn a_node_whose_disk_is_new_gets_a_whole_copy() {
    let (lab, active, lost) = with_tree();
    lose_store(&lost);
    let writer = Appender::start(active.mnt().join("records"), true);
    writer.wait_for(100);
    lost.start().unwrap();
    wait_logged(&lost, "holdfast", &["the resync is complete"]);
    let (acknowledged, error) = writer.finish();
    assert!(error.is_none(), "{error:?}");
    assert_same(&lab);
    assert_records(&active.mnt().join("records"), acknowledged);
    assert!(
        !log(&active, "holdfast").contains("started without"),
        "a new disk forgets nothing"
    );
    // The resynced node is a full member, so the cluster survives the loss of another node.
    third(&lab, &active, &lost).kill().unwrap();
    serves_alone_with(&lab, &lost);
    assert_same(&lab);
}

/// Only one node has all the data, and it has no quorum until another node is resynced. The resync must work without a
/// quorum.
#[test]
fn where_the_third_disk_is_lost_a_node_that_was_away_too_long_is_copied_and_helps() {
    let (lab, active, away) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    away.kill().unwrap();
    outrun_the_log(active.mnt());
    let third = third(&lab, &active, &away);
    lose_store(&third);
    // Wait longer than the grace period in which the active node could regain its lease.
    pause(seconds(5));
    away.start().unwrap();
    wait_logged(&away, "holdfast", &["the resync is complete"]);
    lab.wait_writable(active.name(), PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    third.start().unwrap();
    wait_logged(&third, "holdfast", &["the resync is complete"]);
    assert_same(&lab);
    serves_alone_with(&lab, &away);
}

#[test]
fn a_node_that_was_away_too_long_gets_what_differs() {
    let (lab, active, away) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    away.kill().unwrap();
    outrun_the_log(active.mnt());
    away.start().unwrap();
    wait_logged(&away, "holdfast", &["the resync has transferred all differences"]);
    assert_same(&lab);
    let came = bytes_copied(&away);
    assert!(
        (8 * MIB..20 * MIB).contains(&came),
        "8 MiB of some 60 have changed, and {came} bytes came"
    );
    serves_alone_with(&lab, &away);
}

/// Returns how many resyncs this node has begun as the source, according to its log output.
fn begun(source: &Node) -> usize {
    log(source, "holdfast")
        .matches("a resync from this node begins")
        .count()
}

/// First the receiver and then the source is killed during a resync, while writes continue.
#[test]
fn a_copy_that_is_broken_off_goes_on() {
    let (lab, active, lost) = with_tree();
    lose_store(&lost);
    // On the slowed link, the whole resync takes several seconds.
    lab.slow_down(60).unwrap();
    let is_whole = || log(&lost, "holdfast").contains("the resync is complete");
    let writer = Appender::start(active.mnt().join("records"), true);
    for _ in 0..3 {
        lost.kill().unwrap();
        let before = begun(&active);
        lost.start().unwrap();
        wait_for("a copy under way", PATIENCE, || {
            Ok((begun(&active) > before).then_some(()))
        })
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lost.log_tails(20)));
        assert!(!is_whole(), "it was to be broken off");
    }
    // Only the source and the third node have all the data, so the resync waits until both are running again.
    active.kill().unwrap();
    assert!(!is_whole(), "its source was to die in the middle");
    let (acknowledged, _) = writer.finish();
    let goes_on = start({
        let active = active.clone();
        move || active.start().map(drop)
    });
    goes_on.within(PATIENCE).expect("starting ends").unwrap();
    lab.wait_active(PATIENCE).unwrap();
    assert_same(&lab);
    let now_active = lab.wait_ready(PATIENCE).unwrap();
    assert_records(&lab.node(&now_active).mnt().join("records"), acknowledged);
    assert_eq!(content(&lab.node(&now_active).mnt().join("large")), noise(1, 40 * MIB));
}

/// An interrupted resync must keep its progress. Otherwise a large store would never arrive over an unreliable link.
#[test]
fn a_node_that_loses_both_peers_during_its_resync_has_its_earlier_state() {
    let (lab, active, remote) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    remote.kill().unwrap();
    let mnt = active.mnt();
    let changed = apart(move || {
        File::options()
            .write(true)
            .open(mnt.join("large"))?
            .write_all_at(&noise(2, 40 * MIB), 0)?;
        fs::remove_dir_all(mnt.join("small"))
    });
    changed.within(seconds(120)).unwrap().unwrap();
    outrun_the_log(active.mnt());
    lab.slow_down(20).unwrap();
    remote.start().unwrap();
    wait_status(&active, &["MiB received", "keeps its consistent state of"]);
    lab.nodes().iter().for_each(|node| node.kill().unwrap());

    let run = |script: &str| {
        let script = format!("config={}; exec 2>&1; {script}", remote.files().config().display());
        run_ok(remote.command("sh").unwrap().args(["-ec", &script]), PATIENCE).unwrap()
    };
    let export = |name: &str| {
        let out = lab.dir().join(name);
        let said = run(&format!("holdfast export --config $config --out {}", out.display()));
        assert!(content(&out.join("large")) == noise(1, 40 * MIB), "{name}");
        assert_eq!(content(&out.join("small/399")), noise(399, 100 + 40 * 399));
        assert!(!out.join("churned").exists());
        said
    };
    assert!(export("kept").contains("the consistent state from before it"));
    let name = run(r#"sed -n '/^\[cluster\]/,$ s/^name = "\(.*\)"/\1/p' $config | head -1"#);
    let said = run(&format!(
        "echo {} | holdfast recover --force --config $config",
        name.trim()
    ));
    assert!(
        said.contains("has kept from before it") && said.contains(" ago"),
        "{said}"
    );
    assert!(!export("recovered").contains("resync"));
}

#[test]
fn what_has_come_of_a_copy_is_not_sent_again() {
    let (lab, _, lost) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    lose_store(&lost);
    lab.slow_down(60).unwrap();
    lost.start().unwrap();
    let data = lost.dir().join("store/data").display().to_string();
    let has_come = || -> anyhow::Result<u64> {
        let output = lost.exec_within(&["du", "--summarize", "--block-size=1M", &data], seconds(10))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let mib = text.split_whitespace().next().map(str::parse);
        Ok(mib.transpose()?.unwrap_or(0))
    };
    wait_for(
        "a third of the copy",
        PATIENCE,
        || Ok((has_come()? >= 16).then_some(())),
    )
    .unwrap_or_else(|error| panic!("{error:#}\n{}", lost.log_tails(20)));
    lost.kill().unwrap();
    assert!(
        !log(&lost, "holdfast").contains("the resync is complete"),
        "it was to be broken off"
    );
    lost.start().unwrap();
    wait_logged(&lost, "holdfast", &["the resync is complete"]);
    let came = bytes_copied(&lost);
    assert!(came < 32 * MIB, "16 of 43 MiB were there, and {came} bytes came");
    assert_same(&lab);
}

/// The network is cut during a resync. Status must report that the resync is blocked and why, and the resync must
/// continue automatically afterwards.
#[test]
fn a_copy_that_stands_still_says_so_and_goes_on() {
    let (lab, active, lost) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    lose_store(&lost);
    // On the slowed link, the resync takes several seconds.
    lab.slow_down(60).unwrap();
    lost.start().unwrap();
    wait_for("a copy under way", PATIENCE, || Ok((begun(&active) > 0).then_some(())))
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    pause(seconds(1));
    lab.cut(lost.name()).unwrap();
    let status = || {
        let said = lost.exec_within(&["holdfast", "status"], seconds(20)).unwrap();
        String::from_utf8_lossy(&said.stdout).replace("\n    ", " ")
    };
    // At first, status reports only that no data arrives. Once a response is overdue, it names the silent node.
    let why = wait_for("status to say why", PATIENCE, || {
        let said = status();
        let why = said
            .split_once("has been blocked for ")
            .and_then(|(_, rest)| rest.split_once(": "))
            .map(|(_, why)| why.to_owned());
        Ok(why)
    });
    let why = why.unwrap_or_else(|error| panic!("{error:#}\n{}", status()));
    let why = why.lines().next().unwrap_or_default();
    assert!(why.contains(active.name()) && !why.contains("h2"), "{why}");
    assert!(!log(&lost, "holdfast").contains("the resync is complete"));
    lab.heal().unwrap();
    wait_logged(&lost, "holdfast", &["the resync is complete"]);
    assert_same(&lab);
}

/// A replaced disk returns with its old store. The peers do not trust that store, and resync it.
#[test]
fn an_old_store_that_comes_back_after_a_copy_is_copied_over() {
    let (lab, active, node) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    node.kill().unwrap();
    let (store, old) = (node.dir().join("store"), node.dir().join("old-store"));
    fs::rename(&store, &old).unwrap();
    node.start().unwrap();
    wait_logged(&node, "holdfast", &["the resync is complete"]);
    assert_same(&lab);
    node.kill().unwrap();
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&old, &store).unwrap();
    node.start().unwrap();
    wait_for("the second copy", PATIENCE, || {
        Ok((log(&node, "holdfast").matches("the resync is complete").count() == 2).then_some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}\n{}", node.log_tails(20)));
    assert!(bytes_copied(&node) < MIB, "it had all of the files");
    assert_same(&lab);
    // The cluster then survives a failover.
    active.kill().unwrap();
    let next = wait_other(&lab, &active);
    assert_eq!(content(&next.mnt().join("large")), noise(1, 40 * MIB));
}

/// A machine that is restored from a disk snapshot has the same store id, but lacks the entries that it acknowledged
/// after that snapshot.
#[test]
fn an_older_store_that_is_put_back_is_told_of() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let node = lab.others(active.name())[0].clone();
    write_synced(active.mnt().join("before"), "x")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    stop(&node);
    let (store, old) = (node.dir().join("store"), node.dir().join("old-store"));
    run_ok(
        Command::new("cp").args(["-a", "--sparse=always"]).args([&store, &old]),
        PATIENCE,
    )
    .unwrap();
    node.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    write_synced(active.mnt().join("after"), "x")
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    stop(&node);
    let told = format!("{} started without", node.name());
    assert!(
        !log(&active, "holdfast").contains(&told),
        "an orderly stop forgets nothing"
    );
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&old, &store).unwrap();
    node.start().unwrap();
    wait_logged(&active, "holdfast", &[&told, "that it had confirmed to be on its disk"]);
    wait_problem(&active, "disk-lost-writes", &[&told]);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
}

/// One disk is lost while another node lags, so only one disk has all acknowledged data. No node may serve without it.
#[test]
fn nobody_serves_without_the_only_disk_that_has_all() {
    let (lab, active, behind) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    behind.kill().unwrap();
    let late = write_synced(active.mnt().join("late"), "acknowledged");
    late.within(PATIENCE).expect("two are enough").unwrap();
    let last = third(&lab, &active, &behind);
    last.kill().unwrap();
    lose_store(&active);
    active.start().unwrap();
    forget_log(&behind, "holdfast");
    behind.start().unwrap();
    wait_logged(&behind, "holdfast", &["INFO connected peer", active.name()]);
    let elected = lab.wait_active(seconds(15));
    assert!(elected.is_err(), "{elected:?} lacks what was acknowledged");
    wait_logged(&behind, "holdfast", &["unclean-shutdown"]);
    wait_problem(&behind, "unclean-shutdown", &[behind.name()]);
    wait_problem(&behind, "store-changed", &[active.name()]);
    last.start().unwrap();
    let next = lab.wait_ready(PATIENCE).unwrap();
    assert_eq!(content(&lab.node(&next).mnt().join("late")), b"acknowledged");
    assert_same(&lab);
}

#[test]
fn a_tail_that_is_given_up_for_a_copy_is_told_of() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    let alone = Held::new(File::create(old.mnt().join("alone")).unwrap());
    alone.sync().within(PATIENCE).expect("syncing ends").unwrap();
    lab.cut(old.name()).unwrap();
    let unheard = alone.write_at(b"unheard", 0);
    let new = wait_other(&lab, &old);
    outrun_the_log(new.mnt());
    lab.heal().unwrap();
    assert!(unheard.within(PATIENCE).expect("its mount ends").is_err());
    wait_logged(&old, "holdfast", &["the resync discards the end", "/alone"]);
    wait_logged(&old, "holdfast", &["the resync is complete"]);
    wait_problem(&old, "uncommitted-writes-dropped", &[]);
    wait_status(&old, &["Affected files", "/alone"]);
    assert_eq!(content(&new.mnt().join("alone")), b"");
    assert_same(&lab);
}

/// Starts a cluster in which one node has never run. Returns the active node, the standby and the node that never ran.
fn before_the_third_node() -> (Lab, [Node; 3]) {
    let lab = lab(LabOptions::default());
    ready(&lab);
    for node in lab.nodes() {
        let member = node.dir().join("member");
        wait_for("the member file", PATIENCE, || Ok(member.exists().then_some(()))).unwrap();
    }
    for node in lab.nodes() {
        lose_store(node);
        // With this file, the node would not be a new one.
        fs::remove_file(node.dir().join("member")).unwrap();
    }
    let [one, other, late] = [0, 1, 2].map(|at| lab.nodes()[at].clone());
    one.start().unwrap();
    other.start().unwrap();
    wait_problem(&one, "store-empty", &[late.name(), "may have data"]);
    confirm_empty(&one);
    let active = lab.node(&lab.wait_active(PATIENCE).unwrap()).clone();
    lab.wait_writable(active.name(), PATIENCE).unwrap();
    let standby = third(&lab, &active, &late);
    (lab, [active, standby, late])
}

/// The only node with all the data needs a quorum with a node that has never received an entry. The third node, whose
/// store is empty, must not prevent that.
#[test]
fn a_node_that_has_never_got_an_entry_is_copied_and_helps() {
    let (lab, [lost, last, late]) = before_the_third_node();
    outrun_the_log(lost.mnt());
    let written = write_synced(lost.mnt().join("late"), "acknowledged");
    written.within(PATIENCE).expect("two are enough").unwrap();
    lose_store(&lost);
    lost.start().unwrap();
    late.start().unwrap();
    let next = lab.wait_ready(seconds(60));
    let next = next.unwrap_or_else(|error| panic!("{error:#}\n{}", last.log_tails(30)));
    assert_eq!(content(&lab.node(&next).mnt().join("late")), b"acknowledged");
    assert_same(&lab);
}

/// Two nodes have never connected, so neither could tell the other's replaced disk from its original one. They must
/// learn each other's store ids from the active node.
#[test]
fn a_new_disk_is_not_taken_for_the_first_by_a_node_that_never_met_that() {
    let (lab, [active, behind, late]) = before_the_third_node();
    lab.cut_between(behind.name(), late.name()).unwrap();
    late.start().unwrap();
    // A timeout is ignored here, because the rest of the test shows the consequence of a missing store id.
    let _told = wait_for("the word of the third store", PATIENCE, || {
        let known = fs::read_to_string(behind.dir().join("store/peers"))?;
        Ok((known.lines().count() == 2).then_some(()))
    });
    behind.kill().unwrap();
    let written = write_synced(active.mnt().join("late"), "acknowledged");
    written.within(PATIENCE).expect("two are enough").unwrap();
    active.kill().unwrap();
    lose_store(&late);
    lab.heal().unwrap();
    late.start().unwrap();
    behind.start().unwrap();
    let elected = lab.wait_active(seconds(15));
    assert!(elected.is_err(), "{elected:?} lacks what was acknowledged");
    active.start().unwrap();
    let next = lab.wait_ready(PATIENCE).unwrap();
    assert_eq!(content(&lab.node(&next).mnt().join("late")), b"acknowledged");
    assert_same(&lab);
}

/// Two nodes that have lost their disks must not create a new file system while the third has the data. If the operator
/// makes them create one while the third node is off, that node's data must not be overwritten when it returns.
#[test]
fn the_last_node_with_the_data_is_not_copied_over() {
    let (lab, active, _) = with_tree();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let emptied: Vec<Node> = lab.others(active.name()).into_iter().cloned().collect();
    for node in lab.nodes() {
        node.kill().unwrap();
    }
    for node in &emptied {
        fs::remove_dir_all(node.dir().join("store")).unwrap();
    }
    active.start().unwrap();
    for node in &emptied {
        forget_log(node, "holdfast");
        node.start().unwrap();
        wait_logged(node, "holdfast", &["INFO connected peer", active.name()]);
    }
    let elected = lab.wait_active(seconds(8));
    assert!(elected.is_err(), "{elected:?} begins an empty file system");

    // The two emptied nodes must not create a file system after a restart without the third node either.
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    emptied.iter().for_each(|node| drop(node.start().unwrap()));
    let elected = lab.wait_active(seconds(15));
    assert!(elected.is_err(), "{elected:?} has forgotten who has the data");

    confirm_empty(&emptied[0]);
    lab.wait_active(PATIENCE).unwrap();
    active.start().unwrap();
    wait_logged(&active, "holdfast", &["created at another time"]);
    pause(seconds(4));
    assert!(!active.dir().join("store/copying").exists());
    active.kill().unwrap();
    let out = active.dir().join("out");
    let config = active.files().config().display().to_string();
    let exported = active
        .exec_within(
            &[
                "holdfast",
                "export",
                "--config",
                &config,
                "--out",
                &out.display().to_string(),
            ],
            PATIENCE,
        )
        .unwrap();
    assert!(
        exported.status.success(),
        "{}",
        String::from_utf8_lossy(&exported.stderr)
    );
    assert_eq!(fs::read(out.join("large")).unwrap(), noise(1, 40 * MIB));
}
