//! Creates containers with the Compose program, one run at a time. A container that runs is never replaced.
//!
//! The methods that return `Poll` are called again at each step until they have a result. See the parent module. A
//! *pin* is the recorded image that belongs to the data (see `pins`).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::{Mode, Owner, Poll, Since, Step, poll_all, wait_until};
use crate::pbx::units::compose::calls::{Call, Image, Request, Up};
use crate::pbx::units::compose::container::{Container, DEFINITION_LABEL, IMAGE_LABEL, of_service};
use crate::pbx::units::compose::project::Project;

/// The state of a job that creates containers.
pub(super) struct Creation {
    project: Arc<Project>,
    /// The services for which Compose has not been run yet.
    names: Vec<String>,
    /// Decides which containers are outdated. Without it, all are.
    mode: Option<Mode>,
    pub since: Since,
    /// The run of Compose that is under way.
    running: Option<Call>,
}

impl Creation {
    /// Creates the containers of these services that are missing or outdated.
    pub(super) fn new<'a>(
        project: &Arc<Project>,
        names: impl IntoIterator<Item = &'a str>,
        mode: Mode,
        since: Since,
    ) -> Self {
        Self {
            project: project.clone(),
            names: names.into_iter().map(str::to_owned).collect(),
            mode: Some(mode),
            since,
            running: None,
        }
    }

    /// Creates the container of this service again, even if it is up to date.
    pub(super) fn forced(project: &Arc<Project>, name: &str, since: Since) -> Self {
        Self {
            mode: None,
            ..Self::new(project, [name], Mode::Start, since)
        }
    }
}

impl Owner {
    /// Runs Compose for one group of outdated services after the other, until none is left.
    pub(super) fn poll_creation(&mut self, step: &mut Step<'_>, creation: &mut Creation) -> Poll {
        loop {
            if let Some(call) = &creation.running {
                self.ledger.ask::<()>(step, call.clone(), creation.since.number)?;
                (creation.running, creation.since) = (None, self.recent(step));
            }
            let (project, since, outdated) = (&creation.project, creation.since, self.outdated(step, creation)?);
            let Some(group) = project
                .creation_groups(outdated.iter().map(String::as_str).collect())
                .into_iter()
                .next()
            else {
                return Ok(());
            };
            // Create nothing during an unfinished upgrade, because the PBX's upgrade script may be using the same
            // container names.
            if step.mandate.is_active && self.is_data_in_doubt(step, since)? {
                return Ok(());
            }
            // Compose fails if a container changes that it is replacing.
            let changes_containers = |call: &Call| {
                matches!(
                    call,
                    Call::Up(Up { starts: false, .. }) | Call::Docker(Request::Remove(_))
                )
            };
            wait_until(!self.ledger.under_way.keys().any(changes_containers))?;
            // The active node keeps the directory that its PBX has been using, as Compose does.
            if step.mandate.is_standby {
                self.remove_outdated_volumes(step, project, since)?;
            }
            self.free_names(step, project, &group, since)?;
            let starts = false;
            creation.running = Some(self.up(step, project, &group, starts, since)?);
            creation.since = self.fresh(step);
            creation.names.retain(|name| !group.contains(&name.as_str()));
        }
    }

    /// Returns the services that do not run, and that have no container or one that is not up to date.
    pub(super) fn outdated(&mut self, step: &mut Step<'_>, creation: &Creation) -> Poll<Vec<String>> {
        let (containers, mut outdated) = (self.listed(step, creation.since)?, Vec::new());
        for name in &creation.names {
            let own = Vec::from_iter(of_service(&containers, name));
            // The minimum of the booleans is `Some(true)` only if there are containers and all are current.
            if !own.iter().any(|container| container.state.runs())
                && poll_all(
                    own.iter()
                        .map(|container| self.is_current(step, container, name, creation)),
                )?
                .into_iter()
                .min()
                    != Some(true)
            {
                outdated.push(name.clone());
            }
        }
        Ok(outdated)
    }

    /// Returns true if the container has the right image. With `Mode::Start`, it must also match the compose file.
    fn is_current(
        &mut self,
        step: &mut Step<'_>,
        container: &Container,
        name: &str,
        creation: &Creation,
    ) -> Poll<bool> {
        let (service, follows_file) = (&creation.project.services[name], creation.mode == Some(Mode::Start));
        if creation.mode.is_none() || (follows_file && container.definition.as_ref() != Some(&service.definition)) {
            return Ok(false);
        }
        let wanted = match (self.pins(step).of(&creation.project, name), &service.image) {
            (Some(pin), _) => Some(pin.content.clone()),
            (None, Some(image)) if follows_file => self
                .docker::<Option<Image>>(step, Request::Image(image.clone()), creation.since)?
                .map(|image| image.content),
            // Only Compose knows the image that it builds.
            (None, _) => return Ok(!follows_file),
        };
        Ok(wanted.is_some()
            && self
                .image_by_id(step, &container.image_id, creation.since)?
                .map(|image| image.content)
                == wanted)
    }

