//! Corruption, full disks and stores of other nodes are detected and reported. Bad data is never served, spread or made
//! worse.

use crate::model::{at, build, ops};
use crate::node::script::{Life, Step, borders, steps};
use crate::node::{Node, SMALL, identity};
use holdfast_storage::data::{self, sums};
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::error::{LogError, StoreError, chain};
use holdfast_storage::integrity::check::{self as checks, Found};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open;
use holdfast_storage::plan::op::Op;
use holdfast_storage::store::ReadError;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{BLOCK, Ino};
use proptest::prelude::*;

const FILE: Ino = Ino(2);

fn create(name: &'static str) -> Step {
    let op = build::create(Ino::ROOT, name, libc::S_IFREG | 0o644, build::SUPERUSER);
    Step::Op(op)
}

fn write(offset: u64, len: usize) -> Op {
    build::write(FILE, offset, vec![b'w'; len])
}

/// Returns a store with one file of four blocks, applied and checkpointed.
fn four_blocks(disk: &SimDisk) -> Node<SimDisk> {
    let mut life = Life::begin(disk.clone());
    life.step(&create("a")).expect("creates");
    life.node.propose(at(1), &write(0, 4 * BLOCK as usize)).expect("writes");
    life.node.apply_all();
    life.node.checkpoint().expect("checkpoints");
    life.node
}

/// The page cache keeps showing a checkpoint that never reached the disk. The log must not overwrite the entries that
/// this checkpoint covers.
#[test]
fn a_checkpoint_whose_sync_failed_does_not_count_after_a_restart() {
    /// Writes `pieces` times or until the log is full, without a checkpoint that would make room.
    fn fill(node: &mut Node<SimDisk>, pieces: u64) {
        for _ in 0..pieces {
            node.propose(at(2), &write(0, 100_000)).expect("is planned");
            if node.append_without_room().is_err() {
                return node.forget();
            }
            node.apply(usize::MAX).expect("applies");
        }
    }
    let mut refused = 0;
    for (syncs, pieces) in (0..8).flat_map(|syncs| (5..25).map(move |pieces| (syncs, pieces))) {
        let disk = SimDisk::new();
        let mut node = four_blocks(&disk);
        fill(&mut node, pieces);
        disk.fail_sync_after(syncs);
        refused += u32::from(node.checkpoint().is_err());
        let meta = node.meta.clone();
        drop(node);
        // The daemon is killed and restarted without a reboot, so the page cache survives.
        let mut node = Node::open(disk.clone(), meta.clone())
            .or_else(|_| Node::open(disk.clone(), meta.clone()))
            .expect("opens");
        fill(&mut node, 25);
        drop(node);
        disk.crash(pieces);
        meta.crash(pieces);
        if let Err(error) = Node::open(disk, meta) {
            panic!("after {syncs} syncs and {pieces} pieces: {}", chain(&error));
        }
    }
    assert!(refused > 20, "{refused}");
}

/// Redo must repeat a truncation whose sync failed, although the file already has the truncated length in the page
/// cache.
#[test]
fn a_cut_whose_sync_failed_is_done_again() {
    let disk = SimDisk::new();
    let mut node = four_blocks(&disk);
    node.propose(at(2), &build::truncate(FILE, 100)).expect("cuts");
    node.apply_all();
    disk.fail_sync_after(0);
    assert!(node.checkpoint().is_err());
    let meta = node.meta.clone();
    drop(node);
    let mut node = Node::open(disk.clone(), meta.clone()).expect("opens");
    node.apply_all();
    node.checkpoint().expect("checkpoints");
    drop(node);
    disk.crash(1);
    meta.crash(1);
    let node = Node::open(disk, meta).expect("opens");
    assert_eq!(node.store.read(FILE, 0, 100).expect("is sound"), vec![b'w'; 100]);
}

fn is_corrupt(read: &Result<bytes::Bytes, ReadError>, block: u64) -> bool {
    matches!(read, Err(ReadError::Store(StoreError::Corrupt { ino: FILE, offset })) if *offset == block * BLOCK)
}

fn damaged(found: &Found) -> Vec<u64> {
    let blocks = (0..).zip(&found.sums);
    blocks
        .filter(|(_, sum)| **sum == sums::DAMAGED)
        .map(|(block, _)| block)
        .collect()
}

fn data_part(ino: Ino) -> CheckPart {
    CheckPart::Data {
        ino,
        offset: 0,
        len: 4 << 20,
    }
}

