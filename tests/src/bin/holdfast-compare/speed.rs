//! Measures the work of a PBX on the replicated storage, and on a local disk of the same guest.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::guests::MOUNT;
use crate::play::PATIENCE;
use crate::site::Site;

/// The names that `speed.sh` prints, with their titles.
pub(crate) const WORKLOADS: [(&str, &str); 4] = [
    ("commits-1", "PostgreSQL's commits per s, 1 client"),
    ("commits-8", "PostgreSQL's commits per s, 8 clients"),
    ("recordings", "Writes to recordings per s"),
    ("start", "Start of a 300 MB database after a crash, s"),
];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Speed {
    pub local: BTreeMap<String, f64>,
    pub replicated: BTreeMap<String, f64>,
}

pub(crate) fn measure(site: &Site) -> Result<Speed> {
    let server = site.wait_redundant(2 * PATIENCE)?;
    let below = |directory: &str| -> Result<BTreeMap<String, f64>> {
        let output = site.guests.run(server, &format!("/opt/compare/speed.sh {directory}"))?;
        let figure = |(name, _): (&str, _)| {
            let value = output.lines().find_map(|it| it.strip_prefix(name)?.trim().parse().ok());
            Ok((
                name.to_owned(),
                value.with_context(|| format!("{name} is missing in {output}"))?,
            ))
        };
        WORKLOADS.into_iter().map(figure).collect()
    };
    let speed = Speed {
        local: below("/mnt")?,
        replicated: below(MOUNT)?,
    };
    ensure!(
        site.wait_redundant(2 * PATIENCE)? == server,
        "the load has moved the PBX"
    );
    Ok(speed)
}
