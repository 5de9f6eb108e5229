//! Injects corruption and divergence into a running cluster. Holdfast must detect and report them, and repair them with
//! data from the peers.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::common::{
    Appender, PATIENCE, SLACK, all_output, assert_records, assert_same, content, lab, ready, seconds, start, stop,
    switch, wait_logged, wait_other, wait_problem, write,
};
use bytes::Bytes;
use holdfast_storage::data::{self, sums};
use holdfast_storage::meta::record::{Inode, Xattrs};
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::{Change, Meta, digest, key};
use holdfast_storage::types::{BLOCK, Ino};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{CheckVerdict, Lab, LabOptions, Node, cluster_status};
use rustix::process::Signal;

const BLOCKS: u64 = 64;

/// Returns the content of the test file. No two blocks are equal.
fn bytes() -> Vec<u8> {
    let mut bytes = vec![0; (BLOCKS * BLOCK) as usize - 1000];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Writes the test file on the active node, and waits until every node has applied it. Returns its inode number.
fn with_file(lab: &Lab, active: &Node, name: &str) -> Ino {
    let path = active.mnt().join(name);
    let written = start(move || {
        let file = File::create(path)?;
        file.write_all_at(&bytes(), 0)?;
        file.sync_all()?;
        file.metadata().map(|shown| Ino(shown.ino()))
    });
    let ino = written.within(PATIENCE).expect("writing ends").unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    for node in lab.nodes() {
        let applied = wait_for("the file in the store", PATIENCE, || {
            Ok((std::fs::read(stored(node, ino)).unwrap_or_default() == bytes()).then_some(()))
        });
        applied.unwrap();
    }
    ino
}

/// Returns the path of an inode's backing file in the node's store.
fn stored(node: &Node, ino: Ino) -> PathBuf {
    node.dir().join("store").join(data::path(ino))
}

fn corrupt(node: &Node, ino: Ino, blocks: &[u64]) {
    let file = OpenOptions::new().write(true).open(stored(node, ino)).unwrap();
    for block in blocks {
        file.write_all_at(b"rotten", block * BLOCK + 17).unwrap();
    }
    file.sync_all().unwrap();
}

fn is_sound(node: &Node, ino: Ino) -> bool {
    std::fs::read(stored(node, ino)).unwrap() == bytes()
}

/// Reads a file with O_DIRECT, so that the data comes from the daemon and not from the page cache.
fn read_through(path: &Path) -> std::io::Result<Vec<u8>> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)?;
    let len = file.metadata()?.len() as usize;
    let mut buffer = holdfast_storage::disk::aligned::AlignedBuf::zeroed(len);
    let mut at = 0;
    while at < len {
        let got = file.read_at(&mut buffer[at..], at as u64)?;
        if got == 0 {
            break;
        }
        at += got;
    }
    Ok(buffer[..at.min(len)].to_vec())
}

fn holdfast(node: &Node, words: &[&str]) -> (Output, String) {
    let words: Vec<&str> = ["holdfast"].iter().chain(words).copied().collect();
    let output = node.exec_within(&words, seconds(60)).unwrap();
    let said = all_output(&output);
    (output, said)
}

fn notices(node: &Node) -> String {
    crate::common::status(node)
}

/// Waits until status contains `words`, or no longer contains them if `there` is false. That must take at most ten
/// seconds.
fn wait_notice(node: &Node, words: &str, there: bool) {
    let seen = wait_for("the notice", seconds(10) + SLACK, || {
        Ok((notices(node).contains(words) == there).then_some(()))
    });
    seen.unwrap_or_else(|error| panic!("{error:#}: {words}, {there}: {}", notices(node)));
}

#[test]
fn a_read_that_meets_corruption_gets_what_was_written() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    corrupt(&active, ino, &[0, 7, 8, BLOCKS - 1]);
    let path = active.mnt().join("file");
    let read = start(move || read_through(&path))
        .within(PATIENCE)
        .expect("reading ends");
    assert!(read.unwrap() == bytes(), "other bytes than were written");
    assert!(is_sound(&active, ino), "its disk has the bytes again");
    let said = notices(&active);
    assert!(
        said.contains("4 corrupt blocks") && said.contains("[corruption-repaired]"),
        "{said}"
    );
    assert_same(&lab);
}

