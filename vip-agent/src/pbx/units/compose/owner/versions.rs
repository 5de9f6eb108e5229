//! Keeps this node's images in step with the record, and reports the versions that an operator can accept for the data.
//!
//! The record, which the nodes share, names the image that belongs to the data for each service. That image is called
//! its *pin* (see `pins`). An operator changes it with `holdfast pbx accept`. A *copy* is an image that Holdfast has
//! fetched from another node. The parent module explains `Poll` and `Since`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::Record;
use holdfast_proto::control::{DataVersion, RecordedImage};
use holdfast_system::docker::COPY_REPOSITORY;

use super::images::{all_pins, are_files_compared};
use super::{Owner, Poll, Since, Step, catch_failure};
use crate::pbx::software::Surveyed;
use crate::pbx::units::compose::calls::{Image, Request};
use crate::pbx::units::compose::pins::{FileHistory, Pin, Pins};

/// What an operator accepts in order to make this node's compose files the right ones.
const OWN_FILES: &str = "files";
const SWEEP_EVERY: Duration = Duration::from_secs(30);

/// Returns an image's name as Docker lists it, without its tag and digest.
fn repository(name: &str) -> &str {
    let name = name.trim_start_matches("docker.io/").trim_start_matches("library/");
    let last = name.rfind('/').unwrap_or(0);
    name[last..].find([':', '@']).map_or(name, |end| &name[..last + end])
}

/// Returns a version that an operator can accept. Accepting it records `pins`, and ends an unfinished upgrade.
fn version(step: &Step<'_>, pins: &Pins, name: String, description: String) -> DataVersion {
    let mut records = step.records.end_of_upgrade(step.unit());
    records.insert(
        Record::Images(step.unit()).to_string(),
        serde_json::json!(pins).to_string(),
    );
    DataVersion {
        unit: step.unit().to_owned(),
        name,
        description,
        records,
        needs_stop: true,
        ..DataVersion::default()
    }
}

impl Owner {
    /// Reports which of the recorded images this node has, repairs their tags and removes old copies. The active node
    /// also reports the versions that can be accepted.
    pub(super) fn survey_versions(&mut self, step: &mut Step<'_>, since: Since, found: &mut Surveyed) -> Poll {
        let has_current_files = self.follow_files(step);
        let (pins, is_upgrading) = (self.pins(step), step.is_upgrading());
        for pin in BTreeSet::from_iter(
            pins.services
                .values()
                .chain(pins.other.values().filter(|_| is_upgrading)),
        ) {
            let Ok(image) = catch_failure(self.find_image(step, &pin.name, Some(pin), since))? else {
                continue;
            };
            // `false` means that this node has the image, but not under its recorded name.
            if let Some((image, false)) = image.as_ref().filter(|_| !is_upgrading) {
                let _ = catch_failure(self.move_tag(step, pin, &image.id, since))?;
            }
            found.images.push(RecordedImage {
                name: pin.name.clone(),
                content: pin.content.clone(),
                id: image.map(|(image, _)| image.id).unwrap_or_default(),
                docker_socket: step.settings.socket.clone(),
            });
        }
        if step.role_state.is_active {
            found.versions.extend(self.recorded_versions(step, &pins));
            if !is_upgrading {
                found.problems.extend(self.report_refusal(step, &pins));
                self.survey_file(step, has_current_files, since, found)?;
            }
        }
        if !is_upgrading && !pins.services.is_empty() {
            let _ = catch_failure(self.remove_old_copies(step, since))?;
        }
        Ok(())
    }

    /// Explains why a start by hand has failed.
    fn report_refusal(&self, step: &Step<'_>, pins: &Pins) -> Option<Problem> {
        let refused = self.images.refused.as_ref();
        let refused = refused.filter(|pin| pins.is_outdated(&pin.content))?;
        let what = format!(
            "Holdfast has ended a container of an older version of the image {}, because the data of unit {} was \
             converted for a newer one",
            refused.name,
            step.unit()
        );
        let advice = "Run `holdfast pbx start`, which uses the data's image. If you have put the older data back, run \
                      `holdfast pbx accept` first.";
        Some(Problem::new(Kind::VersionDiffers, what).advise(advice))
    }

