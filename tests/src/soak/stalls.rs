//! Checks that a slow cluster does not fail over. The workload runs with every core saturated, while daemons and
//! agents are stopped for 300 ms at a time. No election may follow.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::{CALLS, PASSED, lab_options, verify_all};
use crate::clock::{Deadline, now, pause};
use crate::lab::program::{own_program, say, with_lab};
use crate::lab::{Lab, cluster_status};
use crate::process::ProcessId;
use crate::workload::client::Client;
use crate::workload::sampler::Watcher;
use crate::workload::verify::{self, Finding};
use crate::workload::{FAILOVER_LIMIT, prepare_database};

const STALL: Duration = Duration::from_millis(300);

/// Returns true if the same node stayed active in the same term, and all acknowledged data is there.
pub fn run(dir: &Path, length: Duration) -> Result<bool> {
    let (began, program) = (now(), own_program()?);
    with_lab(dir, lab_options(CALLS)?, |lab| {
        let endpoint = prepare_database(lab)?;
        lab.wait_all_up_to_date(FAILOVER_LIMIT)?;
        let before = leadership(lab)?;
        let (watcher, client) = (Watcher::start(&program, lab.dir())?, Client::start(endpoint));
        say(
            began,
            &format!("saturating all cores and stalling processes for {length:?}"),
        );
        let stalls = while_saturated(|| stall(lab, Deadline::after(length)))?;
        let (acks, seen) = (client.stop(), watcher.finish()?);
        let mut findings = vec![Finding::of("failovers", verify_unchanged(lab, &before, stalls))];
        findings.extend(verify_all(lab, &acks, &seen)?);
        Ok(verify::report(&findings, PASSED))
    })
}

fn leadership(lab: &Lab) -> Result<(String, u64)> {
    let active = lab.wait_active(FAILOVER_LIMIT)?;
    let term = cluster_status::entry(&lab.status()?, &active)["term"].as_u64();
    Ok((active, term.context("the status has no term")?))
}

fn verify_unchanged(lab: &Lab, (active, term): &(String, u64), stalls: u32) -> Result<String> {
    let (new_active, new_term) = leadership(lab)?;
    ensure!(
        new_active == *active && new_term == *term,
        "{active} was active in term {term}, and now {new_active} is active in term {new_term}"
    );
    let log = std::fs::read_to_string(lab.node(active).files().log("holdfast")).context("reading the daemon's log")?;
    let suspensions = log.matches("suspended: there is no quorum").count();
    Ok(format!(
        "{active} stayed active in term {term} through {stalls} stalls; its lease expired {suspensions} times"
    ))
}

/// Runs `work` while two threads for each core spin in a busy loop.
fn while_saturated<T>(work: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 * thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

/// Repeatedly pauses a random subset of the three daemons and three agents. Returns the number of pauses.
fn stall(lab: &Lab, until: Deadline) -> Result<u32> {
    let mut processes = Vec::new();
    for node in lab.nodes() {
        for name in ["holdfast", "vip-agent"] {
            let process = node.daemon(name);
            processes.push(
                process
                    .with_context(|| format!("{name} is not running on {}", node.name()))?
                    .id,
            );
        }
    }
    let signal = |chosen: &[&ProcessId], signal| {
        chosen.iter().try_for_each(|process| {
            ensure!(process.signal(signal)?, "a daemon or an agent has exited");
            Ok(())
        })
    };
    let mut stalls = 0;
    while !until.passed() {
        let chosen: Vec<_> = processes.iter().filter(|_| rand::random()).collect();
        signal(&chosen, Signal::STOP)?;
        pause(STALL);
        signal(&chosen, Signal::CONT)?;
        stalls += u32::from(!chosen.is_empty());
        pause(Duration::from_millis(rand::random_range(500..2000)));
    }
    Ok(stalls)
}
