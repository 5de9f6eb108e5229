use crate::fixture::{Fixture, comes_true, errno, eventually, map_shared};
use holdfast_fuse_mount::Backend as _;
use holdfast_replicator::write::request::{Failure, Wait};
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::types::Ino;
use rustix::fs::{FallocateFlags, OFlags, SeekFrom, fallocate, fcntl_setfl, seek};
use rustix::io::Errno;
use rustix::mm::{MsyncFlags, msync, munmap};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::process::Command;
use std::thread;

fn read_write(path: &std::path::Path) -> File {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .unwrap()
}

fn read_write_with(path: &std::path::Path, flags: i32) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(flags).open(path).unwrap()
}

fn open_direct(path: &std::path::Path) -> File {
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(libc::O_DIRECT).open(path).unwrap()
}

#[test]
fn bytes_are_read_as_they_were_written() {
    let fs = Fixture::new();
    let data: Vec<u8> = (0..5_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(fs.path("a"), &data).unwrap();
    assert!(fs::read(fs.path("a")).unwrap() == data);
    let file = read_write(&fs.path("a"));
    file.write_at(b"middle", 1_048_570).unwrap();
    drop_caches();
    let mut part = [0; 16];
    file.read_exact_at(&mut part, 1_048_565).unwrap();
    assert_eq!(&part[5..11], b"middle");
    assert_eq!(part[0], data[1_048_565]);
    let stat = fs::metadata(fs.path("a")).unwrap();
    assert_eq!(
        (stat.len(), stat.blocks()),
        (5_000_000, 5_000_000_u64.div_ceil(4096) * 8)
    );
}

fn drop_caches() {
    fs::write("/proc/sys/vm/drop_caches", "3").unwrap();
}

#[test]
fn appends_of_two_processes_are_all_there() {
    let fs = Fixture::new();
    let script = r#"i=0; while [ $i -lt 400 ]; do echo "$1 $i"; i=$((i+1)); done >> "$0""#;
    let start = |who| {
        Command::new("sh")
            .arg("-c")
            .arg(script)
            .arg(fs.path("log"))
            .arg(who)
            .spawn()
            .unwrap()
    };
    let (mut one, mut two) = (start("one"), start("two"));
    assert!(one.wait().unwrap().success() && two.wait().unwrap().success());
    let text = fs::read_to_string(fs.path("log")).unwrap();
    for who in ["one", "two"] {
        let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(who)).collect();
        assert_eq!(lines, (0..400).map(|i| format!(" {i}")).collect::<Vec<_>>());
    }
}

#[test]
fn truncating_shows_zeros_later() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, [7; 10_000]).unwrap();
    let file = read_write(&path);
    file.set_len(5000).unwrap();
    file.set_len(9000).unwrap();
    drop_caches();
    let all = fs::read(&path).unwrap();
    assert!(all.len() == 9000 && all[..5000] == [7; 5000] && all[5000..] == [0; 4000]);
    drop(OpenOptions::new().write(true).truncate(true).open(&path).unwrap());
    assert_eq!(fs::metadata(&path).unwrap().len(), 0);
    assert_eq!(fs::read(&path).unwrap(), b"");
    assert_eq!(errno(file.set_len(i64::MAX as u64)), libc::EFBIG);
}

#[test]
fn direct_io_sees_what_cached_io_wrote() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, [1; 8192]).unwrap();
    let direct = read_write_with(&path, libc::O_DIRECT);
    let cached = File::open(&path).unwrap();
    let mut block = [0; 4096];
    cached.read_exact_at(&mut block, 4096).unwrap();
    direct.read_exact_at(&mut block, 4096).unwrap();
    assert_eq!(block, [1; 4096]);
    direct.write_all_at(&[2; 4096], 4096).unwrap();
    cached.read_exact_at(&mut block, 4096).unwrap();
    assert_eq!(block, [2; 4096]);
    direct.write_all_at(&[3; 100], 8192).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().len(), 8292);
}

