//! Imitates what Asterisk, FreePBX and their administrators do with many small requests.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use rand::RngExt as _;
use rustix::fs::{Mode, OFlags, Uid, openat};

use super::figures::Figure;
use super::files::{drop_caches, noise};
use super::requests::counted;
use crate::clock::now;
use crate::process::run_ok;

pub(super) const LISTING_ROW: &str = "ls -lR, warm, per file";
pub(super) const INCLUDE_ROWS: [&str; 2] = ["PHP's includes, cold, per file", "PHP's includes, warm, per file"];
pub(super) const ASTDB_ROW: &str = "a commit of Asterisk's database";
pub(super) const LISTED_FILES: usize = 5000;
pub(super) const INCLUDES: usize = 3000;
const COMMITS: usize = 300;
const NOBODY: Uid = Uid::from_raw_unchecked(65534);
const LIMIT: Duration = Duration::from_secs(120);

/// Asterisk uses SQLite's defaults: a journal that each commit creates and deletes, and full syncs.
const ASTDB: &str = "
import sqlite3, sys, time
database = sqlite3.connect(sys.argv[1])
database.execute('CREATE TABLE astdb(key VARCHAR(256), value VARCHAR(256), PRIMARY KEY(key))')
began = time.monotonic()
for number in range(int(sys.argv[2])):
    database.execute('INSERT OR REPLACE INTO astdb VALUES (?, ?)', (f'/registrar/{number % 100}', f'{number:200}'))
    database.commit()
print(time.monotonic() - began)
";

/// Measures work on this many files.
fn per_file(row: &'static str, dir: &Path, files: usize, work: impl FnOnce() -> Result<()>) -> Result<Vec<Figure>> {
    counted(dir, || {
        let began = now();
        work()?;
        let each_us = began.elapsed().as_secs_f64() * 1e6 / files as f64;
        Ok((Figure::less(row, "µs", each_us), files as f64))
    })
}

/// Creates files of 300 bytes to `size_max`, and returns their paths relative to `dir`.
fn fill(dir: &Path, files: usize, per_directory: usize, size_max: usize) -> Result<Vec<PathBuf>> {
    let contents = noise(size_max);
    let create = |number: usize| {
        let directory = number / per_directory;
        let directory = PathBuf::from(format!("module-{}/part-{directory}", directory / 10));
        fs::create_dir_all(dir.join(&directory))?;
        let path = directory.join(format!("a-name-of-some-length-{number}"));
        fs::write(dir.join(&path), &contents[..rand::rng().random_range(300..=size_max)])?;
        Ok(path)
    };
    (0..files).map(create).collect()
}

pub(super) fn listing(dir: &Path, files: usize) -> Result<Vec<Figure>> {
    fill(dir, files, 500, 1000)?;
    drop_caches()?;
    let list = || {
        run_ok(
            Command::new("sh").args(["-c", "ls -lR >/dev/null"]).current_dir(dir),
            LIMIT,
        )
        .map(drop)
    };
    let mut figures = per_file("ls -lR, cold, per file", dir, files, list)?;
    figures.extend(per_file(LISTING_ROW, dir, files, list)?);
    Ok(figures)
}

/// Reads the files as a user who does not own them. The paths begin at `dir`, as they do below a unit's bind.
pub(super) fn includes(dir: &Path, files: usize) -> Result<Vec<Figure>> {
    let paths = fill(dir, files, 10, 16_000)?;
    let top = File::open(dir)?;
    let include_all = || {
        rustix::thread::set_thread_uid(NOBODY)?;
        for path in &paths {
            let mut file = File::from(openat(&top, path, OFlags::RDONLY, Mode::empty())?);
            let mut contents = vec![0; file.metadata()?.len() as usize];
            file.read_exact(&mut contents)?;
        }
        anyhow::Ok(())
    };
    let run = || thread::scope(|scope| scope.spawn(include_all).join().expect("it does not panic"));
    drop_caches()?;
    let [cold, warm] = INCLUDE_ROWS;
    let mut figures = per_file(cold, dir, files, run)?;
    // The kernel queries a file's attributes once more after it has read the file.
    figures.extend(per_file("PHP's includes, second time, per file", dir, files, run)?);
    figures.extend(per_file(warm, dir, files, run)?);
    Ok(figures)
}

pub(super) fn astdb(dir: &Path) -> Result<Vec<Figure>> {
    counted(dir, || {
        let mut python = Command::new("python3");
        python.args(["-c", ASTDB]).arg(dir.join("astdb.sqlite3"));
        let seconds: f64 = run_ok(python.arg(COMMITS.to_string()), LIMIT)?.trim().parse()?;
        let figure = Figure::less(ASTDB_ROW, "ms", seconds * 1000.0 / COMMITS as f64);
        Ok((figure, COMMITS as f64))
    })
}

/// Runs `work` on a new ext4 with a journal, which the local disk may lack. Its image is in `dir`.
pub(super) fn with_journal<T>(dir: &Path, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let (image, point) = (dir.join("image"), dir.join("journalled"));
    fs::create_dir(&point)?;
    // The image has no holes, whose allocation would slow the syncs down.
    fs::write(&image, vec![0; 128 << 20])?;
    let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
    run_ok(Command::new("mkfs.ext4").args(["-q", "-E", options]).arg(&image), LIMIT)?;
    run_ok(
        Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&point),
        LIMIT,
    )?;
    let outcome = work(&point);
    run_ok(Command::new("umount").arg(&point), LIMIT)?;
    outcome
}
