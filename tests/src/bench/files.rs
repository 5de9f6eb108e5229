//! Workloads on plain files.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rustix::fs::{XattrFlags, setxattr};

use super::figures::{Figure, Laps, megabytes, rate};
use super::requests::counted;
use crate::clock::{Deadline, now, pause};
use crate::process::run_ok;

pub const APPEND: usize = 4 << 10;
pub const PAGE: usize = 8 << 10;
const PAGES: u64 = 32 << 10;
pub(super) const STREAM_MIB: usize = 768;
pub(super) const SMALL_FILES: usize = 1500;
/// How long the warm `stat` workload repeats. One pass over cached files is too short to time.
const WARM_FOR: Duration = Duration::from_millis(200);
const DU_PASSES: usize = 10;
/// The number of simultaneous recordings. Like PBX recorders, each writes 200 ms of audio at a time.
const RECORDINGS: usize = 200;
pub(super) const PIECE: usize = 3200;
const PIECE_EVERY: Duration = Duration::from_millis(200);
const RECORDERS: usize = 4;

pub const APPEND_ROW: &str = "4 KiB append + fdatasync";
pub const OVERWRITE_ROW: &str = "8 KiB overwrite + fdatasync";
pub const TOGETHER_ROW: &str = "4 KiB append + fdatasync, 16 clients";
pub const RECORD_ROW: &str = "200 recordings, 3200-byte writes";
pub(super) const RECORD_DEFAULT_ROW: &str = "200 recordings, class default";
pub(super) const WRITE_BEHIND_ROW: &str = "200 recordings, write-behind";
pub(super) const STREAM_ROW: &str = "stream: write + fsync";
pub const TOGETHER: usize = 16;

pub(super) fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::rng().fill(&mut bytes[..]);
    bytes
}

pub(super) fn set_class(dir: &Path, class: &str) -> Result<()> {
    setxattr(dir, "holdfast.class", class.as_bytes(), XattrFlags::empty())
        .with_context(|| format!("setting the class of {} to {class}", dir.display()))
}

fn create(path: &Path) -> Result<File> {
    File::create_new(path).with_context(|| format!("creating {}", path.display()))
}

/// Syncs and drops the kernel's caches, so that the next access reads from the disk.
pub(super) fn drop_caches() -> Result<()> {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3\n").context("dropping the page cache")
}

/// Imitates a log: appends a record and syncs it before the next one.
pub fn append_and_sync(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let (mut file, record) = (create(&dir.join("log"))?, noise(APPEND));
    let (deadline, mut laps) = (Deadline::after(length), Laps::default());
    laps.begin();
    while !deadline.passed() {
        file.write_all(&record)?;
        file.sync_data()?;
        laps.lap();
    }
    Ok(vec![Figure::less(APPEND_ROW, "µs", laps.mean())])
}

/// Runs the workload of `append_and_sync` in many threads, each with its own file, so that they can share disk syncs.
pub fn append_together(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let logs = (0..TOGETHER).map(|client| create(&dir.join(format!("log{client}"))));
    let logs: Vec<File> = logs.collect::<Result<_>>()?;
    let (record, began) = (noise(APPEND), now());
    let client = |mut log: File| -> Result<u64> {
        let (deadline, mut done) = (Deadline::after(length), 0);
        while !deadline.passed() {
            log.write_all(&record)?;
            log.sync_data()?;
            done += 1;
        }
        Ok(done)
    };
    let done = std::thread::scope(|scope| {
        let clients: Vec<_> = logs.into_iter().map(|log| scope.spawn(|| client(log))).collect();
        let done = clients
            .into_iter()
            .map(|client| client.join().expect("a client doesn't panic"));
        done.sum::<Result<u64>>()
    })?;
    Ok(vec![Figure::more(
        TOGETHER_ROW,
        "/s",
        rate(done as f64, began.elapsed()),
    )])
}

