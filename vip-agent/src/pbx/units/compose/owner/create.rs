//! Creates the containers of a Compose project without starting them, so that a later start only has to run them.
//!
//! A service is *outdated* if it has no container, or a stopped one with the wrong image or settings. A container that
//! runs is never replaced. The right image is the service's *pin*, the recorded image that belongs to the data (see
//! `pins`). Without a pin, it is the image that the compose file names. Compose gets it in an override file.
//!
//! Nothing here waits or does I/O. A method that returns `Poll` requests calls to Docker or Compose, and its `?`
//! returns early while an answer is missing. The next step runs the method again from its beginning, and then gets the
//! answers that have arrived. `since` says how new an answer must be.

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
    /// With `Mode::Start`, a container must match the compose file and its pin. With another mode, it must only match
    /// its pin. With `None`, every stopped container is outdated.
    mode: Option<Mode>,
    pub since: Since,
    /// The run of Compose that is under way.
    running: Option<Call>,
}

/// A volume that Docker has created from an earlier version of the compose file.
pub(super) struct OutdatedVolume<'a> {
    /// Its key in the compose file.
    key: &'a str,
    /// Its name in Docker.
    pub name: &'a str,
    /// True if it leads to another directory. Otherwise it holds data of its own.
    has_device: bool,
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
                // Wait for the run that is under way. Older answers do not show what it has created.
                self.ledger.ask::<()>(step, call.clone(), creation.since.number)?;
                creation.running = None;
                creation.since = self.recent(step);
            }
            let outdated = self.outdated_services(step, creation)?;
            let project = &creation.project;
            let since = creation.since;
            let groups = project.creation_groups(outdated.iter().map(String::as_str).collect());
            let Some(group) = groups.first() else { return Ok(()) };
            // Create nothing during an unfinished upgrade, because the PBX's upgrade script may be using the same
            // container names.
            if step.role_state.is_active && self.is_data_in_doubt(step, since)? {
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
            if step.role_state.is_standby {
                self.remove_outdated_volumes(step, project, since)?;
            }
            self.free_names(step, project, group, since)?;
            let starts = false;
            creation.running = Some(self.up(step, project, group, starts, since)?);
            creation.since = self.fresh(step);
            creation.names.retain(|name| !group.contains(&name.as_str()));
        }
    }

    /// Returns the outdated services among those that are left to create.
    fn outdated_services(&mut self, step: &mut Step<'_>, creation: &Creation) -> Poll<Vec<String>> {
        let containers = self.listed(step, creation.since)?;
        let mut outdated = Vec::new();
        for name in &creation.names {
            let own = Vec::from_iter(of_service(&containers, name));
            if own.iter().any(|container| container.state.runs()) {
                continue;
            }
            let are_current = poll_all(
                own.iter()
                    .map(|container| self.is_current(step, container, name, creation)),
            )?;
            if own.is_empty() || are_current.contains(&false) {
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
        let Some(mode) = creation.mode else { return Ok(false) };
        let service = &creation.project.services[name];
        let follows_file = mode == Mode::Start;
        if follows_file && container.definition.as_ref() != Some(&service.definition) {
            return Ok(false);
        }
        // Images are compared by their content, because a name can move to another image.
        let wanted = match (self.pins(step).of(&creation.project, name), &service.image) {
            (Some(pin), _) => pin.content.clone(),
            (None, _) if !follows_file => return Ok(true),
            (None, Some(image)) => {
                let named: Option<Image> = self.docker(step, Request::Image(image.clone()), creation.since)?;
                let Some(named) = named else { return Ok(false) };
                named.content
            }
            // Only Compose knows the image that it builds.
            (None, None) => return Ok(false),
        };
        let used = self.image_by_id(step, &container.image_id, creation.since)?;
        Ok(used.is_some_and(|image| image.content == wanted))
    }

    /// Removes each stopped container whose name one of these services needs. Renaming a service or the project leaves
    /// such a container behind.
    fn free_names(&mut self, step: &mut Step<'_>, project: &Project, names: &[&str], since: Since) -> Poll {
        for old in self.view.all.clone().iter().filter(|container| !container.state.runs()) {
            let is_from_own_file = old.files.iter().any(|file| step.settings.compose.file == *file);
            let is_own = old.project == project.name || is_from_own_file;
            let is_in_the_way = names.iter().any(|name| {
                let has_its_name = project.services[*name].container_name.as_ref() == Some(&old.name);
                let is_its_container = old.project == project.name && old.service.as_deref() == Some(name);
                has_its_name && !is_its_container
            });
            if is_own && is_in_the_way {
                self.docker::<()>(step, Request::Remove(old.id.clone()), since)?;
            }
        }
        Ok(())
    }

    /// Returns the existing volumes that do not lead to the directory which the compose file gives as their `device`.
    /// Compose itself goes on using such a volume.
    pub(super) fn outdated_volumes<'a>(
        &mut self,
        step: &mut Step<'_>,
        project: &'a Project,
        since: Since,
    ) -> Poll<Vec<OutdatedVolume<'a>>> {
        if project.devices.is_empty() {
            return Ok(Vec::new());
        }
        let present: BTreeMap<String, Option<String>> = self.docker(step, Request::Volumes, since)?;
        let outdated = project.devices.iter().filter_map(|(key, (name, wanted))| {
            let device = present.get(name).filter(|device| device.as_ref() != Some(wanted))?;
            let has_device = device.is_some();
            Some(OutdatedVolume { key, name, has_device })
        });
        Ok(outdated.collect())
    }

    /// Removes the outdated volumes together with their stopped containers, so that Compose creates them again. Only a
    /// volume with a device is removed, because it has no data of its own.
    fn remove_outdated_volumes(&mut self, step: &mut Step<'_>, project: &Project, since: Since) -> Poll {
        let containers = self.listed(step, since)?;
        for OutdatedVolume { key, name, has_device } in self.outdated_volumes(step, project, since)? {
            let users = Vec::from_iter(containers.iter().filter(|container| {
                let service = container.service.as_ref().and_then(|name| project.services.get(name));
                service.is_some_and(|service| service.device_volumes.iter().any(|volume| volume.source == key))
            }));
            if has_device && !users.iter().any(|container| container.state.runs()) {
                let removals = users.iter().map(|container| Request::Remove(container.id.clone()));
                poll_all(removals.map(|removal| self.docker::<()>(step, removal, since)))?;
                self.docker::<()>(step, Request::RemoveVolume(name.to_owned()), since)?;
            }
        }
        Ok(())
    }

    /// Returns the run of `docker compose up` that creates these services, and with `starts` also starts them.
    pub(super) fn up(
        &mut self,
        step: &mut Step<'_>,
        project: &Project,
        names: &[&str],
        starts: bool,
        since: Since,
    ) -> Poll<Call> {
        let entries = names
            .iter()
            .map(|name| Ok((name, self.overrides(step, project, name, since)?)));
        let services = poll_all(entries)?;
        Ok(Call::Up(Up {
            project: project.name.clone(),
            services: names.iter().map(|name| (*name).to_owned()).collect(),
            overrides: json!({ "services": BTreeMap::from_iter(services) }).to_string(),
            starts,
        }))
    }

    /// Returns the service's entry in the override file. It selects the right image, and turns the restart policy off,
    /// because only the agent may start a container.
    fn overrides(&mut self, step: &mut Step<'_>, project: &Project, name: &str, since: Since) -> Poll<Value> {
        let service = &project.services[name];
        let pins = self.pins(step);
        let pin = pins.of(project, name);
        let mut overrides = json!({ "restart": "no", "labels": { DEFINITION_LABEL: service.definition } });
        if let Some(reference) = pin.map(|pin| &pin.name).or(service.image.as_ref()) {
            let (image, is_named) = self.find_image(step, reference, pin, since)?.ok_or_else(|| match pin {
                Some(_) => format!("this node lacks the version of the image {reference} that belongs to the data"),
                None => format!("this node has no image {reference}; load it on all nodes"),
            })?;
            // A pinned image whose name has moved to another image is selected by its id.
            overrides["image"] = json!(if is_named { reference } else { &image.id });
            overrides["pull_policy"] = json!("never");
            overrides["labels"][IMAGE_LABEL] = json!(reference);
        }
        if step.role_state.is_standby && !service.device_volumes.is_empty() {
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
