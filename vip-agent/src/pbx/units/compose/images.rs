//! Keeps the record of the images that belong to the data. Every node starts those, whatever its tags and files say.
//!
//! 1. The active node records the image that each service runs. Only a start by hand can therefore change it.
//! 2. A service that does not run follows the running services with the same `image:`, if they all agree.
//! 3. Another container of the project with another version of a recorded image may convert the data. The upgrade is
//!    unfinished from then on. The record stays as it is, and a service that somebody starts with either version is killed.
//! 4. After a successful `conversion`, the first service with the new image ends the upgrade. It also ends if the old
//!    services have all kept running. Otherwise only an operator's `holdfast pbx accept` ends it.
//! 5. Without a record, the image is the one that has the name on this node. Nothing is ever pulled.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use holdfast_status::internal::{Fault, Record};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::container::{Container, State};
use super::conversion::Conversion;
use super::engine::Image;
use super::project::Project;
use super::{Compose, lock};
use crate::clock;
use crate::error::Result;
use crate::pbx::units::misconfigured;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Pin {
    /// The `image:` of the service.
    pub name: String,
    pub content: String,
    #[serde(default)]
    pub version: String,
}

impl Pin {
    pub(super) fn new(name: String, image: Image) -> Self {
        let Image { content, version, .. } = image;
        Self { name, content, version }
    }

    /// Returns the name without its registry, namespace, tag and digest.
    fn repository(&self) -> &str {
        let last = self.name.rsplit('/').next().unwrap_or_default();
        last.split([':', '@']).next().unwrap_or_default()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pins {
    /// Finds the record again after the unit has been renamed.
    file: PathBuf,
    pub services: BTreeMap<String, Pin>,
    /// The other version of each image, by its content: that of an unfinished upgrade, or else the previous one.
    #[serde(default)]
    pub other: BTreeMap<String, Pin>,
    /// When an image last changed.
    #[serde(default)]
    pub changed_unix_ms: u64,
    /// A service of the old image was down during the unfinished upgrade.
    #[serde(default)]
    was_stopped: bool,
}

/// Returns the first pin if all have its content.
fn agreed<'a>(mut pins: impl Iterator<Item = &'a Pin>) -> Option<&'a Pin> {
    pins.next().filter(|first| pins.all(|pin| pin.content == first.content))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Data {
    Known,
    InDoubt,
    /// A conversion has succeeded, and its script has yet to start the services.
    Converted,
}

impl Pins {
    /// Applies the rules. `images` has the `image:` of each service.
    fn learn(
        &mut self,
        data: Data,
        images: &BTreeMap<String, String>,
        running: &BTreeMap<String, Pin>,
        converters: &[&Pin],
        unix_ms: u64,
    ) -> Data {
        if data == Data::Known && !converters.is_empty() {
            self.other.clear();
        }
        for converter in converters {
            let replaced = self
                .services
                .values()
                .filter(|pin| pin.repository() == converter.repository());
            self.other
                .extend(replaced.map(|pin| (pin.content.clone(), Pin::clone(converter))));
        }
        let mut concerned = self
            .services
            .iter()
            .filter(|(_, pin)| self.other.contains_key(&pin.content));
        let is_stopped = !converters.is_empty() && concerned.any(|(name, _)| !running.contains_key(name));
        self.was_stopped = is_stopped || (self.was_stopped && data != Data::Known);
        let is_new = |pin: &Pin| self.other.values().any(|new| new.content == pin.content);
        let recorded = match data {
            Data::Known if converters.is_empty() => self.services.clone(),
            Data::Known | Data::InDoubt => return Data::InDoubt,
            Data::Converted if running.values().any(is_new) => self.other_services(),
            Data::Converted if converters.is_empty() && !self.was_stopped => self.services.clone(),
            Data::Converted => return data,
        };
        let pin = |(service, name): (&String, &String)| {
            let siblings = running.iter().filter(|(other, _)| images.get(*other) == Some(name));
            let pin = running.get(service).or_else(|| agreed(siblings.map(|(_, pin)| pin)));
            Some((service.clone(), pin.or(recorded.get(service))?.clone()))
        };
        self.change_to(images.iter().filter_map(pin).collect(), unix_ms);
        Data::Known
    }

