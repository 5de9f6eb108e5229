//! The final checks, which compare everything that was acknowledged with the data that the cluster holds.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::client::{Ack, Endpoint, psql};
use super::ledger::Ledger;
use super::postgresql::programs;
use crate::clock::wait_for;
use crate::lab::{CheckVerdict, Lab};
use crate::process::{run, run_ok};

/// The result of one check, with a sentence that describes it to the user.
#[derive(Debug)]
pub struct Finding {
    pub holds: bool,
    pub sentence: String,
}

impl Finding {
    pub fn into_result(self) -> Result<()> {
        ensure!(self.holds, "{}", self.sentence);
        Ok(())
    }

    pub fn of(what: &str, outcome: Result<String>) -> Self {
        match outcome {
            Ok(sentence) => Self { holds: true, sentence },
            Err(error) => Self {
                holds: false,
                sentence: format!("{what}: {error:#}"),
            },
        }
    }
}

/// Prints one line for each finding, and the overall result. `passed` says what it means that all of them hold. Returns
/// true if they do.
pub fn report(findings: &[Finding], passed: &str) -> bool {
    for finding in findings {
        println!("{:<7}{}", if finding.holds { "ok" } else { "FAILED" }, finding.sentence);
    }
    let has_passed = findings.iter().all(|finding| finding.holds);
    if has_passed {
        println!("\nPassed: {passed}.");
    } else {
        println!("\nFailed: see the checks above.");
    }
    has_passed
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

/// Checks PostgreSQL's tables and indexes with `pg_amcheck`.
pub fn amcheck(lab: &Lab) -> Result<()> {
    let mut command = lab.client_command(programs()?.join("pg_amcheck"))?;
    command.args(["--host", &lab.vip().to_string(), "--username", "postgres"]);
    command.args(["--install-missing", "--heapallindexed", "--all"]);
    let output = run(&mut command, Duration::from_secs(120))?;
    ensure!(output.status.success(), "pg_amcheck: {output:?}");
    Ok(())
}

/// Checks every acknowledged byte that `unit` wrote, as read on the active node. `what` names those files for the user.
pub fn files(lab: &Lab, active: &str, unit: &str, what: &str) -> Finding {
    let look = || -> Result<String> {
        let mut ledger = Ledger::default();
        ledger.read(lab, unit)?;
        let bytes = ledger.totals().recorded_bytes;
        ensure!(bytes > 0, "nothing was ever acknowledged");
        let seen = ledger.look(&lab.node(active).mnt())?;
        let broken = ledger.judge(&seen);
        ensure!(broken.is_empty(), "{}", broken.join("\n  "));
        let files = seen.files.len();
        Ok(format!(
            "all {bytes} acknowledged bytes of {what} in {files} file(s) are there and intact"
        ))
    };
    Finding::of(what, look())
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
