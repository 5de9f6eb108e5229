//! A disk stalls, becomes slow, fails or cannot be read. Its node must report that and stop being active. No write may
//! wait for that node, and nothing acknowledged may be lost.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::common::apart::apart;
use crate::common::delays::assert_nobody_waits;
use crate::common::disks::{Disk, Disks};
use crate::common::{
    Appender, PATIENCE, SLACK, assert_records, assert_same, content, lab, limits, pbx, ready, seconds, stop,
    wait_other, wait_problem, write, write_synced,
};
use anyhow::Context as _;
use holdfast_tests::clock::{now, pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use rustix::fs::{XattrFlags, setxattr};
use rustix::io::Errno;
use rustix::process::Signal;

/// Returns the node's role and its whole status entry, which includes its notices.
pub(crate) fn said_of(lab: &Lab, node: &Node) -> anyhow::Result<(String, String)> {
    let view = lab.status()?;
    let entry = cluster_status::entry(&view, node.name());
    let role = entry["role"].as_str().context("a node without a role")?;
    Ok((role.to_owned(), entry.to_string()))
}

pub(crate) fn wait_said(lab: &Lab, node: &Node, words: &str) -> String {
    let role = wait_for(&format!("{} to say {words:?}", node.name()), PATIENCE, || {
        let (role, said) = said_of(lab, node)?;
        Ok(said.contains(words).then_some(role))
    });
    role.unwrap_or_else(|error| panic!("{error:#}\n{:?}\n{}", said_of(lab, node), lab.log_tails(30)))
}

/// Calls `break_disk` on the active node while records are written and synced. Asserts that another node takes over
/// with all acknowledged records, and that status gives `why` as the reason. Returns the old active node, the new one
/// and the result of `break_disk`.
fn assert_role_moves<T>(lab: &Lab, break_disk: impl FnOnce(&Node) -> T, why: &str) -> (Node, Node, T) {
    let old = ready(lab);
    let records = |node: &Node| node.mnt().join("records");
    let appender = Appender::start(records(&old), true);
    appender.wait_for(30);
    let broken = break_disk(&old);
    let new = wait_other(lab, &old);
    let (acknowledged, _error) = appender.finish();
    assert_records(&records(&new), acknowledged);
    // Status reports a disk fault only while it lasts, but it keeps the reason for the failover.
    wait_for(&format!("status to say {why:?}"), PATIENCE, || {
        Ok(lab.status()?.to_string().contains(why).then_some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    (old, new, broken)
}

#[test]
fn an_active_node_gives_the_role_away_when_its_disk_stops_answering() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let began = now();
    let (old, new, frozen) = assert_role_moves(&lab, |old| disks.of(old.name()).freeze(), "its disk does not respond");
    assert!(began.elapsed() < seconds(20) + SLACK, "it took {:?}", began.elapsed());
    let view = lab.status().unwrap();
    assert!(
        view.to_string()
            .contains(&format!("{} handed over: its disk does not respond", old.name())),
        "{view:#}"
    );
    // The node with the frozen disk is now a standby, and delays no write.
    assert_nobody_waits(&lab, &new, "stalled-standby");
    drop(frozen);
    assert_same(&lab);
    wait_said(&lab, &old, "has only just recovered from a fault");
    wait_problem(&old, "disk-slow", &[old.name()]);
}

#[test]
fn a_slow_disk_moves_the_role_and_a_slow_standby_delays_nobody() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let slow = |node: &Node| Slow::start(disks.of(node.name()));
    let (old, new, slow) = assert_role_moves(&lab, slow, "its disk is slow");
    assert_nobody_waits(&lab, &new, "slow-standby");
    drop(slow);
    drop(old);
    assert_same(&lab);
}

/// Simulates a slow disk: it is frozen, except for 5 ms about three times a second.
struct Slow {
    stop: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Slow {
    fn start(disk: &Disk) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (until, freezer) = (Arc::clone(&stop), disk.freezer());
        let thread = thread::spawn(move || {
            while !until.load(Ordering::SeqCst) {
                let frozen = freezer.freeze();
                pause(Duration::from_millis(350));
                drop(frozen);
                pause(Duration::from_millis(5));
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

#[test]
fn a_node_whose_disk_fails_stops_by_itself_and_says_why() {
    let mut disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let fail = |node: &Node| disks.of(node.name()).fail();
    let (old, new, ()) = assert_role_moves(&lab, fail, "Input/output error");
    // The node reports the role `lost` until its mount has ended, and only then `halted`.
    wait_for("the node to halt", PATIENCE, || {
        Ok((said_of(&lab, &old)?.0 == "halted").then_some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert!(old.daemon("holdfast").is_some(), "it stays, to be asked");
    assert_nobody_waits(&lab, &new, "failed");
    // The disk comes back, as if its cable had only been loose.
    old.kill().unwrap();
    disks.again(old.name());
    assert_same(&lab);
    // Repeat the fault on a standby.
    let standby = lab.others(new.name())[0].clone();
    disks.of(standby.name()).fail();
    assert_nobody_waits(&lab, &new, "failed-standby");
    assert_eq!(wait_said(&lab, &standby, "Input/output error"), "halted");
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), new.name());
    standby.kill().unwrap();
    disks.again(standby.name());
    assert_same(&lab);
}

#[test]
fn an_active_node_that_cannot_read_its_disk_gives_the_role_away() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options());
    let first = ready(&lab);
    write_synced(first.mnt().join("file"), vec![9; 3_000_000])
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let second = active_without_memory(&lab, &first, |second| {
        spoil_largest(&disks.of(second.name()).point().join("store/data"));
    });
    let failed = crate::common::read(second.mnt().join("file"))
        .within(PATIENCE)
        .expect("a read ends");
    failed.expect_err("it can't be read there");
    let next = wait_other(&lab, &second);
    assert_eq!(content(&next.mnt().join("file")), vec![9; 3_000_000]);
    wait_said(&lab, &second, "its disk cannot be read");
    wait_problem(&second, "disk-error", &[second.name()]);
}

/// Overwrites the table files of a node's metadata database with zeros.
fn corrupt_metadata(node: &Node) {
    for entry in fs::read_dir(node.files().store().join("meta")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it == "sst") {
            let table = File::options().write(true).open(path).unwrap();
            let zeros = vec![0; table.metadata().unwrap().len() as usize];
            table.write_all_at(&zeros, 0).unwrap();
        }
    }
}

/// After the restart the database does not even open.
#[test]
fn corrupt_metadata_outlasts_a_restart_and_is_repaired_once_both_peers_are_healthy() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let (standby, third) = (lab.others(active.name())[0], lab.others(active.name())[1]);
    for number in 0..300 {
        write(active.mnt().join(format!("file{number}")), "x")
            .within(PATIENCE)
            .unwrap()
            .unwrap();
    }
    assert_same(&lab);
    // After a restart the metadata is in table files, and little of it is in memory.
    stop(standby);
    standby.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    stop(third);
    corrupt_metadata(standby);
    let scrub = standby.exec_within(&["holdfast", "scrub"], PATIENCE).unwrap();
    assert!(!scrub.status.success(), "{scrub:?}");
    wait_problem(standby, "scrub-failed", &["!", "reading the store failed"]);
    wait_problem(standby, "disk-error", &["metadata database is corrupt", third.name()]);
    standby.kill().unwrap();
    standby.start().unwrap();
    wait_problem(standby, "resync-blocked", &["not healthy"]);

    third.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE * 3).unwrap();
    let scrub = standby.exec_within(&["holdfast", "scrub"], PATIENCE).unwrap();
    assert!(scrub.status.success(), "{scrub:?}");
    assert_same(&lab);
}

#[test]
fn metadata_that_has_lost_files_or_changes_is_repaired() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let standby = lab.others(active.name())[0];
    let meta = standby.files().store().join("meta");
    for name in ["CURRENT", "all files"] {
        write(active.mnt().join(name), "x").within(PATIENCE).unwrap().unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        stop(standby);
        match name {
            "CURRENT" => fs::remove_file(meta.join(name)).unwrap(),
            _ => fs::remove_dir_all(&meta).unwrap(),
        }
        standby.start().unwrap();
        lab.wait_all_up_to_date(PATIENCE * 3).unwrap();
        assert_same(&lab);
    }
}

/// A PBX that starts a direct read when the file `read` appears. While that read waits for the disk, the PBX can be
/// neither stopped nor killed. (A read through the page cache could be killed.)
const READER: &str = "until test -e {dir}/read; do sleep 0.1; done; exec dd if={mnt}/file iflag=direct";

#[test]
fn an_active_node_whose_disk_answers_no_reader_gives_the_role_away() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(LabOptions {
        units: pbx(READER),
        ..disks.options()
    });
    let first = ready(&lab);
    write_synced(first.mnt().join("file"), vec![9; 3_000_000])
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let second = active_without_memory(&lab, &first, |_| {});
    // Only reads from the disk of `second` will hang. It still accepts writes, so `second` and the third node are a
    // quorum for the switchover even without `first`.
    first.kill().unwrap();
    let point = disks.of(second.name()).point();
    limits::forget(&point.join("store"));
    let held = limits::Limited::reads(second.daemon("holdfast").unwrap().id, point);
    fs::write(second.dir().join("read"), "").unwrap();
    let waits = crate::common::read(second.mnt().join("file"));
    let next = wait_other(&lab, &second);
    let failed = waits.within(PATIENCE).expect("a read ends");
    failed.expect_err("the disk has said nothing");
    assert_eq!(content(&next.mnt().join("file")), vec![9; 3_000_000]);
    wait_said(&lab, &second, "its disk does not respond to reads");
    assert_nobody_waits(&lab, &next, "mute-standby");
    drop(held);
    assert_same(&lab);
}

/// Requests need data that is not in memory, and the disk answers no reads. The long stall timeout prevents an earlier
/// failover, so the requests must fail at their deadline. There are more readers than the mount has threads.
#[test]
fn what_waits_for_a_mute_disk_ends_by_its_deadline() {
    let disks = Disks::ext4([700; 3]);
    let options = disks.options().set("timers.disk_stall_ms", 60_000);
    let lab = lab(options.set("mount.request_deadline_ms", 4000));
    let first = ready(&lab);
    let name = |node: &Node, number: usize| node.mnt().join(format!("file{number}"));
    let mark = |path: PathBuf| apart(move || setxattr(path, "user.mark", &[7; 400], XattrFlags::empty()));
    // With this many files, a file's inode and its extended attributes are in different parts of the metadata database.
    for number in 0..200 {
        write(name(&first, number), "x").within(PATIENCE).unwrap().unwrap();
        mark(name(&first, number)).within(PATIENCE).unwrap().unwrap();
    }
    let second = active_without_memory(&lab, &first, |_| {});
    let mut open = File::create(second.mnt().join("open")).unwrap();
    let known = name(&second, 100);
    assert_eq!(content(&known), b"x");
    let point = disks.of(second.name()).point();
    limits::forget(&point.join("store"));
    let held = limits::Limited::reads(second.daemon("holdfast").unwrap().id, point);
    let began = now();
    let marked = mark(known);
    let reads = (0..20).map(|at| name(&second, 105 + 4 * at));
    let read = |path: PathBuf| {
        apart(move || {
            let began = now();
            let opened = File::open(path);
            let opening = began.elapsed();
            let read = opened.and_then(|file| file.read_at(&mut [0], 0));
            (read, opening, began.elapsed() - opening)
        })
    };
    let reads: Vec<_> = reads.map(read).collect();
    let recorded = crate::common::start(move || open.write_all(b"a call").and_then(|()| open.sync_all()));
    recorded.within(SLACK).expect("nobody reads for it").unwrap();
    assert_eq!(marked.within(PATIENCE).expect("it ends"), Err(Errno::IO));
    assert!(began.elapsed() < seconds(4) + SLACK, "it took {:?}", began.elapsed());
    for read in reads {
        let (read, opening, reading) = read.within(PATIENCE).expect("it ends");
        let error = read.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO), "{error}");
        assert!(opening < seconds(4) + SLACK, "opening took {opening:?}");
        // The kernel retries a failed page read once, so the read can take two deadlines.
        assert!(reading < 2 * seconds(4) + SLACK, "reading took {reading:?}");
    }
    drop(held);
    assert_same(&lab);
}