#[test]
fn a_shared_mapping_is_written_back() {
    for flags in [0, libc::O_DIRECT] {
        let fs = Fixture::new();
        let path = fs.path("a");
        fs::write(&path, [0; 8192]).unwrap();
        let file = read_write_with(&path, flags);
        let at = map_shared(&file, 0, 8192);
        // SAFETY: The mapping is used within its bounds and unmapped once.
        unsafe {
            at.cast::<u8>().add(5000).copy_from(b"mapped".as_ptr(), 6);
            msync(at, 8192, MsyncFlags::SYNC).unwrap();
            munmap(at, 8192).unwrap();
        }
        drop_caches();
        assert_eq!(&fs::read(&path).unwrap()[5000..5006], b"mapped");
    }
}

#[test]
fn preallocating_punching_and_zeroing() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, [9; 16384]).unwrap();
    let file = read_write(&path);
    let call = |flags, offset, len| fallocate(&file, flags, offset, len);
    call(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 4096, 4096).unwrap();
    call(FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE, 10_000, 100).unwrap();
    let all = fs::read(&path).unwrap();
    assert!(all[..4096] == [9; 4096] && all[4096..8192] == [0; 4096] && all[8192..10_000] == [9; 1808]);
    assert!(all[10_000..10_100] == [0; 100] && all[10_100..] == [9; 6284]);
    call(FallocateFlags::KEEP_SIZE, 16384, 4096).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 16384);
    call(FallocateFlags::empty(), 16384, 4096).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 20480);
    assert_eq!(errno(call(FallocateFlags::COLLAPSE_RANGE, 0, 4096)), libc::EOPNOTSUPP);
}

#[test]
fn holes_can_be_sought() {
    let fs = Fixture::new();
    let file = read_write(&fs.path("a"));
    file.write_all_at(&[1; 4096], 8192).unwrap();
    file.set_len(65536).unwrap();
    let seek = |to| seek(&file, to);
    assert_eq!(seek(SeekFrom::Data(0)).unwrap(), 8192);
    assert_eq!(seek(SeekFrom::Hole(0)).unwrap(), 0);
    assert_eq!(seek(SeekFrom::Hole(8192)).unwrap(), 12288);
    assert_eq!(errno(seek(SeekFrom::Data(12288))), libc::ENXIO);
    assert_eq!(errno(seek(SeekFrom::Hole(65536))), libc::ENXIO);
}

#[test]
fn synchronous_writes_wait_until_committed() {
    let fs = Fixture::new();
    let path = fs.path("a");
    let mut plain = File::create(&path).unwrap();
    plain.write_all(b"x").unwrap();
    assert_eq!(fs.backend.waits().last(), Some(&Wait::Received));
    for flags in [libc::O_SYNC, libc::O_DSYNC, libc::O_DSYNC | libc::O_DIRECT] {
        let mut file = OpenOptions::new().write(true).custom_flags(flags).open(&path).unwrap();
        file.write_all(b"y").unwrap();
        assert_eq!(fs.backend.waits().last(), Some(&Wait::Committed));
    }
    plain.sync_all().unwrap();
    plain.sync_data().unwrap();
    File::open(fs.path(".")).unwrap().sync_all().unwrap();
}

#[test]
fn files_are_copied_by_the_kernel() {
    let fs = Fixture::new();
    fs::write(fs.path("a"), [5; 100_000]).unwrap();
    // `fs::copy` uses `copy_file_range`. The mount does not implement that, so the copy falls back to reads and writes.
    fs::copy(fs.path("a"), fs.path("b")).unwrap();
    assert_eq!(fs::read(fs.path("b")).unwrap(), [5; 100_000]);
}

#[test]
fn the_far_end_of_a_file_can_be_written() {
    let fs = Fixture::new();
    let file = read_write(&fs.path("a"));
    let far = (1 << 44) - 3 * 4096;
    file.write_all_at(b"far", far).unwrap();
    let mut part = [0; 3];
    file.read_exact_at(&mut part, far).unwrap();
    assert_eq!((&part, file.metadata().unwrap().len()), (b"far", far + 3));
    // These offsets exceed the store's maximum file size, although the kernel would accept them.
    assert_eq!(errno(file.write_at(b"xy", (1 << 44) - 2 * 4096)), libc::EFBIG);
    assert_eq!(errno(file.set_len(1 << 44)), libc::EFBIG);
    assert_eq!(errno(file.write_at(b"xy", i64::MAX as u64 - 4000)), libc::EFBIG);
}

