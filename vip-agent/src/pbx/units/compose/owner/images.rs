//! Finds images, and applies the rules of `pins` to the containers on the active node.
//!
//! A *pin* is the recorded image of a service, which belongs to the data. The *record* holds a unit's pins, and the
//! nodes share it through the register. A *converter* is a container that is no service and has another version of such
//! an image, so it may upgrade the data. An *arrival* is a container that was created or started, and whose image has
//! yet to be compared with the record. The parent module explains `Poll` and `Since`.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_health::status::Record;
use tracing::warn;
use vip_agent_core::{BootMs, Goal};

use super::{Effect, Owner, Poll, Since, Step, catch_failure, poll_all};
use crate::pbx::units::compose::calls::{Call, Files, Image, Request};
use crate::pbx::units::compose::container::{Container, State};
use crate::pbx::units::compose::conversion::Conversion;
use crate::pbx::units::compose::pins::{Data, Pin, Pins};
use crate::pbx::units::records::Records;

/// The state of the comparison between the containers' images and the record.
#[derive(Default)]
pub(super) struct ImageTracker {
    /// The cluster's records as they were last parsed, and this unit's pins in them.
    parsed: (Records, Arc<Pins>),
    pub conversion: Conversion,
    /// The arrivals, by container id. Each has the lowest call number of a list of containers that shows it.
    pub arrivals: BTreeMap<String, u64>,
    /// When somebody else has last created or started a container.
    pub last_arrival: Option<BootMs>,
    /// The outdated image that somebody has tried to start, until the recorded version of it runs.
    pub refused: Option<Pin>,
    /// The moment at which a comparison was requested, until it is complete.
    pub due: Option<Since>,
    /// True if the last comparison has failed. The arrivals then wait for the next check.
    has_failed: bool,
    /// True if the last comparison has found no container that runs another version of a recorded image.
    pub runs_only_recorded: bool,
    /// When the images were last listed to find old ones.
    pub swept: Option<Since>,
    /// Set if this node's compose files were current when they were last read. It holds `Pins::changed_unix_ms` as of
    /// then.
    pub had_current_files: Option<u64>,
}

/// Returns the records of all units' images, each with its key.
pub(super) fn all_pins(records: &Records) -> BTreeMap<String, Pins> {
    let texts = records
        .iter()
        .filter(|(key, _)| matches!(Record::parse(key), Some(Record::Images(_))));
    texts
        .filter_map(|(key, text)| Some((key.clone(), serde_json::from_str(text).ok()?)))
        .collect()
}

/// Returns true if the compose files should be equal on all nodes, and so belong to the data's version.
pub(super) fn are_files_compared(step: &Step<'_>) -> bool {
    let file = &step.settings.compose.file;
    step.settings.unit.compare.iter().any(|path| file.starts_with(path)) && !step.settings.is_replicated(file)
}

impl Owner {
    /// Returns this unit's record. After a rename of the unit, that is the record with the same compose file.
    pub(super) fn pins(&mut self, step: &Step<'_>) -> Arc<Pins> {
        if self.images.parsed.0 != step.records {
            let (mut all, file) = (all_pins(&step.records), &step.settings.compose.file);
            let own = all.remove(&Record::Images(step.unit()).to_string());
            let own = own.or_else(|| all.into_values().find(|pins| pins.file == *file));
            self.images.parsed = (step.records.clone(), Arc::new(own.unwrap_or_default()));
        }
        self.images.parsed.1.clone()
    }

    /// Stores this unit's record if it has changed. The records under the unit's earlier names are kept current too,
    /// because a name may be used again.
    pub(super) fn record_pins(&mut self, step: &mut Step<'_>, mut pins: Pins) {
        let (config, key) = (&step.settings.compose, Record::Images(step.unit()).to_string());
        pins.file.clone_from(&config.file);
        if pins != *self.pins(step) || step.records.get(&key).is_empty() {
            let earlier = all_pins(&step.records)
                .into_iter()
                .filter(|(_, old)| config.project.is_none() && old.file == config.file);
            for key in earlier.map(|(key, _)| key).chain([key]) {
                step.record(key, serde_json::json!(pins).to_string());
            }
        }
    }

