//! Runs the containers' health checks where Docker's own verdict is late or too strict.
//!
//! Docker first runs a check after its `interval`, which would add that time to every failover. It also calls a container
//! unhealthy whose check is merely slow, or could not run during a hold.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Pid;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::container::{Container, State};
use super::engine::Engine;
use super::{Compose, lock};
use crate::clock;

/// The pause between two runs for a starting container is a sixth of the wait so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause while Docker calls the container unhealthy.
const PAUSE_UNHEALTHY: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pending,
    Passes,
    Fails,
    Slow,
}

/// A container's id, its main process, and whether Docker calls it unhealthy or starting.
type Subject = (String, Option<Pid>, bool);

/// Dropping the set cancels its one task.
type Running = (watch::Receiver<Verdict>, JoinSet<()>);

#[derive(Default)]
pub(super) struct OwnChecks(Mutex<HashMap<Subject, Running>>);

/// Returns when the check has passed.
pub(super) async fn until_passed(engine: &Engine, id: &str, command: &[String]) {
    let began = clock::now().boot;
    while !matches!(engine.exec(id, command).await, Ok(true)) {
        sleep((clock::now().boot.since(began) / 6).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn repeat(engine: &Engine, id: &str, command: &[String], limit: Duration, verdict: &watch::Sender<Verdict>) {
    loop {
        let mut run = std::pin::pin!(engine.exec(id, command));
        let outcome = match timeout(limit, &mut run).await {
            Ok(outcome) => outcome.map(|has_passed| if has_passed { Verdict::Passes } else { Verdict::Fails }),
            Err(_) => {
                verdict.send_replace(Verdict::Slow);
                // Another run would only add to the load.
                run.await
                    .map(|has_passed| if has_passed { Verdict::Slow } else { Verdict::Fails })
            }
        };
        verdict.send_replace(outcome.unwrap_or(Verdict::Fails));
        sleep(PAUSE_UNHEALTHY).await;
    }
}

impl Compose {
    /// Corrects the state of the containers that Docker does not call healthy, and returns the services whose check is slow.
    pub(super) async fn check_health<'a>(
        &self,
        containers: impl Iterator<Item = &'a mut Container>,
    ) -> BTreeSet<String> {
        let (mut subjects, mut slow) = (Vec::new(), BTreeSet::new());
        for container in containers.filter(|it| matches!(it.state, State::Starting | State::Unhealthy)) {
            let Ok(details) = self.details(&container.id).await else {
                continue;
            };
            let is_unhealthy = container.state == State::Unhealthy;
            let subject = (container.id.clone(), details.process, is_unhealthy);
            let verdict = self.verdict(&subject, details.health_check);
            if verdict == Verdict::Passes || (is_unhealthy && verdict != Verdict::Fails) {
                container.state = State::Running;
            }
            slow.extend(container.service.clone().filter(|_| verdict == Verdict::Slow));
            subjects.push(subject);
        }
        lock(&self.own_checks.0).retain(|subject, _| subjects.contains(subject));
        slow
    }

    pub(super) fn end_health_checks(&self) {
        lock(&self.own_checks.0).clear();
    }

    fn verdict(&self, subject: &Subject, command: Vec<String>) -> Verdict {
        let begin = || {
            let ((id, _, is_unhealthy), (verdict, latest)) = (subject.clone(), watch::channel(Verdict::Pending));
            let (engine, limit, mut task) = (
                Arc::clone(&self.engine),
                self.settings.get().health_timeout,
                JoinSet::new(),
            );
            task.spawn(async move {
                if is_unhealthy {
                    repeat(&engine, &id, &command, limit, &verdict).await;
                } else {
                    until_passed(&engine, &id, &command).await;
                    verdict.send_replace(Verdict::Passes);
                }
            });
            (latest, task)
        };
        *lock(&self.own_checks.0)
            .entry(subject.clone())
            .or_insert_with(begin)
            .0
            .borrow()
    }
}
