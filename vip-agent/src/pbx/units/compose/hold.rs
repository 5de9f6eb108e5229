//! Finds the cgroups that a hold freezes.

use super::{Compose, lock};
use crate::error::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// Docker may stall with the disks. The containers of the last check are then frozen without it.
const DOCKER_WITHIN: Duration = Duration::from_secs(1);

impl Compose {
    /// Makes sure that no container starts during the hold.
    pub(in crate::pbx::units) async fn prepare_freeze(&self) -> Result<()> {
        self.launches.cancel();
        self.end_health_checks();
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
}
