//! Reaps the orphaned processes of the units.
//!
//! The agent is a subreaper, so it inherits a PBX process whose parent has exited. Process 1 may be slow or absent, as
//! in a container. A dead process would then stay in the process table for seconds, and a `status` command that checks
//! its process id would keep reporting that it runs.
//!
//! The tasks that wait for the agent's own commands reap those at once. So a child that is dead in two scans in a row
//! has nobody waiting for it, and is reaped here.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, getpid, set_child_subreaper, waitid, waitpid};
use tokio::signal::unix::{SignalKind, signal};
use tracing::warn;

const EVERY: Duration = Duration::from_millis(100);

/// Starts the task that reaps the orphans. Must be called inside a runtime.
pub(crate) fn reap_orphans() {
    if let Err(error) = set_child_subreaper(Some(getpid())) {
        warn!(%error, "cannot become a subreaper, so process 1 reaps the orphaned processes of units");
        return;
    }
    let mut exits = signal(SignalKind::child()).ok();
    tokio::spawn(async move {
        let mut dead_before = Vec::new();
        loop {
            // The kernel also sends SIGCHLD when it hands over a process that is already dead.
            if let Some(exits) = exits.as_mut().filter(|_| dead_before.is_empty()) {
                exits.recv().await;
            }
            tokio::time::sleep(EVERY).await;
            let dead: Vec<Pid> = children().into_iter().filter(|child| is_dead(*child)).collect();
            for child in dead.iter().filter(|child| dead_before.contains(*child)) {
                // This fails if another task has reaped the child meanwhile.
                let _ = waitpid(Some(*child), WaitOptions::NOHANG);
            }
            dead_before = dead;
        }
    });
}

fn children() -> Vec<Pid> {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let numbers = |list: String| list.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    lists
        .flat_map(numbers)
        .filter_map(|number| Pid::from_raw(number.parse().ok()?))
        .collect()
}

/// Returns true if the child has exited, without reaping it. This uses `waitid`, because reading /proc could wait for a
/// process that is stuck on the mount.
fn is_dead(child: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(child), options).is_ok_and(|ended| ended.is_some())
}
