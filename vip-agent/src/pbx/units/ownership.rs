//! Checks that the processes which a unit's own commands report really belong to the unit.
//!
//! A unit may report that it runs although its cgroup is empty. If somebody has restarted it by hand, `reclaim` moves
//! its processes back into the cgroup. If a pid file from another node names an unrelated process, `pid_files` sets
//! that file aside.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_health::catalog::Problem;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::reclaim::Reclaimer;
use super::sandbox::Sandbox;
use super::{ClusterView, UnitContext, misconfigured, pid_files};

/// Reading /proc or the mount may hang. The caller then goes on without the result.
const PROCESSES_WITHIN: Duration = Duration::from_millis(500);
const PID_FILES_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Ownership {
    cluster: Arc<ClusterView>,
    mount: Option<PathBuf>,
    /// Absent for the kinds of unit whose cgroups belong to systemd or Docker.
    sandbox: Option<Arc<Sandbox>>,
    reclaimer: Arc<Mutex<Reclaimer>>,
    /// True if the unit has reported on the active node that it runs, although its cgroup is empty.
    runs_outside: AtomicBool,
    /// True if the last start has failed, and the unit has not passed a check since.
    has_start_failed: AtomicBool,
}

impl Ownership {
    pub(super) fn new(unit: &str, has_sandbox: bool, mount: Option<&str>, context: &UnitContext) -> Self {
        Self {
            cluster: context.cluster.clone(),
            mount: mount.map(PathBuf::from),
            sandbox: has_sandbox.then(|| context.sandbox(unit)),
            reclaimer: Arc::new(Mutex::new(Reclaimer::open(
                context.run.join(format!("{unit}.processes")),
            ))),
            runs_outside: AtomicBool::new(false),
            has_start_failed: AtomicBool::new(false),
        }
    }

    pub(super) fn is_cgroup_empty(&self) -> bool {
        self.sandbox.as_ref().is_some_and(|sandbox| !sandbox.cgroup.populated())
    }

    pub(super) fn set_start_failed(&self, has_failed: bool) {
        self.has_start_failed.store(has_failed, Ordering::Relaxed);
    }

    /// Returns true if the last start has failed and left no process. Whatever `stop` finds then is not the unit's.
    pub(super) fn has_started_nothing(&self) -> bool {
        self.has_start_failed.load(Ordering::Relaxed) && self.is_cgroup_empty()
    }

    pub(super) fn runs_outside(&self) -> bool {
        self.runs_outside.load(Ordering::Relaxed)
    }

    /// Calls `query` to get the unit's state, and again if the answer may have been about the wrong processes.
    /// `runs` tells whether an answer means that the unit runs.
    pub(super) async fn query_state<T, F: Future<Output = T>>(
        &self,
        query: impl Fn() -> F,
        runs: impl Fn(&T) -> bool,
    ) -> T {
        let is_active = self.sandbox.is_some() && self.cluster.role_state().is_active;
        let in_maintenance = self.cluster.role_state().is_in_maintenance;
        // During maintenance, an operator may have restarted the unit by hand.
        if is_active && in_maintenance {
            self.with_reclaimer(|reclaimer, cgroup| reclaimer.reclaim(cgroup)).await;
        }
        let mut answer = query().await;
        // The unit claims to run without a process in its cgroup. Search for processes that were started by hand first,
        // and only then suspect a stale pid file.
        if is_active && runs(&answer) && self.is_cgroup_empty() {
            self.with_reclaimer(|reclaimer, cgroup| reclaimer.reclaim(cgroup)).await;
            if self.is_cgroup_empty() && !self.runs_outside() {
                self.set_aside_pid_files().await;
                answer = query().await;
            }
        }
        // Remember the main processes of a running unit, so that they are recognised after a restart by hand.
        if !runs(&answer) {
            self.runs_outside.store(false, Ordering::Relaxed);
        } else if is_active {
            self.runs_outside.store(self.is_cgroup_empty(), Ordering::Relaxed);
            self.with_reclaimer(move |reclaimer, cgroup| reclaimer.remember(cgroup, in_maintenance))
                .await;
        }
        answer
    }

    /// Runs `work` with the unit's cgroup on a blocking thread, and waits for at most `PROCESSES_WITHIN`.
    async fn with_reclaimer(&self, work: impl FnOnce(&mut Reclaimer, &Path) + Send + 'static) {
        let Some(cgroup) = self.sandbox.as_ref().and_then(|sandbox| sandbox.cgroup.directory()) else {
            return;
        };
        let reclaimer = self.reclaimer.clone();
        let task = spawn_blocking(move || {
            // At most one thread waits for a process that is stuck.
            if let Some(mut reclaimer) = reclaimer.try_lock() {
                work(&mut reclaimer, &cgroup);
            }
        });
        let _ = timeout(PROCESSES_WITHIN, task).await;
    }

    /// Returns true if there was a stale pid file.
    pub(super) async fn set_aside_pid_files(&self) -> bool {
        let Some((mount, began)) = self.mount.clone().zip(self.cluster.role_began()) else {
            return false;
        };
        let task = spawn_blocking(move || pid_files::set_aside_stale(&mount, began));
        matches!(timeout(PID_FILES_WITHIN, task).await, Ok(Ok(true)))
    }

    /// Reports a unit that used to run in its cgroup and was not recognised after a start by hand.
    pub(super) fn problem(&self, unit: &str) -> Option<Problem> {
        (self.runs_outside() && self.reclaimer.try_lock().is_some_and(|reclaimer| reclaimer.knows_processes())).then(|| {
            misconfigured(
                format!("unit {unit} runs outside its cgroup, so it cannot be frozen, and only its `stop` command can fence it"),
                format!("It was probably started by hand. Run `holdfast pbx restart {unit}` when there are no calls."),
            )
        })
    }
}
