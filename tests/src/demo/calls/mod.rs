//! The demo with real calls: the Kamailio profile on a lab, phones behind a router, six faults, and a control run.

pub mod control;
mod fault;
mod pcap;
mod recordings;
mod report;
pub mod scenario;
pub mod site;
mod write_monitor;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::run::{own_program, say, with_lab};
use super::verify::Finding;
use crate::clock::now;
use crate::lab::LabOptions;
pub use fault::{Fault, Recovery};
use scenario::Scenario;

/// The undisturbed time before each fault. It is longer than the grace period in which the agent ignores failed health
/// checks of a new rtpengine.
const STEADY: Duration = Duration::from_secs(11);

/// Runs the demo in `dir`. Returns true if every call and all acknowledged data survived, and the control run lost its
/// calls. Once `interrupted` is set, the signal handler takes the lab down.
pub fn run(dir: &Path, calls: usize, interrupted: &AtomicBool) -> Result<bool> {
    preflight()?;
    let (began, program) = (now(), own_program()?);
    let progress = |text: &str| say(began, text);
    let in_dir = |options| LabOptions {
        dir: Some(dir.to_owned()),
        ..options
    };

    progress("Starting three nodes with the Kamailio profile, a router and phones, in network namespaces.");
    let scenario = Scenario {
        calls,
        faults: &[&Fault::HARMLESS[..], &Fault::ALL].concat(),
        steady: STEADY,
        program: &program,
    };
    let (mut recoveries, mut findings) = (String::new(), Vec::new());
    with_lab(in_dir(scenario.lab_options()?), interrupted, |lab| {
        let outcome = scenario.run(lab, &progress)?;
        (recoveries, findings) = (report::table(&outcome), outcome.findings);
        Ok(findings.iter().all(|finding| finding.holds))
    })?;

    progress("Control run: starting the same PBX with its state on local disks instead of the mount.");
    let control = with_lab(in_dir(control::lab_options(dir)), interrupted, |lab| {
        let finding = control::run(lab, calls, &progress)?;
        let holds = finding.holds;
        findings.push(finding);
        Ok(holds)
    });
    ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
    if let Err(error) = control {
        findings.push(Finding::of("control run", Err(error)));
    }

    println!("\n{recoveries}\n{}", report::verdict(&findings));
    Ok(findings.iter().all(|finding| finding.holds))
}

/// Checks that the packages of the profile and of the router are installed.
pub(super) fn preflight() -> Result<()> {
    for (file, package) in [
        ("/usr/sbin/kamailio", "kamailio"),
        ("/usr/share/kamailio/postgres", "kamailio-postgres-modules"),
        ("/usr/bin/rtpengine", "rtpengine-daemon"),
        ("/usr/bin/redis-server", "redis-server"),
        ("/usr/sbin/nft", "nftables"),
    ] {
        ensure!(
            Path::new(file).exists(),
            "the demo needs the package {package}; scripts/setup.sh installs it"
        );
    }
    Ok(())
}
