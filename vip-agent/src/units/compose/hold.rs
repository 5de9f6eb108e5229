//! Finds the cgroups that a hold freezes, and discounts the health checks that Docker ran meanwhile.

use super::{Compose, lock, process};
use crate::error::{Error, Result};
use crate::units::cgroup;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// Docker may stall with the disks. The containers of the last check are then frozen without it.
const DOCKER_WITHIN: Duration = Duration::from_secs(1);
const HEALTH_CHECK_WITHIN: Duration = Duration::from_secs(10);

impl Compose {
    /// Makes sure that no container starts during the hold.
    pub(in crate::units) async fn prepare_freeze(&self) -> Result<()> {
        lock(&self.launches).clear();
        self.settle().await;
        if self.starting.try_lock().is_err() {
            return Err(Error::Unhealthy {
                what: "it was still being started".to_owned(),
            });
        }
        Ok(())
    }

    /// Returns `None` if a container has no cgroup v2 of its own.
    pub(in crate::units) async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        let inspect = async {
            for container in self.containers().await?.iter().filter(|it| it.state.runs()) {
                self.details(&container.id).await?;
            }
            Ok(())
        };
        // An agent that has just started knows no containers and has to wait.
        if self.was_inspected.initialized() {
            let _ = timeout(DOCKER_WITHIN, inspect).await;
        } else {
            self.was_inspected.get_or_try_init::<Error, _, _>(|| inspect).await?;
        }
        let details = lock(&self.details);
        let running = details
            .iter()
            .filter_map(|(id, it)| Some((id, it.process.filter(|pid| process::is_in_container(*pid, id))?)));
        let cgroups = running.map(|(id, pid)| {
            // A container with an init system moves its main process into a cgroup further down.
            let own = cgroup::of_process(pid)?;
            own.ancestors()
                .take_while(|above| above.to_string_lossy().contains(id))
                .last()
                .map(PathBuf::from)
        });
        Ok(cgroups.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty()))
    }

    pub(in crate::units) fn note_thaw(&self) {
        *lock(&self.thawed) = lock(&self.details).keys().cloned().collect();
    }

    /// Docker reports a container as unhealthy from a hold until its next check, so the agent runs that check itself.
    pub(super) async fn has_recovered_from_hold(&self, id: &str) -> bool {
        let is_thawed = lock(&self.thawed).contains(id);
        let check = async { self.engine.exec(id, &self.details(id).await?.health_check).await };
        is_thawed && matches!(timeout(HEALTH_CHECK_WITHIN, check).await, Ok(Ok(true)))
    }
}