/// The source of a resync must repair its corrupt blocks before it sends them. Otherwise two nodes would lack those
/// blocks until the next scrub, and only the third would have them.
#[test]
fn corruption_that_a_copy_meets_is_repaired_before_it_is_given() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let new = lab.others(active.name())[0];
    crate::replication::copies::lose_store(new);
    corrupt(&active, ino, &[0, 7, 8, BLOCKS - 1]);
    new.start().unwrap();
    wait_logged(new, "holdfast", &["the resync has transferred all differences"]);
    let copied = std::fs::read(stored(new, ino)).unwrap();
    assert!(copied.starts_with(&bytes()), "{}", new.log_tails(10));
    assert!(is_sound(&active, ino));
    assert_same(&lab);
}

/// No reader or operator touches the corrupt block. The periodic scrub finds it, and first runs a minute after the
/// start.
#[test]
fn corruption_that_nobody_meets_is_repaired_too() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let standby = lab.others(active.name())[0];
    corrupt(standby, ino, &[5]);
    let repaired = wait_for("the scrub", seconds(150), || Ok(is_sound(standby, ino).then_some(())));
    repaired.unwrap_or_else(|error| panic!("{error:#}: {}", notices(standby)));
    wait_notice(standby, "[corruption-repaired]", true);
    wait_scrub(&lab, standby, |scrub| {
        scrub["ended_unix_ms"].is_u64() && scrub["mended"] == 1
    });
    assert_same(&lab);
}

/// Waits until the node's scrub status satisfies `is_so`. The first scrub begins a minute after the node's start.
fn wait_scrub(lab: &Lab, node: &Node, is_so: impl Fn(&serde_json::Value) -> bool) {
    let shown = wait_for("the scrub in status", seconds(150), || {
        Ok(is_so(&cluster_status::entry(&lab.status()?, node.name())["scrub"]).then_some(()))
    });
    shown.unwrap_or_else(|error| panic!("{error:#}: {}", notices(node)));
}

/// `holdfast scrub` must report the results of the scrub that it requested. It must not report "intact" from a further
/// scrub that has only just begun.
#[test]
fn a_scrub_asked_for_during_the_daily_one_tells_its_own_findings() {
    let lab = lab(LabOptions::default().set("scrub.mib_s", 1));
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let written = write(active.mnt().join("a minute's reading"), vec![7; 60 << 20]);
    written.within(PATIENCE).expect("writing ends").unwrap();
    let standby = lab.others(active.name())[0];
    wait_scrub(&lab, standby, |scrub| scrub["bytes"].as_u64() > Some(1 << 20));
    // The daily scrub has already passed this block.
    corrupt(standby, ino, &[5]);
    let (output, said) = holdfast(standby, &["scrub"]);
    assert!(
        output.status.success() && said.contains("1 block corrupt, 1 repaired"),
        "{said}"
    );
    let status = lab.status().unwrap();
    let scrub = &cluster_status::entry(&status, standby.name())["scrub"];
    assert_eq!(scrub["running"], false, "another one has begun: {scrub}");
}

/// The block is corrupt on all nodes. Reads fail with EIO until a peer has the correct data, and status gives the
/// reason.
#[test]
fn corruption_without_a_peer_is_an_error_and_is_repaired_when_one_is_back() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    for node in lab.nodes() {
        corrupt(node, ino, &[3]);
    }
    let path = active.mnt().join("file");
    let read = start(move || read_through(&path))
        .within(PATIENCE)
        .expect("reading ends");
    assert_eq!(read.unwrap_err().raw_os_error(), Some(libc::EIO));
    let said = notices(&active);
    assert!(said.contains("1 corrupt block could not be repaired yet"), "{said}");
    assert!(said.contains("[corrupt-blocks]"), "{said}");
    // Restore the correct data on one standby.
    let divergent = lab.others(active.name())[0];
    let file = OpenOptions::new().write(true).open(stored(divergent, ino)).unwrap();
    file.write_all_at(&bytes()[3 * BLOCK as usize..4 * BLOCK as usize], 3 * BLOCK)
        .unwrap();
    file.sync_all().unwrap();
    let path = active.mnt().join("file");
    let read = start(move || read_through(&path))
        .within(PATIENCE)
        .expect("reading ends");
    assert!(read.unwrap() == bytes());
    let (output, said) = holdfast(lab.others(active.name())[1], &["scrub"]);
    assert!(output.status.success(), "{said}");
    assert_same(&lab);
}

