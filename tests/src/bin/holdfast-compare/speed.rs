//! Measures the work of a PBX on the replicated storage. Each workload asks the same promise of every contender.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::contender::Contender;
use crate::guests::MOUNT;
use crate::play::PATIENCE;
use crate::site::Site;

/// The contenders take turns, because the host's speed drifts.
pub(crate) const ROUNDS: usize = 3;
const RECORDING_SECONDS: u64 = 10;

const RECORDINGS_SYNCED: &str = "recordings-synced";
const RECORDINGS_CACHED: &str = "recordings-cached";
const RECORDINGS_RECEIVED: &str = "recordings-received";

/// The name and the title of each workload. `database.sh` prints the first three.
pub(crate) const WORKLOADS: [(&str, &str); 6] = [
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
];

/// The figure of each workload, by its name.
pub(crate) type Speed = BTreeMap<String, f64>;

/// Measures one round. It leaves the site with other settings, so no fault may follow there.
pub(crate) fn measure(site: &Site) -> Result<Speed> {
    let server = site.wait_redundant(2 * PATIENCE)?;
    let mut speed = Speed::new();
    let printed = site.guests.run(server, &format!("/opt/compare/database.sh {MOUNT}"))?;
    for (name, _) in &WORKLOADS[..3] {
        let figure = printed
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let figure = figure.with_context(|| format!("{name} is missing in {printed}"))?;
        speed.insert((*name).to_owned(), figure);
    }

    speed.insert(RECORDINGS_SYNCED.to_owned(), record(site, server, "--synced")?);
    // A plain write stays in the page cache above DRBD. Holdfast makes the same promise only with write-behind.
    if site.contender == Contender::Holdfast {
        speed.insert(RECORDINGS_RECEIVED.to_owned(), record(site, server, "")?);
        site.contender.step(&site.guests, server, "write-behind")?;
    }
    speed.insert(RECORDINGS_CACHED.to_owned(), record(site, server, "")?);

    ensure!(
        site.wait_redundant(2 * PATIENCE)? == server,
        "the load has moved the PBX"
    );
    Ok(speed)
}

/// Returns the writes to recordings per second.
fn record(site: &Site, server: usize, options: &str) -> Result<f64> {
    // The standbys must have finished the work of the previous measurement.
    site.wait_redundant(2 * PATIENCE)?;
    let command =
        format!("/opt/compare/holdfast-compare record {options} {MOUNT}/recordings/speed {RECORDING_SECONDS}");
    let printed = site.guests.run(server, &command)?;
    printed.parse().with_context(|| format!("{printed} is no number"))
}
