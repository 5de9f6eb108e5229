//! Finds the cgroups that a hold freezes, and discounts the health checks that Docker ran meanwhile.

use super::{Compose, lock};
use crate::clock;
use crate::error::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// Docker may stall with the disks. The containers of the last check are then frozen without it.
const DOCKER_WITHIN: Duration = Duration::from_secs(1);
const HEALTH_CHECK_WITHIN: Duration = Duration::from_secs(10);

/// Docker has run its own health checks again by then.
const THAW_DISCOUNTED_FOR: Duration = Duration::from_secs(300);

impl Compose {
    /// Makes sure that no container starts during the hold.
    pub(in crate::pbx::units) async fn prepare_freeze(&self) -> Result<()> {
        self.launches.cancel();
        self.settle().await;
        if self.starting.try_lock().is_err() {
            return Err(Error::Unhealthy {
                what: "it was still being started".to_owned(),
            });
        }
        Ok(())
    }

    /// Returns `None` if a container has no cgroup v2 of its own.
    pub(in crate::pbx::units) async fn cgroups(&self) -> Option<Vec<PathBuf>> {
        let _ = timeout(DOCKER_WITHIN, self.containers()).await;
        let cgroups = lock(&self.roster).cgroups(|_| true);
        (!cgroups.is_empty() && cgroups.iter().all(|it| it.join("cgroup.freeze").exists())).then_some(cgroups)
    }

    pub(in crate::pbx::units) fn note_thaw(&self) {
        *lock(&self.thawed) = Some(clock::now().boot);
    }

    /// Docker reports a container as unhealthy from a hold until its next check, so the agent runs that check itself.
    pub(super) async fn has_recovered_from_hold(&self, id: &str) -> bool {
        let is_thawed = lock(&self.thawed).is_some_and(|at| clock::now().boot.since(at) < THAW_DISCOUNTED_FOR);
        let check = async { self.engine.exec(id, &self.details(id).await?.health_check).await };
        is_thawed && matches!(timeout(HEALTH_CHECK_WITHIN, check).await, Ok(Ok(true)))
    }
}