    fn is_other_version(&self, image: &Pin) -> bool {
        self.services.values().all(|pin| pin.content != image.content)
            && self.services.values().any(|pin| pin.repository() == image.repository())
    }

    /// Returns true if somebody may start a service from this image.
    fn admits(&self, data: Data, image: &Pin) -> bool {
        let is_old = self.other.contains_key(&image.content);
        match data {
            Data::Known => true,
            Data::InDoubt => !is_old && !self.is_other_version(image),
            Data::Converted => !is_old,
        }
    }

    /// Returns the services with the other version of each image.
    pub(super) fn other_services(&self) -> BTreeMap<String, Pin> {
        let other = |pin: &Pin| self.other.get(&pin.content).unwrap_or(pin).clone();
        self.services
            .iter()
            .map(|(name, pin)| (name.clone(), other(pin)))
            .collect()
    }

    pub(super) fn change_to(&mut self, services: BTreeMap<String, Pin>, unix_ms: u64) {
        let before = std::mem::replace(&mut self.services, services);
        let replaced = before.into_iter().filter_map(|(service, old)| {
            let new = self.services.get(&service).filter(|new| new.content != old.content)?;
            Some((new.content.clone(), old))
        });
        let other = BTreeMap::from_iter(replaced);
        if !other.is_empty() {
            (self.other, self.changed_unix_ms) = (other, unix_ms);
        }
    }

    /// A service that has never run follows the others with its `image:`.
    pub(super) fn of(&self, project: &Project, service: &str) -> Option<&Pin> {
        let name = project.services[service].image.as_ref()?;
        let is_sibling = |(other, pin): &(&String, &Pin)| {
            pin.name == *name
                || project
                    .services
                    .get(*other)
                    .is_some_and(|it| it.image.as_ref() == Some(name))
        };
        let siblings = self.services.iter().filter(is_sibling).map(|(_, pin)| pin);
        self.services.get(service).or_else(|| agreed(siblings))
    }
}

/// The image that a service would start from.
pub(crate) struct ServiceImage {
    pub service: String,
    pub critical: bool,
    pub name: String,
    pub is_pinned: bool,
    /// `None` if Docker does not answer, and `Some(None)` if this node has no such image.
    pub found: Option<Option<Image>>,
}

impl Compose {
    pub(super) fn pins_key(&self) -> String {
        Record::Images(&self.unit).to_string()
    }

    pub(super) fn pins(&self) -> Pins {
        let records = self
            .cluster
            .records()
            .into_iter()
            .filter(|(key, _)| matches!(Record::parse(key), Some(Record::Images(_))));
        let mut all: BTreeMap<String, Pins> = records
            .filter_map(|(key, text)| Some((key, serde_json::from_str(&text).ok()?)))
            .collect();
        all.remove(&self.pins_key())
            .or_else(|| all.into_values().find(|pins| pins.file == self.config.file))
            .unwrap_or_default()
    }

