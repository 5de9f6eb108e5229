//! The measurements inside a guest that depend on the time of a disk's flush.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::clock::{Deadline, now};

const BLOCK: [u8; 4096] = [0x55; 4096];
const FLUSH_SAMPLES: usize = 101;

/// Returns the median time of a flush of this block device, in milliseconds. The device may be in use.
pub(crate) fn measure_flush_ms(device: &Path) -> Result<f64> {
    let disk = File::open(device).with_context(|| format!("opening {}", device.display()))?;
    let mut times = Vec::new();
    for _ in 0..FLUSH_SAMPLES {
        let began = now();
        disk.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times[FLUSH_SAMPLES / 2].as_secs_f64() * 1000.0)
}

/// Appends blocks to one file in a new directory, and calls `fdatasync` after each. Returns the appends per second.
pub(crate) fn measure_appends(directory: &Path, time: Duration) -> Result<f64> {
    fs::create_dir(directory)?;
    let mut file = File::create_new(directory.join("appended"))?;
    measure_rate(time, |_| {
        file.write_all(&BLOCK)?;
        file.sync_data()
    })
}

/// Stores messages of one block in a new directory, each durably and atomically. Returns the messages per second.
pub(crate) fn measure_voicemails(directory: &Path, time: Duration) -> Result<f64> {
    fs::create_dir(directory)?;
    let mailbox = File::open(directory)?;
    measure_rate(time, |number| {
        let temporary = directory.join(format!("tmp{number}"));
        let mut file = File::create_new(&temporary)?;
        file.write_all(&BLOCK)?;
        file.sync_all()?;
        drop(file);
        fs::rename(temporary, directory.join(format!("msg{number}")))?;
        mailbox.sync_all()
    })
}

/// Repeats `work` with ascending numbers for this long. Returns the repetitions per second.
fn measure_rate(time: Duration, mut work: impl FnMut(u32) -> io::Result<()>) -> Result<f64> {
    let began = now();
    let deadline = Deadline::after(time);
    let mut count = 0;
    while !deadline.passed() {
        work(count)?;
        count += 1;
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}