#[test]
fn corruption_is_found_by_reads_and_by_the_checker() {
    let disk = SimDisk::new();
    let mut node = four_blocks(&disk);
    assert!(node.check(data_part(FILE)).found.is_ok());
    disk.corrupt(&data::path(FILE), BLOCK + 77).expect("the file is there");
    assert!(is_corrupt(&node.store.read(FILE, 0, 3 * BLOCK as usize), 1));
    assert!(is_corrupt(&node.store.read(FILE, BLOCK, 1), 1));
    assert_eq!(node.store.take_corrupt(), [(FILE, 1)]);
    assert!(
        node.store.read(FILE, 2 * BLOCK, BLOCK as usize).is_ok(),
        "the other blocks are sound"
    );
    let found = node.check(data_part(FILE)).found.expect("answers");
    assert_eq!(damaged(&found), [1]);
}

/// A part is read in pieces of 512 blocks.
#[test]
fn corruption_is_found_at_its_place_in_every_piece_of_a_long_part() {
    let disk = SimDisk::new();
    let mut node = four_blocks(&disk);
    let corrupt = [3, 511, 512, 700, 1023];
    for block in corrupt {
        node.propose(at(2), &write(block * BLOCK, BLOCK as usize))
            .expect("writes");
    }
    node.apply_all();
    node.checkpoint().expect("checkpoints");
    for block in corrupt {
        disk.corrupt(&data::path(FILE), block * BLOCK)
            .expect("the file is there");
    }
    let found = node.check(data_part(FILE)).found.expect("answers");
    assert_eq!(damaged(&found), corrupt);
}

#[test]
fn corruption_is_not_served_beside_what_is_pending_over_it() {
    let disk = SimDisk::new();
    let mut node = four_blocks(&disk);
    disk.corrupt(&data::path(FILE), BLOCK + 77).expect("the file is there");
    node.propose(at(2), &write(BLOCK + 1000, 100)).expect("writes");
    let read = node.store.read(FILE, BLOCK, BLOCK as usize);
    // The write is not applied yet, so the reader cannot tell the corruption from a half-written block.
    let in_flux = matches!(
        read,
        Err(ReadError::Store(StoreError::InFlux {
            ino: FILE,
            offset: BLOCK
        }))
    );
    assert!(in_flux && node.store.take_corrupt().is_empty(), "{read:?}");
    assert!(
        node.store.read(FILE, BLOCK + 1000, 100).is_ok(),
        "what is pending alone is in memory"
    );
    node.apply_all();
    assert!(is_corrupt(&node.store.read(FILE, BLOCK, BLOCK as usize), 1));
}

#[test]
fn corruption_is_not_laundered_by_changes_to_a_part_of_the_block() {
    let part: [Op; 3] = [
        write(BLOCK + 1000, 100),
        build::truncate(FILE, BLOCK + 2000),
        build::punch(FILE, BLOCK + 10, 20),
    ];
    for op in part {
        let disk = SimDisk::new();
        let mut node = four_blocks(&disk);
        disk.corrupt(&data::path(FILE), BLOCK + 77).expect("the file is there");
        node.propose(at(2), &op).expect("is done");
        node.apply_all();
        assert!(is_corrupt(&node.store.read(FILE, BLOCK, 1), 1), "after {op:?}");
        let found = node.check(data_part(FILE)).found.expect("answers");
        assert_eq!(damaged(&found), [1], "after {op:?}");

        // A restart does not hide the corruption either: redo finds the block marked as damaged.
        node.meta.clone().crash(u64::MAX);
        let mut node = Node::open(disk.clone(), node.meta.clone()).expect("opens");
        node.propose(at(3), &write(BLOCK + 300, 100)).expect("writes");
        node.apply_all();
        assert!(node.store.read(FILE, BLOCK, 1).is_err(), "after {op:?} and a start");

        // Only overwriting the whole block makes it intact again.
        node.propose(at(4), &write(BLOCK, BLOCK as usize)).expect("writes");
        node.apply_all();
        assert!(
            node.store.read(FILE, BLOCK, 1).is_ok(),
            "after {op:?}, written as a whole"
        );
    }
}

#[test]
fn a_torn_tail_of_the_log_is_cut_and_said() {
    let disk = SimDisk::new();
    let mut torn = 0;
    let mut life = Life::begin(disk.clone());
    for seed in 0..40 {
        if life.node.store.lookup(Ino::ROOT, b"a").is_err() {
            life.step(&create("a")).expect("creates");
        }
        life.node.append().expect("appends");
        life.node.propose(at(1), &write(0, 30_000)).expect("writes");
        disk.fail_after(0);
        life.node.append().expect_err("crashes");
        let durable = life.node.logged();
        disk.crash(seed);
        life.node.meta.crash(seed);
        life.node = Node::open(disk.clone(), life.node.meta.clone()).expect("opens");
        assert!(!life.node.clean);
        assert!(life.node.logged() >= durable);
        if let Some(said) = &life.node.torn {
            torn += 1;
            assert!(said.contains("log/"), "{said}");
            assert_eq!(life.node.logged(), durable, "what is torn doesn't count");
        }
        life.node.apply(usize::MAX).expect("redoes");
    }
    assert!(torn > 0, "no crash tore the log");
}