    /// Gives the recorded image its name if no image has that name, or on a standby if the previous image has it. A
    /// start by hand would otherwise take the previous image. A tag that somebody has moved elsewhere stays.
    fn move_tag(&mut self, step: &mut Step<'_>, pin: &Pin, id: &str, since: Since) -> Poll {
        let named: Option<Image> = self.docker(step, Request::Image(pin.name.clone()), since)?;
        let is_previous = |named: Image| {
            step.role_state.is_standby
                && self
                    .pins(step)
                    .other
                    .get(&pin.content)
                    .is_some_and(|previous| previous.content == named.content)
        };
        if !pin.name.contains('@') && named.is_none_or(is_previous) {
            self.docker::<()>(step, Request::Tag(id.to_owned(), pin.name.clone()), since)?;
        }
        Ok(())
    }

    /// Removes the images that Holdfast has copied here, once no unit's record has them as its present or previous
    /// ones. One stays if a container uses it, if the file names it, or if it has a name that is not one of this
    /// unit's.
    fn remove_old_copies(&mut self, step: &mut Step<'_>, since: Since) -> Poll {
        let (pins, project) = (self.pins(step), self.file.project.clone());
        // Before an upgrade there is nothing to remove, and listing the images is costly.
        if pins.changed_unix_ms == 0 {
            return Ok(());
        }
        self.images
            .swept
            .take_if(|swept| since.at.since(swept.at) >= SWEEP_EVERY);
        let since = *self.images.swept.get_or_insert(since);
        let named = Vec::from_iter(
            project
                .iter()
                .flat_map(|project| project.services.values())
                .filter_map(|service| service.image.as_deref()),
        );
        // Holdfast marks each image that it has copied with a name in its own repository.
        let is_mark = |name: &String| repository(name) == COPY_REPOSITORY;
        // A name may be removed if it is in the repository of one of this unit's pins, and the file does not use it.
        let is_spare = |name: &String| {
            pins.services
                .values()
                .any(|pin| repository(&pin.name) == repository(name))
                && !named.iter().any(|image| {
                    image
                        .trim_end_matches(":latest")
                        .ends_with(name.trim_end_matches(":latest"))
                })
        };
        let recorded = all_pins(&step.records);
        for (id, names) in self
            .docker::<Arc<[(String, Vec<String>)]>>(step, Request::Images, since)?
            .iter()
        {
            if names.iter().any(is_mark)
                && names.iter().all(|name| is_mark(name) || is_spare(name))
                && let Some(image) = self.image_by_id(step, id, since)?
                && !recorded.values().any(|pins| pins.keeps(&image.content))
            {
                // The mark goes last, so that a removal that fails halfway is repeated. Nothing waits for it.
                let mut names = names.clone();
                names.sort_by_key(is_mark);
                let _ = self.docker::<()>(step, Request::RemoveImage(id.clone(), names), since);
            }
        }
        Ok(())
    }

    /// Returns false if this node's files are older than the data. The active node records an edit of the current ones.
    fn follow_files(&mut self, step: &mut Step<'_>) -> bool {
        let (mut pins, digest) = (Pins::clone(&self.pins(step)), self.file.files.digest.clone());
        if !are_files_compared(step) || pins.services.is_empty() {
            return true;
        }
        let is_current = pins
            .files
            .is_current(&digest, self.images.had_current_files == Some(pins.changed_unix_ms));
        self.images.had_current_files = is_current.then_some(pins.changed_unix_ms);
        // A node that has yet to confirm its copy of the register could overwrite a newer record.
        if is_current && step.role_state.is_confirmed && self.file.error.is_none() {
            pins.files.add(&digest, &step.role_state.node);
            self.record_pins(step, pins);
        }
        is_current
    }

