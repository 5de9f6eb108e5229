//! Keeps the record of the images that belong to the data. Every node starts those, whatever its tags and files say.
//!
//! 1. The active node records the image that each service runs. Only a start by hand can therefore change it.
//! 2. A service that does not run follows the running services with the same `image:`, if they all agree.
//! 3. Another container of the project with another version of a recorded image may convert the data. The upgrade is
//!    unfinished from then on, until an operator accepts a version. It also ends when that container is gone, and somebody
//!    starts a service of that image or all of them run.
//! 4. Without a record, the image is the one that has the name on this node. Nothing is ever pulled.

use std::collections::BTreeMap;
use std::path::PathBuf;

use holdfast_status::orders::IMAGES_RECORD;
use serde::{Deserialize, Serialize};

use super::Compose;
use super::container::Container;
use super::engine::Image;
use super::project::Project;
use crate::clock;
use crate::error::Result;
use crate::pbx::units::Problem;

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
}

/// Returns the first pin if all have its content.
fn agreed<'a>(mut pins: impl Iterator<Item = &'a Pin>) -> Option<&'a Pin> {
    pins.next().filter(|first| pins.all(|pin| pin.content == first.content))
}

#[derive(Debug, PartialEq, Eq)]
enum Upgrade {
    Begun(Pin),
    Ended,
}

impl Pins {
    /// `images` has the `image:` of each service, and `visitors` the images of the project's other containers. Somebody has
    /// just started the service `started`.
    fn learn(
        &mut self,
        images: &BTreeMap<String, String>,
        running: &BTreeMap<String, Pin>,
        visitors: &[Pin],
        started: Option<&str>,
        unix_ms: u64,
    ) -> Option<Upgrade> {
        let pin = |(service, name): (&String, &String)| {
            let siblings = running.iter().filter(|(other, _)| images.get(*other) == Some(name));
            let pin = running.get(service).or_else(|| agreed(siblings.map(|(_, pin)| pin)));
            Some((service.clone(), pin.or(self.services.get(service))?.clone()))
        };
        let has_changed = self.change_to(images.iter().filter_map(pin).collect(), unix_ms);
        let is_new = |visitor: &&Pin| self.services.values().all(|pin| pin.content != visitor.content);
        for visitor in visitors.iter().filter(is_new) {
            let replaced = self
                .services
                .values()
                .filter(|pin| pin.repository() == visitor.repository());
            let other = BTreeMap::from_iter(replaced.map(|pin| (pin.content.clone(), visitor.clone())));
            if !other.is_empty() {
                self.other = other;
                return Some(Upgrade::Begun(visitor.clone()));
            }
        }
        let concerned = Vec::from_iter(
            self.services
                .iter()
                .filter(|(_, pin)| self.other.contains_key(&pin.content)),
        );
        let all_run = !concerned.is_empty() && concerned.iter().all(|(service, _)| running.contains_key(*service));
        let is_started = concerned.iter().any(|(service, _)| Some(service.as_str()) == started);
        (has_changed || is_started || all_run).then_some(Upgrade::Ended)
    }

    /// Returns true if an image has changed.
    pub(super) fn change_to(&mut self, services: BTreeMap<String, Pin>, unix_ms: u64) -> bool {
        let before = std::mem::replace(&mut self.services, services);
        let replaced = before.into_iter().filter_map(|(service, old)| {
            let new = self.services.get(&service).filter(|new| new.content != old.content)?;
            Some((new.content.clone(), old))
        });
        let other = BTreeMap::from_iter(replaced);
        let has_changed = !other.is_empty();
        if has_changed {
            (self.other, self.changed_unix_ms) = (other, unix_ms);
        }
        has_changed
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
        format!("{IMAGES_RECORD}{}", self.unit)
    }

