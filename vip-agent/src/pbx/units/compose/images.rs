//! Chooses the image that each service starts from, so that a moved tag upgrades nothing.
//!
//! 1. The active node records the image that each service runs.
//! 2. A service that does not run follows the running services with the same `image:`, if they all agree.
//! 3. Every node starts the recorded image for as long as the service's `image:` stays the same.
//! 4. Without a record, the image is the one that has the name on this node. Nothing is ever pulled.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Compose;
use super::container::Container;
use super::engine::Image;
use super::project::Project;
use crate::error::Result;
use crate::pbx::units::Problem;

const KEY_PREFIX: &str = "images/";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Pin {
    /// The `image:` of the service.
    pub name: String,
    pub content: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pins {
    /// Finds the record again after the unit has been renamed.
    file: PathBuf,
    pub services: BTreeMap<String, Pin>,
}

/// Returns the pin that all services with this `image:` share.
fn common<'a>(pins: &'a BTreeMap<String, Pin>, name: &str) -> Option<&'a Pin> {
    let mut found = BTreeSet::from_iter(pins.values().filter(|pin| pin.name == name));
    found.pop_first().filter(|_| found.is_empty())
}

impl Pins {
    fn learn(&mut self, project: &Project, running: &BTreeMap<String, Pin>) {
        let pin = |(service, name): (&String, &String)| {
            let pin = running
                .get(service)
                .or_else(|| common(running, name))
                .or(self.services.get(service));
            Some((service.clone(), pin?.clone()))
        };
        let images = project
            .services
            .iter()
            .filter_map(|(service, it)| Some((service, it.image.as_ref()?)));
        self.services = images.filter_map(pin).collect();
    }

    /// Returns the pin for a start of the whole project.
    pub(super) fn for_start(&self, project: &Project, service: &str) -> Option<&Pin> {
        let name = project.services[service].image.as_ref()?;
        self.services
            .get(service)
            .filter(|pin| pin.name == *name)
            .or_else(|| common(&self.services, name))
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
    fn pins_key(&self) -> String {
        format!("{KEY_PREFIX}{}", self.unit)
    }

    pub(super) fn pins(&self) -> Pins {
        let records = self
            .cluster
            .records()
            .into_iter()
            .filter(|(key, _)| key.starts_with(KEY_PREFIX));
        let mut all: BTreeMap<String, Pins> = records
            .filter_map(|(key, text)| Some((key, serde_json::from_str(&text).ok()?)))
            .collect();
        all.remove(&self.pins_key())
            .or_else(|| all.into_values().find(|pins| pins.file == self.file))
            .unwrap_or_default()
    }

    /// Records the images of the running containers.
    pub(super) async fn learn_images(&self, project: &Project, containers: &[Container]) -> Result<()> {
        let mut running = BTreeMap::new();
        for container in containers.iter().filter(|it| it.state.runs()) {
            if let (Some(service), Some(content)) =
                (&container.service, self.engine.content_of(&container.image_id).await?)
            {
                running.insert(
                    service.clone(),
                    Pin {
                        name: self.details(&container.id).await?.image_name,
                        content,
                    },
                );
            }
        }
        let mut pins = Pins {
            file: self.file.clone(),
            ..self.pins()
        };
        pins.learn(project, &running);
        if running.is_empty() || !self.cluster.is_active() {
            return Ok(());
        }
        // The records under the unit's earlier names are kept current too, because a name may be used again.
        let text = serde_json::json!(pins).to_string();
        let is_own = |old: &str| {
            self.project_name.is_none() && serde_json::from_str::<Pins>(old).is_ok_and(|old| old.file == self.file)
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
        Some(Problem {
            what: format!(
                "unit {} could not be started again, because this node lacks its image {}",
                self.unit, image.name
            ),
            advice: "Load the image on all nodes, or correct the compose file.".to_owned(),
        })
    }

    pub(crate) async fn images(&self) -> Vec<ServiceImage> {
        let Some(project) = self.project() else {
            return Vec::new();
        };
        let (pins, mut known, mut images) = (self.pins(), BTreeMap::new(), Vec::new());
        for (service, settings) in &project.services {
            let Some(name) = &settings.image else { continue };
            let pin = pins.for_start(&project, service);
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

    fn project(images: [&str; 3]) -> Project {
        let [a, b, c] = images;
        Project::parse(
            &format!("services: {{a: {{image: {a}}}, b: {{image: {b}}}, c: {{image: {c}}}}}"),
            "pbx",
            &[],
        )
        .unwrap()
    }

    #[test]
    fn the_images_change_only_with_the_running_containers_or_the_file() {
        let mut pins = Pins::default();
        let mut starts = |images, running: &[(&str, &str)]| {
            let pin = |content: &str| Pin {
                name: "v1".into(),
                content: content.into(),
            };
            let project = project(images);
            pins.learn(
                &project,
                &running
                    .iter()
                    .map(|(name, content)| ((*name).into(), pin(content)))
                    .collect(),
            );
            ["a", "b", "c"].map(|name| {
                pins.for_start(&project, name)
                    .map_or("tag".into(), |pin| pin.content.clone())
            })
        };
        assert_eq!(starts(["v1"; 3], &[]), ["tag"; 3]);
        assert_eq!(starts(["v1"; 3], &[("a", "old")]), ["old"; 3]);
        assert_eq!(starts(["v1"; 3], &[]), ["old"; 3]);
        assert_eq!(starts(["v1"; 3], &[("a", "old"), ("b", "new")]), ["old", "new", "old"]);
        assert_eq!(starts(["v1"; 3], &[("a", "new"), ("b", "new")]), ["new"; 3]);
        assert_eq!(starts(["v2", "v1", "v1"], &[("a", "new")]), ["tag", "new", "new"]);
    }
}
