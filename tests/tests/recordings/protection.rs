//! What keeps an archived recording from being lost: the archive's owner, the standby's view of a share, the reasons of
//! a legal hold, and the prompts of a mixed directory.

use std::fs;
use std::path::Path;

use holdfast_tests::clock::pause;

use super::archive::{configure, name, record, recording, wait_archived};
use super::{calls, listed, names_in, options, parts_of, run, try_run, wait_until};
use crate::common::classes::directory_of;
use crate::common::{content, lab, ready, seconds, status, wait_problem};

#[test]
fn a_second_cluster_only_reads_an_archive_until_it_takes_it_over() {
    let root = tempfile::tempdir().unwrap();
    let objects = || {
        Vec::from_iter(
            names_in(&root.path().join("recordings"))
                .into_iter()
                .filter(|it| it.ends_with(".wav")),
        )
    };
    let settings = || options().set("archive.url", root.path().to_str().unwrap());
    let first = lab(settings());
    let former = ready(&first);
    directory_of("recordings", &former.mnt());
    record(&former, 1..3);
    wait_archived(&former, 2);

    let second = lab(settings());
    let guest = ready(&second);
    directory_of("recordings", &guest.mnt());
    wait_archived_copies(&guest, 2);
    record(&guest, 3..4);
    wait_problem(&guest, "archive-failing", &["!", "another cluster", "take-over"]);
    let [held, other] = [1, 2].map(|number| calls(&guest).join(name(number)));
    run(&guest, &["restore"], &other);
    assert!(content(&other) == recording(2));
    assert!(!try_run(&guest, &["purge", "--yes"], &other).status.success() && other.exists());
    assert!(!try_run(&guest, &["take-over"], Path::new("")).status.success());
    assert_eq!(objects(), [1, 2].map(name));

    // The guest has read the index before this hold, and must know it after the takeover.
    run(&former, &["hold", "--reason", "case 7"], &calls(&former).join(name(1)));
    run(&guest, &["take-over", "--yes"], Path::new(""));
    let ended_before = ["release", "--reason", "case 6"];
    assert!(!try_run(&guest, &ended_before, &held).status.success());
    assert!(!try_run(&guest, &["purge", "--yes"], &held).status.success());
    record(&former, 4..5);
    wait_problem(&former, "archive-failing", &["!", "another cluster"]);
    assert!(
        !try_run(&former, &["purge", "--yes"], &calls(&former).join(name(2)))
            .status
            .success()
    );
    wait_until("the new owner's upload", || objects() == [1, 2, 3].map(name));
    wait_until("the end of the problem", || !status(&guest).contains("archive-failing"));
}

#[test]
fn a_fresh_clone_of_the_owner_deletes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let lab = lab(options().set("archive.url", root.path().to_str().unwrap()));
    let original = ready(&lab);
    directory_of("recordings", &original.mnt());
    record(&original, 1..2);
    wait_archived(&original, 1);
    let object = root.path().join("recordings").join(name(1));
    let start_with = |mac_address: &dyn Fn(&str) -> String| {
        lab.nodes().iter().for_each(|node| node.kill().unwrap());
        for node in lab.nodes() {
            let words = ["ip", "link", "set", "eth0", "address", &mac_address(node.name())];
            assert!(node.exec_within(&words, seconds(10)).unwrap().status.success());
        }
        lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
        ready(&lab)
    };

    // The clone has the same disks, and starts while the original is switched off.
    let clone = start_with(&|node| format!("02:00:00:00:0c:0{}", &node[1..]));
    assert!(
        !try_run(&clone, &["purge", "--yes"], &calls(&clone).join(name(1)))
            .status
            .success()
    );
    wait_problem(&clone, "archive-failing", &["other MAC addresses", "take-over"]);
    assert!(content(&object) == recording(1));

    let original = start_with(&|node| lab.id().hardware_text(node));
    wait_until("the owner's purge", || {
        try_run(&original, &["purge", "--yes"], &calls(&original).join(name(1)))
            .status
            .success()
    });
    assert!(!object.exists());
}

