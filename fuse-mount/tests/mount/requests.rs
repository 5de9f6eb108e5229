//! Counts the requests of common workloads, and checks that no program waits for another one's burst.

use crate::fixture::{Fixture, eventually};
use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;

fn so_far(fs: &Fixture) -> u64 {
    let mut value = [0; 20];
    let len = rustix::fs::getxattr(fs.path("."), "holdfast.requests", &mut value[..]).unwrap();
    str::from_utf8(&value[..len]).unwrap().parse().unwrap()
}

/// Another test may drop the kernel's caches at any time, so the best of a few runs counts.
fn requests_of(fs: &Fixture, mut work: impl FnMut()) -> u64 {
    let count = |_| {
        let before = so_far(fs);
        work();
        so_far(fs) - before
    };
    (0..6).map(count).min().unwrap()
}

#[test]
fn a_warm_walk_asks_only_to_open_its_directories() {
    let fs = Fixture::new();
    for directory in ["a", "b"] {
        fs::create_dir(fs.path(directory)).unwrap();
        (0..500).for_each(|number| fs::write(fs.path(&format!("{directory}/{number}")), "x").unwrap());
    }
    let walk = || assert!(Command::new("du").arg(fs.path(".")).output().unwrap().status.success());
    let requests = requests_of(&fs, walk);
    assert!(requests <= 15, "{requests}");
}

#[test]
fn extending_a_file_like_postgresql_takes_two_requests_a_page() {
    let fs = Fixture::new();
    let mut file = File::create(fs.path("table")).unwrap();
    let mut size = 0;
    let requests = requests_of(&fs, || {
        for _ in 0..100 {
            file.write_all(&[1; 8192]).unwrap();
            size += 8192;
            assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), size);
        }
    });
    assert!(requests <= 205, "{requests}");
    assert_eq!(fs::metadata(fs.path("table")).unwrap().len(), size);
}

#[test]
fn a_burst_that_meets_a_stalled_disk_keeps_nobody_else_waiting() {
    let fs = Fixture::new();
    let [stalled, other] = ["stalled", "other"].map(|name| File::create_new(fs.path(name)).unwrap());
    stalled.set_len(1 << 20).unwrap();
    fs.backend.set_mute(true);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            rustix::fs::fadvise(&stalled, 0, None, rustix::fs::Advice::Random).unwrap();
            (0..2000).for_each(|_| assert!(rustix::fs::fstatfs(&stalled).is_ok()));
            stalled.read_exact_at(&mut [0; 16], 0).unwrap();
        });
        eventually("the read has begun", || fs.backend.reads_begun() == 1);
        let writer = scope.spawn(|| other.write_all_at(b"call", 0).unwrap());
        let has_written = crate::fixture::comes_true(|| writer.is_finished());
        fs.backend.set_mute(false);
        assert!(has_written);
    });
}
