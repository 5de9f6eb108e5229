//! Tests for each class what a call has waited for when it returns, as docs/internals/semantics.md specifies. The calls
//! run while the standbys or their disks are frozen, and those that must wait may not return before the thaw.

use std::ffi::c_void;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::mem::ManuallyDrop;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::common::apart::apart;
use crate::common::classes::{CLASSES, directory_of};
use crate::common::disks::Disks;
use crate::common::replace::{replace, version, version_in};
use crate::common::{
    PATIENCE, Pending, assert_same, content, lab, linux_is_at_least, ready, seconds, wait_other, write,
};
use holdfast_tests::clock::pause;
use holdfast_tests::lab::{Lab, LabOptions, Node};
use rustix::fs::{FallocateFlags, RenameFlags, XattrFlags, fallocate, lremovexattr, lsetxattr, renameat_with};
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};

/// How long the calls are kept blocked. It is far longer than any of them normally takes.
const HELD: Duration = Duration::from_millis(700);
const SOON: Duration = Duration::from_secs(3);

/// A call under test. It gets its own directory, which contains the files `old` and `other` (10,000 bytes each) and the
/// directory `dir`.
type Call = fn(&Path) -> io::Result<()>;

/// Opens the file `old` and never closes it, because in some classes `close` waits for more than the call under test.
fn open(dir: &Path) -> io::Result<ManuallyDrop<File>> {
    let file = OpenOptions::new().read(true).write(true).open(dir.join("old"))?;
    Ok(ManuallyDrop::new(file))
}

fn write_with(dir: &Path, flags: i32) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(dir.join("old"))?;
    // The file is not closed here, because `close` could block too. This thread has its own descriptor table (see
    // `apart`), so the kernel closes the file when the thread exits, after the result has been sent.
    let written = file.write_at(b"new", 100).map(drop);
    std::mem::forget(file);
    written
}

/// Writes the file's first byte through a mapping. `then` must write the page back. Otherwise `munmap` would do that,
/// and this process could start no thread while it blocks.
fn store_in_a_mapping(file: &File, then: impl FnOnce(*mut c_void) -> io::Result<()>) -> io::Result<()> {
    // SAFETY: the kernel chooses the address of this new one-page mapping. All accesses are in bounds and precede
    // `munmap`.
    unsafe {
        let at = mmap(
            std::ptr::null_mut(),
            4096,
            ProtFlags::READ | ProtFlags::WRITE,
            MapFlags::SHARED,
            file,
            0,
        )?;
        at.cast::<u8>().write_volatile(b'n');
        let written = then(at);
        munmap(at, 4096)?;
        written
    }
}

/// The calls that guarantee, in every class, that file data is on two disks.
const BYTES: [(&str, Call); 5] = [
    ("fsync", |dir| {
        let file = open(dir)?;
        file.write_all_at(b"new", 0)?;
        file.sync_all()
    }),
    ("fdatasync", |dir| {
        let file = open(dir)?;
        file.write_all_at(b"new", 0)?;
        file.sync_data()
    }),
    ("O_SYNC", |dir| write_with(dir, libc::O_SYNC)),
    ("O_DSYNC", |dir| write_with(dir, libc::O_DSYNC)),
    ("msync", |dir| {
        let file = open(dir)?;
        // SAFETY: the mapping exists until this closure has returned.
        store_in_a_mapping(&file, |at| Ok(unsafe { msync(at, 4096, MsyncFlags::SYNC) }?))
    }),
];

/// The calls that guarantee, in every class, that directory entries are on two disks.
const NAMES: [(&str, Call); 2] = [
    ("fsync of a directory", |dir| {
        fs::create_dir(dir.join("dir/new"))?;
        File::open(dir.join("dir"))?.sync_all()
    }),
    ("replace by rename, then fsync of the directory", |dir| {
        ManuallyDrop::new(File::create(dir.join("tmp"))?).write_all(b"new")?;
        fs::rename(dir.join("tmp"), dir.join("old"))?;
        File::open(dir)?.sync_all()
    }),
];