/// One page of a shared mapping. Dropping it unmaps the page.
struct Page(*mut std::ffi::c_void);

impl Page {
    fn of(file: &File) -> Self {
        Self::at(file, 0)
    }

    fn at(file: &File, offset: u64) -> Self {
        Self(map_shared(file, offset, 4096))
    }

    fn store(&self, byte: u8) {
        // SAFETY: The mapping exists as long as this value.
        unsafe { self.0.cast::<u8>().write_volatile(byte) }
    }

    fn sync(&self) -> rustix::io::Result<()> {
        // SAFETY: The mapping exists as long as this value.
        unsafe { msync(self.0, 4096, MsyncFlags::SYNC) }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // Write the page back first. `munmap` would do so while it holds this process's memory lock, and the FUSE
        // server in the same process may need that lock to allocate memory for its answer.
        let _synced = self.sync();
        // SAFETY: Nothing uses the mapping after this.
        let _gone = unsafe { munmap(self.0, 4096) };
    }
}

#[test]
fn direct_writes_and_a_mapping_can_take_turns_in_one_page() {
    let fs = Fixture::new();
    let path = fs.path("mapped");
    let mut expected = [0; 4096];
    fs::write(&path, expected).unwrap();
    let direct = open_direct(&path);
    let page = Page::of(&read_write(&path));
    for turn in 1..8_u8 {
        let at = usize::from(turn) * 512;
        page.store(turn);
        direct.write_all_at(&[turn; 512], at as u64).unwrap();
        expected[0] = turn;
        expected[at..at + 512].fill(turn);
    }
    page.sync().unwrap();
    let ino = Ino(direct.metadata().unwrap().ino());
    assert!(fs.backend.read(ino, 0, 4096).unwrap()[..] == expected[..]);
    assert!(fs::read(&path).unwrap() == expected);
}

/// `dd` clears `O_DIRECT` with `fcntl`, as this test does, before it writes a partial block.
#[test]
fn a_refused_write_is_never_read_even_if_o_direct_was_cleared() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, [1; 4096]).unwrap();
    let file = open_direct(&path);
    for flags in [OFlags::DIRECT, OFlags::empty()] {
        fcntl_setfl(&file, flags).unwrap();
        fs.backend.fail_next(Failure::Refused(Refusal::NoSpace));
        assert_eq!(errno(file.write_at(&[2; 4096], 0)), libc::ENOSPC);
        assert!(fs::read(&path).unwrap() == [1; 4096], "{flags:?}");
    }
}

#[test]
fn no_fsync_says_yes_to_what_could_not_be_written_back() {
    const NO_ROOM: Failure = Failure::Refused(Refusal::NoSpace);
    let fs = Fixture::new();
    let path = fs.path("mapped");
    fs::write(&path, [1; 4096]).unwrap();
    let file = read_write(&path);
    let page = Page::of(&file);
    page.store(2);
    fs.backend.fail_next(NO_ROOM);
    page.sync().unwrap_err();
    for _again in 0..3 {
        // The kernel itself reports the error first, at least once for each open file. Repeating the calls checks that
        // the mount keeps reporting it.
        file.sync_all().unwrap_err();
        read_write(&path).sync_data().unwrap_err();
        page.sync().unwrap_err();
    }
    // The loss has been reported. Once the file is closed everywhere, a new open starts with the stored content and no
    // error.
    drop((page, file));
    eventually("a file that nobody has open starts afresh", || {
        read_write(&path).sync_all().is_ok()
    });
    let shown = fs::read(&path).unwrap();
    let mut around = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path)
        .unwrap();
    let mut stored = Vec::new();
    around.read_to_end(&mut stored).unwrap();
    assert!(
        shown == stored,
        "{:?} is shown, {:?} is stored",
        &shown[..2],
        &stored[..2]
    );
    // If no `fsync` has reported a loss yet, the first one must, even in another process. PostgreSQL's checkpointer
    // relies on this when it syncs what other processes wrote.
    fs.backend.fail_next(NO_ROOM);
    // The mapping is in another process. Unmapping writes it back under the process's memory lock, which this process
    // needs in order to answer.
    let store = "import mmap, sys; file = open(sys.argv[1], 'r+b'); mmap.mmap(file.fileno(), 4096)[0] = 3";
    let stored = Command::new("python3").args(["-c", store]).arg(&path).output().unwrap();
    assert_eq!(stored.stderr, b"");
    read_write(&path).sync_all().unwrap_err();
    eventually("it was told", || read_write(&path).sync_all().is_ok());
}

