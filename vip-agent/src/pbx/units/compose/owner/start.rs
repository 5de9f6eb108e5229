//! Prepares the start of the whole project, and then leaves each service to its launch.

use std::sync::Arc;
use std::time::Duration;

use super::create::Creation;
use super::halt::{Kill, Release, Scope};
use super::launch::is_kept_stopped;
use super::{Mode, Owner, Poll, Since, Step};
use crate::pbx::units::compose::container::State;
use crate::pbx::units::compose::project::Project;

pub(super) enum Start {
    Resolving(Since),
    Looking(Arc<Project>, Since),
    Killing(Arc<Project>, Kill),
    Releasing(Arc<Project>, Release),
    Creating(Arc<Project>, Creation),
}

impl Owner {
    pub(super) fn begin_start(&mut self, step: &Step<'_>) -> Start {
        self.handover.passive_since = None;
        self.events.requests.clear();
        self.events.has_killed_stray = false;
        Start::Resolving(self.fresh(step))
    }

    /// The checks show how each service fares afterwards.
    pub(super) fn poll_start(&mut self, step: &mut Step<'_>, start: &mut Start) -> Poll {
        loop {
            *start = match start {
                Start::Resolving(since) => {
                    let project = self.resolve(step, *since, |it| {
                        if it.has_references {
                            Duration::ZERO
                        } else {
                            Duration::MAX
                        }
                    })?;
                    Start::Looking(project, self.fresh(step))
                }
                Start::Looking(project, since) => {
                    if self.is_data_in_doubt(step, *since)? {
                        return Ok(());
                    }
                    // Docker mounts a volume once for all its users. One surviving container would hand the dead mount of
                    // an earlier role to every container that starts after it.
                    let has_survivor = self
                        .listed(step, *since)?
                        .iter()
                        .any(|it| it.state.runs() || it.state == State::Vanished);
                    match has_survivor || self.is_starting(step) {
                        true => Start::Killing(project.clone(), Kill::new(step, Scope::All)),
                        false => Start::Releasing(project.clone(), Release::new(Scope::All, *since)),
                    }
                }
                Start::Killing(project, kill) => {
                    self.poll_kill(step, kill)?;
                    Start::Releasing(project.clone(), Release::new(Scope::All, self.recent(step)))
                }
                Start::Releasing(project, release) => {
                    self.poll_release(step, release)?;
                    self.handover.started = Some(project.clone());
                    self.handover.completed.clear();
                    self.select_again(step);
                    let names = project
                        .names(true)
                        .into_iter()
                        .filter(|name| !is_kept_stopped(step, project, name));
                    Start::Creating(
                        project.clone(),
                        Creation::new(project, names, Mode::Start, self.recent(step)),
                    )
                }
                Start::Creating(project, creation) => {
                    self.poll_creation(step, creation)?;
                    self.launch_all(step, project);
                    return Ok(());
                }
            };
        }
    }
}