/// The calls that sync the whole file system. Only newer kernels pass them on to the mount.
const WHOLE: [(&str, Call); 2] = [
    ("syncfs", |dir| {
        open(dir)?.write_all_at(b"new", 0)?;
        Ok(rustix::fs::syncfs(File::open(dir)?)?)
    }),
    ("sync", |dir| {
        open(dir)?.write_all_at(b"new", 0)?;
        rustix::fs::sync();
        Ok(())
    }),
];

fn is_sync_passed_on() -> bool {
    linux_is_at_least([6, 18])
}

/// The calls that change the file system.
const CHANGES: [(&str, Call); 23] = [
    ("write", |dir| open(dir)?.write_all_at(b"new", 0)),
    ("append", |dir| {
        let file = OpenOptions::new().append(true).open(dir.join("old"))?;
        ManuallyDrop::new(file).write_all(b"new")
    }),
    ("close after a store into a mapping", |dir| {
        let file = open(dir)?;
        store_in_a_mapping(&file, |_| {
            // SAFETY: this function owns the descriptor and does not use it again.
            match unsafe { libc::close(file.as_raw_fd()) } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        })
    }),
    // This runs in a separate process, because a process cannot start threads while it is blocked in `munmap`.
    ("munmap after a store", |dir| {
        // The script closes its descriptors first, so that only `munmap` can block, and not a later `close`.
        let store = "import mmap, os, sys; mapped = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 4096); \
                     os.closerange(3, 100); mapped[0] = 3; mapped.close()";
        let stored = Command::new("python3")
            .args(["-S", "-c", store])
            .arg(dir.join("old"))
            .output()?;
        match stored.stderr.is_empty() {
            true => Ok(()),
            false => Err(io::Error::other(String::from_utf8_lossy(&stored.stderr).into_owned())),
        }
    }),
    ("creat", |dir| File::create_new(dir.join("new")).map(drop)),
    ("mkdir", |dir| fs::create_dir(dir.join("new"))),
    ("mknod", |dir| {
        rustix::fs::mknodat(
            rustix::fs::CWD,
            dir.join("fifo"),
            rustix::fs::FileType::Fifo,
            0o600.into(),
            0,
        )
        .map_err(io::Error::from)
    }),
    ("symlink", |dir| symlink("old", dir.join("link"))),
    ("link", |dir| fs::hard_link(dir.join("old"), dir.join("link"))),
    ("unlink", |dir| fs::remove_file(dir.join("old"))),
    ("rmdir", |dir| fs::remove_dir(dir.join("dir"))),
    ("rename", |dir| fs::rename(dir.join("old"), dir.join("new"))),
    ("rename over", |dir| fs::rename(dir.join("old"), dir.join("other"))),
    ("RENAME_NOREPLACE", |dir| {
        let at = rustix::fs::CWD;
        Ok(renameat_with(
            at,
            dir.join("old"),
            at,
            dir.join("new"),
            RenameFlags::NOREPLACE,
        )?)
    }),
    ("RENAME_EXCHANGE", |dir| {
        let at = rustix::fs::CWD;
        Ok(renameat_with(
            at,
            dir.join("old"),
            at,
            dir.join("other"),
            RenameFlags::EXCHANGE,
        )?)
    }),
    ("truncate", |dir| open(dir)?.set_len(5)),
    ("fallocate", |dir| {
        Ok(fallocate(&*open(dir)?, FallocateFlags::empty(), 0, 20_000)?)
    }),
    ("punch", |dir| {
        let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&*open(dir)?, how, 0, 4096)?)
    }),
    ("chmod", |dir| {
        fs::set_permissions(dir.join("old"), std::os::unix::fs::PermissionsExt::from_mode(0o600))
    }),
    ("chown", |dir| {
        std::os::unix::fs::lchown(dir.join("old"), Some(12), Some(34))
    }),
    ("utimensat", |dir| open(dir)?.set_modified(std::time::UNIX_EPOCH)),
    ("setxattr", |dir| {
        Ok(lsetxattr(dir.join("old"), "user.new", b"x", XattrFlags::empty())?)
    }),
    ("removexattr", |dir| Ok(lremovexattr(dir.join("old"), "user.old")?)),
];