/// Imitates a database table: overwrites a page at a random offset and syncs it before the next one.
pub fn overwrite_and_sync(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let mut file = create(&dir.join("table"))?;
    let block = noise(1 << 20);
    for _ in 0..PAGES * PAGE as u64 / block.len() as u64 {
        file.write_all(&block)?;
    }
    file.sync_all()?;
    let (deadline, mut laps) = (Deadline::after(length), Laps::default());
    laps.begin();
    while !deadline.passed() {
        let page = rand::rng().random_range(0..PAGES);
        file.write_all_at(&block[..PAGE], page * PAGE as u64)?;
        file.sync_data()?;
        laps.lap();
    }
    Ok(vec![Figure::less(OVERWRITE_ROW, "µs", laps.mean())])
}

pub fn stream(dir: &Path) -> Result<Vec<Figure>> {
    stream_of(dir, STREAM_MIB)
}

/// Writes and syncs a new file, and returns its rate in MB/s.
fn write_stream(path: &Path, mib: usize) -> Result<f64> {
    let (mut file, block) = (create(path)?, noise(1 << 20));
    let began = now();
    for _ in 0..mib {
        file.write_all(&block)?;
    }
    file.sync_all()?;
    Ok(megabytes((mib * block.len()) as u64, began.elapsed()))
}

/// Writes three streams at once, as three nodes on one disk must. Returns the rate of the slowest.
pub(super) fn three_streams(dir: &Path, mib: usize) -> Result<Figure> {
    let rates = std::thread::scope(|scope| {
        let writers = ["1", "2", "3"].map(|name| scope.spawn(move || write_stream(&dir.join(name), mib)));
        let rates = writers
            .into_iter()
            .map(|writer| writer.join().expect("it does not panic"));
        rates.collect::<Result<Vec<f64>>>()
    })?;
    Ok(Figure::more(
        STREAM_ROW,
        "MB/s",
        rates.into_iter().fold(f64::MAX, f64::min),
    ))
}

pub(super) fn stream_of(dir: &Path, mib: usize) -> Result<Vec<Figure>> {
    let path = dir.join("stream");
    let mut block = vec![0; 1 << 20];
    let bytes = (mib * block.len()) as u64;
    let write = || Ok((Figure::more(STREAM_ROW, "MB/s", write_stream(&path, mib)?), mib as f64));
    let mut figures = counted(dir, write)?;
    drop_caches()?;
    for row in ["stream: read, cold", "stream: read, warm"] {
        let (mut file, began) = (File::open(&path)?, now());
        while file.read(&mut block)? > 0 {}
        figures.push(Figure::more(row, "MB/s", megabytes(bytes, began.elapsed())));
    }
    Ok(figures)
}

pub(super) fn small_files_of(dir: &Path, count: usize) -> Result<Vec<Figure>> {
    let paths: Vec<PathBuf> = (0..count).map(|number| dir.join(format!("f{number:06}"))).collect();
    let content = noise(4096);
    let each = |row, what: &dyn Fn(&Path) -> Result<()>| {
        let began = now();
        for path in &paths {
            what(path).with_context(|| format!("{row}: {}", path.display()))?;
        }
        anyhow::Ok(Figure::more(row, "/s", rate(count as f64, began.elapsed())))
    };
    let made = each("4 KiB files: create + fsync", &|path| {
        let mut file = create(path)?;
        file.write_all(&content)?;
        Ok(file.sync_all()?)
    })?;
    let stat = |path: &Path| {
        let len = fs::metadata(path)?.len();
        anyhow::ensure!(len == content.len() as u64, "{len} bytes long");
        Ok(())
    };
    let mut figures = vec![made, each("4 KiB files: stat, first pass", &stat)?];
    let (began, mut done) = (now(), 0);
    while began.elapsed() < WARM_FOR {
        paths.iter().try_for_each(|path| stat(path))?;
        done += count;
    }
    figures.push(Figure::more(
        "4 KiB files: stat, warm",
        "/s",
        rate(done as f64, began.elapsed()),
    ));
    // The minimal FUSE file system in `floor` cannot list a directory, so `du` is skipped there.
    if fs::read_dir(dir)?.all(|entry| entry.is_ok()) {
        du(dir, 1)?;
        let per_second = rate((DU_PASSES * count) as f64, du(dir, DU_PASSES)?);
        figures.push(Figure::more("4 KiB files: du, warm", "/s", per_second));
    }
    drop_caches()?;
    let cold = each("4 KiB files: stat, cold", &stat)?;
    let gone = each("4 KiB files: unlink", &|path| Ok(fs::remove_file(path)?))?;
    figures.extend([cold, gone]);
    Ok(figures)
}

