//! Prepares the start of the whole project, and then leaves the start of each service to `launch`. The parent module
//! explains `Poll` and `Since`.

use std::sync::Arc;
use std::time::Duration;

use super::create::Creation;
use super::halt::{Kill, Release, Scope};
use super::launch::is_kept_stopped;
use super::{Mode, Owner, Poll, Since, Step};
use crate::pbx::units::compose::container::State;
use crate::pbx::units::compose::project::Project;

/// The phases of a start, in their order.
pub(super) enum Start {
    /// Reads the compose file.
    Resolving(Since),
    /// Checks for an unfinished upgrade, and for containers that still run.
    Checking(Arc<Project>, Since),
    /// Kills those containers. This phase is skipped if there are none.
    Killing(Arc<Project>, Kill),
    /// Waits until Docker has released the volumes of the ended containers.
    Releasing(Arc<Project>, Release),
    /// Creates the critical containers that are missing or outdated.
    Creating(Arc<Project>, Creation),
}

impl Owner {
    pub(super) fn begin_start(&mut self, step: &Step<'_>) -> Start {
        self.handover.passive_since = None;
        self.events.requests.clear();
        self.events.has_killed_foreign_start = false;
        Start::Resolving(self.fresh(step))
    }

    /// Advances the start, and succeeds once the services' launches have begun. Later checks show how each service
    /// fares. During an unfinished upgrade, it succeeds without starting anything.
    pub(super) fn poll_start(&mut self, step: &mut Step<'_>, start: &mut Start) -> Poll {
        loop {
            *start = match start {
                Start::Resolving(since) => {
                    // The last result stays valid while the files are unchanged, unless they refer to further files,
                    // which are not watched.
                    let project = self.resolve(step, *since, |files| {
                        if files.has_references {
                            Duration::ZERO
                        } else {
                            Duration::MAX
                        }
                    })?;
                    Start::Checking(project, self.fresh(step))
                }
                Start::Checking(project, since) => {
                    if self.is_data_in_doubt(step, *since)? {
                        return Ok(());
                    }
                    // Docker mounts a volume once for all its users. One surviving container would hand the dead mount
                    // of an earlier role to every container that starts after it.
                    let has_survivor = self
                        .listed(step, *since)?
                        .iter()
                        .any(|container| container.state.runs() || container.state == State::Vanished);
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
                    let critical = true;
                    let names = project
                        .names(critical)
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