#[test]
fn a_clean_stop_is_believed_once() {
    let disk = SimDisk::new();
    let node = four_blocks(&disk);
    open::mark_clean(&disk, node.logged()).expect("marks");
    let read_only = open::open_to_read(disk.clone(), node.meta.clone(), identity()).expect("opens");
    assert!(read_only.clean);
    assert!(
        Node::open(disk.clone(), node.meta.clone()).expect("opens").clean,
        "reading took nothing away"
    );
    assert!(!Node::open(disk, node.meta).expect("opens").clean);
}

#[test]
fn a_store_of_another_cluster_node_or_version_is_refused() {
    let disk = SimDisk::new();
    four_blocks(&disk);
    let found = Identity::read(&disk).expect("reads").expect("is there");
    assert_eq!(found, identity());
    found.must_be("pbx", "n1").expect("its own");
    let said = chain(&found.must_be("other", "n1").expect_err("another cluster"));
    assert!(said.contains("cluster pbx") && said.contains("other"), "{said}");
    let said = chain(&found.must_be("pbx", "n2").expect_err("another node"));
    assert!(said.contains("node n1") && said.contains("n2"), "{said}");

    let change = |from: &str, to: &str| {
        let file = disk.open("identity", OpenHow::default()).expect("is there");
        let mut text = vec![0; 4096];
        let len = file.read_at(&mut text, 0).expect("reads");
        let text = String::from_utf8(text[..len].to_vec())
            .expect("text")
            .replacen(from, to, 1);
        file.write_at(text.as_bytes(), 0).expect("writes");
        chain(&Identity::read(&disk).expect_err("refused"))
    };
    let said = change("format 2", "format 9");
    assert!(
        said.contains("format 9") && said.contains("formats 1 to 4") && said.contains("install the release"),
        "{said}"
    );
}

#[test]
fn a_damaged_identity_is_no_empty_directory() {
    let disk = SimDisk::new();
    four_blocks(&disk);
    disk.corrupt("identity", 30).expect("is there");
    let said = chain(&Identity::read(&disk).expect_err("damaged"));
    assert!(said.contains("identity"), "{said}");
}

#[test]
fn metadata_of_another_store_is_refused() {
    let disk = SimDisk::new();
    let node = four_blocks(&disk);
    let error = Node::open(disk, SimMeta::new())
        .err()
        .expect("an empty metadata store is behind the checkpoint");
    let said = chain(&error);
    assert!(
        said.contains(&format!("checkpoint at {}", node.logged())) && said.contains("Resync a node"),
        "{said}"
    );
}

#[test]
fn one_checkpoint_file_that_can_not_be_read_is_in_nobodys_way() {
    for (spoiled, other) in [("checkpoint.a", "checkpoint.b"), ("checkpoint.b", "checkpoint.a")] {
        let disk = SimDisk::new();
        let meta = four_blocks(&disk).meta;
        disk.spoil(spoiled, 0).expect("is there");
        let mut node = Node::open(disk.clone(), meta.clone()).expect("the other one counts");
        node.apply(usize::MAX).expect("redo");
        node.propose(at(2), &write(0, 10)).expect("writes");
        node.apply_all();
        node.checkpoint().expect("it is written over");
        drop(node);
        disk.spoil(other, 0).expect("is there");
        drop(Node::open(disk.clone(), meta.clone()).expect("now that one counts"));
        disk.spoil(spoiled, 0).expect("is there");
        assert!(Node::open(disk, meta).is_err(), "nothing says where redo begins");
    }
}

/// After a crash at any disk call, the store can be formatted again with another id.
#[test]
fn an_interrupted_formatting_is_done_again() {
    let disk = SimDisk::new();
    open::format_as(&disk, &identity(), SMALL).expect("formats");
    let total = disk.calls();
    for calls in (0..total).filter(|calls| *calls > 250 || calls % 40 == 0) {
        let disk = SimDisk::new();
        disk.fail_after(calls);
        open::format_as(&disk, &identity(), SMALL).expect_err("crashes");
        disk.crash(calls);
        if Identity::read(&disk).expect("reads").is_none() {
            let other = Identity {
                store: [9; 16],
                ..identity()
            };
            open::format_as(&disk, &other, SMALL)
                .unwrap_or_else(|error| panic!("after a crash in call {calls}: {}", chain(&error)));
            let opened = open::open(disk, SimMeta::new(), other).expect("opens");
            assert!(opened.clean);
        }
    }
}

