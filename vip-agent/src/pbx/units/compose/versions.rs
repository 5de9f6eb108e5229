//! Reports the images that a node needs, and the versions that an operator can accept as those of the data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use holdfast_proto::control::{DataVersion, RecordedImage};
use holdfast_status::Kind;
use holdfast_status::internal::Fault;
use tracing::info;

use super::Compose;
use super::images::{Pin, Pins, ServiceImage};
use crate::clock;
use crate::error::Result;
use crate::pbx::software::Surveyed;

impl Compose {
    /// Without an answer from Docker, the next round tries again.
    pub(crate) async fn survey_versions(&self, images: &[ServiceImage], found: &mut Surveyed) {
        let (pins, is_upgrading) = (self.pins(), self.cluster.is_upgrading(&self.unit));
        let next = pins.other.values().filter(|_| is_upgrading);
        for pin in BTreeSet::from_iter(pins.services.values().chain(next)) {
            let Ok(image) = self.find_image(&pin.name, Some(pin)).await else {
                continue;
            };
            if let Some((image, false)) = image.as_ref().filter(|_| !is_upgrading) {
                let _ = self.move_tag(pin, &image.id, &pins).await;
            }
            found.images.push(RecordedImage {
                name: pin.name.clone(),
                content: pin.content.clone(),
                id: image.map(|(image, _)| image.id).unwrap_or_default(),
                docker_socket: self
                    .engine
                    .socket()
                    .map(|it| it.display().to_string())
                    .unwrap_or_default(),
            });
        }
        if self.cluster.is_active() {
            found.versions.extend(self.recorded_versions(&pins, is_upgrading));
            if !images.is_empty() && !is_upgrading {
                let _ = self.survey_file(&pins, found).await;
            }
        }
    }

    /// A start by hand would otherwise take the previous image. A tag that somebody has moved elsewhere stays.
    async fn move_tag(&self, pin: &Pin, id: &str, pins: &Pins) -> Result<()> {
        let (named, previous) = (
            self.engine.image(&pin.name).await?,
            pins.other.get(&pin.content).filter(|_| self.cluster.is_standby()),
        );
        if !pin.name.contains('@') && named.is_none_or(|named| previous.is_some_and(|it| it.content == named.content)) {
            info!(
                unit = self.unit,
                "giving the name {} to the image that belongs to the data", pin.name
            );
            self.engine.tag(id, &pin.name).await?;
        }
        Ok(())
    }

    fn version(&self, pins: &Pins, services: BTreeMap<String, Pin>, name: String, description: String) -> DataVersion {
        let (mut pins, mut records) = (pins.clone(), self.cluster.end_of_upgrade(&self.unit));
        pins.change_to(services, clock::now().unix.0);
        records.insert(self.pins_key(), serde_json::json!(pins).to_string());
        DataVersion {
            unit: self.unit.clone(),
            name,
            description,
            records,
            needs_stop: true,
            ..DataVersion::default()
        }
    }

    fn recorded_versions(&self, pins: &Pins, is_upgrading: bool) -> Vec<DataVersion> {
        let mut pairs = pins
            .services
            .values()
            .filter_map(|pin| Some((pin, pins.other.get(&pin.content)?)));
        let Some((own, other)) = pairs.next() else {
            return Vec::new();
        };
        // The label is what the vendor's own documents and files call the version.
        let is_word = |pin: &Pin| {
            !pin.version.is_empty()
                && pin
                    .version
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._+".contains(c))
        };
        let has_labels = is_word(own) && is_word(other) && own.version != other.version;
        let name = |pin: &Pin| {
            if has_labels {
                pin.version.clone()
            } else {
                format!("{:.12}", pin.content)
            }
        };
        let last = DataVersion {
            needs_stop: self.runs_other_image.load(Ordering::Relaxed),
            ..self.version(
                pins,
                pins.services.clone(),
                name(own),
                format!("the image {} that last ran", own.name),
            )
        };
        let other = DataVersion {
            until_unix_ms: pins.changed_unix_ms,
            ..self.version(
                pins,
                pins.other_services(),
                name(other),
                format!("the other image {}", other.name),
            )
        };
        is_upgrading.then_some(last).into_iter().chain([other]).collect()
    }

    /// Reports a compose file that names other images than the recorded ones.
    async fn survey_file(&self, pins: &Pins, found: &mut Surveyed) -> Result<()> {
        let Some(project) = self.project() else { return Ok(()) };
        let (mut services, mut first, mut lacking_image) = (pins.services.clone(), None, String::new());
        for (service, settings) in &project.services {
            let Some((name, pin)) = settings
                .image
                .as_ref()
                .zip(pins.of(&project, service))
                .filter(|(name, pin)| pin.name != **name)
            else {
                continue;
            };
            match self.engine.image(name).await? {
                Some(image) if image.content == pin.content => continue,
                Some(image) => drop(services.insert(service.clone(), Pin::new(name.clone(), image))),
                None => lacking_image.clone_from(name),
            }
            first.get_or_insert((name, &pin.name));
        }
        let Some((name, recorded)) = first else { return Ok(()) };
        let (file, is_edit) = (
            self.config.file.display(),
            self.edited_unix_ms().await > pins.changed_unix_ms,
        );
        let advice = match (is_edit, lacking_image.as_str()) {
            (false, _) => "This node's file is older than the last upgrade. Run `holdfast pbx sync --force` on a node that has the right one.".to_owned(),
            (true, "") => "Holdfast starts the data's image. To change to the file's, run `holdfast pbx restart`.".to_owned(),
            (true, image) => format!("Holdfast starts the data's image. Correct the file, or load {image} and run `holdfast pbx restart`."),
        };
        let what = format!(
            "{file} names the image {name}, but the data of unit {} belongs to {recorded}",
            self.unit
        );
        found
            .problems
            .push(Fault::alarm(Kind::VersionDiffers, what).advise(advice));
        found.versions.push(DataVersion {
            is_edit,
            lacking_image,
            ..self.version(pins, services, name.clone(), format!("the images that {file} names"))
        });
        Ok(())
    }
}
