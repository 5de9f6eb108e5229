use crate::fixture::{Fixture, directory, errno, eventually, open_directory};
use crate::memory::{Memory, now_ms};
use crate::skip::skip;
use holdfast_fuse_mount::{Backend, MountError, Mounted, Options};
use holdfast_replicator::write::request::Failure;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::thread;

#[test]
fn without_a_lease_nothing_is_answered_until_it_is_back() {
    let fs = Fixture::new();
    // The reader and the writer use separate directories. In the same one, the kernel could make one wait for the
    // other's directory lock.
    fs::create_dir(fs.path("a")).unwrap();
    fs::create_dir(fs.path("b")).unwrap();
    fs.backend.suspend();
    let (read, write) = (fs.path("a/other"), fs.path("b/new"));
    let reader = thread::spawn(move || errno(fs::metadata(read)));
    let writer = thread::spawn(move || File::create(write).and_then(|mut file| file.write_all(b"y")));
    eventually("both are held", || fs.backend.held() >= 2);
    assert!(!reader.is_finished() && !writer.is_finished());
    fs.backend.resume();
    assert_eq!(reader.join().unwrap(), libc::ENOENT);
    writer.join().unwrap().unwrap();
    assert_eq!(fs::read_to_string(fs.path("b/new")).unwrap(), "y");
}

#[test]
fn every_request_ends_by_its_deadline() {
    let fs = Fixture::with_deadline_ms(500);
    let file = File::create(fs.path("a")).unwrap();
    fs.backend.suspend();
    let start = now_ms();
    assert_eq!(errno(File::create(fs.path("b"))), libc::EIO);
    assert_eq!(errno(fs::metadata(fs.path("c"))), libc::EIO);
    assert_eq!(errno(file.sync_all()), libc::EIO);
    let took = now_ms() - start;
    assert!((1000..4000).contains(&took), "{took} ms");
    fs.backend.resume();
}

/// This test starts more readers than the mount has threads.
#[test]
fn a_disk_that_answers_no_reader_holds_up_neither_them_for_ever_nor_who_writes() {
    let fs = Fixture::with_deadline_ms(1500);
    let mut open = File::create(fs.path("open")).unwrap();
    File::create(fs.path("cold")).unwrap().set_len(1 << 20).unwrap();
    let files: Vec<_> = (0..24).map(|_| File::open(fs.path("cold")).unwrap()).collect();
    fs.backend.set_mute(true);
    let start = now_ms();
    let read = |(at, file): (u64, File)| thread::spawn(move || errno(file.read_exact_at(&mut [0; 100], at * 40_960)));
    let readers: Vec<_> = (0..).zip(files).map(read).collect();
    eventually("all threads that may read hang", || {
        fs.backend.reads_begun() >= Options::default().readers
    });
    open.write_all(b"x").and_then(|()| open.sync_all()).unwrap();
    assert!(now_ms() - start < 1000, "it waited for a reader");
    for reader in readers {
        assert_eq!(reader.join().unwrap(), libc::EIO);
    }
    let took = now_ms() - start;
    assert!((1400..5000).contains(&took), "{took} ms");
    fs.backend.set_mute(false);
    let file = File::open(fs.path("cold")).unwrap();
    eventually("the disk answers again", || {
        file.read_exact_at(&mut [0; 100], 0).is_ok()
    });
}

#[test]
fn a_read_that_waits_for_repair_ends_by_its_deadline() {
    let fs = Fixture::with_deadline_ms(500);
    fs::write(fs.path("a"), "x").unwrap();
    let file = File::open(fs.path("a")).unwrap();
    fs::write("/proc/sys/vm/drop_caches", "1").unwrap();
    fs.backend.corrupt();
    let start = now_ms();
    assert_eq!(errno(file.read_exact_at(&mut [0], 0)), libc::EIO);
    let took = now_ms() - start;
    assert!((500..3000).contains(&took), "{took} ms");
}

#[test]
fn aborting_frees_a_hanging_reader_at_once() {
    let mut fs = Fixture::new();
    fs::write(fs.path("a"), "x").unwrap();
    fs.backend.suspend();
    let path = fs.path("hanging");
    let reader = thread::spawn(move || errno(fs::metadata(path)));
    eventually("the reader hangs", || fs.backend.held() == 1);
    let start = now_ms();
    fs.mounted.take().unwrap().end();
    let error = reader.join().unwrap();
    assert!(now_ms() - start < 1000);
    assert!(
        [libc::ENOTCONN, libc::ECONNABORTED, libc::EIO].contains(&error),
        "{error}"
    );
    assert!(
        fs::read_dir(fs.path(".")).unwrap().next().is_none(),
        "the bare directory is there again"
    );
}