/// Creates a directory for each combination of class and call, with the files that a `Call` expects.
fn prepare(active: &Node, calls: &[(&str, Call)]) -> Vec<(String, PathBuf, Call)> {
    let mut prepared = Vec::new();
    for class in CLASSES {
        let root = directory_of(class, &active.mnt());
        for (name, call) in calls {
            let dir = root.join(name);
            fs::create_dir_all(dir.join("dir")).unwrap();
            for file in ["old", "other"] {
                fs::write(dir.join(file), [b'o'; 10_000]).unwrap();
            }
            lsetxattr(dir.join("old"), "user.old", b"x", XattrFlags::empty()).unwrap();
            prepared.push((format!("{name} in {class}"), dir, *call));
        }
    }
    File::open(active.mnt()).unwrap().sync_all().unwrap();
    prepared
}

fn call_all(prepared: Vec<(String, PathBuf, Call)>) -> Vec<(String, Pending<io::Result<()>>)> {
    let call = |(name, dir, call): (String, PathBuf, Call)| (name, apart(move || call(&dir)));
    prepared.into_iter().map(call).collect()
}

fn assert_held(calls: &[(String, Pending<io::Result<()>>)]) {
    let early: Vec<_> = calls
        .iter()
        .filter_map(|(name, call)| Some((name, call.within(Duration::ZERO)?)))
        .collect();
    assert!(early.is_empty(), "returned too early: {early:?}");
}

fn assert_all_succeed(lab: &Lab, calls: Vec<(String, Pending<io::Result<()>>)>) {
    for (name, call) in calls {
        match call.within(PATIENCE) {
            Some(Ok(())) => {}
            outcome => panic!("{name}: {outcome:?}\n{}", lab.log_tails(10)),
        }
    }
}

#[test]
fn no_sync_of_any_kind_returns_before_a_second_disk_has_it_in_any_class() {
    let disks = Disks::ext4([900; 3]);
    let lab = lab(disks.options().set("mount.request_deadline_ms", 20_000));
    let active = ready(&lab);
    let mut bytes = prepare(&active, &BYTES);
    if is_sync_passed_on() {
        bytes.extend(prepare(&active, &WHOLE));
        // Sync now, or the machine's other file systems could delay the `sync` under test enough to look like a correct
        // wait.
        rustix::fs::sync();
    }
    let changes = prepare(&active, &CHANGES).into_iter();
    let mut names = prepare(&active, &NAMES);
    names.extend(changes.filter(|(name, _, _)| name.ends_with("durable")));
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    // Test data and names separately. Every sync waits for all directory changes, so one new name would block a sync
    // even if that sync ignored its own data.
    for prepared in [bytes, names] {
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
        let calls = call_all(prepared);
        pause(HELD);
        assert_held(&calls);
        drop(frozen);
        assert_all_succeed(&lab, calls);
    }
    assert_same(&lab);
}