#[test]
fn a_scrub_finds_corruption_on_a_standby_and_repairs_it_under_load() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let standby = lab.others(active.name())[0].clone();
    let records = active.mnt().join("records");
    let load = Appender::start(records.clone(), false);
    load.wait_for(50);
    let (output, said) = holdfast(&standby, &["scrub"]);
    assert!(output.status.success() && said.contains("intact: "), "{said}");
    corrupt(&standby, ino, &[1, 2, 40]);
    let (output, said) = holdfast(&standby, &["scrub"]);
    assert!(
        output.status.success() && said.contains("3 blocks corrupt, 3 repaired"),
        "{said}"
    );
    assert!(is_sound(&standby, ino));
    let (written, error) = load.finish();
    assert!(error.is_none(), "{error:?}");
    assert_records(&records, written);
    assert_same(&lab);
}

/// Overwrites a part of the sixth block. Returns the file's new content.
fn overwrite_in_part(active: &Node, name: &str) -> Vec<u8> {
    const PART: &[u8] = b"in part";
    let path = active.mnt().join(name);
    let written = start(move || {
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(PART, 5 * BLOCK + 100)?;
        file.sync_all()
    });
    written.within(PATIENCE).expect("writing ends").unwrap();
    let mut expected = bytes();
    expected[5 * BLOCK as usize + 100..][..PART.len()].copy_from_slice(PART);
    expected
}

/// Partly overwrites the sixth block, which is corrupt on `node`, and waits for its repair. Only the peers know the
/// block's correct content then, and the repair must take that content as of one specific log index.
fn overwritten_in_part_it_is_repaired(active: &Node, node: &Node, ino: Ino) {
    let expected = overwrite_in_part(active, "file");
    wait_logged(node, "holdfast", &["partly overwritten", "checksum mismatch"]);
    let right = wait_for("the mended block", PATIENCE, || {
        Ok((std::fs::read(stored(node, ino)).unwrap() == expected).then_some(()))
    });
    right.unwrap();
}

/// The third node is connected but does not answer. The repair must give up on it before the requesting node times out.
#[test]
fn a_standby_is_repaired_beside_a_mute_node() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let [standby, mute] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    corrupt(&standby, ino, &[5]);
    mute.signal_daemon("holdfast", Signal::STOP).unwrap();
    overwritten_in_part_it_is_repaired(&active, &standby, ino);
    mute.signal_daemon("holdfast", Signal::CONT).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
}

#[test]
fn corruption_that_was_overwritten_in_part_is_repaired_by_all_three() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let standby = lab.others(active.name())[0].clone();
    for node in [&standby, &active] {
        corrupt(node, ino, &[5]);
        overwritten_in_part_it_is_repaired(&active, node, ino);
        // Restore the original content for the next iteration.
        let path = active.mnt().join("file");
        let written = start(move || {
            let file = OpenOptions::new().write(true).open(path)?;
            file.write_all_at(&bytes()[5 * BLOCK as usize..][..BLOCK as usize], 5 * BLOCK)?;
            file.sync_all()
        });
        written.within(PATIENCE).expect("writing ends").unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        let back = wait_for("what was before", PATIENCE, || Ok(is_sound(node, ino).then_some(())));
        back.unwrap();
    }
    assert_same(&lab);
}

