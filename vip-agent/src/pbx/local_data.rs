//! Reports the files that a critical unit keeps open for writing, and that a failover would leave behind.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::Unit;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_system::processes::examples;
use holdfast_system::{escape, mounts};
use tokio::task::spawn_blocking;

use crate::pbx::units::{ClusterView, Runner};

const EVERY: Duration = Duration::from_secs(5);
const NAMED_MAX: usize = 5;

/// Scans the units' open files every few seconds while this node is active, and calls `report` in each round. A file is
/// reported only if the previous scan has found it too, so that one that is only being saved is left out.
pub(crate) async fn watch(
    critical: Vec<(Unit, Arc<Runner>)>,
    cluster: Arc<ClusterView>,
    report: impl Fn(Vec<Problem>),
) {
    let mut seen = vec![BTreeSet::<PathBuf>::new(); critical.len()];
    loop {
        let mut faults = Vec::new();
        for ((unit, runner), seen) in critical
            .iter()
            .zip(&mut seen)
            .filter(|_| cluster.role_state().is_active)
        {
            let processes = runner.processes().await;
            let scan = move || {
                let host = mounts::own().unwrap_or_default();
                processes
                    .iter()
                    .flat_map(|process| process.written_local_files(&host))
                    .collect::<BTreeSet<_>>()
            };
            let mut lasting = std::mem::replace(seen, spawn_blocking(scan).await.unwrap_or_default());
            lasting.retain(|file| seen.contains(file) && !unit.accepts_local(file));
            if !lasting.is_empty() {
                let names: Vec<_> = examples(&lasting).iter().take(NAMED_MAX).map(escape::path).collect();
                let names = words::list(&names);
                let place = if runner.compose().is_some() {
                    " inside its containers"
                } else {
                    ""
                };
                let what = format!(
                    "unit {} writes to files{place} that are not replicated, such as {names}",
                    unit.name
                );
                let fault = Problem::new(Kind::UnitLocalData, what).about(&unit.name);
                faults.push(match runner.compose() {
                    Some(_) => {
                        fault.advise("Give that path a volume below the mount, or add it to the unit's `local_data`.")
                    }
                    None => fault,
                });
            }
        }
        report(faults);
        tokio::time::sleep(EVERY).await;
    }
}
