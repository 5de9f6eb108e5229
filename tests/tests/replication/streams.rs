//! Large appends use the log bypass: their blocks go straight to the data files, so each node writes them only once.
//! That must work with and without io_uring, and be as safe as small writes.

use crate::common::disks::Disks;
use crate::common::{PATIENCE, assert_same, content, lab, log, ready, stop, wait_logged, wait_status};
use crate::versions::switch_to;
use holdfast_storage::disk::{Disk as _, DiskFile as _, OpenHow, aligned::AlignedBuf, real::RealDisk};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::seccomp::without_io_uring;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use std::io::Write;
use std::os::unix::fs::FileExt;

const MIB: usize = 1 << 20;

fn bytes(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Starts a lab and waits until every node has upgraded its store to the format that allows the log bypass.
fn bypassing_lab() -> (Lab, Node) {
    let lab = lab(LabOptions {
        log_mib: 128,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    wait_for("store format 3 on all nodes", PATIENCE, || {
        std::fs::File::create(active.mnt().join("poke"))?.sync_all()?;
        let is_upgraded =
            |node: &Node| content(&node.dir().join("store/identity")).starts_with(b"holdfast store, format 3");
        Ok(lab.nodes().iter().all(is_upgraded).then_some(()))
    })
    .unwrap();
    (lab, active)
}

fn written(node: &Node) -> usize {
    let io = std::fs::read_to_string(format!("/proc/{}/io", node.daemon("holdfast").unwrap().id.pid)).unwrap();
    io.lines()
        .find_map(|line| line.strip_prefix("write_bytes: "))
        .unwrap()
        .parse()
        .unwrap()
}

fn a_stream_is_written_once_and_survives_a_crash(engine: &str) {
    let (lab, active) = bypassing_lab();
    wait_status(&active, &[engine]);
    let (data, before) = (bytes(48 * MIB + 77), written(&active));
    let mut file = std::fs::File::create(active.mnt().join("stream")).unwrap();
    file.write_all(&data).and_then(|()| file.sync_all()).unwrap();
    drop(file);
    assert_same(&lab);
    let on_disk = written(&active) - before;
    assert!(
        (data.len()..data.len() * 3 / 2).contains(&on_disk),
        "{on_disk} bytes were written"
    );
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    assert!(content(&ready(&lab).mnt().join("stream")) == data);
    assert_same(&lab);
}

#[test]
fn a_stream_is_written_once_with_the_default_engine() {
    let engine = match holdfast_storage::disk::io_uring_refusal() {
        None => "Disk I/O: io_uring",
        Some(_) => "Disk I/O: plain system calls",
    };
    a_stream_is_written_once_and_survives_a_crash(engine);
}

#[test]
fn a_stream_is_written_once_where_io_uring_is_forbidden() {
    let run = || {
        a_stream_is_written_once_and_survives_a_crash("Disk I/O: plain system calls");
        Ok(())
    };
    without_io_uring(run).unwrap();
}

#[test]
fn a_standby_that_missed_a_stream_catches_up_although_the_file_was_changed() {
    let (lab, active) = bypassing_lab();
    let away = lab.others(active.name())[0];
    let mut data = bytes(40 * MIB);
    let mut file = std::fs::File::create(active.mnt().join("stream")).unwrap();
    file.write_all(&data[..10 * MIB]).unwrap();
    // The other nodes notice the pause only after a while, and keep using the log bypass until then.
    away.pause().unwrap();
    file.write_all(&data[10 * MIB..]).unwrap();
    for at in (0..data.len()).step_by(MIB) {
        data[at] ^= 1;
        file.write_all_at(&data[at..=at], at as u64).unwrap();
    }
    file.sync_all().unwrap();
    drop(file);
    away.kill().unwrap();
    // A check waits until everything is applied. It fails here, because a node is missing.
    lab.exec(active.name(), &["holdfast", "check"]).unwrap();
    away.start().unwrap();
    assert_same(&lab);
    assert!(content(&active.mnt().join("stream")) == data);
}

#[test]
fn a_stream_goes_through_the_log_while_a_standby_is_away() {
    let (lab, active) = bypassing_lab();
    let away = lab.others(active.name())[0];
    stop(away);
    wait_logged(&active, "holdfast", &["not connected", away.name()]);
    std::fs::write(active.mnt().join("stream"), bytes(24 * MIB)).unwrap();
    assert!(!active.dir().join("store/placed").exists());
    away.start().unwrap();
    assert_same(&lab);
}

/// Reads a file with direct I/O while it grows. A read that reaches the end of the file must not continue from that
/// offset when the file has grown meanwhile.
fn read_directly_during_appends(directory: &std::path::Path) {
    let mut file = std::fs::File::create(directory.join("appended")).unwrap();
    let disk = RealDisk::open(directory).unwrap();
    let direct = disk
        .open(
            "appended",
            OpenHow {
                create: false,
                direct: true,
            },
        )
        .unwrap();
    let writer = std::thread::spawn(move || {
        for _ in 0..1000 {
            file.write_all(&[1; 512]).unwrap();
            holdfast_tests::clock::pause(std::time::Duration::from_micros(200));
        }
    });
    let mut buffer = AlignedBuf::zeroed(MIB);
    while !writer.is_finished() {
        let len = direct.read_at(&mut buffer, 0).unwrap();
        assert!(!buffer[..len].contains(&0));
    }
    writer.join().unwrap();
    std::fs::remove_file(directory.join("appended")).unwrap();
}

#[test]
fn a_growing_file_is_read_from_a_disk_with_4_kib_sectors() {
    // With this size, the file mostly ends at an offset that only a disk with 512-byte sectors accepts for direct I/O.
    const PIECE: usize = 300 * 1024 + 512;
    let mut disks = Disks::ext4([2400; 3]);
    disks.of_nodes[0].set_sector_bytes(4096);
    read_directly_during_appends(disks.of_nodes[0].point());
    let lab = lab(disks.options());
    let node = lab.node("n1");
    switch_to(&lab, node);
    let (path, data) = (node.mnt().join("growing"), bytes(40 * PIECE));
    let mut file = std::fs::File::create(&path).unwrap();
    for (count, piece) in (1..).zip(data.chunks(PIECE)) {
        file.write_all(piece).and_then(|()| file.sync_all()).unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        assert!(content(&path) == data[..count * PIECE]);
    }
    drop(file);
    assert!(!log(node, "holdfast").contains("a read failed"));
    node.kill().unwrap();
    assert_same(&lab);
}

/// `make soak STEPS=kernel` runs this on Linux 6.1, whose ext4 ignores a hole that is punched beyond 4 TiB of a backing
/// file.
#[test]
fn a_hole_beyond_4_tib_leaves_no_old_data() {
    const FAR: u64 = 5 << 40;
    let lab = lab(LabOptions::default());
    let file = std::fs::File::create_new(ready(&lab).mnt().join("sparse")).unwrap();
    let mut data = bytes(5 * 4096);
    file.write_all_at(&data, FAR).unwrap();
    // `assert_same` runs a check, which waits until everything is applied.
    assert_same(&lab);
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(&file, mode, FAR + 100, 15_000).unwrap();
    file.write_all_at(&[1], FAR + 5000).unwrap();
    data[100..15_100].fill(0);
    data[5000] = 1;
    assert_same(&lab);
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    let mut found = vec![0; data.len()];
    file.read_exact_at(&mut found, FAR).unwrap();
    assert!(found == data);
}