    /// Removes each stopped container whose name one of these services needs. Renaming a service or the project leaves
    /// such a container behind.
    fn free_names(&mut self, step: &mut Step<'_>, project: &Project, names: &[&str], since: Since) -> Poll {
        for old in self.view.all.clone().iter().filter(|container| !container.state.runs()) {
            let is_own =
                old.project == project.name || old.files.iter().any(|file| step.settings.compose.file == *file);
            let is_replaced_by = |name: &&str| {
                project.services[*name].container_name.as_ref() == Some(&old.name)
                    && (old.project != project.name || old.service.as_deref() != Some(name))
            };
            if is_own && names.iter().any(is_replaced_by) {
                self.docker::<()>(step, Request::Remove(old.id.clone()), since)?;
            }
        }
        Ok(())
    }

    /// Returns the key and the name of each volume that does not lead to its `device`, and whether it leads to another.
    /// Compose itself goes on using such a volume.
    pub(super) fn outdated_volumes<'a>(
        &mut self,
        step: &mut Step<'_>,
        project: &'a Project,
        since: Since,
    ) -> Poll<Vec<(&'a String, &'a String, bool)>> {
        if project.devices.is_empty() {
            return Ok(Vec::new());
        }
        let present: BTreeMap<String, Option<String>> = self.docker(step, Request::Volumes, since)?;
        let outdated = project.devices.iter().filter_map(|(key, (name, wanted))| {
            let device = present.get(name).filter(|device| device.as_ref() != Some(wanted))?;
            Some((key, name, device.is_some()))
        });
        Ok(outdated.collect())
    }

    /// Removes the outdated volumes together with their stopped containers, so that Compose creates them again. Only a
    /// volume with a device is removed, because it has no data of its own.
    fn remove_outdated_volumes(&mut self, step: &mut Step<'_>, project: &Project, since: Since) -> Poll {
        let containers = self.listed(step, since)?;
        for (key, name, has_device) in self.outdated_volumes(step, project, since)? {
            let users = Vec::from_iter(containers.iter().filter(|container| {
                let service = container.service.as_ref().and_then(|name| project.services.get(name));
                service.is_some_and(|service| service.device_volumes.iter().any(|volume| volume.source == *key))
            }));
            if has_device && !users.iter().any(|container| container.state.runs()) {
                poll_all(
                    users
                        .iter()
                        .map(|container| self.docker::<()>(step, Request::Remove(container.id.clone()), since)),
                )?;
                self.docker::<()>(step, Request::RemoveVolume(name.clone()), since)?;
            }
        }
        Ok(())
    }

    /// Returns the call that creates or starts these services from the data's images.
    pub(super) fn up(
        &mut self,
        step: &mut Step<'_>,
        project: &Project,
        names: &[&str],
        starts: bool,
        since: Since,
    ) -> Poll<Call> {
        let services = poll_all(
            names
                .iter()
                .map(|name| Ok((name, self.overrides(step, project, name, since)?))),
        )?;
        Ok(Call::Up(Up {
            project: project.name.clone(),
            services: names.iter().map(|name| (*name).to_owned()).collect(),
            overrides: json!({ "services": BTreeMap::from_iter(services) }).to_string(),
            starts,
        }))
    }

    /// Returns the service's entry in the override file. It turns the restart policy off, and selects the data's image.
    fn overrides(&mut self, step: &mut Step<'_>, project: &Project, name: &str, since: Since) -> Poll<Value> {
        let (service, pins) = (&project.services[name], self.pins(step));
        let pin = pins.of(project, name);
        let mut overrides = json!({ "restart": "no", "labels": { DEFINITION_LABEL: service.definition } });
        if let Some(reference) = pin.map(|pin| &pin.name).or(service.image.as_ref()) {
            let (image, is_named) = self.find_image(step, reference, pin, since)?.ok_or_else(|| match pin {
                Some(_) => format!("this node lacks the version of the image {reference} that belongs to the data"),
                None => format!("this node has no image {reference}; load it on all nodes"),
            })?;
            overrides["image"] = json!(if is_named { reference } else { &image.id });
            overrides["pull_policy"] = json!("never");
            overrides["labels"][IMAGE_LABEL] = json!(reference);
        }
        if step.mandate.is_standby && !service.device_volumes.is_empty() {
            // Docker would mount these volumes to fill them from the image, but a standby's mount shows no files.
            overrides["volumes"] = Value::from_iter(service.device_volumes.iter().map(|volume| {
                json!({
                    "type": "volume",
                    "source": volume.source,
                    "target": volume.target,
                    "read_only": volume.read_only,
                    "volume": { "nocopy": true },
                })
            }));
        }
        Ok(overrides)
    }
}
