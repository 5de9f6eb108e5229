//! Keeps the parsed compose file current. To *resolve* the file is to run `docker compose config` and parse its output.
//! That takes a run of the Compose program, so a start avoids it if it can. The parent module explains `Poll` and
//! `Since`.

use std::sync::Arc;
use std::time::Duration;

use vip_agent_core::BootMs;

use super::{Owner, Poll, Since, Step, Unready, catch_failure};
use crate::pbx::units::compose::calls::{Call, Files};
use crate::pbx::units::compose::container::{Container, of_service};
use crate::pbx::units::compose::project::Project;

#[derive(Default)]
pub(super) struct Resolved {
    /// The files as they were last read.
    pub files: Files,
    /// The latest version that could be resolved, and the text that Compose has printed for it.
    pub project: Option<Arc<Project>>,
    pub text: Arc<str>,
    /// The call that has returned `project` and `text`, and the time of its answer. It is `None` after a failure.
    source: Option<(Call, BootMs)>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

impl Owner {
    /// Resolves the files if they have changed, or if the last result is as old as `age_max` says.
    pub(super) fn resolve(
        &mut self,
        step: &mut Step<'_>,
        since: Since,
        age_max: fn(&Files) -> Duration,
    ) -> Poll<Arc<Project>> {
        self.file.files = self.ledger.ask(step, Call::ReadFiles, since.number)?;
        let call = Call::Resolve(self.file.files.digest.clone());
        let config = &step.settings.compose;
        let is_critical = |name: &str| config.is_critical(name);
        if let Some(project) = &mut self.file.project {
            project.set_critical(is_critical);
        }
        let is_current =
            |(known, at): &(Call, BootMs)| *known == call && since.at.since(*at) < age_max(&self.file.files);
        if let Some(project) = self
            .file
            .project
            .clone()
            .filter(|_| self.file.source.as_ref().is_some_and(is_current))
        {
            return Ok(project);
        }
        let outcome = catch_failure(
            self.ledger
                .ask::<(Arc<Project>, Arc<str>)>(step, call.clone(), since.number),
        )?;
        self.file.error = outcome.as_ref().err().map(|failure| failure.why.clone());
        self.file.source = outcome.is_ok().then_some((call, step.now.boot));
        let (mut project, text) = outcome.map_err(Unready::Failed)?;
        project.set_critical(is_critical);
        (self.file.project, self.file.text) = (Some(project.clone()), text);
        self.select_again(step);
        Ok(project)
    }

    /// Returns the project as it was started. Saving the file alone must not start or abandon a service.
    pub(super) fn supervised(&self, step: &Step<'_>) -> Result<Arc<Project>, String> {
        let config = &step.settings.compose;
        let unread = || format!("{} has not been read yet", config.file.display());
        let known = self.handover.started.as_ref().or(self.file.project.as_ref());
        let mut project = known
            .cloned()
            .ok_or_else(|| self.file.error.clone().unwrap_or_else(unread))?;
        project.set_critical(|name| config.is_critical(name));
        Ok(project)
    }

    /// Supervises the latest version of the file once the containers match it, as after the PBX's upgrade script has
    /// replaced both.
    ///
    /// They match if a renamed project has a running container, each added service has a container, and no removed
    /// service runs.
    pub(super) fn follow_file(&mut self, containers: &[Container]) {
        let Some(latest) = &self.file.project else { return };
        let runs = |name: &str| of_service(containers, name).any(|container| container.state.runs());
        let follows = self.handover.started.as_ref().is_none_or(|old| {
            let is_added =
                |name: &String| old.services.contains_key(name) || of_service(containers, name).next().is_some();
            (old.name == latest.name
                || containers
                    .iter()
                    .any(|container| container.project == latest.name && container.state.runs()))
                && latest.services.keys().all(is_added)
                && old
                    .services
                    .keys()
                    .all(|name| latest.services.contains_key(name) || !runs(name))
        });
        if follows {
            self.handover.started = Some(latest.clone());
        }
    }
}