/// Restarts a standby and makes it active, so that neither its daemon nor its mount has cached any of the files.
/// `prepare` is called while that daemon is stopped.
fn active_without_memory(lab: &Lab, first: &Node, prepare: impl FnOnce(&Node)) -> Node {
    let second = lab.others(first.name())[0].clone();
    // A check is a log entry, so all earlier entries are applied when it ends. Nothing writes to the data files later.
    assert_same(lab);
    let daemon = second.daemon("holdfast").unwrap().id;
    daemon.signal(Signal::TERM).unwrap();
    wait_for("the daemon to end", PATIENCE, || Ok((!daemon.alive()).then_some(()))).unwrap();
    prepare(&second);
    second.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    switch(lab, &second);
    second
}

pub(crate) fn switch(lab: &Lab, to: &Node) {
    crate::common::switch(to, to);
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), to.name());
}

fn spoil_largest(directory: &Path) {
    let directories = fs::read_dir(directory).unwrap().flatten();
    let files = directories.flat_map(|directory| fs::read_dir(directory.path()).unwrap().flatten());
    let largest = files.max_by_key(|file| file.metadata().unwrap().len()).expect("a file");
    // A directory instead of the data file makes reads fail, as a bad sector would.
    fs::remove_file(largest.path()).unwrap();
    fs::create_dir(largest.path()).unwrap();
}