/// Applying fails and the node halts. Once there is space again, a restart continues without any loss.
#[test]
fn a_full_disk_is_an_error_and_nothing_diverges() {
    let disk = SimDisk::new();
    let mut life = Life::begin(disk.clone());
    life.step(&create("a")).expect("creates");
    for number in 0..20 {
        // `ops::aim` maps the number 1 to the second existing inode, which is the file.
        life.step(&Step::Op(build::write(Ino(1), number * 5000, vec![7; 6000])))
            .expect("plans");
    }
    life.node.append().expect("the log has its room already");
    let before = life.node.store.applied();
    disk.full(disk.space().map(|space| space.total - space.free).expect("says") + 5 * BLOCK);
    let error = life.node.apply(usize::MAX).expect_err("is full");
    assert!(chain(&error).contains("No space left"), "{}", chain(&error));
    assert_eq!(
        life.node.store.applied(),
        before,
        "a batch is applied as a whole or not at all"
    );
    disk.full(1 << 40);
    life.node = Node::open(disk, life.node.meta.clone()).expect("opens");
    life.settle().expect("goes on");
}

#[test]
fn a_full_log_says_so_and_goes_on_after_a_checkpoint() {
    let disk = SimDisk::new();
    let mut node = four_blocks(&disk);
    let full = loop {
        node.propose(at(1), &write(0, 100_000)).expect("plans");
        let appended = node.log.append(None, &node.waiting);
        match appended {
            Ok(_) => node.waiting.clear(),
            Err(error) => break error,
        }
    };
    assert!(matches!(full, LogError::Full), "{full}");
    node.append().expect("checkpoints, and goes on");
    node.apply_all();
    assert!(node.store.read(FILE, 0, 100_000).is_ok());
}

/// Checks the whole metadata and the data of all files, part by part, and returns the answers.
fn parts(node: &mut Node<SimDisk>) -> Vec<Result<Found, String>> {
    let mut found = Vec::new();
    let (mut from, mut sizes) = (bytes::Bytes::new(), 0);
    loop {
        let part = CheckPart::Meta {
            from: from.clone(),
            limit: 5,
        };
        let part = node.check(part).found;
        let meta = part.clone().expect("metadata can be read");
        found.push(part);
        sizes += meta.sizes;
        if meta.next.is_empty() {
            break;
        }
        from = meta.next;
    }
    let mut unlisted = Some(bytes::Bytes::new());
    while let Some(from) = unlisted {
        let listed = checks::files(&node.store, &from, 3).expect("metadata can be read");
        for (ino, size) in listed.files {
            sizes -= size;
            // The rest of a huge file is almost entirely a hole, so only the first 3 MiB are checked.
            for offset in (0..size.min(3 << 20)).step_by(1 << 20) {
                let len = 1 << 20;
                found.push(node.check(CheckPart::Data { ino, offset, len }).found);
            }
        }
        unlisted = listed.next;
    }
    assert_eq!(sizes, 0, "the same files");
    found
}

/// Applies the same entries on another node, with different batches and checkpoints.
fn follower(life: &mut Life<SimDisk>, seed: u64) -> Node<SimDisk> {
    life.node.append().expect("appends");
    let mut node = Node::format(SimDisk::new(), at(0));
    let last = life.node.logged();
    let entries = life
        .node
        .log
        .reader()
        .read(node.logged().next(), last.next(), usize::MAX)
        .expect("reads");
    for (number, batch) in (seed..).zip(entries.chunks(1 + (seed % 6) as usize)) {
        node.waiting = batch.to_vec();
        node.append().expect("appends");
        if number % 3 != 0 {
            node.apply(1 + (number % 7) as usize).expect("applies");
        }
        if number % 11 == 0 {
            node.checkpoint().expect("checkpoints");
        }
    }
    node.apply_all();
    node
}

proptest! {
    #![proptest_config(crate::model::config(40, "tests/regressions/store_damage.txt"))]

    #[test]
    fn replicas_agree_whatever_their_batches(all in steps(prop_oneof![borders(), ops::op()], 60), seed in 0u64..1000) {
        let mut life = Life::begin(SimDisk::new());
        // Without checkpoints the log keeps all entries for the other node.
        let calm = all.into_iter().filter(|step| !matches!(step, Step::Checkpoint)).collect::<Vec<_>>();
        life.run(&calm).expect("nothing fails here");
        let mut other = follower(&mut life, seed);
        life.node.apply_all();
        prop_assert_eq!(parts(&mut life.node), parts(&mut other));
        prop_assert_eq!(life.node.digest(), other.digest());
        prop_assert_eq!(holdfast_storage::meta::digest::verify(&other.meta).expect("reads"), None);
    }
}
