//! Compares Holdfast with and without io_uring.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Result, ensure};

use super::figures::{Figure, megabytes};
use super::files;
use super::run::with_lab;
use crate::clock::now;
use crate::lab::{Lab, LabOptions};
use crate::seccomp::without_io_uring;

const MIB: u64 = 384;

/// Returns the speed of each workload with io_uring, relative to plain system calls.
pub(super) fn io_uring_gain(dir: &Path) -> Result<Vec<Figure>> {
    let measure = || {
        with_lab(dir, LabOptions::default(), |lab, active| {
            queued_work(lab, &active.mnt(), active.name())
        })
    };
    let (with, without) = (measure()?, without_io_uring(measure)?);
    let rows = [
        "io_uring against plain calls: stream",
        "io_uring against plain calls: overwrite of a large file",
        "io_uring against plain calls: holdfast check",
    ];
    let gain = |(row, (with, without)): (_, (f64, f64))| Figure::more(row, "×", with / without);
    Ok(rows.into_iter().zip(with.into_iter().zip(without)).map(gain).collect())
}

/// Runs the workloads that keep several requests in flight, and returns their rates.
fn queued_work(lab: &Lab, mount: &Path, active: &str) -> Result<[f64; 3]> {
    let (file, block) = (File::create_new(mount.join("stream"))?, files::noise(1 << 20));
    let write = || {
        let began = now();
        (0..MIB).try_for_each(|at| file.write_all_at(&block, at << 20))?;
        file.sync_all()?;
        anyhow::Ok(megabytes(MIB << 20, began.elapsed()))
    };
    let (stream, overwrite) = (write()?, write()?);
    // The first check also waits until everything is applied, so only the second one is measured.
    let check = || {
        let began = now();
        ensure!(
            lab.exec(active, &["holdfast", "check"])?.status.success(),
            "holdfast check failed"
        );
        Ok(megabytes(MIB << 20, began.elapsed()))
    };
    check()?;
    Ok([stream, overwrite, check()?])
}
