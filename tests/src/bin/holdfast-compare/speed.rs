//! Measures the work of a PBX on the replicated storage. Each workload asks the same promise of every contender.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::clock::wait_for;

use crate::contender::Contender;
use crate::guests::{MOUNT, NAMES};
use crate::play::PATIENCE;
use crate::site::Site;

/// The contenders take turns, because the host's speed drifts.
pub(crate) const ROUNDS: usize = 3;
/// How long each workload runs in a whole round.
pub(crate) const SECONDS: u64 = 10;
/// How long each workload runs in a short round.
pub(crate) const SHORT_SECONDS: u64 = 3;

const FLUSH_TIME: Duration = Duration::from_millis(4);
/// The flush times that a guest may measure. They include the way through its kernel.
const ACCEPTED_FLUSH_MS: Range<f64> = 4.0..5.0;

const RECORDINGS_SYNCED: &str = "recordings-synced";
const RECORDINGS_CACHED: &str = "recordings-cached";
const RECORDINGS_RECEIVED: &str = "recordings-received";
const SLOW_FLUSH_MS: &str = "slow-flush-ms";
const SLOW_APPENDS: &str = "slow-appends";
const SLOW_VOICEMAILS: &str = "slow-voicemails";
const SLOW_COMMITS_1: &str = "slow-commits-1";
const SLOW_COMMITS_8: &str = "slow-commits-8";

/// The name and the title of each workload. `database.sh` prints the first three.
pub(crate) const WORKLOADS: [(&str, &str); 11] = [
    ("commits-1", "PostgreSQL's commits per s, 1 client"),
    ("commits-8", "PostgreSQL's commits per s, 8 clients"),
    ("start", "Start of a 300 MB database after a crash, s"),
    (RECORDINGS_SYNCED, "Writes to recordings per s, each on two disks"),
    (
        RECORDINGS_CACHED,
        "Writes to recordings per s, cached and synced at the end",
    ),
    (
        RECORDINGS_RECEIVED,
        "Writes to recordings per s, each in two nodes' memory",
    ),
    (SLOW_FLUSH_MS, "4 ms flush: measured time in the slowest guest, ms"),
    (SLOW_APPENDS, "4 ms flush: synced appends per s"),
    (SLOW_VOICEMAILS, "4 ms flush: voicemails per s"),
    (SLOW_COMMITS_1, "4 ms flush: PostgreSQL's commits per s, 1 client"),
    (SLOW_COMMITS_8, "4 ms flush: PostgreSQL's commits per s, 8 clients"),
];

/// The figure of each workload, by its name.
pub(crate) type Speed = BTreeMap<String, f64>;

/// Measures one round. It leaves the site with other settings, so no fault may follow there.
pub(crate) fn measure(site: &Site, seconds: u64) -> Result<Speed> {
    let server = site.wait_redundant(2 * PATIENCE)?;
    let mut speed = Speed::new();
    let printed = site
        .guests
        .run(server, &format!("/opt/compare/database.sh {MOUNT} {seconds}"))?;
    for (name, _) in &WORKLOADS[..3] {
        speed.insert((*name).to_owned(), find_figure(&printed, name)?);
    }

    speed.insert(RECORDINGS_SYNCED.to_owned(), record(site, server, "--synced", seconds)?);
    // A plain write stays in the page cache above DRBD. Holdfast makes the same promise only with write-behind.
    if site.contender == Contender::Holdfast {
        speed.insert(RECORDINGS_RECEIVED.to_owned(), record(site, server, "", seconds)?);
        site.contender.step(&site.guests, server, "write-behind")?;
    }
    speed.insert(RECORDINGS_CACHED.to_owned(), record(site, server, "", seconds)?);

    measure_with_slow_flushes(site, server, seconds, &mut speed)?;

    ensure!(
        site.wait_redundant(2 * PATIENCE)? == server,
        "the load has moved the PBX"
    );
    Ok(speed)
}

/// Slows the flushes of all data disks for good, and adds the rows that are measured with them.
fn measure_with_slow_flushes(site: &Site, server: usize, seconds: u64, speed: &mut Speed) -> Result<()> {
    site.wait_redundant(2 * PATIENCE)?;
    speed.insert(SLOW_FLUSH_MS.to_owned(), slow_down_flushes(site)?);

    for (name, command) in [(SLOW_APPENDS, "append"), (SLOW_VOICEMAILS, "store-voicemails")] {
        site.wait_redundant(2 * PATIENCE)?;
        let rate = measure_in_guest(site, server, &format!("{command} {MOUNT}/{name} {seconds}"))?;
        speed.insert(name.to_owned(), rate);
    }
    site.wait_redundant(2 * PATIENCE)?;
    let printed = site
        .guests
        .run(server, &format!("/opt/compare/database.sh {MOUNT} {seconds} again"))?;
    speed.insert(SLOW_COMMITS_1.to_owned(), find_figure(&printed, "commits-1")?);
    speed.insert(SLOW_COMMITS_8.to_owned(), find_figure(&printed, "commits-8")?);

    // A single client that waits for a flush each time cannot be faster than the disk.
    for name in [SLOW_APPENDS, SLOW_VOICEMAILS, SLOW_COMMITS_1] {
        let rate = speed[name];
        ensure!(
            rate * FLUSH_TIME.as_secs_f64() <= 1.0,
            "{name} has reached {rate:.0} per s, so it did not wait for the flushes"
        );
    }
    if site.contender != Contender::Holdfast {
        for guest in 0..2 {
            site.contender.step(&site.guests, guest, "check-flushes")?;
        }
    }
    Ok(())
}

/// Sets the flush time of each data disk, and checks it in the guest. Returns the longest time, in milliseconds.
fn slow_down_flushes(site: &Site) -> Result<f64> {
    let mut longest_ms = 0.0;
    for (guest, name) in NAMES.into_iter().enumerate() {
        site.guests.set_flush_time(guest, FLUSH_TIME)?;
        // A checkpoint that keeps the disk busy lengthens the flushes for a while.
        let flush_ms = wait_for("the intended flush time", PATIENCE, || {
            let flush_ms = measure_in_guest(site, guest, "time-flush /dev/ubdb")?;
            ensure!(
                ACCEPTED_FLUSH_MS.contains(&flush_ms),
                "a flush takes {flush_ms:.2} ms on {name}; expected {ACCEPTED_FLUSH_MS:?} ms"
            );
            Ok(Some(flush_ms))
        })?;
        longest_ms = flush_ms.max(longest_ms);
    }
    Ok(longest_ms)
}

/// Returns the writes to recordings per second.
fn record(site: &Site, server: usize, options: &str, seconds: u64) -> Result<f64> {
    // The standbys must have finished the work of the previous measurement.
    site.wait_redundant(2 * PATIENCE)?;
    measure_in_guest(
        site,
        server,
        &format!("record {options} {MOUNT}/recordings/speed {seconds}"),
    )
}

/// Runs this program in a guest, and returns the figure that it prints.
fn measure_in_guest(site: &Site, guest: usize, arguments: &str) -> Result<f64> {
    let printed = site
        .guests
        .run(guest, &format!("/opt/compare/holdfast-compare {arguments}"))?;
    printed.parse().with_context(|| format!("{printed} is no number"))
}

/// Returns a workload's figure from the output of `database.sh`.
fn find_figure(printed: &str, name: &str) -> Result<f64> {
    let figure = printed
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    figure.with_context(|| format!("{name} is missing in {printed}"))
}