    /// Returns the image with this id. Docker is not asked again about an image that it has described before.
    pub(super) fn image_by_id(&mut self, step: &mut Step<'_>, id: &str, since: Since) -> Poll<Option<Image>> {
        match self.ledger.known(step, Request::Image(id.to_owned()), 0) {
            Some(Some(image)) => Ok(Some(image)),
            _ => self.docker(step, Request::Image(id.to_owned()), since),
        }
    }

    /// Returns the pinned image, or without a pin the image with this name. The flag tells whether `name` refers to it,
    /// because a pinned image that has lost its name is found too.
    pub(super) fn find_image(
        &mut self,
        step: &mut Step<'_>,
        name: &str,
        pin: Option<&Pin>,
        since: Since,
    ) -> Poll<Option<(Image, bool)>> {
        let named: Option<Image> = self.docker(step, Request::Image(name.to_owned()), since)?;
        let Some(pin) = pin.filter(|pin| named.as_ref().is_none_or(|image| image.content != pin.content)) else {
            return Ok(named.map(|image| (image, true)));
        };
        for (id, _) in self
            .docker::<Arc<[(String, Vec<String>)]>>(step, Request::Images, since)?
            .iter()
        {
            if let Some(image) = self
                .image_by_id(step, id, since)?
                .filter(|image| image.content == pin.content)
            {
                return Ok(Some((image, false)));
            }
        }
        Ok(None)
    }

    /// Returns true if an upgrade is unfinished, so that nothing may be started. A container that may be a converter is
    /// examined first.
    pub(super) fn is_data_in_doubt(&mut self, step: &mut Step<'_>, since: Since) -> Poll<bool> {
        let may_be_converter = |container: &Container| {
            container.service.is_none() && (container.state.runs() || container.state == State::Created)
        };
        if self.listed(step, since)?.iter().any(may_be_converter) {
            self.compare_with_record(step, since)?;
        }
        Ok(step.is_upgrading())
    }

    /// Fails if this unit is not critical, and another unit's upgrade has replaced the service's image (rule 8 of
    /// `pins`). The service's container stays, because an upgrade script may read its settings.
    pub(super) fn ensure_image_is_current(&mut self, step: &Step<'_>, service: &str) -> Poll {
        let pins = self.pins(step);
        let Some(pin) = pins.services.get(service).filter(|_| !step.settings.unit.critical) else {
            return Ok(());
        };
        if all_pins(&step.records).values().any(|other| other.has_replaced(pin)) {
            let name = &pin.name;
            return Err(format!("the PBX's data was converted for a newer {name}, so upgrade this unit too").into());
        }
        Ok(())
    }

    /// Compares the containers' images with the record, if that is due or there are arrivals.
    pub(super) fn poll_images(&mut self, step: &mut Step<'_>) {
        if step.role_state.goal == Goal::Kill {
            self.images.arrivals.clear();
            self.images.due = None;
        }
        loop {
            // Arrivals make a comparison due, with a list that is new enough to show the latest of them.
            let arrival = self.images.arrivals.values().max().filter(|_| !self.images.has_failed);
            self.images.due = self.images.due.or(arrival.map(|list| Since {
                list: *list,
                ..self.fresh(step)
            }));
            // Return if no comparison is due, or while it is pending. After one, further arrivals may be waiting.
            let Some(Ok(outcome)) = self
                .images
                .due
                .map(|since| catch_failure(self.compare_with_record(step, since)))
            else {
                return;
            };
            (self.images.due, self.images.has_failed) = (None, outcome.is_err());
        }
    }

    /// Returns the container's image in the form of a pin, or `None` if Docker does not know that image.
    fn pin_of(&mut self, step: &mut Step<'_>, container: &Container, since: Since) -> Poll<Option<Pin>> {
        let (image, details) = (
            self.image_by_id(step, &container.image_id, since),
            self.details(step, &container.id, since),
        );
        // The image's name never changes for a container, so an earlier inspection will do.
        let name = self
            .last_details(step, &container.id)
            .map_or(details, Ok)?
            .image_name
            .clone();
        Ok(image?.map(|image| Pin::new(name, image)))
    }