#[test]
fn no_change_returns_before_a_second_node_has_it_where_the_class_says_so() {
    let options = LabOptions::default()
        .set("mount.request_deadline_ms", 20_000)
        .set("timers.election_ticks", 40)
        .set("timers.grace_ms", 15_000);
    let lab = lab(options);
    let active = ready(&lab);
    let (waiting, free): (Vec<_>, Vec<_>) = prepare(&active, &CHANGES).into_iter().partition(|(name, _, _)| {
        ["default", "recordings", "durable"]
            .iter()
            .any(|class| name.ends_with(class))
    });
    for standby in lab.others(active.name()) {
        standby.pause().unwrap();
    }
    let began = holdfast_tests::clock::now();
    // Start the calls that must wait first. Once a change in another class has been unreplicated for 100 ms, all
    // changes wait, whatever their class.
    let waiting = call_all(waiting);
    pause(Duration::from_millis(150));
    let mut free = call_all(free);
    pause(Duration::from_millis(400));
    assert_held(&waiting);
    // Some calls in the other classes must have returned. That shows that the class blocked the first calls, and not an
    // expired lease.
    let before = free.len();
    free.retain(|(name, call)| match call.within(Duration::ZERO) {
        Some(outcome) => outcome.map_err(|error| panic!("{name}: {error}")).is_err(),
        None => true,
    });
    assert!(free.len() < before, "nothing returned that waits for no other node");
    for standby in lab.others(active.name()) {
        standby.resume().unwrap();
    }
    // After the grace period the node would correctly lose its role, which another test covers.
    assert!(began.elapsed() < seconds(15), "this machine is too busy for this test");
    assert_all_succeed(&lab, waiting);
    assert_all_succeed(&lab, free);
    assert_same(&lab);
}

#[test]
fn an_fsync_waits_for_every_name_whatever_file_it_is_of() {
    let disks = Disks::ext4([700; 3]);
    let lab = lab(disks.options().set("mount.request_deadline_ms", 20_000));
    let active = ready(&lab);
    let root = active.mnt();
    for name in ["old", "dir", "other"] {
        fs::create_dir(root.join(name)).unwrap();
    }
    fs::write(root.join("old/file"), "old").unwrap();
    File::open(&root).unwrap().sync_all().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let standbys: Vec<_> = lab.others(active.name()).into_iter().cloned().collect();
    let frozen = [0, 1].map(|at| disks.of(standbys[at].name()).freeze());
    // Without an fsync, creating the file waits only until a standby has it in memory.
    let named = write(root.join("dir/new"), "new").within(SOON);
    assert!(matches!(named, Some(Ok(()))), "{named:?}");
    let sync = |path: &str| {
        let path = root.join(path);
        apart(move || File::open(path)?.sync_all())
    };
    let synced = [sync("old/file"), sync("other")];
    for synced in &synced {
        let early = synced.within(Duration::from_millis(800));
        assert!(early.is_none(), "a name elsewhere is on one disk: {early:?}");
    }
    drop(frozen);
    for synced in &synced {
        synced.within(PATIENCE).expect("fsync returns").unwrap();
    }
    assert_same(&lab);
}

#[test]
fn a_file_replaced_by_rename_is_the_old_or_the_new_one_after_a_crash_in_every_class() {
    let lab = lab(LabOptions::default());
    let mut active = ready(&lab);
    for class in CLASSES {
        let root = directory_of(class, &active.mnt());
        fs::write(root.join("file"), version(0)).unwrap();
        File::open(&root).unwrap().sync_all().unwrap();
    }
    for round in 0..3 {
        let replaced = CLASSES.map(|class| replace(active.mnt().join(class)));
        pause(Duration::from_millis(400 + 150 * round));
        for (class, replaced) in CLASSES.iter().zip(&replaced) {
            assert_eq!(
                replaced.within(Duration::ZERO),
                None,
                "{class}: it failed before the crash"
            );
        }
        active.kill().unwrap();
        let next = wait_other(&lab, &active);
        for (class, replaced) in CLASSES.iter().zip(replaced) {
            let last = replaced.within(PATIENCE).expect("it ends with its mount");
            let found = content(&next.mnt().join(class).join("file"));
            let number = version_in(&found).unwrap_or_else(|| panic!("{class}: empty, or a mixture of versions"));
            // In these three classes, a rename returns only after a second node has received it. In the other classes,
            // the last renames may be lost.
            if ["default", "recordings", "durable"].contains(class) {
                assert!(number >= last, "{class}: version {number}, but {last} had been renamed");
            }
        }
        active.start().unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
        active = next;
    }
    assert_same(&lab);
}
