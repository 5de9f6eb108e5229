//! Runs the workload under random faults for a given time, and then verifies all acknowledged data. A seed
//! determines the faults: crashes and pauses of nodes or single daemons, disk replacements, link cuts and switchovers.
//!
//! Only one node at a time loses its unsynced data, and only when all three are up to date. Another node then still has
//! the acknowledged writes, so even the unsynced ones must survive. Pauses and cuts lose no data, so two of them may
//! happen at once.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{CALLS, PASSED, lab_options, verify_all};
use crate::clock::{now, pause};
use crate::faults::Faults;
use crate::lab::program::{own_program, say, with_lab};
use crate::lab::{Lab, cluster_status};
use crate::workload::client::Client;
use crate::workload::sampler::Watcher;
use crate::workload::{prepare_database, verify};

/// The service must be back within this time after a round's faults were undone.
const BACK_LIMIT: Duration = Duration::from_secs(60);
const UP_TO_DATE_LIMIT: Duration = Duration::from_secs(300);
const CHECK_EVERY: u32 = 10;

struct Soak<'a> {
    lab: &'a Lab,
    began: Instant,
    faults: Faults<'a>,
    counts: BTreeMap<&'static str, u32>,
    outages: Vec<Duration>,
}

/// Runs the soak test on a lab in `dir`. Returns true if all checks pass.
pub fn run(dir: &Path, length: Duration, seed: u64) -> Result<bool> {
    let began = now();
    say(
        began,
        &format!("random faults for {} s, with seed {seed}", length.as_secs()),
    );
    with_lab(dir, lab_options(CALLS)?, |lab| {
        let soak = Soak {
            lab,
            began,
            faults: Faults::new(lab, seed),
            counts: BTreeMap::new(),
            outages: Vec::new(),
        };
        soak.course(length)
    })
}

impl Soak<'_> {
    fn course(mut self, length: Duration) -> Result<bool> {
        let endpoint = prepare_database(self.lab)?;
        let watcher = Watcher::start(&own_program()?, self.lab.dir())?;
        let client = Client::start(endpoint);
        let mut round = 0;
        while self.began.elapsed() < length {
            round += 1;
            self.round(round, &client).with_context(|| format!("round {round}"))?;
            if round % CHECK_EVERY == 0 {
                self.check()?;
            }
        }
        pause(Duration::from_secs(2));
        let acks = client.stop();
        let seen = watcher.finish()?;
        // The last fault may have replaced a disk, so a resync may still be running.
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        say(self.began, "verifying the data");
        let findings = verify_all(self.lab, &acks, &seen)?;
        println!("\n{}", self.summary(round));
        Ok(verify::report(&findings, PASSED))
    }

    fn round(&mut self, round: u32, client: &Client) -> Result<()> {
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        let active = self.lab.wait_active(BACK_LIMIT)?;
        self.faults.pause(200, 4000);
        let began = now();
        let (faults, story) = self.faults.round(&active)?;
        let held = began.elapsed();
        client.wait_commit_after(now(), BACK_LIMIT)?;
        let outage = outage(client, began);
        self.outages.push(outage);
        for fault in faults {
            *self.counts.entry(fault.name()).or_default() += 1;
        }
        say(
            self.began,
            &format!(
                "round {round}: {story} That lasted {:.1} s, and the longest time without a commit was {:.1} s.",
                held.as_secs_f64(),
                outage.as_secs_f64()
            ),
        );
        Ok(())
    }

    fn check(&self) -> Result<()> {
        self.lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        verify::replicas(self.lab).into_result()?;
        let view = self.lab.status()?;
        let resident: Vec<String> = self
            .lab
            .nodes()
            .iter()
            .map(|node| {
                let bytes = cluster_status::entry(&view, node.name())["resident_bytes"].as_u64();
                format!("{} {} MiB", node.name(), bytes.unwrap_or(0) >> 20)
            })
            .collect();
        say(
            self.began,
            &format!("the replicas are the same; memory: {}", resident.join(", ")),
        );
        Ok(())
    }

    fn summary(&self, rounds: u32) -> String {
        let mut out = format!("{rounds} rounds:");
        for (kind, count) in &self.counts {
            let _ = write!(out, " {count} × {kind},");
        }
        let mut outages = self.outages.clone();
        outages.sort();
        let at = |share: usize| outages.get(outages.len() * share / 100).or(outages.last());
        let seconds = |outage: Option<&Duration>| outage.map_or(0.0, Duration::as_secs_f64);
        let _ = write!(
            out,
            "\nlongest time without a commit per round: median {:.1} s, p90 {:.1} s, maximum {:.1} s",
            seconds(at(50)),
            seconds(at(90)),
            seconds(outages.last())
        );
        out
    }
}

/// Returns the longest time without an acknowledged commit since `since`.
fn outage(client: &Client, since: Instant) -> Duration {
    let acks = client.acks();
    let from = acks.partition_point(|ack| ack.at < since).saturating_sub(1);
    let pairs = acks[from..].windows(2);
    let silences = pairs.map(|pair| pair[1].at - pair[0].at);
    // If nothing was acknowledged before the fault, the first gap is counted from the fault.
    let first = acks.first().map(|ack| ack.at.saturating_duration_since(since));
    silences.chain(first).max().expect("a commit was waited for")
}