    /// Records the images of the containers that run, and of the one that somebody has just created or started.
    pub(super) async fn learn_images(&self, containers: &[Container], created: Option<&str>) -> Result<()> {
        let (mut running, mut visitors) = (BTreeMap::new(), Vec::new());
        let (started, latest) = (self.supervised()?, self.project());
        let services = started.services.iter().chain(latest.iter().flat_map(|it| &it.services));
        let images = BTreeMap::from_iter(services.filter_map(|(name, it)| Some((name.clone(), it.image.clone()?))));
        let is_by_hand = |it: &Container| Some(it.id.as_str()) == created;
        // A refusal must not wait for the other containers, or fail with one that has just been removed.
        let others = containers.iter().filter(|it| it.state.runs() && !is_by_hand(it));
        for container in containers.iter().filter(|it| is_by_hand(it)).chain(others) {
            let Some(image) = self.engine.image_by_id(&container.image_id).await? else {
                continue;
            };
            let pin = Pin::new(self.details(&container.id).await?.image_name, image);
            match &container.service {
                Some(service) if is_by_hand(container) && !self.pins().admits(self.data(), &pin) => {
                    return self.refuse(service, container).await;
                }
                Some(_) if !container.state.runs() => {}
                Some(service) if images.contains_key(service) => drop(running.insert(service.clone(), pin)),
                _ => visitors.push((&container.id, pin)),
            }
        }
        // The lock also keeps a check and an event from changing the record at the same time.
        let mut conversion = lock(&self.conversion);
        let mut pins = Pins {
            file: self.config.file.clone(),
            ..self.pins()
        };
        visitors.retain(|(_, pin)| pins.is_other_version(pin) && running.values().all(|it| it.content != pin.content));
        let runs_other_image = !visitors.is_empty() || running.values().any(|pin| pins.is_other_version(pin));
        self.runs_other_image.store(runs_other_image, Ordering::Relaxed);
        if (running.is_empty() && visitors.is_empty()) || !self.cluster.is_active() {
            return Ok(());
        }
        if !self.cluster.is_upgrading(&self.unit) {
            conversion.begin(self.cluster.epoch());
        }
        visitors.iter().for_each(|(id, _)| conversion.add_converter(id));
        let (before, converters) = (
            self.data_after(&conversion),
            Vec::from_iter(visitors.iter().map(|it| &it.1)),
        );
        match (
            before,
            pins.learn(before, &images, &running, &converters, clock::now().unix.0),
        ) {
            (Data::Known, Data::InDoubt) => {
                let name = &converters[0].name;
                let why = format!("a container with another version of the image {name} may have converted it");
                self.cluster.record_upgrade(&self.unit, why);
            }
            (Data::Converted, Data::Known) => self.cluster.record_upgrade(&self.unit, String::new()),
            _ => {}
        }
        // The records under the unit's earlier names are kept current too, because a name may be used again.
        let text = serde_json::json!(pins).to_string();
        let is_own = |old: &str| {
            self.config.project.is_none()
                && serde_json::from_str::<Pins>(old).is_ok_and(|old| old.file == self.config.file)
        };
        let earlier = self
            .cluster
            .records()
            .into_iter()
            .filter(|(_, old)| is_own(old))
            .map(|(key, _)| key);
        for key in earlier.chain([self.pins_key()]) {
            self.cluster.record(key, text.clone());
        }
        Ok(())
    }

    fn data(&self) -> Data {
        self.data_after(&lock(&self.conversion))
    }

    fn data_after(&self, conversion: &Conversion) -> Data {
        match self.cluster.is_upgrading(&self.unit) {
            false => Data::Known,
            true if conversion.has_succeeded(self.cluster.epoch()) => Data::Converted,
            true => Data::InDoubt,
        }
    }

    /// A container that has never run is removed, so that its start fails.
    async fn refuse(&self, service: &str, container: &Container) -> Result<()> {
        warn!(
            unit = self.unit,
            "refusing the start of {service}, because the version of the data is not known"
        );
        let ended = match container.state {
            State::Created => self.engine.remove(&container.id).await,
            _ => self.kill_where(|it| it.id == container.id).await,
        };
        lock(&self.requests).refuse(service);
        ended
    }

    /// Returns the image, and whether `name` refers to it.
    pub(super) async fn find_image(&self, name: &str, pin: Option<&Pin>) -> Result<Option<(Image, bool)>> {
        let named = self.engine.image(name).await?;
        Ok(match pin {
            Some(pin) if named.as_ref().is_none_or(|it| it.content != pin.content) => {
                self.engine.image_with(&pin.content).await?.map(|image| (image, false))
            }
            _ => named.map(|image| (image, true)),
        })
    }

    /// The comparison with the active node reports what only a standby lacks.
    pub(crate) fn missing_image(&self, images: &[ServiceImage]) -> Option<Fault> {
        let image = images
            .iter()
            .find(|it| it.critical && matches!(it.found, Some(None)) && self.cluster.is_active())?;
        let what = format!(
            "unit {} could not be started again, because this node lacks its image {}",
            self.unit, image.name
        );
        Some(misconfigured(
            what,
            "If no other node has it, load the image or correct the compose file.",
        ))
    }

