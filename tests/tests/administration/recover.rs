//! Two nodes are lost permanently, and the third continues after `holdfast recover`. Nothing is acknowledged until the
//! data is on two disks again. The old stores of the lost nodes are refused from then on.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use crate::common::{PATIENCE, all_output, assert_same, content, lab, ready, seconds, start, status, write_synced};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};

pub(crate) fn recover(node: &Node, words: &[&str], typed: &str) -> (bool, String) {
    let mut command = node.command("holdfast").unwrap();
    command
        .arg("recover")
        .arg("--config")
        .arg(node.files().config())
        .args(words);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The write may fail, because the command exits without reading its input if it refuses the recovery.
    drop(child.stdin.take().unwrap().write_all(typed.as_bytes()));
    let output = child.wait_with_output().unwrap();
    (output.status.success(), all_output(&output))
}

/// Runs `holdfast recover --empty` as soon as the daemon answers.
pub(crate) fn confirm_empty(node: &Node) {
    let is_confirmed = || Ok(recover(node, &["--empty"], "lab\n").0.then_some(()));
    wait_for("the confirmation", PATIENCE, is_confirmed).unwrap();
}

/// Writes more than the log holds, so that a node that has missed these writes needs a resync.
fn beyond_the_log(active: &Node) {
    let path = active.mnt().join("large");
    let written = start(move || {
        let mut file = fs::File::create(path)?;
        for number in 0..110u8 {
            file.write_all(&vec![number; 1 << 20])?;
        }
        file.sync_all()
    });
    written.within(PATIENCE).expect("writing ends").unwrap();
}

pub(super) fn put_aside(lab: &Lab, node: &Node) -> std::path::PathBuf {
    node.kill().unwrap();
    let aside = lab.dir().join(format!("old-{}", node.name()));
    fs::rename(node.dir().join("store"), &aside).unwrap();
    aside
}

