//! The final checks, which compare everything that was acknowledged with the data that the cluster holds.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::client::{Ack, Endpoint, psql};
use super::unit::{Noted, verify as verify_file};
use crate::clock::wait_for;
use crate::lab::{CheckVerdict, Lab};
use crate::process::run_ok;

/// The result of one check, with a sentence that describes it to the user.
#[derive(Debug)]
pub struct Finding {
    pub holds: bool,
    pub sentence: String,
}

impl Finding {
    pub(super) fn of(what: &str, outcome: Result<String>) -> Self {
        match outcome {
            Ok(sentence) => Self { holds: true, sentence },
            Err(error) => Self {
                holds: false,
                sentence: format!("{what}: {error:#}"),
            },
        }
    }
}

/// Checks that every acknowledged transaction is in the database.
pub fn transactions(endpoint: &Endpoint, acks: &[Ack]) -> Finding {
    let look = || -> Result<String> {
        if acks.is_empty() {
            bail!("none was ever acknowledged");
        }
        // A failed query is retried, since a switchover may still be finishing. A result with missing rows is never
        // retried.
        let there = wait_for("an answer from PostgreSQL", Duration::from_secs(20), || {
            let mut query = psql(endpoint)?;
            query.args(["-c", "SELECT number FROM demo ORDER BY number"]);
            run_ok(&mut query, Duration::from_secs(10)).map(Some)
        })?;
        let there: BTreeSet<u64> = there.lines().filter_map(|line| line.trim().parse().ok()).collect();
        let missing: Vec<u64> = acks
            .iter()
            .map(|ack| ack.number)
            .filter(|number| !there.contains(number))
            .collect();
        if let Some(first) = missing.first() {
            bail!(
                "{} of {} acknowledged transactions are missing, the first is {first}",
                missing.len(),
                acks.len()
            );
        }
        Ok(format!("all {} acknowledged transactions are there", acks.len()))
    };
    Finding::of("transactions", look())
}

/// Checks every acknowledged byte of the recordings and the log file, as read on the active node.
pub fn files(lab: &Lab, active: &str) -> [Finding; 2] {
    let mount = lab.node(active).mnt();
    [
        Finding::of(
            "recordings",
            scratch(lab, &mount.join("pbx/recordings"), "recorder", "of recordings"),
        ),
        log(lab, active),
    ]
}

/// Checks every acknowledged byte that the demo's `logger` unit wrote, as read on the active node.
pub fn log(lab: &Lab, active: &str) -> Finding {
    let directory = lab.node(active).mnt().join("log");
    Finding::of("log", scratch(lab, &directory, "logger", "of the log"))
}

/// Returns the acknowledged writes that this unit recorded on all nodes.
pub fn noted(lab: &Lab, unit: &str) -> Result<Noted> {
    let mut noted = Noted::default();
    for node in lab.nodes() {
        noted.read(&node.dir().join(format!("{unit}.acks")))?;
    }
    Ok(noted)
}

fn scratch(lab: &Lab, scratch: &Path, unit: &str, what: &str) -> Result<String> {
    let ends = noted(lab, unit)?.ends;
    if ends.is_empty() {
        bail!("nothing was ever acknowledged");
    }
    for (name, end) in &ends {
        verify_file(&scratch.join(name), name, *end)?;
    }
    let bytes: u64 = ends.values().sum();
    Ok(format!(
        "all {bytes} acknowledged bytes {what} in {} file(s) are there and intact",
        ends.len()
    ))
}

/// Checks that the three replicas are equal.
pub fn replicas(lab: &Lab) -> Finding {
    let look = || -> Result<String> {
        let outcome = lab.check().context("`holdfast check`")?;
        match outcome.verdict {
            CheckVerdict::Same => Ok("`holdfast check` finds the three replicas equal".to_owned()),
            CheckVerdict::Different => bail!("`holdfast check` found differences:\n{}", outcome.said),
            CheckVerdict::CouldNotCheck => bail!("`holdfast check` could not check:\n{}", outcome.said),
        }
    };
    Finding::of("replicas", look())
}

/// Checks that no two nodes held the VIP, accepted writes or answered reads at the same time.
pub fn one_writer(verdict: &super::sampler::Verdict) -> Vec<Finding> {
    if verdict.violations.is_empty() {
        let sentence = format!(
            "in {} samples, no two nodes held the VIP, accepted writes or served reads at the same time",
            verdict.looks
        );
        // A sampler that never saw even one node serve could not have detected two, so that counts as a failure.
        let holds = verdict.found.iter().all(|found| *found > 0);
        return vec![Finding { holds, sentence }];
    }
    verdict
        .violations
        .iter()
        .map(|sentence| Finding {
            holds: false,
            sentence: sentence.clone(),
        })
        .collect()
}
