//! Tests what `holdfast check` reports on a real cluster, for identical replicas and for a divergent one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::common::{
    PATIENCE, Pending, all_output, apart::apart, assert_same, lab, lab_for, ready, seconds, start, write_synced,
};
use holdfast_storage::data;
use holdfast_storage::types::Ino;
use holdfast_tests::clock::now;
use holdfast_tests::lab::{CheckVerdict, LabOptions};

/// The offset of a file's last data, after a hole that is far too large to read through.
const FAR: u64 = 5 << 40;

#[test]
fn a_terminal_sees_how_far_it_is() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let written = write_synced(active.mnt().join("large"), vec![7; 40 << 20]);
    written.within(PATIENCE).expect("writing ends").unwrap();
    let in_a_terminal = [
        "script",
        "--quiet",
        "--return",
        "--command",
        "holdfast check",
        "/dev/null",
    ];
    let output = active.exec_within(&in_a_terminal, PATIENCE).unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}");
    let share = |line: &str| line.split_once("] ")?.1.split_once('%')?.0.trim().parse().ok();
    let shares: Vec<u32> = said.split('\r').filter_map(share).collect();
    // The bar is redrawn at a limited rate and removed at the end, so it need not show 100 %.
    assert!(shares.is_sorted() && shares.last() > shares.first(), "{said}");
    assert!(shares[0] < 100 && said.contains(" left"), "{said}");
}

#[test]
fn a_byte_behind_a_hole_of_terabytes_is_compared() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let path = active.mnt().join("sparse");
    let written = start(move || {
        let file = File::create(path)?;
        file.write_all_at(b"first", 0)?;
        file.write_all_at(b"last", FAR)?;
        file.sync_all()?;
        file.metadata().map(|shown| Ino(shown.ino()))
    });
    let ino = written.within(PATIENCE).expect("writing ends").unwrap();
    let directory = active.mnt();
    let longest = start(move || {
        (0..3).try_for_each(|number| {
            let file = File::create(directory.join(format!("longest-{number}")))?;
            file.set_len(holdfast_storage::types::MAX_FILE)
        })
    });
    longest.within(PATIENCE).expect("truncating ends").unwrap();
    // The check must finish within the lab's normal timeout for commands.
    assert_same(&lab);

    // Corrupt the file on a running node, because a restart could repair it by replaying the log.
    let odd = lab.others(active.name())[0].clone();
    let stored = OpenOptions::new()
        .write(true)
        .open(odd.dir().join("store").join(data::path(ino)))
        .unwrap();
    stored.write_all_at(b"L", FAR).unwrap();
    stored.sync_all().unwrap();
    let outcome = lab.check().unwrap();
    assert_eq!(outcome.verdict, CheckVerdict::Different, "{}", outcome.said);
    assert!(
        outcome.said.contains(odd.name()) && outcome.said.contains("/sparse"),
        "{}",
        outcome.said
    );
}

/// A function that makes one change in a directory. The round number selects the change.
type Step = fn(&Path, u64) -> io::Result<()>;

/// Threads that change data, names and attributes as fast as possible until they are stopped.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    workers: Vec<Pending<io::Result<()>>>,
}

impl Load {
    fn start(directory: &Path) -> Self {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let work: [Step; 4] = [overwrite, rename, cut, dress];
        let worker = |(number, step): (usize, Step)| {
            let (stop, done, directory) = (stop.clone(), done.clone(), directory.join(number.to_string()));
            apart(move || {
                fs::create_dir(&directory)?;
                let mut round = 0;
                while !stop.load(Ordering::Relaxed) {
                    step(&directory, round)?;
                    round += 1;
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        };
        let workers = work.into_iter().enumerate().map(worker).collect();
        Self { stop, done, workers }
    }

    fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            worker.within(PATIENCE).expect("a load ends").expect("nothing fails");
        }
        self.done.load(Ordering::Relaxed)
    }
}

fn opened(path: PathBuf) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).write(true).open(path)
}

/// Overwrites a piece of a 64 MiB file at a pseudo-random offset.
fn overwrite(directory: &Path, round: u64) -> io::Result<()> {
    let at = round.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (64 << 20);
    let len = 1 + (at % 40_000) as usize;
    opened(directory.join("file"))?.write_all_at(&vec![round as u8; len], at)
}

/// Creates a file, renames it over another one, and removes a third.
fn rename(directory: &Path, round: u64) -> io::Result<()> {
    let path = |number: u64| directory.join((number % 97).to_string());
    fs::write(directory.join("new"), round.to_le_bytes())?;
    fs::rename(directory.join("new"), path(round))?;
    fs::remove_file(path(round.wrapping_mul(31))).or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })
}

/// Writes to a file and then sets its length, so that it keeps growing and shrinking.
fn cut(directory: &Path, round: u64) -> io::Result<()> {
    let file = opened(directory.join("file"))?;
    file.write_all_at(&[round as u8; 10_000], (round % 61) * 7_777)?;
    file.set_len((round % 53) * 9_001)
}

/// Changes the mode and an extended attribute of one of several files.
fn dress(directory: &Path, round: u64) -> io::Result<()> {
    let path = directory.join((round % 11).to_string());
    let file = opened(path.clone())?;
    file.set_permissions(PermissionsExt::from_mode(0o600 + (round % 8) as u32))?;
    let value = round.to_le_bytes();
    Ok(rustix::fs::setxattr(
        &path,
        "user.round",
        &value,
        rustix::fs::XattrFlags::empty(),
    )?)
}

/// The exit code of `holdfast check` when a node did not answer in time.
const INCOMPLETE: i32 = 2;

/// Under constant changes, checks must find no difference and raise no alarm. `scripts/checks.sh` runs this for longer.
#[test]
fn under_the_heaviest_load_no_difference_is_seen() {
    let length = std::env::var("HOLDFAST_CHECK_SECONDS").map_or(15, |text| text.parse().expect("a number of seconds"));
    let length = Duration::from_secs(length);
    let lab = lab_for(LabOptions::default(), length + seconds(600));
    let active = ready(&lab);
    let load = Load::start(&active.mnt());
    let began = now();
    let (mut checks, mut incomplete, mut said) = (0, 0, now());
    while began.elapsed() < length || checks < 2 {
        for words in [&["holdfast", "check"][..], &["holdfast", "check", "--quick"]] {
            let output = active.exec_within(words, seconds(300)).unwrap();
            let text = all_output(&output);
            if output.status.code() == Some(INCOMPLETE) {
                // A busy node that answers too late must make the check incomplete, and must not be reported as a
                // difference.
                incomplete += 1;
                assert!(incomplete < 10, "{words:?}: {text}");
                continue;
            }
            assert!(output.status.success(), "{words:?}: {text}");
            checks += 1;
            if said.elapsed() > seconds(60) {
                said = now();
                eprintln!("{checks} checks in {:.0?}: {text}", began.elapsed());
            }
        }
        let status = active.exec_within(&["holdfast", "status"], seconds(20)).unwrap();
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        assert!(
            !status.contains("[replicas-differ]") && !status.contains("[corrupt"),
            "{status}"
        );
    }
    for node in lab.nodes() {
        let said = crate::common::log(node, "holdfast");
        assert!(!said.contains("the replicas differ"), "{}", node.log_tails(20));
    }
    let done = load.finish();
    eprintln!(
        "{checks} checks in {:.0?} beside {done} changes: no difference; {incomplete} that a busy node didn't let end",
        began.elapsed()
    );
    assert_same(&lab);
}