/// From Linux 7.3 on, the kernel keeps the bytes of a refused write in its page cache.
#[test]
fn the_bytes_of_a_refused_write_are_never_read() {
    const OLD: usize = 10_000;
    const LONGER: u64 = 40_000;
    let lengthenings: [fn(&File); 3] = [
        |file| file.set_len(LONGER).unwrap(),
        |file| file.write_all_at(&[0], LONGER - 1).unwrap(),
        |file| fallocate(file, FallocateFlags::empty(), 0, LONGER).unwrap(),
    ];
    // The offsets and lengths of writes within the file, across its end, at its end and beyond it.
    let writes = [
        (100, 50),
        (0, 8192),
        (4000, 200),
        (8192, 12_288),
        (10_000, 50),
        (16_384, 8192),
    ];
    let fs = Fixture::new();
    for (offset, len) in writes {
        for (how, lengthen) in lengthenings.iter().enumerate() {
            for may_map in [false, true] {
                let case = format!("{len} at {offset}, lengthening {how}, may be mapped: {may_map}");
                let path = fs.path(&case);
                let mut stored = vec![1; OLD];
                fs::write(&path, &stored).unwrap();
                assert!(fs::read(&path).unwrap() == stored);
                let file = OpenOptions::new().read(may_map).write(true).open(&path).unwrap();
                fs.backend.fail_next(Failure::Refused(Refusal::NoSpace));
                assert_eq!(errno(file.write_at(&vec![2; len], offset)), libc::ENOSPC);
                assert!(fs::read(&path).unwrap() == stored, "{case}");
                lengthen(&file);
                stored.resize(LONGER as usize, 0);
                assert!(fs::read(&path).unwrap() == stored, "once it is longer: {case}");
            }
        }
    }
}

#[test]
fn a_write_that_is_refused_takes_nothing_from_a_mapping() {
    for failure in [Failure::Refused(Refusal::NoSpace), Failure::Lost] {
        let fs = Fixture::new();
        let path = fs.path("mapped");
        fs::write(&path, [1; 100]).unwrap();
        let file = read_write(&path);
        let page = Page::of(&file);
        page.store(2);
        fs.backend.fail_next(failure);
        file.write_at(b"more", 100).unwrap_err();
        let mut first = [0];
        file.read_exact_at(&mut first, 0).unwrap();
        assert_eq!(first, [2], "{failure}");
        file.sync_all().unwrap();
        drop(page);
        drop_caches();
        assert_eq!(fs::read(&path).unwrap()[0], 2);
    }
}

#[test]
fn what_a_refused_write_may_have_taken_from_a_mapping_is_said() {
    let fs = Fixture::new();
    // Try several times, because the kernel may write the pages back on its own before the write is refused.
    let waited = (0..10).any(|attempt| is_said_of_a_page_that_waits(&fs, attempt));
    assert!(waited, "the kernel was quicker each time");
}

/// Checks that `fsync` fails if a refused write may have discarded a mapped page whose write-back was still queued.
/// Returns false if this attempt did not produce that situation.
fn is_said_of_a_page_that_waits(fs: &Fixture, attempt: u32) -> bool {
    const NO_ROOM: Failure = Failure::Refused(Refusal::NoSpace);
    let [one, other] = ["one", "other"].map(|name| {
        let path = fs.path(&format!("{name}-{attempt}"));
        fs::write(&path, [1; 100]).unwrap();
        read_write(&path)
    });
    let pages = [Page::of(&one), Page::of(&other)];
    pages.iter().for_each(|page| page.store(2));
    // While the backend is suspended, the write-back of the first file's page blocks, and that of the other file's page
    // is queued behind it.
    fs.backend.suspend();
    fs.backend.fail_next(NO_ROOM);
    one.write_at(b"more", 100).unwrap_err();
    if !comes_true(|| fs.backend.held() == 1) {
        fs.backend.resume();
        for file in [&one, &other] {
            let ino = Ino(file.metadata().unwrap().ino());
            let stored = file.sync_all().map(|()| fs.backend.read(ino, 0, 1).unwrap());
            assert!(
                stored.is_err() || stored.unwrap()[..] == [2],
                "fsync said yes to what is gone"
            );
        }
        return false;
    }
    fs.backend.fail_next(NO_ROOM);
    other.write_at(b"more", 100).unwrap_err();
    fs.backend.resume();
    other.sync_all().unwrap_err();
    one.sync_all().unwrap();
    true
}