    pub(crate) async fn images(&self) -> Vec<ServiceImage> {
        let Some(project) = self.project() else {
            return Vec::new();
        };
        let (pins, mut known, mut images) = (self.pins(), BTreeMap::new(), Vec::new());
        for (service, settings) in &project.services {
            let Some(name) = &settings.image else { continue };
            let pin = pins.of(&project, service);
            let name = pin.map_or(name, |pin| &pin.name);
            let found = match known.get(&(name, pin)) {
                Some(found) => Option::clone(found),
                None => self
                    .find_image(name, pin)
                    .await
                    .ok()
                    .map(|found| found.map(|(image, _)| image)),
            };
            known.insert((name, pin), found.clone());
            images.push(ServiceImage {
                service: service.clone(),
                critical: settings.critical,
                name: name.clone(),
                is_pinned: pin.is_some(),
                found,
            });
        }
        images
    }
}

#[cfg(test)]
mod tests {
    use super::Data::*;
    use super::*;

    fn pin(content: &str) -> Pin {
        Pin {
            name: if content == "tool" {
                "busybox".into()
            } else {
                format!("vendor/pbx:{content}")
            },
            content: content.into(),
            version: String::new(),
        }
    }

    /// The services `a` and `b` share an image. Returns what each would start, and what is then known of the data.
    fn learn(pins: &mut Pins, data: Data, running: &[(&str, &str)], converters: &[&Pin]) -> (String, Data) {
        let images = ["a", "b"]
            .map(|name| (name.to_owned(), "vendor/pbx:22".to_owned()))
            .into();
        let running = running
            .iter()
            .map(|(name, content)| ((*name).into(), pin(content)))
            .collect();
        let data = pins.learn(data, &images, &running, converters, 7);
        let stale = Project::parse(
            "services: {a: {image: x}, b: {image: x}, added: {image: x}}",
            "pbx",
            &[],
        )
        .unwrap();
        let starts = ["a", "b", "added"].map(|name| pins.of(&stale, name).map_or("tag", |pin| &pin.content));
        (starts.join(" "), data)
    }

    #[test]
    fn the_images_change_only_with_the_running_services() {
        let pins = &mut Pins::default();
        assert_eq!(learn(pins, Known, &[], &[]).0, "tag tag tag");
        assert_eq!(learn(pins, Known, &[("a", "old")], &[]).0, "old old old");
        assert_eq!(learn(pins, Known, &[("a", "old"), ("b", "new")], &[]).0, "old new tag");
        assert_eq!(learn(pins, Known, &[("a", "new"), ("b", "new")], &[]).0, "new new new");
        assert_eq!((&pins.other["new"], pins.changed_unix_ms), (&pin("old"), 7));
    }

    #[test]
    fn only_a_successful_conversion_lets_the_new_image_start() {
        let (pins, old, new) = (&mut Pins::default(), [("a", "old"), ("b", "old")], [("a", "new")]);
        learn(pins, Known, &old, &[]);
        assert_eq!(learn(pins, Known, &[], &[&pin("new")]), ("old old old".into(), InDoubt));
        let admitted = |data| ["old", "new", "third", "tool"].map(|it| pins.admits(data, &pin(it)));
        assert_eq!(admitted(InDoubt), [false, false, false, true]);
        assert_eq!(admitted(Converted), [false, true, true, true]);
        for (data, running) in [(InDoubt, &old[..]), (InDoubt, &new), (Converted, &old)] {
            assert_eq!(learn(pins, data, running, &[]), ("old old old".into(), data));
        }
        assert_eq!(learn(pins, Converted, &new, &[]), ("new new new".into(), Known));
    }

    #[test]
    fn a_command_that_succeeds_while_the_old_services_run_changes_nothing() {
        let (pins, old) = (&mut Pins::default(), [("a", "old"), ("b", "old")]);
        learn(pins, Known, &old, &[]);
        assert_eq!(learn(pins, Known, &old, &[&pin("new")]).1, InDoubt);
        assert_eq!(learn(pins, Converted, &old, &[]), ("old old old".into(), Known));
    }

    #[test]
    fn the_record_of_an_earlier_release_is_read() {
        let text = r#"{"file":"/opt/a.yml","services":{"a":{"name":"vendor/pbx:old","content":"old"}}}"#;
        assert_eq!(serde_json::from_str::<Pins>(text).unwrap().services["a"], pin("old"));
    }
}
