//! Injects faults during calls, and measures the recovery from each.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::site::{Line, Site, count_audible};
use crate::clock::{now, pause, wait_for};
use crate::faults::{Fault, SWITCHOVER_LIMIT, media_server};
use crate::phones::Call;

/// Audio that has returned must still be there after this time.
const OBSERVE: Duration = Duration::from_secs(2);

/// What the phones experienced during one fault.
#[derive(Debug)]
pub struct Recovery {
    pub fault: Fault,
    /// The active node before and after the fault.
    pub from: String,
    pub to: String,
    pub began: Instant,
    pub ended: Instant,
    /// The calls that had audio in both directions again.
    pub recovered: usize,
    /// The longest silence in each call, in ascending order.
    pub silences: Vec<Duration>,
    /// The time from the fault until a new call was answered.
    pub first_new_call: Duration,
}

/// Returns false for the faults that must not restart the PBX's processes. The others restart the media server once.
pub(super) fn restarts_pbx(fault: Fault) -> bool {
    !matches!(fault, Fault::SwitchOutage | Fault::AgentRestart)
}

/// Applies the fault to the active node `from` and waits for the recovery. `spare` is the line for the new call.
pub(super) fn measure(fault: Fault, site: &Site<'_>, from: &str, calls: &[Call], spare: &Line) -> Result<Recovery> {
    let node = site.lab.node(from);
    let kamailio = node.processes_named("kamailio");
    let servers = ["kamailio", "rtpengine", "redis-server"]
        .map(|name| node.processes_named(name))
        .concat();
    // Without a media server, the checks below would prove nothing.
    media_server(node)?;
    let began = now();
    let answered = fault.inject_and(site.lab, node, || {
        // The new call must not reach the old PBX.
        if fault == Fault::Switchover {
            wait_for("Kamailio to stop", SWITCHOVER_LIMIT, || {
                Ok(kamailio.iter().all(|process| !process.alive()).then_some(()))
            })?;
        }
        site.make_new_call(spare)
    })?;
    count_audible(calls);
    pause(OBSERVE);
    let (recovered, ended) = (count_audible(calls), now());
    let mut silences: Vec<_> = calls.iter().map(|call| call.longest_silence(began, ended)).collect();
    silences.sort_unstable();
    let to = site.wait_healthy()?;
    if restarts_pbx(fault) {
        ensure!(
            to != from || fault == Fault::HungMediaServer,
            "{from} is still the active node"
        );
    } else {
        ensure!(
            to == from && servers.iter().all(|server| server.alive()),
            "the PBX on {from} was restarted"
        );
    }
    Ok(Recovery {
        fault,
        from: from.to_owned(),
        to,
        began,
        ended,
        recovered,
        silences,
        first_new_call: answered - began,
    })
}