#[test]
fn what_a_refused_write_over_two_pages_may_have_taken_is_said() {
    let fs = Fixture::new();
    // Try several times, because the kernel may write the pages back on its own before the write is refused.
    let stalled = (0..10).any(|attempt| is_said_of_the_second_page(&fs, attempt));
    assert!(stalled, "the kernel was quicker each time");
}

/// Checks that `fsync` does not succeed if a refused write across two mapped pages has discarded the change in the
/// second. Returns false if this attempt did not produce that situation.
fn is_said_of_the_second_page(fs: &Fixture, attempt: u32) -> bool {
    let path = fs.path(&attempt.to_string());
    fs::write(&path, [1; 8192]).unwrap();
    let file = read_write(&path);
    let ino = Ino(file.metadata().unwrap().ino());
    let pages = [Page::at(&file, 0), Page::at(&file, 4096)];
    pages.iter().for_each(|page| page.store(2));
    fs.backend.suspend();
    fs.backend.fail_next(Failure::Refused(Refusal::NoSpace));
    file.write_at(&[3; 200], 4000).unwrap_err();
    // Read the second page while the first one is being written back. The kernel has marked the page as not up to date,
    // so it fetches the stored bytes and loses the mapped change. From Linux 7.3 on, it keeps the page and answers the
    // read from its cache.
    let reads = {
        let file = file.try_clone().unwrap();
        thread::spawn(move || file.read_exact_at(&mut [0], 5000).unwrap())
    };
    let held = comes_true(|| fs.backend.held() + usize::from(reads.is_finished()) == 2);
    fs.backend.resume();
    reads.join().unwrap();
    let synced = file.sync_all();
    let stored = fs.backend.read(ino, 4096, 1).unwrap();
    assert!(synced.is_err() || stored[..] == [2], "fsync said yes to what is gone");
    held && synced.is_err()
}

#[test]
fn a_hole_that_is_there_is_not_called_undone() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, [1; 4096]).unwrap();
    let file = read_write(&path);
    fs.backend.suspend();
    let punches =
        thread::spawn(move || fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 4096));
    eventually("the hole is made, and waits for its answer", || fs.backend.held() == 1);
    // The mount punches each hole twice, in case a write-back has overwritten the first hole. Here the second pass
    // fails because the node is no longer active.
    fs.backend.fail_next(Failure::NotActive);
    fs.backend.resume();
    assert_eq!(punches.join().unwrap(), Err(Errno::IO));
}

#[test]
fn what_is_appended_after_an_unknown_outcome_goes_to_the_end() {
    let fs = Fixture::new();
    let path = fs.path("a.log");
    let mut log = OpenOptions::new().append(true).create(true).open(&path).unwrap();
    log.write_all(b"one\n").unwrap();
    // The write is carried out, but the kernel gets an error and so does not learn the new size.
    fs.backend.fail_next(Failure::Deadline);
    log.write_all(b"a longer two\n").unwrap_err();
    log.write_all(b"three\n").unwrap();
    log.write_all(b"four\n").unwrap();
    eventually("the kernel shows what is stored", || {
        fs::read(&path).unwrap() == b"one\na longer two\nthree\nfour\n"
    });
    fs.backend.fail_next(Failure::Deadline);
    log.set_len(0).unwrap_err();
    log.write_all(b"five\n").unwrap();
    eventually("it begins anew", || fs::read(&path).unwrap() == b"five\n");
}