#[test]
fn after_an_unknown_outcome_the_kernel_asks_again() {
    let fs = Fixture::new();
    let path = fs.path("a");
    // The kernel has cached that the name does not exist, but the failed `mkdir` creates it.
    assert_eq!(errno(fs::metadata(&path)), libc::ENOENT);
    fs.backend.fail_next(Failure::Deadline);
    assert_eq!(errno(fs::create_dir(&path)), libc::EIO);
    eventually("the directory shows", || {
        fs::metadata(&path).is_ok_and(|stat| stat.is_dir())
    });
    // The kernel has cached the old size, but the failed truncation changes it.
    let file = File::create(fs.path("f")).unwrap();
    fs.backend.fail_next(Failure::Deadline);
    assert_eq!(errno(file.set_len(77)), libc::EIO);
    eventually("the size shows", || fs::metadata(fs.path("f")).unwrap().len() == 77);
    // The kernel has cached that the name exists, but the failed `rmdir` removes it.
    fs.backend.fail_next(Failure::Deadline);
    assert_eq!(errno(fs::remove_dir(&path)), libc::EIO);
    eventually("the directory has gone", || fs::metadata(&path).is_err());
}

#[test]
fn a_change_that_was_not_taken_says_try_again() {
    let fs = Fixture::new();
    fs.backend.fail_next(Failure::NotActive);
    assert_eq!(errno(fs::create_dir(fs.path("a"))), libc::EAGAIN);
}

#[test]
fn orphans_of_an_earlier_mount_are_reaped() {
    let fs = Fixture::new();
    let file = File::create(fs.path("a")).unwrap();
    fs::remove_file(fs.path("a")).unwrap();
    let backend = fs.backend.clone();
    drop(fs);
    drop(file);
    assert_eq!(backend.orphans().unwrap().len(), 1);
    let directory = directory();
    let point = directory.path().join("mnt");
    let mounted = Mounted::active(&point, Arc::new(backend.clone()), Options::default()).unwrap();
    eventually("the orphan is reaped", || backend.orphans().unwrap().is_empty());
    mounted.end();
    open_directory(&point);
}

#[test]
fn the_directory_underneath_is_closed_while_nothing_is_mounted() {
    let mut fs = Fixture::new();
    let point = fs.path(".");
    fs::write(fs.path("a"), "x").unwrap();
    fs.mounted.take().unwrap().end();
    assert_eq!(fs::metadata(&point).unwrap().mode() & 0o7777, 0);
    assert_eq!(errno(fs::write(point.join("underneath"), "x")), libc::EPERM);
    // The next mount accepts the protected directory as its mount point.
    fs.mounted = Some(Mounted::active(&point, Arc::new(fs.backend.clone()), Options::default()).unwrap());
    assert_eq!(fs::read_to_string(fs.path("a")).unwrap(), "x");
}

fn refused(path: &std::path::Path) -> MountError {
    match Mounted::active(path, Arc::new(Memory::new()), Options::default()) {
        Ok(_) => panic!("this must be refused"),
        Err(error) => error,
    }
}

#[test]
fn a_bad_mount_point_is_refused_and_left_alone() {
    let directory = directory();
    let full = directory.path().join("full");
    fs::create_dir(&full).unwrap();
    fs::write(full.join("precious"), "x").unwrap();
    assert!(refused(&full).to_string().contains("precious"));
    fs::write(full.join("more"), "x").unwrap();
    assert!(matches!(
        refused(&full.join("precious")),
        MountError::NotDirectory { .. }
    ));

    let fs = Fixture::new();
    let error = refused(&fs.path("."));
    assert!(matches!(error, MountError::InUse { .. }), "{error}");
    assert!(fs.mounted.as_ref().unwrap().is_alive());
    fs.backend.suspend();
    assert!(refused(&fs.path(".")).to_string().contains("has not answered"));
}

#[test]
fn a_mount_that_a_dead_daemon_left_is_replaced() {
    let mut fs = Fixture::new();
    let mounted = fs.mounted.take().unwrap();
    let number = mounted.connection();
    // Abort the connection, as the kernel does when the last process that has the FUSE device open dies.
    fs::write(format!("/sys/fs/fuse/connections/{number}/abort"), "1").unwrap();
    eventually("the session ends", || !mounted.is_alive());
    std::mem::forget(mounted);
    assert_eq!(errno(fs::metadata(fs.path("."))), libc::ENOTCONN);
    fs.mounted = Some(Mounted::active(&fs.path("."), Arc::new(fs.backend.clone()), Options::default()).unwrap());
    assert!(fs::metadata(fs.path(".")).unwrap().is_dir());
    fs.mounted.take().unwrap().end();
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(
        !table.contains(fs.directory.path().to_str().unwrap()),
        "no mount is left"
    );
}

#[test]
fn a_mount_takes_its_loop_device_with_it() {
    let mut fs = Fixture::new();
    let device = fs::metadata(fs.path(".")).unwrap().dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    if major == 0 {
        return skip("the mount has no loop device, which needs Linux 6.18 and /dev/loop-control");
    }
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(table.contains(" - fuseblk.holdfast holdfast "), "{table}");
    // `diskseq` changes when the device is freed, so the check works even if another program takes the device next.
    let life = || fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/diskseq")).unwrap();
    let in_use = life();
    fs.mounted.take().unwrap().end();
    eventually("the device is freed", || life() != in_use);
}

#[test]
fn unmounting_from_outside_is_noticed() {
    let fs = Fixture::new();
    rustix::mount::unmount(fs.path("."), rustix::mount::UnmountFlags::empty()).unwrap();
    eventually("the mount is known to be gone", || {
        !fs.mounted.as_ref().unwrap().is_alive()
    });
}