    pub(super) fn pins(&self) -> Pins {
        let records = self
            .cluster
            .records()
            .into_iter()
            .filter(|(key, _)| key.starts_with(IMAGES_RECORD));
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
        let counts = |it: &&Container| it.state.runs() || (it.service.is_none() && Some(it.id.as_str()) == created);
        for container in containers.iter().filter(counts) {
            if let Some(image) = self.engine.image_by_id(&container.image_id).await? {
                let pin = Pin::new(self.details(&container.id).await?.image_name, image);
                match container.service.clone().filter(|name| images.contains_key(name)) {
                    Some(service) => drop(running.insert(service, pin)),
                    None => visitors.push(pin),
                }
            }
        }
        if (running.is_empty() && visitors.is_empty()) || !self.cluster.is_active() {
            return Ok(());
        }
        let mut pins = Pins {
            file: self.config.file.clone(),
            ..self.pins()
        };
        let by_hand = containers
            .iter()
            .find(|it| it.state.runs() && Some(it.id.as_str()) == created);
        match pins.learn(
            &images,
            &running,
            &visitors,
            by_hand.and_then(|it| it.service.as_deref()),
            clock::now().unix.0,
        ) {
            Some(Upgrade::Begun(pin)) => {
                let why = format!(
                    "a container with another version of the image {} may have converted it",
                    pin.name
                );
                self.cluster.record_upgrade(&self.unit, why);
            }
            Some(Upgrade::Ended) => self.cluster.record_upgrade(&self.unit, String::new()),
            None => {}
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
    pub(crate) fn missing_image(&self, images: &[ServiceImage]) -> Option<Problem> {
        let image = images
            .iter()
            .find(|it| it.critical && matches!(it.found, Some(None)) && self.cluster.is_active())?;
        let what = format!(
            "unit {} could not be started again, because this node lacks its image {}",
            self.unit, image.name
        );
        Some(Problem::misconfigured(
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

    /// The services `a` and `b` share an image. Returns what each would start, and the change of the upgrade.
    fn learn(pins: &mut Pins, running: &[(&str, &str)], visitors: &[&str]) -> (String, Option<Upgrade>) {
        let images = ["a", "b"]
            .map(|name| (name.to_owned(), "vendor/pbx:22".to_owned()))
            .into();
        let running = running
            .iter()
            .map(|(name, content)| ((*name).into(), pin(content)))
            .collect();
        let upgrade = pins.learn(
            &images,
            &running,
            &Vec::from_iter(visitors.iter().map(|it| pin(it))),
            None,
            7,
        );
        let stale = Project::parse(
            "services: {a: {image: x}, b: {image: x}, added: {image: x}}",
            "pbx",
            &[],
        )
        .unwrap();
        let starts = ["a", "b", "added"].map(|name| pins.of(&stale, name).map_or("tag", |pin| &pin.content));
        (starts.join(" "), upgrade)
    }

    #[test]
    fn the_images_change_only_with_the_running_services() {
        let pins = &mut Pins::default();
        assert_eq!(learn(pins, &[], &[]).0, "tag tag tag");
        assert_eq!(learn(pins, &[("a", "old")], &[]).0, "old old old");
        assert_eq!(learn(pins, &[("a", "old"), ("b", "new")], &[]).0, "old new tag");
        assert_eq!(learn(pins, &[("a", "new"), ("b", "new")], &[]).0, "new new new");
        assert_eq!((&pins.other["new"], pins.changed_unix_ms), (&pin("old"), 7));
    }

    #[test]
    fn a_conversion_is_unfinished_until_a_service_runs_without_it() {
        let (pins, begun) = (&mut Pins::default(), || Some(Upgrade::Begun(pin("new"))));
        assert_eq!(learn(pins, &[("a", "old")], &["tool", "old"]).1, None);
        assert_eq!(learn(pins, &[], &["new"]), ("old old old".into(), begun()));
        assert_eq!(learn(pins, &[], &[]).1, None);
        assert_eq!(learn(pins, &[("a", "old")], &["new"]).1, begun());
        assert_eq!(learn(pins, &[("a", "old")], &[]).1, None);
        assert_eq!(learn(pins, &[("a", "old"), ("b", "old")], &[]).1, Some(Upgrade::Ended));
        assert_eq!(
            learn(pins, &[("a", "new")], &[]),
            ("new new new".into(), Some(Upgrade::Ended))
        );
    }

    #[test]
    fn the_record_of_an_earlier_release_is_read() {
        let text = r#"{"file":"/opt/a.yml","services":{"a":{"name":"vendor/pbx:old","content":"old"}}}"#;
        assert_eq!(serde_json::from_str::<Pins>(text).unwrap().services["a"], pin("old"));
    }
}
