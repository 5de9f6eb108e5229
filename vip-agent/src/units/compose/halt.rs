//! Stops and kills the containers of a project. Neither needs the compose file or the mount.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::container::Container;
use super::{Compose, lock, process};
use crate::clock;
use crate::error::{Error, Result};

/// Shorter than the time after which the core repeats a kill.
const KILL_WITHIN: Duration = Duration::from_secs(5);
const KILL_POLL: Duration = Duration::from_millis(50);

impl Compose {
    /// Kills every container of the project at once, orphans included.
    pub(crate) async fn kill(&self) -> Result<()> {
        lock(&self.launches).clear();
        // This also works while Docker hangs.
        for (id, details) in lock(&self.details).iter() {
            details.process.iter().for_each(|pid| process::kill(*pid, id));
        }
        self.kill_where(|_| true).await?;
        self.settle().await;
        self.kill_where(|_| true).await
    }

    /// Returns when none of these containers runs any more, and Docker has therefore released their volumes.
    pub(super) async fn kill_where(&self, is_chosen: impl Fn(&Container) -> bool) -> Result<()> {
        let mut refusal = None;
        let killing = async {
            loop {
                let mut containers = self.containers().await?;
                containers.retain(|container| container.state.runs() && is_chosen(container));
                if containers.is_empty() {
                    return Ok(());
                }
                let killed = join_all(containers.iter().map(|container| self.engine.kill(&container.id))).await;
                refusal = killed.into_iter().find_map(Result::err);
                sleep(KILL_POLL).await;
            }
        };
        let killed = timeout(KILL_WITHIN, killing).await;
        killed.unwrap_or_else(|_| {
            Err(refusal.unwrap_or(Error::DockerSlow {
                doing: "killing the containers",
                after: KILL_WITHIN,
            }))
        })
    }

    /// Stops each service before those that it depends on. The levels share the time.
    pub(crate) async fn stop(&self, within: Duration) -> Result<()> {
        let began = clock::now().boot;
        lock(&self.launches).clear();
        self.settle().await;
        let project = self.project();
        let mut levels: BTreeMap<usize, Vec<Container>> = BTreeMap::new();
        let mut containers = self.containers().await?;
        containers.retain(|container| container.state.runs());
        self.examine(&mut containers).await;
        for container in containers {
            let known = project.as_ref().zip(container.service.as_ref());
            let known = known.filter(|(project, name)| project.services.contains_key(*name));
            // Nothing depends on an orphan, so it stops first.
            let level = known.map_or(usize::MAX, |(project, name)| project.level(name));
            levels.entry(level).or_default().push(container);
        }
        while let Some((_, containers)) = levels.pop_last() {
            let grace = grace(within, clock::now().boot.since(began), levels.len() + 1);
            // A container that Docker fails to stop is killed below, and an error is reported from there.
            join_all(containers.iter().map(|container| self.stop_container(container, grace))).await;
        }
        self.kill().await
    }

    async fn stop_container(&self, container: &Container, grace: Duration) -> Result<()> {
        if container.state.is_frozen() {
            return self.engine.kill(&container.id).await;
        }
        let own = lock(&self.details).get(&container.id).and_then(|it| it.stop_within);
        self.engine
            .stop(&container.id, own.map_or(grace, |own| own.min(grace)))
            .await
    }

    /// Waits briefly for the containers that Docker was still starting when their launch was cancelled.
    pub(super) async fn settle(&self) {
        let settled = async {
            while self.engine.is_starting() {
                sleep(KILL_POLL).await;
            }
        };
        // If they take longer, the unit counts as running and is killed again.
        let _ = timeout(KILL_WITHIN, settled).await;
    }
}

/// How long the next level may take to stop. A tenth of the stop timeout is kept for killing what remains.
fn grace(stop_timeout: Duration, elapsed: Duration, levels_left: usize) -> Duration {
    let left = (stop_timeout - stop_timeout / 10).saturating_sub(elapsed);
    left / u32::try_from(levels_left).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_levels_share_the_stop_timeout_and_pass_on_what_they_do_not_use() {
        let seconds = Duration::from_secs;
        assert_eq!(grace(seconds(30), seconds(0), 3), seconds(9));
        assert_eq!(grace(seconds(30), seconds(1), 2), seconds(13));
        assert_eq!(grace(seconds(30), seconds(18), 1), seconds(9));
        assert_eq!(grace(seconds(30), seconds(40), 1), seconds(0));
    }
}
