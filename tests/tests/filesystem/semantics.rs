//! Tests the statements in docs/internals/semantics.md that no application test covers: timestamps with mappings,
//! holes, free space and unnamed files.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::common::classes::directory_of;
use crate::common::disks::Disks;
use crate::common::{PATIENCE, assert_same, lab, ready, start, wait_other};
use holdfast_storage::data;
use holdfast_storage::types::Ino;
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::LabOptions;
use rustix::fs::{SeekFrom, Timespec, Timestamps, futimens, seek};
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};

const MIB: u64 = 1 << 20;

fn read_write(path: &Path) -> File {
    let mut how = OpenOptions::new();
    how.read(true).write(true).create(true).open(path).unwrap()
}

/// The daemon learns of a write through a mapping only at writeback, so the mtime changes then.
#[test]
fn a_time_that_was_set_is_overwritten_by_what_a_mapping_has_stored_before() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let file = read_write(&active.mnt().join("mapped"));
    file.write_all_at(&[1; 4096], 0).unwrap();
    let long_ago = Timespec {
        tv_sec: 1000,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: long_ago,
        last_modification: long_ago,
    };
    futimens(&file, &times).unwrap();
    assert_eq!(file.metadata().unwrap().mtime(), 1000);
    // Try several times, because the kernel occasionally writes the page back before the time is set.
    let is_overwritten = (0..10).any(|_| {
        // SAFETY: this is a new mapping of the file's existing first page. The write is in bounds, and it is unmapped
        // once.
        unsafe {
            let (read, write) = (ProtFlags::READ, ProtFlags::WRITE);
            let at = mmap(std::ptr::null_mut(), 4096, read | write, MapFlags::SHARED, &file, 0).unwrap();
            at.cast::<u8>().write_volatile(2);
            futimens(&file, &times).unwrap();
            msync(at, 4096, MsyncFlags::SYNC).unwrap();
            munmap(at, 4096).unwrap();
        }
        file.metadata().unwrap().mtime() > 1000
    });
    assert!(is_overwritten);
    assert_same(&lab);
}

/// Only the first and the last page of each file are written. `SEEK_HOLE` always finds the hole, but `st_blocks` shows
/// it only for files over 64 KiB that are not open for writing, and never for recordings or logs.
#[test]
fn what_a_file_takes_is_shown_of_large_ones_that_nobody_writes() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let make = |class: &str, name: &str, len: u64| {
        let path = directory_of(class, &active.mnt()).join(name);
        let file = File::create(&path).unwrap();
        file.write_all_at(&[1; 4096], 0).unwrap();
        file.write_all_at(&[1; 4096], len - 4096).unwrap();
        file.sync_all().unwrap();
        (path, file)
    };
    let shown = |path: &Path| {
        let file = File::open(path).unwrap();
        let hole = seek(&file, SeekFrom::Hole(0)).unwrap();
        (hole, file.metadata().unwrap().blocks() * 512)
    };
    let (large, writer) = make("default", "large", MIB);
    assert_eq!(shown(&large), (4096, MIB), "somebody writes it");
    drop(writer);
    let seen = wait_for("its hole", PATIENCE, || {
        Ok((shown(&large) == (4096, 8192)).then_some(()))
    });
    seen.unwrap_or_else(|error| panic!("{error:#}: {:?}", shown(&large)));
    for (class, len) in [("default", 64 << 10), ("recordings", MIB), ("logs", MIB)] {
        let (path, writer) = make(class, "whole", len);
        drop(writer);
        assert_eq!(shown(&path), (4096, len), "{class}");
    }
    assert_same(&lab);
}

/// The standby with the least space does not limit the reported free space, because writes continue without it.
#[test]
fn free_is_what_this_node_and_the_better_standby_can_take() {
    let disks = Disks::ext4([1400, 1100, 800]);
    let lab = lab(disks.options());
    ready(&lab);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let free = |path: &Path| {
        let space = rustix::fs::statvfs(path).unwrap();
        space.f_bavail * space.f_frsize / MIB
    };
    let agreed = wait_for("what is free", PATIENCE, || {
        let active = ready(&lab);
        let mut stores: Vec<u64> = lab
            .nodes()
            .iter()
            .map(|node| free(disks.of(node.name()).point()))
            .collect();
        let own = free(disks.of(active.name()).point());
        stores.sort_unstable();
        // Expect the free space of the better standby, or of the active node if it has less. The reserve, which equals
        // the log size of 64 MiB, is not reported as free.
        let least = own.min(if own == stores[2] { stores[1] } else { stores[2] });
        let shown = free(&active.mnt());
        println!("{shown} MiB free of {stores:?}");
        Ok((shown.abs_diff(least.saturating_sub(64)) < 16).then_some(()))
    });
    agreed.unwrap();
}

#[test]
fn a_file_without_a_name_ends_with_the_role() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let mut how = OpenOptions::new();
    let unnamed = how
        .read(true)
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .open(active.mnt());
    let unnamed = unnamed.unwrap();
    unnamed.write_all_at(&[1; 100_000], 0).unwrap();
    unnamed.sync_all().unwrap();
    let ino = Ino(unnamed.metadata().unwrap().ino());
    let stored = |node: &holdfast_tests::lab::Node| node.dir().join("store").join(data::path(ino));
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let there = wait_for("its bytes everywhere", PATIENCE, || {
        Ok(lab.nodes().iter().all(|node| stored(node).exists()).then_some(()))
    });
    there.unwrap();
    active.kill().unwrap();
    let next = wait_other(&lab, &active);
    let gone = wait_for("its end", PATIENCE, || Ok((!stored(&next).exists()).then_some(())));
    gone.unwrap();
    let path = next.mnt().join("named");
    start(move || fs::write(path, "x"))
        .within(PATIENCE)
        .expect("a write ends")
        .unwrap();
    drop(unnamed);
    active.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
}
