//! The demo: the Kamailio profile on a lab, phones behind a router, six faults, and a control run.
//! `failover_report` measures how long such faults interrupt the same PBX.

mod container_start;
mod control;
pub mod failover_report;
mod pcap;
mod recordings;
pub mod recovery;
mod report;
pub mod scenario;
pub mod site;
mod write_monitor;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock::now;
use crate::faults::Fault;
use crate::lab::program::{own_program, say, with_lab};
use crate::signals;
use crate::workload::verify::{self, Finding};
use scenario::Scenario;

const FAULTS: [Fault; 6] = [
    Fault::SwitchOutage,
    Fault::AgentRestart,
    Fault::Crash,
    Fault::Cut,
    Fault::Switchover,
    Fault::HungMediaServer,
];
/// The undisturbed time before each fault. It is longer than the grace period in which the agent ignores failed health
/// checks of a new rtpengine.
const STEADY: Duration = Duration::from_secs(11);

/// Runs the demo in `dir`. Returns true if every call and all acknowledged data survived, and the control run lost its
/// calls.
pub fn run(dir: &Path, calls: usize) -> Result<bool> {
    preflight()?;
    let (began, program) = (now(), own_program()?);
    let progress = |text: &str| say(began, text);

    progress("Starting three nodes with the Kamailio profile, a router and phones, in network namespaces.");
    let scenario = Scenario {
        calls,
        faults: &FAULTS,
        steady: STEADY,
        program: &program,
    };
    let (mut recoveries, mut findings) = (String::new(), Vec::new());
    with_lab(dir, scenario.lab_options()?, |lab| {
        let outcome = scenario.run(lab, &progress)?;
        (recoveries, findings) = (report::table(&outcome), outcome.findings);
        Ok(findings.iter().all(|finding| finding.holds))
    })?;

    progress("Control run: starting the same PBX with its state on local disks instead of the mount.");
    let control = with_lab(dir, control::lab_options(dir), |lab| {
        let finding = control::run(lab, calls, &progress)?;
        let holds = finding.holds;
        findings.push(finding);
        Ok(holds)
    });
    ensure!(!signals::are_cleaning_up(), "interrupted");
    if let Err(error) = control {
        findings.push(Finding::of("control run", Err(error)));
    }

    println!("\n{recoveries}");
    let passed = "every call and every acknowledged byte survived, and the control run lost its calls";
    Ok(verify::report(&findings, passed))
}

/// Checks that the packages of the profile and of the router are installed.
fn preflight() -> Result<()> {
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
