//! The periodic survey of a Compose unit. It reads the file again, maintains the stopped containers and the images, and
//! reports the software that this node would start. It never starts or stops a container.
//!
//! A part for which Docker gives no answer is left to the next survey. `let _ = catch_failure(...)?` waits for such a
//! part, and ignores its failure. The parent module explains `Poll` and `Since`. A service's *pin* is the recorded
//! image that belongs to the data (see `pins`).

use std::time::Duration;

use holdfast_proto::control::Software;

use super::standby::Preparation;
use super::{Owner, Poll, Since, Step, catch_failure, poll_all};
use crate::pbx::needs::unavailable;
use crate::pbx::software::{MISSING, Surveyed};
use crate::pbx::units::compose::calls::Request;
use crate::pbx::units::misconfigured;

const RESOLVE_EVERY: Duration = Duration::from_secs(300);

pub(super) struct Survey {
    since: Since,
    /// The creation of a standby's containers. It is `None` until the file has been read and the containers inspected.
    preparation: Option<Preparation>,
}

impl Survey {
    pub(super) fn new(since: Since) -> Self {
        Self {
            since,
            preparation: None,
        }
    }
}

impl Owner {
    pub(super) fn poll_survey(&mut self, step: &mut Step<'_>, survey: &mut Survey) -> Poll<Surveyed> {
        let (since, settings, mut found) = (survey.since, step.settings, Surveyed::default());
        if survey.preparation.is_none() {
            // A file on the mount can be read only where the unit runs.
            if !settings.is_replicated(&settings.compose.file)
                || catch_failure(self.containers(step, since))?
                    .is_ok_and(|all| all.iter().any(|container| container.state.runs()))
            {
                let _ = catch_failure(self.resolve(step, since, |_| RESOLVE_EVERY))?;
            }
            let _ = catch_failure(self.inspect_containers(step, since))?;
            let _ = catch_failure(self.remove_wrong_containers(step, since))?;
            self.ledger.forget_old(since.at);
        }
        let _ = catch_failure(self.poll_preparation(
            step,
            survey.preparation.get_or_insert_with(|| Preparation::new(since)),
            since,
        ))?;
        if let Ok(Some(why)) = catch_failure(self.why_cannot_create(step, since))? {
            let what = format!("the containers of unit {} cannot be created here: {why}", step.unit());
            let advice = "Check Docker and its free space on that node. If an image is incomplete, remove it by its id \
                          with `docker rmi --force`, and Holdfast copies it again.";
            found
                .problems
                .push(unavailable(step.unit(), what, settings.unit.critical).advise(advice));
        }
        self.survey_images(step, since, &mut found)?;
        self.survey_versions(step, since, &mut found)?;
        found.problems.extend(self.problems(step, since)?);
        self.survey_limits(step, &mut found);
        Ok(found)
    }

    /// Reports each service's limit on open files, as far as `inspect_containers` has inspected its container.
    fn survey_limits(&mut self, step: &Step<'_>, found: &mut Surveyed) {
        for container in self.handover.containers.clone().unwrap_or_default().iter() {
            if let Some(service) = &container.service
                && let Some(details) = self.last_details(step, &container.id)
            {
                let name = format!("{}/{service}", step.unit());
                found.open_files.insert(name, details.open_files);
            }
        }
    }

    /// Checks that containerd answers, and inspects every container of the project, running or not. The inspection also
    /// removes a container's restart policy.
    fn inspect_containers(&mut self, step: &mut Step<'_>, since: Since) -> Poll {
        let containers = self.listed(step, since)?;
        let _ = catch_failure(self.docker::<Option<bool>>(step, Request::Version, since))?;
        poll_all(
            containers
                .iter()
                .map(|container| catch_failure(self.details(step, &container.id, since))),
        )
        .map(drop)
    }

    /// Reports the image that each service would start from.
    fn survey_images(&mut self, step: &mut Step<'_>, since: Since, found: &mut Surveyed) -> Poll {
        let (Some(project), pins) = (self.file.project.clone(), self.pins(step)) else {
            return Ok(());
        };
        let mut lacking = None;
        for (service, settings) in &project.services {
            let Some(name) = &settings.image else { continue };
            let pin = pins.of(&project, service);
            let name = pin.map_or(name, |pin| &pin.name);
            let (digest, content) = match catch_failure(self.find_image(step, name, pin, since))? {
                Ok(Some((image, _))) => (image.id, image.content),
                Ok(None) => {
                    lacking = lacking.or(settings.critical.then_some(name));
                    (MISSING.to_owned(), String::new())
                }
                Err(_) => Default::default(),
            };
            found.software.push(Software {
                key: format!("{}/image/{service}", step.unit()),
                name: format!("the image {name}{}", if pin.is_some() { " that last ran" } else { "" }),
                digest,
                content,
                required: settings.critical && step.settings.unit.critical,
            });
        }
        // The comparison with the active node reports what only a standby lacks.
        if let Some(name) = lacking.filter(|_| step.role_state.is_active) {
            let what = format!(
                "unit {} could not be started again, because this node lacks its image {name}",
                step.unit()
            );
            found.problems.push(misconfigured(
                what,
                "If no other node has it, load the image or correct the compose file.",
            ));
        }
        Ok(())
    }
}