fn goes_on_alone(beyond: bool) {
    // With this short wait, an old store that was wrongly accepted would vote during the test.
    let lab = lab(LabOptions::default().set("timers.forgetful_wait_ms", 2000));
    let active = ready(&lab);
    // Write more files than `holdfast recover` lists by name.
    for number in 0..24 {
        let written = write_synced(active.mnt().join(format!("older-{number}")), "x");
        written.within(PATIENCE).expect("ends").unwrap();
    }
    write_synced(active.mnt().join("call-1.wav"), "what was there")
        .within(PATIENCE)
        .expect("ends")
        .unwrap();
    if beyond {
        beyond_the_log(&active);
    }
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    // The active node is one of the two lost nodes.
    let lost = [active.clone(), lab.others(active.name())[0].clone()];
    let last = lab.others(active.name())[1].clone();
    let (ok, said) = recover(&last, &["--force"], "lab\n");
    assert!(!ok && said.contains("is in use"), "{said}");
    let aside = lost.each_ref().map(|node| put_aside(&lab, node));
    wait_for("a note of who led", PATIENCE, || {
        Ok(last.dir().join("store/last-heard.json").exists().then_some(()))
    })
    .unwrap();
    last.kill().unwrap();

    let (ok, said) = recover(&last, &[], "");
    assert!(
        ok && said.contains("Nothing was changed") && said.contains("ends at log entry"),
        "{said}"
    );
    assert!(
        said.contains(if beyond { "large" } else { "call-1.wav" }),
        "the files changed last: {said}"
    );
    assert!(beyond || said.contains(", and more."), "{said}");
    let had_all = format!("{} was the leader until", active.name());
    assert!(
        said.contains(&had_all) && said.contains("was up to date then"),
        "{said}"
    );
    let (ok, said) = recover(&last, &["--force"], "another\n");
    assert!(!ok && said.contains("nothing was changed"), "{said}");
    let (ok, said) = recover(&last, &["--force"], "lab\n");
    assert!(
        ok && said.contains("done: ") && said.contains("recovered.jsonl"),
        "{said}"
    );

    let record = fs::read_to_string(last.dir().join("store/recovered.jsonl")).unwrap();
    let (begun, done) = record.trim_end().split_once('\n').expect("a line for each end");
    assert!(begun.contains("begun") && begun.contains("epoch"), "{record}");
    assert!(done.contains("done") && done.contains("last_index"), "{record}");

    // The recovered node does not serve alone, and reports what it waits for.
    last.start().unwrap();
    let waits = wait_for("the notice", PATIENCE, || {
        Ok(status(&last).contains("[recovery-waiting]").then_some(()))
    });
    waits.unwrap();
    pause(seconds(2));
    assert!(status(&last).contains("no node is active"), "{}", status(&last));

    // A lost node's old store is refused, so it does not form a quorum with the recovered node.
    fs::rename(&aside[0], lost[0].dir().join("store")).unwrap();
    lost[0].start().unwrap();
    wait_refused(&lab, 0);
    pause(seconds(8));
    assert!(status(&last).contains("no node is active"), "{}", status(&last));
    put_aside(&lab, &lost[0]);

    // One node with an empty store is enough. It receives all data before anything is acknowledged.
    lost[1].start().unwrap();
    let serving = lab.wait_ready(seconds(60)).unwrap();
    let serving = lab.node(&serving).clone();
    assert_eq!(content(&serving.mnt().join("call-1.wav")), b"what was there");
    if beyond {
        assert_eq!(content(&serving.mnt().join("large")).len(), 110 << 20);
    }
    write_synced(serving.mnt().join("after"), "goes on")
        .within(PATIENCE)
        .expect("ends")
        .unwrap();
    let over = wait_for("the end of the recovery", PATIENCE, || {
        Ok((!last.dir().join("store/recovering").exists()).then_some(()))
    });
    over.unwrap();

    // The third node joins with an empty store too.
    lost[0].start().unwrap();
    lab.wait_all_up_to_date(seconds(60)).unwrap();
    assert_same(&lab);
    let switched = wait_for("the switch", PATIENCE, || {
        let output = serving.exec_within(&["holdfast", "switchover", "--to", lost[0].name()], seconds(60))?;
        Ok(output.status.success().then_some(()))
    });
    switched.unwrap();
    assert_eq!(content(&lost[0].mnt().join("call-1.wav")), b"what was there");
    assert_eq!(content(&lost[0].mnt().join("after")), b"goes on");

    // Much later, both old stores return. They are a quorum of the old cluster, but must learn that the recovery has
    // made them obsolete.
    for (node, old) in lost.iter().zip(&aside) {
        node.lose_store().unwrap();
        fs::rename(old, node.dir().join("store")).unwrap();
    }
    // Restart the recovered node too, as after a shutdown of all nodes. It has then seen no leader since its start.
    last.kill().unwrap();
    last.start().unwrap();
    for node in &lost {
        node.start().unwrap();
    }
    let are_outlived = || {
        for node in &lost {
            // Match the node's name, because status also shows the notice of the other lost node.
            let is_own = |line: &str| line.contains(&format!("[store-obsolete] {}", node.name()));
            if !status(node).lines().any(is_own) {
                return Ok(None);
            }
        }
        Ok(Some(()))
    };
    wait_for("both to know that they are outlived", PATIENCE, are_outlived)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    let noted = || {
        Ok(lost
            .iter()
            .all(|node| node.dir().join("store/outlived").exists())
            .then_some(()))
    };
    wait_for("a note of it", PATIENCE, noted).unwrap();
    // The old stores stay obsolete after a restart, even when the recovered node is not there to tell them.
    last.kill().unwrap();
    for node in &lost {
        node.kill().unwrap();
        node.start().unwrap();
    }
    pause(seconds(15));
    for node in &lost {
        assert!(status(node).contains("no node is active"), "{}", status(node));
    }
}

