//! Stops and kills the containers of a project. Neither needs the compose file or the mount, and a kill needs no Docker.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::container::{Container, State, of_service};
use super::{Compose, lock};
use crate::clock;
use crate::error::{Error, Result};
use crate::pbx::units::cgroup;

/// Shorter than the time after which the core repeats a kill.
const KILL_WITHIN: Duration = Duration::from_secs(5);
const KILL_POLL: Duration = Duration::from_millis(50);

/// The non-critical services get this long to stop while calls still work. After that, nothing waits for them.
const NON_CRITICAL_HEAD_START: Duration = Duration::from_secs(1);
/// Docker's default for a service without `stop_grace_period`.
const SERVICE_STOPS_WITHIN: Duration = Duration::from_secs(10);

impl Compose {
    /// Kills every container of the project at once, orphans included.
    pub(crate) async fn kill(&self) -> Result<()> {
        self.launches.cancel();
        self.end_health_checks();
        let was_starting = self.engine.is_starting();
        let killed = self.kill_where(|_| true).await;
        if !was_starting {
            return killed;
        }
        self.settle().await;
        self.kill_where(|_| true).await
    }

    /// Returns when none of these containers runs any more.
    pub(super) async fn kill_where(&self, is_chosen: impl Fn(&Container) -> bool) -> Result<()> {
        let mut refusal = None;
        let killing = async {
            loop {
                lock(&self.roster)
                    .cgroups(&is_chosen)
                    .iter()
                    .for_each(|it| cgroup::kill_all(it));
                let mut containers = self.survey(true).await?;
                containers.retain(|it| is_chosen(it) && it.state.runs());
                if containers.is_empty() {
                    return Ok(());
                }
                if self.engine.outage().is_none() {
                    // This reaches what has no cgroup at the moment, such as a container that Docker is about to restart.
                    let killed = join_all(containers.iter().map(|container| self.engine.kill(&container.id)));
                    refusal = timeout(KILL_WITHIN / 5, killed)
                        .await
                        .into_iter()
                        .flatten()
                        .find_map(Result::err);
                }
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

    /// Waits until Docker has noticed the end of these containers and released their volumes. If it never does, as after
    /// a crash of containerd, they are removed.
    pub(super) async fn release(&self, is_chosen: impl Fn(&Container) -> bool) -> Result<()> {
        let began = clock::now().boot;
        loop {
            let mut vanished = self.containers().await?;
            vanished.retain(|it| it.state == State::Vanished && is_chosen(it));
            if vanished.is_empty() || clock::now().boot.since(began) >= KILL_WITHIN {
                return join_all(vanished.iter().map(|it| self.engine.remove(&it.id)))
                    .await
                    .into_iter()
                    .collect();
            }
            sleep(KILL_POLL).await;
        }
    }

    /// Stops each critical service before those that it depends on. Without Docker, the containers are killed.
    pub(crate) async fn stop(&self, within: Duration) -> Result<()> {
        let began = clock::now().boot;
        self.launches.cancel();
        self.settle().await;
        let (Ok(mut containers), None) = (self.fresh_containers().await, self.engine.outage()) else {
            return self.kill().await;
        };
        containers.retain(|container| container.state.runs());
        self.find_suspended(&mut containers).await;
        let project = self.supervised().ok();
        let (mut levels, mut non_critical) = (BTreeMap::<usize, Vec<Container>>::new(), Vec::new());
        for container in containers {
            let known = project.as_ref().zip(container.service.as_ref());
            match known.and_then(|(project, name)| project.services.get(name)?.critical.then(|| project.level(name))) {
                Some(level) => levels.entry(level).or_default().push(container),
                None => non_critical.push(container),
            }
        }
        if project.as_ref().is_none_or(|project| project.names(true).is_empty()) {
            levels.insert(0, std::mem::take(&mut non_critical));
        }
        let mut stopping = std::pin::pin!(join_all(
            non_critical
                .iter()
                .map(|container| self.stop_container(container, within))
        ));
        let _ = timeout(NON_CRITICAL_HEAD_START, &mut stopping).await;
        while let Some((_, containers)) = levels.pop_last() {
            let grace = grace(within, clock::now().boot.since(began), levels.len() + 1);
            // A container that Docker fails to stop is killed below, and an error is reported from there.
            join_all(containers.iter().map(|container| self.stop_container(container, grace))).await;
        }
        self.kill().await
    }

    pub(super) async fn stop_service(&self, name: &str) -> Result<()> {
        let containers = self.containers().await?;
        for container in of_service(&containers, name).filter(|it| it.state.runs()) {
            let grace = self
                .details(&container.id)
                .await?
                .stop_within
                .unwrap_or(SERVICE_STOPS_WITHIN);
            self.stop_container(container, grace).await?;
        }
        Ok(())
    }

    async fn stop_container(&self, container: &Container, grace: Duration) -> Result<()> {
        if container.state.is_frozen() {
            return self.engine.kill(&container.id).await;
        }
        lock(&self.requests).expect_stop(&container.id);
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
