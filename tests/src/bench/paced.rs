//! Records calls in real time. The lateness of a write is the time from when it was due until it returned.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::figures::Figure;
use super::files::noise;
use crate::clock::{now, pause};

/// The number of calls, the number of threads, and the milliseconds of audio in one write.
const RECORDERS: [(u32, u32, u32); 3] = [(200, 4, 200), (1000, 16, 200), (100, 4, 20)];
const BYTES_PER_MS: usize = 16;

pub(super) fn record(prefix: &str, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )?;
    let mut figures = Vec::new();
    for (calls, threads, period_ms) in RECORDERS {
        let files = (0..calls).map(|call| File::create_new(dir.join(format!("{calls}-{call}.raw"))));
        let files = files.collect::<Result<Vec<_>, _>>()?;
        let (audio, period) = (
            noise(period_ms as usize * BYTES_PER_MS),
            Duration::from_millis(period_ms.into()),
        );
        let start = now() + Duration::from_millis(300);
        let recorder = |first: u32| {
            let mut samples = Vec::new();
            for (round, call) in
                (0..).flat_map(|round| (first..calls).step_by(threads as usize).map(move |call| (round, call)))
            {
                let due = start + period * round + period * call / calls;
                pause(due.saturating_duration_since(now()));
                let began = now();
                if began > start + length {
                    break;
                }
                (&files[call as usize]).write_all(&audio)?;
                samples.push((began.elapsed(), due.elapsed()));
            }
            anyhow::Ok(samples)
        };
        let samples = thread::scope(|scope| {
            let all = Vec::from_iter((0..threads).map(|first| scope.spawn(move || recorder(first))));
            all.into_iter()
                .map(|it| it.join().expect("it does not panic"))
                .collect::<Result<Vec<_>>>()
        })?;
        let (mut took, mut late): (Vec<_>, Vec<_>) = samples.into_iter().flatten().unzip();
        took.sort();
        late.sort();
        for (name, sorted, percent) in [
            ("write p50", &took, 50),
            ("write p99", &took, 99),
            ("late p99", &late, 99),
        ] {
            let row = format!("{prefix}{calls} calls every {period_ms} ms: {name}").leak();
            figures.extend(
                sorted
                    .get(sorted.len() * percent / 100)
                    .map(|it| Figure::less(row, "ms", it.as_secs_f64() * 1000.0)),
            );
        }
    }
    Ok(figures)
}

/// Records ten calls, and returns the share of their audio that was written in time.
pub(super) fn share_of_pace(prefix: &str, dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    const CALLS: u32 = 10;
    let mut figures = Vec::new();
    for (threads, period_ms) in [(CALLS, 20_u32), (CALLS, 200), (1, 200)] {
        let (audio, period) = (
            noise(period_ms as usize * BYTES_PER_MS),
            Duration::from_millis(period_ms.into()),
        );
        let files = (0..CALLS).map(|call| File::create_new(dir.join(format!("{threads}-{period_ms}-{call}.raw"))));
        let files = files.collect::<Result<Vec<_>, _>>()?;
        let start = now();
        let recorder = |own: &[File]| {
            let mut writes = 0;
            while start.elapsed() < length {
                let mut file = &own[writes as usize % own.len()];
                file.write_all(&audio)?;
                writes += 1;
                pause((start + period * writes / own.len() as u32).saturating_duration_since(now()));
            }
            anyhow::Ok(writes)
        };
        let writes = thread::scope(|scope| {
            let shares = files.chunks((CALLS / threads) as usize);
            let all = Vec::from_iter(shares.map(|own| scope.spawn(|| recorder(own))));
            let counts = all.into_iter().map(|thread| thread.join().expect("it does not panic"));
            counts.sum::<Result<u32>>()
        })?;
        let percent = 100.0 * (period * writes / CALLS).div_duration_f64(length);
        let row = format!("{prefix}: {threads} threads, every {period_ms} ms: pace").leak();
        figures.push(Figure::more(row, "%", percent.min(100.0)));
    }
    Ok(figures)
}