/// Isolates a standby, forces a recovery on it and replaces a peer's address there. Then restores the network. Returns
/// the active node, the wrongly recovered node, the third node and the wrong address for the third node.
fn recovered_by_mistake(lab: &Lab) -> (Node, Node, Node, String) {
    let active = ready(lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let [mistaken, other] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    lab.cut(mistaken.name()).unwrap();
    mistaken.kill().unwrap();
    let (ok, said) = recover(&mistaken, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    mistaken.start().unwrap();
    wait_for("the recovered node", PATIENCE, || {
        Ok(status(&mistaken).contains("[recovery-waiting]").then_some(()))
    })
    .unwrap();
    let (ca, spare) = (lab.dir().join("conf/ca"), lab.id().spare(other.name()).to_string());
    let config = mistaken.files().config();
    let paths = [&ca, &config].map(|path| path.to_str().expect("UTF-8").to_owned());
    let words = [
        "holdfast",
        "node",
        "replace",
        other.name(),
        "--addr",
        &spare,
        "--ca",
        &paths[0],
    ];
    let replaced = mistaken.exec_within(&[&words[..], &["--config", &paths[1]]].concat(), seconds(60));
    let replaced = replaced.unwrap();
    assert!(replaced.status.success(), "{replaced:?}");
    lab.heal().unwrap();
    // The nodes poll each other once a second.
    pause(seconds(6));
    let written = write_synced(active.mnt().join("call-1.wav"), "since then");
    written.within(PATIENCE).expect("ends").unwrap();
    (active, mistaken, other, spare)
}

#[test]
fn a_node_that_was_recovered_by_mistake_sends_nobody_away() {
    let lab = lab(LabOptions::default());
    let (active, mistaken, _, spare) = recovered_by_mistake(&lab);
    let text = fs::read_to_string(active.files().config()).unwrap();
    assert!(!text.contains(&spare), "{text}");
    assert!(status(&active).contains("active"), "{}", status(&active));

    // The node returns with an empty store, as the manual describes. Its configuration file still has the wrong
    // address.
    mistaken.lose_store().unwrap();
    mistaken.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    pause(seconds(3));
    for node in lab.nodes() {
        let text = fs::read_to_string(node.files().config()).unwrap();
        assert!(!text.contains(&spare), "{}: {text}", node.name());
    }
    assert_same(&lab);
}

/// After a mistaken recovery, the active node loses its disk. It must not adopt the wrong address for the third node
/// from the wrongly recovered node.
#[test]
fn an_empty_node_does_not_go_by_the_addresses_of_one_that_was_recovered_by_mistake() {
    let lab = lab(LabOptions::default());
    let (active, mistaken, other, spare) = recovered_by_mistake(&lab);
    active.lose_store().unwrap();
    active.start().unwrap();
    let elected = lab.wait_active(seconds(15));
    assert!(elected.is_err(), "{elected:?} has what was there before");
    let text = fs::read_to_string(active.files().config()).unwrap();
    assert!(!text.contains(&spare), "{text}");
    // The operator stops the wrongly recovered node, and forces a recovery on the node that has the correct data.
    mistaken.kill().unwrap();
    other.kill().unwrap();
    let (ok, said) = recover(&other, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    other.start().unwrap();
    let serving = lab.wait_ready(seconds(60)).unwrap();
    assert_eq!(content(&lab.node(&serving).mnt().join("call-1.wav")), b"since then");
}

/// One node is recovered while the other two serve, and then one of those two loses its disk. The empty node must not
/// form a quorum with the outdated, recovered node.
#[test]
fn an_empty_node_does_not_decide_whose_data_is_right() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let [mistaken, emptied] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    mistaken.kill().unwrap();
    write_synced(active.mnt().join("call-1.wav"), "since then")
        .within(PATIENCE)
        .expect("ends")
        .unwrap();
    let (ok, said) = recover(&mistaken, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    emptied.lose_store().unwrap();
    mistaken.start().unwrap();
    emptied.start().unwrap();
    let told = || Ok(status(&emptied).contains("An empty node cannot decide").then_some(()));
    wait_for("the refusal", PATIENCE, told).unwrap_or_else(|error| panic!("{error:#}\n{}", status(&emptied)));
    pause(seconds(3));
    assert!(status(&emptied).contains("no node is active"), "{}", status(&emptied));

    // The operator stops the wrongly recovered node, and forces a recovery on the node that has the correct data.
    mistaken.kill().unwrap();
    active.kill().unwrap();
    let (ok, said) = recover(&active, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    active.start().unwrap();
    let serving = lab.wait_ready(seconds(60)).unwrap();
    assert_eq!(content(&lab.node(&serving).mnt().join("call-1.wav")), b"since then");
}

/// Two nodes are lost while the third is being resynced from one of them. The source of the resync returns and is
/// recovered. The third node's own data is already partly overwritten, so its resync continues without a decision by
/// the operator.
#[test]
fn a_copy_that_had_begun_goes_on_after_a_recovery() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let [behind, lost] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    behind.kill().unwrap();
    beyond_the_log(&active);
    lab.slow_down(100).unwrap();
    behind.start().unwrap();
    // The last word of the file `copying` is the source checkpoint from which data may have arrived, or 0 for none.
    let copying = || {
        let mark = fs::read_to_string(behind.dir().join("store/copying")).unwrap_or_default();
        let reached = mark.split_whitespace().last().is_some_and(|reached| reached != "0");
        Ok(reached.then_some(()))
    };
    wait_for("the copy to begin", PATIENCE, copying).unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    lost.kill().unwrap();
    active.kill().unwrap();
    let (ok, said) = recover(&active, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    assert!(
        copying().unwrap().is_some(),
        "the copy was whole before its source was gone"
    );
    active.start().unwrap();
    let serving = lab.wait_ready(seconds(60));
    let serving = serving.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    assert_eq!(content(&lab.node(&serving).mnt().join("large")).len(), 110 << 20);
}

/// Counts how often the nodes have logged that a peer's store belongs to another file system.
fn refusals(lab: &Lab) -> usize {
    let words = "created at another time";
    let counts = lab
        .nodes()
        .iter()
        .map(|node| crate::common::log(node, "holdfast").matches(words).count());
    counts.sum()
}

fn wait_refused(lab: &Lab, before: usize) {
    let refused = wait_for("the refusal", PATIENCE, || Ok((refusals(lab) > before).then_some(())));
    refused.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
}

#[test]
fn the_last_node_goes_on_and_its_new_peers_get_a_copy() {
    goes_on_alone(true);
}

#[test]
fn the_last_node_goes_on_with_a_young_store() {
    goes_on_alone(false);
}

/// The node that has the data is off while the other two start with empty disks and create a new file system.
#[test]
fn the_last_node_goes_on_where_the_others_have_begun_anew() {
    let lab = lab(LabOptions::default());
    let last = ready(&lab);
    write_synced(last.mnt().join("call-1.wav"), "what was there")
        .within(PATIENCE)
        .expect("ends")
        .unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let others: Vec<Node> = lab.others(last.name()).into_iter().cloned().collect();
    let stop_all = || lab.nodes().iter().for_each(|node| node.kill().unwrap());
    let begin_empty = || {
        for node in &others {
            fs::remove_dir_all(node.dir().join("store")).unwrap();
            node.start().unwrap();
        }
    };
    stop_all();
    begin_empty();
    confirm_empty(&others[0]);
    let young = lab.wait_ready(seconds(60)).unwrap();
    assert!(!lab.node(&young).mnt().join("call-1.wav").exists());
    last.start().unwrap();
    wait_refused(&lab, 0);

    stop_all();
    let (ok, said) = recover(&last, &["--force"], "lab\n");
    assert!(ok && said.contains("done: "), "{said}");
    last.start().unwrap();
    begin_empty();
    let serving = lab.wait_ready(seconds(60)).unwrap();
    assert_eq!(content(&lab.node(&serving).mnt().join("call-1.wav")), b"what was there");
    lab.wait_all_up_to_date(seconds(60)).unwrap();
    assert_same(&lab);
}