    /// Ends the arrivals that may not run on the data, and records the images of the containers that run.
    fn compare_with_record(&mut self, step: &mut Step<'_>, since: Since) -> Poll {
        // A new agent does not know the records yet.
        super::wait_until(step.role_state.has_role)?;
        let (containers, started) = (self.listed(step, since)?, self.supervised(step)?);
        let arrivals = Vec::from_iter(
            containers
                .iter()
                .filter(|container| self.images.arrivals.contains_key(&container.id)),
        );
        // A refusal must not wait for the other containers, or fail with one that has just been removed.
        let refused = poll_all(arrivals.iter().map(|container| self.refuse(step, container, since)))?;
        // Examine the arrivals that were not refused, and all other containers that run.
        let others = containers
            .iter()
            .filter(|container| container.state.runs() && !arrivals.contains(container));
        let subjects = Vec::from_iter(
            arrivals
                .iter()
                .zip(refused)
                .filter(|entry| !entry.1)
                .map(|entry| *entry.0)
                .chain(others),
        );
        let found = poll_all(subjects.iter().map(|container| self.pin_of(step, container, since)))?;

        // Separate the running services from the other containers, among which the converters are.
        let services = started
            .services
            .iter()
            .chain(self.file.project.iter().flat_map(|project| &project.services));
        let images =
            BTreeMap::from_iter(services.filter_map(|(name, service)| Some((name.clone(), service.image.clone()?))));
        let (mut running, mut candidates) = (BTreeMap::new(), Vec::new());
        for (container, pin) in subjects
            .into_iter()
            .zip(found)
            .filter_map(|(container, pin)| Some((container, pin?)))
        {
            match &container.service {
                Some(_) if !container.state.runs() => {}
                Some(service) if images.contains_key(service) => drop(running.insert(service.clone(), pin)),
                _ => candidates.push((&container.id, pin)),
            }
        }
        let pins = self.pins(step);
        self.images
            .refused
            .take_if(|refused| running.values().any(|pin| pin.repository() == refused.repository()));
        candidates.retain(|(_, pin)| {
            pins.is_other_version(pin) && running.values().all(|other| other.content != pin.content)
        });
        self.images.runs_only_recorded =
            candidates.is_empty() && !running.values().any(|pin| pins.is_other_version(pin));
        if !running.is_empty() || !candidates.is_empty() {
            self.record_images(step, &images, &running, &candidates, since)?;
        }
        // An arrival that is newer than this list stays for the next comparison.
        let listed = self.view.list_number();
        self.images.arrivals.retain(|_, min_number| *min_number > listed);
        Ok(())
    }

    /// Updates the unit's record with `Pins::learn`, and marks the beginning or the end of an upgrade.
    fn record_images(
        &mut self,
        step: &mut Step<'_>,
        images: &BTreeMap<String, String>,
        running: &BTreeMap<String, Pin>,
        converters: &[(&String, Pin)],
        since: Since,
    ) -> Poll {
        if !step.is_upgrading() {
            self.images.conversion.begin(step.role_state.epoch);
        }
        converters
            .iter()
            .for_each(|(id, _)| self.images.conversion.add_converter(id));
        let (before, converters) = (
            self.data(step),
            Vec::from_iter(converters.iter().map(|converter| &converter.1)),
        );
        let mut pins = Pins::clone(&self.pins(step));
        let after = pins.learn(before, images, running, &converters, step.now.unix.0);
        let old = self.pins(step);
        let has_changed = pins.changed_unix_ms != old.changed_unix_ms;
        // The compose files with which an image has changed belong to the data too (rule 6 of `pins`).
        if (has_changed || before == Data::Converted) && are_files_compared(step) {
            let files: Files = self.ledger.ask(step, Call::ReadFiles, since.number)?;
            // Older files become the right ones again only together with the previous images.
            let is_rollback = pins
                .services
                .iter()
                .any(|(name, pin)| old.previous.get(name) == Some(&pin.content));
            let is_outdated = pins.files.is_superseded(&files.digest);
            if has_changed && (is_rollback || !is_outdated) {
                pins.files.upgrade(&files.digest, &step.role_state.node);
                self.images.had_current_files = Some(pins.changed_unix_ms);
            } else if !is_outdated {
                // The vendor's script writes its file before the services start, and a failover may come between.
                pins.files.add(&files.digest, &step.role_state.node);
            }
        }
        let key = Record::Upgrade(step.unit()).to_string();
        match (before, after) {
            (Data::Known, Data::InDoubt) => {
                step.record(
                    key,
                    format!(
                        "a container with another version of the image {} may have converted it",
                        converters[0].name
                    ),
                );
            }
            (Data::Converted, Data::Known) => step.record(key, String::new()),
            _ => {}
        }
        self.record_pins(step, pins);
        Ok(())
    }