/// A block is corrupted and partly overwritten, and the node crashes before its next checkpoint. Redo mistakes the
/// corruption for a torn write and gives the block a matching checksum. The node must still repair the block without
/// any command from the operator.
#[test]
fn corruption_that_redo_took_for_torn_is_repaired_automatically() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let standby = lab.others(active.name())[0].clone();
    // A graceful stop takes a checkpoint, so redo will not write the whole file again.
    stop_same(&lab, &standby);
    standby.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let expected = overwrite_in_part(&active, "file");
    let applied = wait_for("the part", PATIENCE, || {
        Ok((std::fs::read(stored(&standby, ino)).unwrap() == expected).then_some(()))
    });
    applied.unwrap();
    standby.kill().unwrap();
    corrupt(&standby, ino, &[5]);
    // The repair needs two comparisons with the peers, so the graceful restart below happens before it. The second redo
    // sees no checksum mismatch, so the node must remember the block in the file `unverified`.
    standby.start().unwrap();
    let list = standby.dir().join("store/unverified");
    wait_for("the list", PATIENCE, || Ok(list.exists().then_some(()))).unwrap();
    stop(&standby);
    standby.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let repaired = wait_for("the mended block", PATIENCE, || {
        Ok((std::fs::read(stored(&standby, ino)).unwrap() == expected).then_some(()))
    });
    repaired.unwrap_or_else(|error| panic!("{error:#}: {}", notices(&active)));
    wait_logged(&standby, "holdfast", &["unverified blocks", "blocks=1"]);
    wait_for(
        "the list to be cleared",
        PATIENCE,
        || Ok((!list.exists()).then_some(())),
    )
    .unwrap();
    wait_notice(&active, "[replicas-differ]", false);
    assert_same(&lab);
}

/// As above, but the node becomes active before any comparison can name it, because the third node is down. A block that
/// was only torn is served. The corrupt one is not, until the third node decides.
#[test]
fn a_block_that_redo_could_not_verify_is_not_served_before_a_peer_is_asked() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let torn = with_file(&lab, &active, "torn");
    let [standby, third] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    stop_same(&lab, &standby);
    standby.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let expected = overwrite_in_part(&active, "file");
    overwrite_in_part(&active, "torn");
    let is_applied = || Ok((std::fs::read(stored(&standby, torn)).unwrap() == expected).then_some(()));
    wait_for("the parts", PATIENCE, is_applied).unwrap();
    standby.kill().unwrap();
    corrupt(&standby, ino, &[5]);
    stop(&third);
    standby.start().unwrap();
    switch(&lab.node(&lab.wait_active(PATIENCE).unwrap()).clone(), &standby);

    let read = |name: &str| {
        let path = standby.mnt().join(name);
        start(move || read_through(&path))
            .within(PATIENCE)
            .expect("a read ends")
    };
    assert!(read("torn").unwrap() == expected);
    assert!(read("file").is_err(), "the corrupt block was served");
    third.start().unwrap();
    let is_readable = || {
        let path = lab.node(&lab.wait_active(PATIENCE)?).mnt().join("file");
        Ok(start(move || read_through(&path)).within(PATIENCE).and_then(Result::ok))
    };
    assert!(wait_for("the repaired block", PATIENCE, is_readable).unwrap() == expected);
}

/// Stops a node gracefully after it has applied everything. A standby that is stopped before it learns of a commit
/// would have that entry only in its log.
fn stop_same(lab: &Lab, node: &Node) {
    assert_same(lab);
    stop(node);
}

