//! Shows that the cost of an operation does not grow with the amount of data or the number of files.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};

use super::figures::Figure;
use super::{files, usage};
use crate::clock::now;
use crate::lab::Lab;

pub(super) const ROW_PREFIX: &str = "growth: ";
const TENTHS: u64 = 10;
const FILES_PER_TENTH: u64 = 100_000;
const FILES_PER_DIRECTORY: u64 = 1000;
const CREATORS: u64 = 20;
/// The free space needed for three replicas of 10 GiB, with a margin.
const NEEDED_GIB: u64 = 36;

/// Does ten equal pieces of work, and returns the time and the processor time of the last relative to the first.
fn last_to_first(lab: &Lab, work: impl Fn(u64) -> Result<()>) -> Result<[f64; 2]> {
    let mut costs = Vec::new();
    for tenth in 0..TENTHS {
        let (began, used) = (now(), usage::cluster_seconds(lab)?);
        work(tenth)?;
        let cost = [began.elapsed().as_secs_f64(), usage::cluster_seconds(lab)? - used];
        println!(
            "  {} of {TENTHS}: {:.1} s, {:.1} s of processor time",
            tenth + 1,
            cost[0],
            cost[1]
        );
        costs.push(cost);
    }
    Ok([0, 1].map(|which| costs[costs.len() - 1][which] / costs[0][which]))
}

pub(super) fn data(lab: &Lab, mount: &Path) -> Result<Vec<Figure>> {
    let space = rustix::fs::statvfs(lab.dir())?;
    if space.f_bavail * space.f_frsize < NEEDED_GIB << 30 {
        println!(
            "skipped the growth to 10 GiB: it needs {NEEDED_GIB} GiB free in {}",
            lab.dir().display()
        );
        return Ok(Vec::new());
    }
    let (file, block) = (File::create_new(mount.join("growing"))?, files::noise(1 << 20));
    let [time, processor] = last_to_first(lab, |_| {
        (0..1024).try_for_each(|_| (&file).write_all(&block))?;
        Ok(file.sync_all()?)
    })?;
    fs::remove_file(mount.join("growing"))?;
    Ok(vec![
        Figure::less("growth: time of the tenth GiB against the first", "×", time),
        Figure::less(
            "growth: processor time of the tenth GiB against the first",
            "×",
            processor,
        ),
    ])
}

pub(super) fn file_count(lab: &Lab, mount: &Path) -> Result<Vec<Figure>> {
    let directories = FILES_PER_TENTH / FILES_PER_DIRECTORY;
    let create = |tenth: u64, creator: u64| {
        for number in (creator..directories).step_by(CREATORS as usize) {
            let directory = mount.join(format!("many-{tenth}-{number}"));
            fs::create_dir(&directory)?;
            for file in 0..FILES_PER_DIRECTORY {
                File::create_new(directory.join(file.to_string()))?;
            }
        }
        std::io::Result::Ok(())
    };
    let [time, processor] = last_to_first(lab, |tenth| {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..CREATORS).map(|creator| scope.spawn(move || create(tenth, creator))));
            let mut outcomes = threads
                .into_iter()
                .map(|thread| thread.join().expect("a creator does not panic"));
            outcomes.try_for_each(|outcome| outcome.context("creating files"))
        })
    })?;
    Ok(vec![
        Figure::less("growth: time of the tenth 100,000 files against the first", "×", time),
        Figure::less(
            "growth: processor time of the tenth 100,000 files against the first",
            "×",
            processor,
        ),
    ])
}
