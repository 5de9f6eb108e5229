//! Tests the daemon's deletion of files that a program opens at the same time.

use crate::fixture::{Fixture, eventually};
use holdfast_fuse_mount::Backend;
use holdfast_storage::types::Ino;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;

#[test]
fn no_appended_byte_goes_to_a_file_that_the_daemon_deletes() {
    let fixture = Fixture::new();
    let (recordings, backend) = (
        fixture.mounted.as_ref().unwrap().recordings().unwrap(),
        &fixture.backend,
    );
    let path = fixture.path("call");
    let open = || File::options().append(true).create(true).open(&path).unwrap();
    let file = open();
    let ino = Ino(file.metadata().unwrap().ino());
    let place = recordings.place_of(ino).unwrap().unwrap();
    let delete = || recordings.commit_unlink(ino, &place, Vec::new());
    assert!(delete().is_err() && path.exists());
    drop(file);
    eventually("the close", || !recordings.is_written(ino));

    backend.suspend();
    std::thread::scope(|scope| {
        scope.spawn(|| open().write_all(b"late").unwrap());
        eventually("the open", || backend.held() > 0);
        scope.spawn(|| delete().unwrap());
        eventually("the deletion", || backend.lookup(Ino::ROOT, b"call").is_err());
        backend.resume();
    });
    assert_eq!(fs::read(&path).unwrap(), b"late");
}

#[test]
fn stat_does_not_find_a_file_whose_deletion_awaits_its_commit() {
    let fixture = Fixture::new();
    let recordings = fixture.mounted.as_ref().unwrap().recordings().unwrap();
    let (backend, path) = (&fixture.backend, fixture.path("call"));
    File::create(&path).unwrap();
    let ino = Ino(path.metadata().unwrap().ino());
    let place = recordings.place_of(ino).unwrap().unwrap();
    eventually("the close", || !recordings.is_written(ino));

    backend.suspend();
    std::thread::scope(|scope| {
        scope.spawn(|| recordings.commit_unlink(ino, &place, Vec::new()).unwrap());
        eventually("the deletion", || {
            backend.lookup(Ino::ROOT, b"call").is_err() && backend.held() > 0
        });
        // The mount's own threads may have requests waiting too.
        let held = backend.held();
        let exists = scope.spawn(|| path.try_exists().unwrap());
        eventually("the stat", || exists.is_finished() || backend.held() > held);
        backend.resume();
        assert!(!exists.join().unwrap());
    });
}

#[test]
fn the_daemon_deletes_no_file_whose_directory_has_moved() {
    let fixture = Fixture::new();
    let recordings = fixture.mounted.as_ref().unwrap().recordings().unwrap();
    fs::create_dir(fixture.path("calls")).unwrap();
    let path = fixture.path("calls/one");
    File::create(&path).unwrap();
    let ino = Ino(path.metadata().unwrap().ino());
    let place = recordings.place_of(ino).unwrap().unwrap();
    eventually("the close", || !recordings.is_written(ino));

    fs::rename(fixture.path("calls"), fixture.path("evidence")).unwrap();
    assert!(recordings.commit_unlink(ino, &place, Vec::new()).is_err());
    fs::write(fixture.path("evidence/one"), "more").unwrap();
    assert_eq!(fixture.path("evidence/one").metadata().unwrap().ino(), ino.0);
}