/// Times one `du` that walks the directory several times. Without `--count-links`, it would skip the repetitions.
fn du(dir: &Path, passes: usize) -> Result<Duration> {
    let (mut du, began) = (Command::new("du"), now());
    du.args(["--summarize", "--count-links"]).args(vec![dir; passes]);
    run_ok(&mut du, Duration::from_secs(120))?;
    Ok(began.elapsed())
}

/// Appends to many recordings as fast as possible, and syncs them only at the end.
pub fn record(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let (bytes, start) = (AtomicU64::new(0), Barrier::new(RECORDERS + 1));
    let piece = noise(PIECE);
    let recorder = |number: usize| -> Result<Laps> {
        let open = |call| {
            OpenOptions::new()
                .create_new(true)
                .append(true)
                .mode(0o644)
                .open(dir.join(format!("call{call:05}")))
        };
        let calls: Result<Vec<File>, _> = (number..RECORDINGS).step_by(RECORDERS).map(open).collect();
        start.wait();
        let (calls, mut laps) = (calls.context("creating recordings")?, Laps::default());
        let deadline = Deadline::after(length);
        laps.begin();
        for mut call in calls.iter().cycle() {
            if deadline.passed() {
                break;
            }
            call.write_all(&piece)?;
            bytes.fetch_add(PIECE as u64, Ordering::Relaxed);
            laps.lap();
        }
        for call in &calls {
            call.sync_all()?;
        }
        Ok(laps)
    };
    let recorder = &recorder;
    let (all, took) = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..RECORDERS)
            .map(|number| scope.spawn(move || recorder(number)))
            .collect();
        start.wait();
        let began = now();
        let mut all = Laps::default();
        for thread in threads {
            all.add(&thread.join().expect("a recorder doesn't panic")?);
        }
        anyhow::Ok((all, began.elapsed()))
    })?;
    Ok(vec![
        Figure::more(RECORD_ROW, "MB/s", megabytes(bytes.into_inner(), took)),
        Figure::less("200 recordings, p99 of a write", "µs", all.quantile(0.99)),
    ])
}

/// Runs `record` and reports its results under another name.
pub(super) fn record_as(row: &'static str, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let rows = [row, format!("{row}, p99").leak()];
    let figures = record(dir, length)?.into_iter().zip(rows);
    Ok(figures.map(|(figure, row)| Figure { row, ..figure }).collect())
}

/// Records calls in real time until it is told to stop.
pub struct Recorders {
    calls: Vec<File>,
}

impl Recorders {
    pub fn new(dir: &Path) -> Result<Self> {
        let open = |call| create(&dir.join(format!("call{call:05}")));
        let calls = (0..RECORDINGS).map(open).collect::<Result<_>>()?;
        Ok(Self { calls })
    }

    /// Records until `stop` is set. Returns the write latencies, grouped by the value of `phase` when each write began.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn run<const PHASES: usize>(&self, phase: &AtomicUsize, stop: &AtomicBool) -> Result<[Laps; PHASES]> {
        let (piece, began) = (noise(PIECE), now());
        let recorder = |calls: &[File]| -> Result<[Laps; PHASES]> {
            let mut laps = std::array::from_fn(|_| Laps::default());
            let (mut due, every) = (Duration::ZERO, PIECE_EVERY / u32::try_from(calls.len())?);
            for mut call in calls.iter().cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                pause(due.saturating_sub(began.elapsed()));
                due += every;
                let laps = &mut laps[phase.load(Ordering::Relaxed)];
                laps.begin();
                call.write_all(&piece)?;
                laps.lap();
            }
            Ok(laps)
        };
        std::thread::scope(|scope| {
            let parts = self.calls.chunks(RECORDINGS / RECORDERS);
            let threads: Vec<_> = parts.map(|calls| scope.spawn(|| recorder(calls))).collect();
            let mut all: [Laps; PHASES] = std::array::from_fn(|_| Laps::default());
            for thread in threads {
                let laps = thread.join().expect("a recorder doesn't panic")?;
                all.iter_mut().zip(&laps).for_each(|(all, laps)| all.add(laps));
            }
            Ok(all)
        })
    }
}