fn wait_archived_copies(node: &holdfast_tests::lab::Node, count: usize) {
    wait_until("the archive's index", || {
        listed(node, &calls(node), "recordings").len() == count
    });
}

#[test]
fn no_file_is_deleted_while_a_standby_cannot_see_its_copy() {
    let (root, lab) = (tempfile::tempdir().unwrap(), lab(options()));
    let active = ready(&lab);
    directory_of("recordings", &active.mnt());
    let [shared, local] = ["shared", "local"].map(|name| root.path().join(name));
    [&shared, &local].iter().for_each(|path| fs::create_dir(path).unwrap());
    configure(&active, &format!("url = {shared:?}\ndelete_after_s = 3"));
    // The nodes of a lab share their directories, so another path stands in for a share that is not mounted.
    let standby = lab.others(active.name())[0];
    let file = standby.files().config();
    let settings = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        settings.replace(shared.to_str().unwrap(), local.to_str().unwrap()),
    )
    .unwrap();
    pause(seconds(2));

    record(&active, 1..2);
    let path = calls(&active).join(name(1));
    wait_problem(&active, "archive-failing", &["!", standby.name(), "cannot see"]);
    assert!(path.exists());
    fs::write(&file, settings).unwrap();
    wait_until("the deletion", || !path.exists());
}

#[test]
fn each_reason_of_a_hold_ends_separately_and_a_purge_leaves_unnamed_prompts() {
    let (root, lab) = (tempfile::tempdir().unwrap(), lab(options()));
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    record(&active, 1..2);
    let [call, prompt] = [name(1), "welcome.wav".into()].map(|name| directory.join(name));
    fs::write(&prompt, "welcome").unwrap();
    let rule = "mixed = ['recordings']\ndelete_include = ['**/call-*']";
    configure(&active, &format!("url = {:?}\n{rule}", root.path()));
    wait_archived(&active, 2);

    run(&active, &["hold", "--reason", "case 1"], &directory);
    run(&active, &["hold", "--reason", "case 2; Smith"], &call);
    let is_refused = |reason| {
        let output = try_run(&active, &["release", "--reason", reason], &directory);
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("\"case 2, Smith\"")
    };
    assert!(is_refused("settled"));
    assert!(run(&active, &["release", "--reason", "case 1"], &directory).contains("other reasons: 1 recording"));
    assert!(is_refused("case 1"), "a repeated release must not end the other case");
    assert_eq!(
        listed(&active, &call, "recordings")[0]["hold"]["reason"],
        "case 2, Smith"
    );
    assert!(!try_run(&active, &["purge", "--yes"], &directory).status.success() && call.exists());
    run(&active, &["release", "--reason", "case 2; Smith"], &directory);

    let output = try_run(&active, &["purge", "--yes"], &directory);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("may be a prompt"));
    assert!(!call.exists() && prompt.exists());
    run(&active, &["purge", "--yes"], &prompt);
    assert!(names_in(&root.path().join("recordings")).is_empty());
}

#[test]
fn a_hold_and_a_purge_of_a_call_include_its_parts() {
    let (root, lab) = (tempfile::tempdir().unwrap(), lab(options()));
    let active = ready(&lab);
    let call = directory_of("recordings", &active.mnt()).join("call.wav");
    for audio in ["before the failover", "after it"] {
        fs::write(&call, audio).unwrap();
    }
    configure(&active, &format!("url = {:?}", root.path()));
    wait_archived(&active, 2);
    let part = parts_of(&call).remove(0);

    let owner = || content(&root.path().join(".holdfast/owner"));
    let known_to_a_clone = owner();
    run(&active, &["hold", "--reason", "case 1"], &call);
    wait_until("the renewal of the ownership", || owner() != known_to_a_clone);
    assert!(!try_run(&active, &["purge", "--yes"], &part).status.success() && part.exists());
    run(&active, &["release", "--reason", "case 1"], &call);
    fs::remove_file(&part).unwrap();
    run(&active, &["purge", "--yes"], &call);
    assert!(names_in(&root.path().join("recordings")).is_empty());
}
