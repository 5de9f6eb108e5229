//! Tests a mount whose FUSE server is a separate process, which is killed while it waits for a locked page.

use crate::fixture::{comes_true, directory, open_directory};
use crate::memory::Memory;
use holdfast_fuse_mount::{Mounted, Options};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::plan::op::Refusal;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::{env, thread};

/// If this environment variable is set, the test program acts as the FUSE server. The value is the mount point.
const SERVE: &str = "HOLDFAST_TEST_SERVE";

/// Serves a mount that refuses changes with `ENOSPC`, for at most 30 seconds.
fn serve(point: &Path) {
    let backend = Memory::new();
    let _mounted = Mounted::active(point, Arc::new(backend.clone()), Options::default()).unwrap();
    File::create(point.join("a")).unwrap().set_len(8192).unwrap();
    eprintln!("ready");
    for _ in 0..6 {
        comes_true(|| {
            backend.fail_next(Failure::Refused(Refusal::NoSpace));
            false
        });
    }
}

/// Returns true if a thread of the process has this name and state in its `stat` file.
fn has_thread(pid: u32, name_and_state: &str) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads.any(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(name_and_state)))
}

#[test]
fn a_server_that_is_killed_while_it_waits_for_a_page_ends_and_frees_the_writer() {
    if let Some(point) = env::var_os(SERVE) {
        return serve(point.as_ref());
    }
    ends_by(Signal::KILL);
    // A panic and systemd's watchdog both end the daemon with this signal.
    ends_by(Signal::ABORT);
}

fn ends_by(signal: Signal) {
    let directory = directory();
    let point = directory.path().join("mnt");
    let mut server = Command::new(env::current_exe().unwrap())
        .args(["killed::", "--nocapture"])
        .env(SERVE, &point)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let said = BufReader::new(server.stderr.take().unwrap()).lines().next();
    assert_eq!(said.unwrap().unwrap(), "ready");
    let file = File::options().read(true).write(true).open(point.join("a")).unwrap();
    // Write into a page that is not cached. The kernel keeps that page locked until it gets the reply.
    let writer = thread::spawn(move || {
        while file
            .write_at(b"x", 100)
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::StorageFull)
        {}
    });
    let waited = comes_true(|| has_thread(server.id(), "(fuse-failed) D") && has_thread(server.id(), "(fuse-guard) S"));
    kill_process(Pid::from_child(&server), signal).unwrap();
    let ended = comes_true(|| writer.is_finished() && server.try_wait().unwrap().is_some());
    unmount(&point, UnmountFlags::FORCE | UnmountFlags::DETACH).unwrap();
    server.wait().unwrap();
    open_directory(&point);
    assert!(waited, "the server never waited for the page");
    assert!(ended, "after {signal:?} server and writer wait for each other");
}