/// Stops a node, applies `change` directly to its metadata database, and starts the node again.
fn change_store(lab: &Lab, node: &Node, change: impl FnOnce(&Rocks) -> Vec<Change>) {
    stop_same(lab, node);
    let meta = Rocks::open(&node.dir().join("store/meta")).unwrap();
    let changes = change(&meta);
    meta.write(changes).unwrap();
    meta.flush().unwrap();
    drop(meta);
    node.start().unwrap();
    lab.wait_ready(PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
}

/// Like `change_store`, but the node's digest follows the change, as it would after a software bug.
fn diverge(lab: &Lab, node: &Node, change: impl FnOnce(&Rocks) -> Vec<Change>) {
    change_store(lab, node, |meta| {
        let mut changes = change(meta);
        changes.push(digest::forget());
        changes
    });
}

/// Makes four differences that a software bug could cause: a changed byte with a matching checksum, a changed extended
/// attribute, a changed mtime and a missing name.
fn differences(meta: &Rocks, store: &Path, ino: Ino) -> Vec<Change> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(store.join(data::path(ino)))
        .unwrap();
    let mut block = vec![0; BLOCK as usize];
    file.read_exact_at(&mut block, 9 * BLOCK).unwrap();
    block[1] ^= 1;
    file.write_all_at(&block, 9 * BLOCK).unwrap();
    file.sync_all().unwrap();
    let get = |key: &Bytes| meta.get(key).unwrap().expect("is there");
    let group = key::sums(ino, 0);
    let mut sums = get(&group).to_vec();
    sums[9 * 16..10 * 16].copy_from_slice(&sums::of(&block));
    let attributes = key::inode(ino);
    let mut inode = Inode::decode(&get(&attributes)).unwrap();
    inode.mtime.nanos ^= 1;
    let xattrs = key::xattrs(ino);
    let mut named = Xattrs::decode(&get(&xattrs)).unwrap();
    named.0.insert("user.colour".into(), "green".into());
    vec![
        Change::Put(group, sums.into()),
        Change::Put(attributes, inode.encode()),
        Change::Put(xattrs, named.encode()),
        Change::Delete(key::dirent(Ino::ROOT, b"second")),
    ]
}

