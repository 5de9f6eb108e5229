//! Records when the PBX last ran healthily on this node, and with which software.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_health::status::Key;
use holdfast_health::status::serving::units_are_healthy;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::register;
use holdfast_system::clock::unix_ms;

use crate::agent::AgentLink;

const EVERY: Duration = Duration::from_millis(700);
/// How often the record is renewed. A node that crashes cannot record the end of its run, so its record may be out of
/// date by this much.
const RENEW_EVERY_MS: u64 = 10 * 60 * 1000;
/// Within this time after a start, the agent has read the fingerprint of the started software. Once one is recorded, a
/// change after this time is ignored, because that software has not run yet.
const SETTLED_MS: u64 = 15_000;

/// Returns when the last critical unit became healthy, and the software's current fingerprint. Returns `None` if there
/// is no critical unit, if one is not healthy, or while a standby has yet to confirm that a critical probe passes from
/// outside.
fn healthy_run(agent: &AgentReport) -> Option<(u64, String)> {
    if agent.reach.as_ref().is_some_and(|reach| reach.awaits_witness) {
        return None;
    }
    let critical = agent.units.iter().filter(|unit| !unit.non_critical);
    let since = critical.map(|unit| unit.since_unix_ms).max()?;
    units_are_healthy(agent).then(|| (since, agent.software_fingerprint.clone()))
}

pub(crate) async fn record_healthy_runs(local: Arc<LocalNode>, agent: Arc<AgentLink>, register: Arc<Register>) {
    let key = Key::Proven(&local.node().name).to_string();
    let (mut last_since, mut was_proven) = (None, false);
    loop {
        tokio::time::sleep(EVERY).await;
        let run = agent
            .state()
            .report
            .as_ref()
            .filter(|_| local.is_active())
            .and_then(healthy_run);
        // A unit without probes counts as healthy even if it exits at once, so a run counts only if two consecutive
        // checks see it.
        let before = std::mem::replace(&mut last_since, run.as_ref().map(|(since, _)| *since));
        let run = run.filter(|_| before == last_since);
        let has_changed = std::mem::replace(&mut was_proven, run.is_some()) != run.is_some();
        if run.is_none() && !has_changed {
            continue;
        }
        let recorded = register.current().by_key.remove(&key).unwrap_or_default();
        let fingerprint = match run {
            Some((since, present)) if recorded.value.is_empty() || unix_ms() < since + SETTLED_MS => present,
            _ => recorded.value.clone(),
        };
        if has_changed || fingerprint != recorded.value || unix_ms().abs_diff(recorded.unix_ms) > RENEW_EVERY_MS {
            let is_on = true;
            register::record(&*register, &key, is_on, fingerprint);
        }
    }
}
