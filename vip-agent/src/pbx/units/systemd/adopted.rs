//! Moves the daemons of a unit's user into a cgroup of the agent, where a stop, a kill and a hold reach them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_system::daemons;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::spawn_blocking;
use tracing::info;

use crate::error::Result;
use crate::pbx::units::sandbox::Sandbox;

/// The name service may hang. After this time the caller goes on with the daemons that are known.
const SEARCH_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Adopted {
    sandbox: Arc<Sandbox>,
    /// Held during a search, so that at most one thread waits for the name service.
    searching: Arc<tokio::sync::Mutex<()>>,
    /// The daemons that the last search could not move.
    outside: Mutex<Vec<Pid>>,
}

impl Adopted {
    pub(super) fn new(sandbox: Arc<Sandbox>) -> Self {
        Self {
            sandbox,
            searching: Arc::default(),
            outside: Mutex::default(),
        }
    }

    /// Adopts the daemons of this user that have appeared since the last call.
    pub(super) async fn search(&self, user: Option<&str>) {
        let search = async {
            let user = user?.to_owned();
            let sandbox = self.sandbox.clone();
            let searching = self.searching.clone().lock_owned().await;
            let moving = spawn_blocking(move || {
                let _searching = searching;
                let mut found = daemons::of_user(&user);
                found.retain(|process| match sandbox.cgroup.adopt(*process) {
                    Ok(()) => {
                        info!(
                            user,
                            "process {process} was started outside its unit, and now belongs to it"
                        );
                        false
                    }
                    Err(_) => true,
                });
                found
            });
            moving.await.ok()
        };
        let outside = tokio::time::timeout(SEARCH_WITHIN, search).await;
        *self.outside.lock() = outside.ok().flatten().unwrap_or_default();
    }

    pub(super) fn runs(&self) -> bool {
        self.sandbox.cgroup.populated() || !self.are_all_inside()
    }

    pub(super) fn are_all_inside(&self) -> bool {
        self.outside.lock().is_empty()
    }

    /// Returns the cgroup, if it has processes.
    pub(super) fn cgroup(&self) -> Option<PathBuf> {
        self.sandbox.cgroup.occupied()
    }

    pub(super) fn terminate(&self) -> Result<()> {
        self.signal_outside(Signal::TERM);
        self.sandbox.cgroup.terminate()
    }

    pub(super) fn kill(&self) -> Result<()> {
        self.signal_outside(Signal::KILL);
        self.sandbox.cgroup.kill()
    }

    /// Each id is used once, because it may soon belong to another process.
    fn signal_outside(&self, signal: Signal) {
        for process in self.outside.lock().drain(..) {
            // The next search finds a process that has survived.
            let _ = kill_process(process, signal);
        }
    }
}