#[test]
fn differences_put_in_by_hand_are_named_and_repaired() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let path = active.mnt().join("file");
    let made = start(move || {
        rustix::fs::setxattr(&path, "user.colour", b"red", rustix::fs::XattrFlags::empty())?;
        File::create(path.with_file_name("second"))?.sync_all()
    });
    made.within(PATIENCE).expect("ends").unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let divergent = lab.others(active.name())[0].clone();
    diverge(&lab, &divergent, |meta| {
        differences(meta, &divergent.dir().join("store"), ino)
    });

    let active = ready(&lab);
    // A difference between two replicas raises an alarm, even while the third node is connected but does not answer.
    let mute = lab.others(active.name())[1].clone();
    mute.signal_daemon("holdfast", Signal::STOP).unwrap();
    wait_notice(&active, "[replicas-differ]", true);
    mute.signal_daemon("holdfast", Signal::CONT).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let (output, said) = holdfast(&active, &["check", "--quick"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains(&format!("{} is the divergent replica", divergent.name())),
        "{said}"
    );
    wait_notice(&active, &format!("the replica of {} differs", divergent.name()), true);
    wait_problem(&active, "replicas-differ", &[divergent.name()]);

    let (output, said) = holdfast(&active, &["check", "--full"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    let named = [
        format!("attributes (size, owner, mode, times) of inode {ino} (/file)"),
        format!("extended attributes of inode {ino} (/file)"),
        "the name \"second\" in directory 1".into(),
        format!("data of inode {ino} at {}, 4096 bytes (/file)", 9 * BLOCK),
    ];
    for difference in &named {
        let line = said.lines().find(|line| line.contains(difference.as_str()));
        let line = line.unwrap_or_else(|| panic!("{difference} isn't named in:\n{said}"));
        assert!(
            line.contains(&format!("{} is the divergent replica", divergent.name())),
            "{line}"
        );
    }
    assert!(said.contains("different: 4 differences"), "{said}");

    // The divergent node must not become active while a node with a correct replica can.
    let because = format!("{}: no, because its replica differs", divergent.name());
    wait_notice(&active, &because, true);
    let (output, said) = holdfast(&active, &["switchover", "--to", divergent.name()]);
    assert!(
        !output.status.success() && said.contains("has a divergent replica"),
        "{said}"
    );
    for _ in 0..3 {
        let before = ready(&lab);
        let others = lab.others(before.name());
        let third = others
            .into_iter()
            .find(|node| node.name() != divergent.name())
            .expect("a third");
        // If the third node could not take over, it would be correct for the divergent node to do so.
        wait_for("the third node to be able to take over", PATIENCE, || {
            let view = lab.status()?;
            Ok(cluster_status::could_take_over(&view, third.name()).then_some(()))
        })
        .unwrap();
        before.kill().unwrap();
        let after = wait_other(&lab, &before);
        assert!(after.name() != divergent.name(), "the odd one out became active");
        before.start().unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
    }
    let active = ready(&lab);

    let load = Appender::start(active.mnt().join("records"), false);
    load.wait_for(50);
    let (output, said) = holdfast(&active, &["check", "--repair"]);
    assert!(
        output.status.success() && said.contains("same now: 4 differences repaired"),
        "{said}"
    );
    load.finish();
    assert_same(&lab);
    let (output, said) = holdfast(&active, &["check", "--quick"]);
    assert!(output.status.success(), "{said}");
    wait_notice(&active, "[replicas-differ]", false);
    // Read the repaired files through the mount of the formerly divergent node.
    switch(&active, &divergent);
    assert!(content(&divergent.mnt().join("file")) == bytes());
    assert!(content(&divergent.mnt().join("second")).is_empty());
    let outcome = lab.check().unwrap();
    assert_eq!(outcome.verdict, CheckVerdict::Same, "{}", outcome.said);
}

/// One replica has a wrong byte with a matching checksum, as if it had applied an entry incorrectly. No check or read
/// is needed to detect this: the next write to that block makes the digests differ.
#[test]
fn replicas_that_differ_raise_the_alarm_by_themselves() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let divergent = lab.others(active.name())[0].clone();
    let store = divergent.dir().join("store");
    change_store(&lab, &divergent, |meta| {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(store.join(data::path(ino)));
        let (file, mut block) = (file.unwrap(), vec![0; BLOCK as usize]);
        file.read_exact_at(&mut block, 9 * BLOCK).unwrap();
        block[1] ^= 1;
        file.write_all_at(&block, 9 * BLOCK).unwrap();
        file.sync_all().unwrap();
        let group = key::sums(ino, 0);
        let mut sums = meta.get(&group).unwrap().expect("is there").to_vec();
        sums[9 * 16..10 * 16].copy_from_slice(&sums::of(&block));
        vec![Change::Put(group, sums.into())]
    });
    let active = ready(&lab);
    let path = active.mnt().join("file");
    let changed = start(move || {
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(b"new", 9 * BLOCK + 1000)?;
        file.sync_all()
    });
    changed.within(PATIENCE).expect("writing ends").unwrap();
    wait_notice(&active, &format!("the replica of {} differs", divergent.name()), true);
    let (output, said) = holdfast(&active, &["check", "--repair"]);
    assert!(
        output.status.success() && said.contains(&format!("repaired {} from ", divergent.name())),
        "{said}"
    );
    wait_notice(&active, "[replicas-differ]", false);
    assert_same(&lab);
}

/// Two replicas differ, and the third is resynced from one of them. The copy and its source then agree, but both may be
/// wrong, so they must not outvote the other replica.
#[test]
fn a_copy_of_one_of_two_that_differ_outvotes_nobody() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    with_file(&lab, &active, "file");
    let [apart, copied] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    change_store(&lab, &apart, |_| vec![Change::Delete(key::dirent(Ino::ROOT, b"file"))]);
    let active = ready(&lab);
    copied.lose_store().unwrap();
    let (output, said) = holdfast(&apart, &["scrub"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    wait_notice(&active, "the replicas differ", true);
    copied.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();

    let (output, said) = holdfast(&active, &["check", "--repair"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("the correct data is unknown") && said.contains("the correct replica is unknown"),
        "{said}"
    );
    // The operator decides which replica is wrong, and wipes it.
    apart.lose_store().unwrap();
    apart.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    wait_notice(&active, "[replicas-differ]", false);
    assert_same(&lab);
}

/// Makes a node active whose store has lost the name "file", which no digest shows yet, and wipes a standby. Returns
/// that node, the standby with the correct data, and the wiped one.
fn wrong_source_and_wiped_standby(lab: &Lab) -> [Node; 3] {
    let good = ready(lab);
    with_file(lab, &good, "file");
    let [wrong, wiped] = [0, 1].map(|at| lab.others(good.name())[at].clone());
    change_store(lab, &wrong, |_| vec![Change::Delete(key::dirent(Ino::ROOT, b"file"))]);
    make_active(lab, &wrong);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    crate::replication::copies::lose_store(&wiped);
    [wrong, good, wiped]
}

fn make_active(lab: &Lab, node: &Node) {
    let active = ready(lab);
    if active.name() != node.name() {
        switch(&active, node);
    }
}

fn kill_and_restart_all(lab: &Lab) {
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    lab.wait_ready(PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
}

fn assert_repair_is_refused(lab: &Lab, active: &Node) {
    make_active(lab, active);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let (output, said) = holdfast(active, &["check", "--repair"]);
    assert!(
        output.status.code() == Some(1) && said.contains("is untrusted"),
        "{said}"
    );
}

#[test]
fn a_resynced_replica_stays_untrusted_across_restarts_and_switchovers() {
    let lab = lab(LabOptions::default());
    let [wrong, good, resynced] = wrong_source_and_wiped_standby(&lab);
    assert_eq!(holdfast(&wrong, &["scrub"]).0.status.code(), Some(1));
    wait_logged(&wrong, "holdfast", &["the replicas differ"]);
    resynced.start().unwrap();
    wait_logged(&resynced, "holdfast", &["the resync is complete"]);
    kill_and_restart_all(&lab);
    for active in [&wrong, &resynced, &good] {
        assert_repair_is_refused(&lab, active);
    }
    assert!(content(&good.mnt().join("file")) == bytes());
}

#[test]
fn a_replica_resynced_before_the_divergence_was_found_outvotes_nobody() {
    let lab = lab(LabOptions::default());
    let [wrong, good, resynced] = wrong_source_and_wiped_standby(&lab);
    resynced.start().unwrap();
    wait_logged(&resynced, "holdfast", &["the resync is complete"]);
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    // The `trust` file of the resynced node must be enough, so remove those of the other two.
    for node in [&wrong, &good] {
        let _may_be_absent = std::fs::remove_file(node.dir().join("store/trust"));
    }
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    assert_repair_is_refused(&lab, &wrong);
    make_active(&lab, &good);
    assert!(content(&good.mnt().join("file")) == bytes());
}

/// One of the two correct replicas is wiped, and all nodes restart. The two remaining replicas disagree, so only the
/// `trust` file tells which is wrong.
#[test]
fn a_divergent_replica_stays_known_across_a_restart() {
    let lab = lab(LabOptions::default());
    let good = ready(&lab);
    with_file(&lab, &good, "file");
    let [wrong, wiped] = [0, 1].map(|at| lab.others(good.name())[at].clone());
    diverge(&lab, &wrong, |_| vec![Change::Delete(key::dirent(Ino::ROOT, b"file"))]);
    let recorded = wait_for("the record on the divergent node", PATIENCE, || {
        Ok(wrong.dir().join("store/trust").exists().then_some(()))
    });
    recorded.unwrap();
    crate::replication::copies::lose_store(&wiped);
    for node in [&good, &wrong] {
        stop(node);
    }
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    wait_logged(&wiped, "holdfast", &["the resync is complete"]);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let (output, said) = holdfast(&good, &["check", "--repair"]);
    assert!(output.status.success(), "{said}");
    make_active(&lab, &wrong);
    assert!(content(&wrong.mnt().join("file")) == bytes());
}

/// An active node cannot be repaired, because its kernel and its PBX may have cached the wrong data.
#[test]
fn metadata_that_fails_its_digest_is_resynced_after_an_automatic_failover() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    with_file(&lab, &active, "file");
    let divergent = lab.others(active.name())[0].clone();
    change_store(&lab, &divergent, |_| {
        vec![Change::Delete(key::dirent(Ino::ROOT, b"file"))]
    });
    // The switchover is allowed, because the divergence has not been detected yet.
    switch(&ready(&lab), &divergent);
    let (output, said) = holdfast(&divergent, &["check", "--repair"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("it is active: run `holdfast switchover`") && !said.contains("  repaired"),
        "{said}"
    );
    // All nodes have applied the same entries, so their digests agree. Only a scrub, which reads the store, finds the
    // change.
    let (output, said) = holdfast(&divergent, &["check", "--quick"]);
    assert!(output.status.success(), "{said}");
    let (output, said) = holdfast(&divergent, &["scrub"]);
    assert!(
        output.status.code() == Some(1) && said.contains("different: "),
        "{said}"
    );

    let active = wait_other(&lab, &divergent);
    wait_logged(&divergent, "holdfast", &["the resync is complete"]);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert!(content(&active.mnt().join("file")) == bytes());
    let (output, said) = holdfast(&divergent, &["scrub"]);
    assert!(output.status.success(), "{said}");
    wait_notice(&active, "[replicas-differ]", false);
    assert_same(&lab);
}

fn document_in(said: &str) -> &str {
    let (begin, end) = (said.find('{'), said.rfind('}'));
    &said[begin.expect("a document")..=end.expect("its end")]
}

/// `holdfast check --store` finds and repairs what it can with one stopped store. The rest is repaired later from the
/// peers.
#[test]
fn the_store_of_a_stopped_node_is_looked_at() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let ino = with_file(&lab, &active, "file");
    let divergent = lab.others(active.name())[0].clone();
    let store = divergent.dir().join("store");
    let check = |more: &[&str]| {
        let words = ["check", "--store", store.to_str().expect("UTF-8")];
        let (output, said) = holdfast(&divergent, &[words.as_slice(), more].concat());
        (output.status.code(), said)
    };
    let (code, said) = check(&[]);
    assert!(code == Some(2) && said.contains("is in use"), "{said}");
    stop_same(&lab, &divergent);
    let (code, said) = check(&[]);
    assert!(
        code == Some(0) && said.contains(", clean shutdown") && said.contains("intact: "),
        "{said}"
    );

    corrupt(&divergent, ino, &[2, 60]);
    let stray = store.join(data::path(Ino(ino.0 + 1000)));
    std::fs::write(&stray, "nobody's").unwrap();
    let meta = Rocks::open(&store.join("meta")).unwrap();
    meta.write(vec![Change::Delete(key::dirent(Ino::ROOT, b"file"))])
        .unwrap();
    meta.flush().unwrap();
    drop(meta);
    let wrong = [
        format!("inode {ino} "),
        "checksum mismatch in the block at 8192".to_owned(),
        "checksum mismatch in the block at 245760".to_owned(),
        "directory 1 has 0 names, 1 entries in the readdir index and a count of 1".to_owned(),
        "links and 0 names".to_owned(),
        "does not match its digest".to_owned(),
        format!("belongs to inode {}, which does not exist", ino.0 + 1000),
    ];
    let (code, said) = check(&[]);
    assert!(code == Some(1) && said.contains("not intact"), "{said}");
    for wrong in &wrong {
        assert!(said.contains(wrong), "{wrong} isn't in: {said}");
    }
    assert!(stray.exists(), "nothing was to be changed");
    // The stray file is not moved, because the metadata is corrupt and may have lost the file's inode.
    let (code, said) = check(&["--repair"]);
    assert!(code == Some(1) && said.contains("not moved"), "{said}");
    assert!(stray.exists());
    let (code, said) = check(&["--json"]);
    let document: serde_json::Value = serde_json::from_str(document_in(&said)).unwrap();
    assert_eq!((code, &document["wrong"]), (Some(1), &serde_json::json!(5)), "{said}");

    divergent.start().unwrap();
    lab.wait_ready(PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let (output, said) = holdfast(&divergent, &["scrub"]);
    assert!(output.status.success() && said.contains("2 repaired"), "{said}");
    let (output, said) = holdfast(&active, &["check", "--repair"]);
    assert!(output.status.success() && said.contains("same now"), "{said}");
    stop_same(&lab, &divergent);
    let (code, said) = check(&["--repair"]);
    assert!(code == Some(0) && said.contains("intact now: 1 repaired"), "{said}");
    assert!(!stray.exists());
    let (code, said) = check(&[]);
    assert_eq!(code, Some(0), "{said}");
}