    /// Returns what is known about the version of the data.
    fn data(&self, step: &Step<'_>) -> Data {
        match step.is_upgrading() {
            false => Data::Known,
            true if self.images.conversion.has_succeeded(step.role_state.epoch) => Data::Converted,
            true => Data::InDoubt,
        }
    }

    /// Removes the stopped containers of services that would run the wrong image, and keeps their volumes. A start by
    /// hand would otherwise run one for a moment before `refuse` ends it.
    ///
    /// An operator's own container of a new image stays on the active node, because starting it is an upgrade.
    pub(super) fn remove_wrong_containers(&mut self, step: &mut Step<'_>, since: Since) -> Poll {
        let containers = self.listed(step, since)?;
        let pins = self.pins(step);
        let mut wrong = Vec::new();
        for container in containers.iter().filter(|container| !container.state.runs()) {
            let Some(recorded) = container.service.as_ref().and_then(|name| pins.services.get(name)) else {
                continue;
            };
            let Some(image) = self.image_by_id(step, &container.image_id, since)? else {
                continue;
            };
            let pin = Pin::new(recorded.name.clone(), image);
            let is_operators = container.definition.is_none() && !step.role_state.is_standby;
            let is_other_image = pin.content != recorded.content && !is_operators;
            if is_other_image || !pins.admits(self.data(step), &pin) {
                wrong.push(Request::Remove(container.id.clone()));
            }
        }
        // Compose fails if a container disappears that it is replacing.
        if self.ledger.under_way.keys().any(|call| matches!(call, Call::Up(_))) {
            return Ok(());
        }
        poll_all(wrong.into_iter().map(|request| self.docker::<()>(step, request, since))).map(drop)
    }

    /// Ends the container if it may not run on the data, and returns true in that case. A container that has never run
    /// is removed, so that its start fails.
    fn refuse(&mut self, step: &mut Step<'_>, container: &Container, since: Since) -> Poll<bool> {
        let pins = self.pins(step);
        if !step.is_upgrading() && !pins.has_outdated() {
            return Ok(false);
        }
        let Some(pin) = self.pin_of(step, container, since)? else {
            return Ok(false);
        };
        let is_outdated = pins.is_outdated(&pin.content);
        // A converter must run while the version of the data is not known.
        let is_admitted = container.service.is_none() || pins.admits(self.data(step), &pin);
        if is_admitted && !is_outdated {
            return Ok(false);
        }
        if let Some(service) = &container.service
            && self.events.requests.refuse(service)
        {
            warn!(
                unit = step.unit(),
                "refusing the start of {service}, because its image may not fit the version of the data"
            );
        }
        if is_outdated {
            self.images.refused = Some(pin);
        }
        let id = container.id.clone();
        step.effects.push(Effect::Kill(vec![id.clone()]));
        let request = if container.state == State::Created {
            Request::Remove(id)
        } else {
            Request::Kill(id)
        };
        self.docker(step, request, since).map(|()| true)
    }
}