#[test]
fn memory_stays_bounded_on_all_nodes_while_a_standby_takes_nothing() {
    let disks = Disks::ext4([2400; 3]);
    let options = LabOptions {
        log_mib: 512,
        wait: seconds(90),
        ..disks.options()
    };
    let lab = lab(options);
    let active = ready(&lab);
    let standby = lab.others(active.name())[0].clone();
    let frozen = disks.of(standby.name()).freeze();
    let mount = active.mnt();
    let storm = move || {
        let block: Vec<u8> = (0..1 << 18).flat_map(|at: u32| at.to_le_bytes()).collect();
        let mut file = File::create(mount.join("storm"))?;
        (0..300).try_for_each(|_| io::Write::write_all(&mut file, &block))?;
        file.sync_all()
    };
    let done = crate::common::start(storm)
        .within(seconds(120))
        .expect("the storm ends");
    done.unwrap_or_else(|error| panic!("{error}\n{}", lab.log_tails(20)));
    let resident = |node: &Node| {
        let process = node.daemon("holdfast").expect("it runs").id.pid;
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        // `VmHWM` is the peak resident memory of the process.
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = peak.and_then(|peak| peak.trim().strip_suffix(" kB")).unwrap();
        kib.parse::<u64>().unwrap() >> 10
    };
    for node in lab.nodes() {
        let most = if node.name() == active.name() { 256 } else { 160 };
        let mib = resident(node);
        println!("{}: {mib} MiB at most", node.name());
        assert!(mib < most, "{} had {mib} MiB", node.name());
    }
    drop(frozen);
    lab.wait_all_up_to_date(PATIENCE)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(20)));
    assert_same(&lab);
}
