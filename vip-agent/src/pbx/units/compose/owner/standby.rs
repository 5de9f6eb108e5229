//! Creates the containers in advance on a standby, so that a failover only has to start them. It also finds out whether
//! the standby could create them. The parent module explains `Poll` and `Since`.
//!
//! Calls need the *critical* services. A service's *pin* is the recorded image that belongs to the data (see `pins`).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use vip_agent_core::BootMs;

use super::create::Creation;
use super::halt::{Release, Scope};
use super::{Mode, Owner, Poll, Since, Step, catch_failure};
use crate::pbx::units::compose::calls::{Call, Request};
use crate::pbx::units::compose::container::of_service;
use crate::pbx::units::compose::project::Project;

const TRY_AGAIN: Duration = Duration::from_secs(20);

/// The outcome of a standby's earlier attempts.
#[derive(Default)]
pub(super) struct Readiness {
    /// When and why the critical containers (true) and the others (false) could not be created.
    failures: BTreeMap<bool, (BootMs, String)>,
    /// When the images were last tried.
    tried: Option<Since>,
}

/// The phases of one attempt, which handles the critical containers first and then the others.
pub(super) enum Preparation {
    Releasing(Release),
    /// Chooses the services to create. Here and in `Creating`, the flag is true for the critical ones.
    Planning(bool),
    Creating(bool, Creation),
    Done,
}

impl Preparation {
    pub(super) fn new(since: Since) -> Self {
        Self::Releasing(Release::new(Scope::All, since))
    }

    /// Returns the phase that follows the critical containers, or the others.
    fn after(critical: bool) -> Self {
        if critical { Self::Planning(false) } else { Self::Done }
    }
}

impl Owner {
    /// Returns the project if its containers may be created now. The operator may be running Compose during
    /// maintenance, so only an attempt that has failed is repeated then. During an unfinished upgrade, no image is the
    /// right one.
    fn preparable(&self, step: &Step<'_>) -> Option<Arc<Project>> {
        let is_free = step.role_state.is_standby
            && (!step.role_state.is_in_maintenance || self.standby.failures.contains_key(&true))
            && !step.is_upgrading()
            && self.outage().is_none();
        self.file
            .project
            .clone()
            .filter(|_| is_free && !step.settings.is_replicated(&step.settings.compose.file))
    }

    /// Creates the missing and outdated containers. A failure is noted, and the attempt is repeated after `TRY_AGAIN`.
    pub(super) fn poll_preparation(
        &mut self,
        step: &mut Step<'_>,
        preparation: &mut Preparation,
        since: Since,
    ) -> Poll {
        while let Some(project) = self.preparable(step) {
            *preparation = match preparation {
                Preparation::Releasing(release) => {
                    catch_failure(self.poll_release(step, release)).map(|_| Preparation::Planning(true))?
                }
                Preparation::Planning(critical) => {
                    let mut names = Vec::new();
                    for name in project.names(*critical) {
                        names.extend(self.can_be_prepared(step, &project, name, since)?.then_some(name));
                    }
                    match self.standby.failures.get(critical) {
                        Some((at, _)) if since.at.since(*at) < TRY_AGAIN => Preparation::after(*critical),
                        _ => Preparation::Creating(
                            *critical,
                            Creation::new(&project, names, Mode::Start, self.recent(step)),
                        ),
                    }
                }
                Preparation::Creating(critical, creation) => {
                    match catch_failure(self.poll_creation(step, creation))? {
                        Ok(()) => drop(self.standby.failures.remove(critical)),
                        // The core reports a Docker that is down.
                        Err(_) if self.outage().is_some() => {}
                        Err(failure) => {
                            tracing::info!(
                                unit = step.unit(),
                                "cannot create the containers in advance: {}",
                                failure.why
                            );
                            self.standby.failures.insert(*critical, (step.now.boot, failure.why));
                        }
                    }
                    Preparation::after(*critical)
                }
                Preparation::Done => break,
            };
        }
        Ok(())
    }

    /// Returns true if a standby can create the service's container: it has the recorded image, and the creation opens
    /// no replicated path. Only a service that has run has a recorded image, and its volumes need no initial contents
    /// any more.
    fn can_be_prepared(&mut self, step: &mut Step<'_>, project: &Project, name: &str, since: Since) -> Poll<bool> {
        let needs_mount = project.services[name]
            .opened_at_creation
            .iter()
            .any(|path| step.settings.is_replicated(Path::new(path)));
        match self.pins(step).of(project, name).filter(|_| !needs_mount) {
            Some(pin) => Ok(self.find_image(step, &pin.name, Some(pin), since)?.is_some()),
            None => Ok(false),
        }
    }

    /// Returns why this standby could not create a critical container. Docker lists an image whose layers it lacks or
    /// could not unpack, so an image without a container is tried.
    pub(super) fn why_cannot_create(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Option<String>> {
        if !step.role_state.is_standby {
            self.standby = Readiness::default();
            return Ok(None);
        }
        if let Some((_, why)) = self.standby.failures.get(&true) {
            return Ok(Some(why.clone()));
        }
        self.standby
            .tried
            .take_if(|tried| since.at.since(tried.at) >= TRY_AGAIN);
        let (containers, tried) = (self.listed(step, since)?, *self.standby.tried.get_or_insert(since));
        let pins = self.pins(step);
        let config = &step.settings.compose;
        for (name, pin) in pins.services.iter().filter(|(name, _)| config.is_critical(name)) {
            if let Some((image, _)) = self.find_image(step, &pin.name, Some(pin), since)?
                && of_service(&containers, name).all(|container| container.image_id != image.id)
                && self
                    .ledger
                    .known::<()>(step, Request::TryImage(image.id.clone()), 0)
                    .is_none()
                && let Err(failure) = catch_failure(self.docker::<()>(step, Request::TryImage(image.id), tried))?
            {
                return Ok(Some(format!("the image {} is not usable: {}", pin.name, failure.why)));
            }
        }
        self.missing_resource(step, tried)
    }

    /// Names a network or a local path that a critical service needs. It may have been removed since the container's
    /// creation.
    fn missing_resource(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Option<String>> {
        let (project, settings) = (self.file.project.clone(), step.settings);
        for service in project
            .iter()
            .flat_map(|project| project.services.values())
            .filter(|service| service.critical)
        {
            for name in &service.external_networks {
                if self.docker::<Option<bool>>(step, Request::HasNetwork(name.clone()), since)? == Some(false) {
                    return Ok(Some(format!("Docker has no network {name}")));
                }
            }
            for path in service
                .opened_at_creation
                .iter()
                .filter(|path| !settings.is_replicated(Path::new(path)))
            {
                if self
                    .ledger
                    .ask::<Option<bool>>(step, Call::Exists(path.clone()), since.number)?
                    == Some(false)
                {
                    return Ok(Some(format!("{path} does not exist")));
                }
            }
        }
        Ok(None)
    }
}
