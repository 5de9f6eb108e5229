//! Long runs of PostgreSQL, synthetic recordings and a log file on a lab. Each ends by verifying all acknowledged data.

pub mod evening;
pub mod random;
pub mod stalls;

use anyhow::Result;

use crate::lab::program::own_program;
use crate::lab::{Lab, LabOptions};
use crate::workload::client::{Ack, Endpoint};
use crate::workload::verify::{self, Finding};
use crate::workload::{FAILOVER_LIMIT, sampler, service};

const CALLS: u32 = 50;
/// What it means that all checks of `verify_all` hold.
const PASSED: &str = "nothing that was acknowledged was lost, and at most one node accepted writes and held the VIP";

/// Returns the options for a lab that records this many calls.
fn lab_options(calls: u32) -> Result<LabOptions> {
    Ok(LabOptions {
        units: service::units(&own_program()?, calls)?,
        // The log holds minutes of this load, so that no node falls so far behind that it needs a resync.
        log_mib: 1024,
        ..LabOptions::default()
    })
}

/// Runs the final checks: all acknowledged data is present, the replicas are equal, and no two nodes served at once.
fn verify_all(lab: &Lab, acks: &[Ack], seen: &sampler::Verdict) -> Result<Vec<Finding>> {
    let active = lab.wait_active(FAILOVER_LIMIT)?;
    let mut findings = vec![
        verify::transactions(&Endpoint::of(lab), acks),
        verify::files(lab, &active, "recorder", "recordings"),
        verify::files(lab, &active, "logger", "the log"),
        verify::replicas(lab),
    ];
    findings.extend(verify::one_writer(seen));
    Ok(findings)
}