    /// Returns the other version of the recorded images for an operator to accept. During an unfinished upgrade, it
    /// also returns the recorded version itself.
    fn recorded_versions(&self, step: &Step<'_>, pins: &Pins) -> Vec<DataVersion> {
        let Some((own, other)) = pins
            .services
            .values()
            .find_map(|pin| Some((pin, pins.other.get(&pin.content)?)))
        else {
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
        let mut changed = pins.clone();
        // Accepting the other version either returns to the previous images, or completes an upgrade.
        let is_return = pins.previous.values().any(|content| *content == other.content);
        if !is_return {
            changed.outdate_replaced();
        }
        changed.change_to(pins.other_services(), step.now.unix.0);
        // An upgrade belongs to the latest files. After a return to the previous images, the right ones are not known.
        changed.files = match is_return {
            true => FileHistory::default(),
            false => pins.files.upgraded_with_latest(),
        };
        let last = DataVersion {
            needs_stop: !self.images.runs_only_recorded,
            ..version(step, pins, name(own), format!("the image {} that last ran", own.name))
        };
        let other = DataVersion {
            until_unix_ms: pins.changed_unix_ms,
            ..version(step, &changed, name(other), format!("the other image {}", other.name))
        };
        step.is_upgrading().then_some(last).into_iter().chain([other]).collect()
    }

    /// Reports a compose file that is older than the data, or names other images than the recorded ones.
    fn survey_file(
        &mut self,
        step: &mut Step<'_>,
        has_current_files: bool,
        since: Since,
        found: &mut Surveyed,
    ) -> Poll {
        let (Some(project), pins) = (self.file.project.clone(), self.pins(step)) else {
            return Ok(());
        };
        // Find the services for which the file names another image than the record. `first` is the first such pair of
        // names.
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
            match catch_failure(self.docker::<Option<Image>>(step, Request::Image(name.clone()), since))? {
                Ok(Some(image)) if image.content != pin.content => {
                    services.insert(service.clone(), Pin::new(name.clone(), image));
                }
                Ok(None) => lacking_image.clone_from(name),
                Ok(Some(_)) | Err(_) => continue,
            }
            first.get_or_insert((name, &pin.name));
        }
        let (unit, file) = (step.unit(), step.settings.compose.file.display());
        let (what, name, description) = match first {
            Some((name, recorded)) => (
                format!("{file} names the image {name}, but the data of unit {unit} belongs to {recorded}"),
                name.as_str(),
                format!("the images that {file} names"),
            ),
            None if has_current_files => return Ok(()),
            None => (
                format!("{file} is not the file with which the data of unit {unit} was upgraded"),
                OWN_FILES,
                format!("{file} as it is on this node"),
            ),
        };
        // The file was either edited after the last change of the images, or has missed that change.
        let is_edit = has_current_files && self.file.files.edited_unix_ms > pins.changed_unix_ms;
        let holder = Some(pins.files.node.as_str())
            .filter(|node| !node.is_empty() && *node != step.role_state.node)
            .unwrap_or("a node that has the right one");
        let advice = match (is_edit, lacking_image.as_str()) {
            (false, _) => format!(
                "This node's file is older than the last upgrade. Run `holdfast pbx sync --force` on {holder}. If no node has \
                 that file, correct this one; see \"The vendor's upgrade\" in docs/upgrades.md."
            ),
            (true, "") => {
                "Holdfast starts the data's image. To change to the file's, run `holdfast pbx restart`.".to_owned()
            }
            (true, image) => format!(
                "Holdfast starts the data's image. Correct the file, or load {image} and run `holdfast pbx restart`."
            ),
        };
        found
            .problems
            .push(Problem::new(Kind::VersionDiffers, what).advise(advice));
        let mut accepted = Pins::clone(&pins);
        accepted.change_to(services, step.now.unix.0);
        accepted.files.upgrade(&self.file.files.digest, &step.role_state.node);
        found.versions.push(DataVersion {
            is_edit,
            lacking_image,
            needs_stop: first.is_some(),
            ..version(step, &accepted, name.to_owned(), description)
        });
        Ok(())
    }
}
