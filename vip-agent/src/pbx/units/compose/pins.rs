//! The record of the images that belong to the data. Every node starts those, whatever its tags and files say.
//!
//! A *pin* is the recorded image of one service. An image is identified by its *content*, which is a hash of its layers
//! and settings. The nodes share the record through the register (`docs/internals/adr/0039-the-register.md`). These
//! rules apply:
//!
//! 1. The active node records the image that each service runs. Only a start by hand can therefore change it.
//! 2. A service that does not run follows the running services with the same `image:`, if they all agree.
//! 3. Another container of the project with another version of a recorded image is a *converter*: it may convert the
//!    data. The upgrade is unfinished from then on. The record stays as it is, and a service that somebody starts with
//!    either version is killed.
//! 4. After a successful `conversion`, the first service with the new image ends the upgrade. It also ends if the old
//!    services have all kept running. Otherwise only an operator's `holdfast pbx accept` ends it.
//! 5. Without a record, the image is the one that has the name on this node. The agent never pulls.
//! 6. The compose files with which an image has changed belong to the data too, and so do later edits of them.
//! 7. The images that a conversion has replaced are *outdated*. No container may start from one, until an operator
//!    accepts it again.
//! 8. A non-critical unit that has such an image under the same name is not started until it is upgraded too.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::calls::Image;
use super::project::Project;

/// The record has the digests of at most this many current files, and of as many superseded ones.
const DIGESTS_MAX: usize = 8;
/// The record has at most this many outdated images.
const OUTDATED_MAX: usize = 8;

/// The recorded image of one service. `content` and `version` are those of `Image`.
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

    pub(super) fn repository(&self) -> &str {
        repository(&self.name)
    }
}

/// Returns an image's name without its registry, namespace, tag and digest.
fn repository(name: &str) -> &str {
    let last = name.rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next().unwrap_or_default()
}

/// The digests of the compose files that active nodes have had, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FileHistory {
    /// The files with which the images last changed, and their later edits.
    current: Vec<String>,
    /// The files from before that change.
    superseded: Vec<String>,
    /// The node that had the newest files first.
    pub node: String,
}

impl FileHistory {
    /// Returns true if the files with this digest belong to the data. `was_current` tells whether they are an edit of
    /// current ones. All files are current until an upgrade changes them.
    pub(super) fn is_current(&self, digest: &String, was_current: bool) -> bool {
        self.superseded.is_empty()
            || self.current.contains(digest)
            || (was_current && !self.superseded.contains(digest))
    }

    pub(super) fn is_superseded(&self, digest: &String) -> bool {
        self.superseded.contains(digest)
    }

    /// Records files as current, together with the node that has them.
    pub(super) fn add(&mut self, digest: &String, node: &str) {
        if !self.current.contains(digest) {
            self.current.insert(0, digest.clone());
            self.current.truncate(DIGESTS_MAX);
            node.clone_into(&mut self.node);
        }
    }

    /// Makes these files the only current ones, and all others superseded.
    pub(super) fn upgrade(&mut self, digest: &String, node: &str) {
        let earlier = self.current.drain(..).chain(self.superseded.drain(..));
        self.superseded = earlier.filter(|other| other != digest).take(DIGESTS_MAX).collect();
        self.add(digest, node);
    }

    /// Returns the history after an upgrade with the newest of the current files.
    pub(super) fn upgraded_with_latest(&self) -> Self {
        let mut upgraded = self.clone();
        self.current
            .first()
            .into_iter()
            .for_each(|latest| upgraded.upgrade(latest, &self.node));
        upgraded
    }
}

/// The record of one unit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pins {
    /// The unit's compose file, by which the record is found again after the unit has been renamed.
    pub file: PathBuf,
    pub services: BTreeMap<String, Pin>,
    /// The other version of each recorded image, by the recorded image's content. It is the new version during an
    /// unfinished upgrade, and otherwise the previous one.
    #[serde(default)]
    pub other: BTreeMap<String, Pin>,
    /// When an image last changed.
    #[serde(default)]
    pub changed_unix_ms: u64,
    /// True if a service of the old image was down during the unfinished upgrade.
    #[serde(default)]
    was_stopped: bool,
    /// The content of the image that each service had before its present one.
    #[serde(default)]
    pub previous: BTreeMap<String, String>,
    #[serde(default)]
    pub files: FileHistory,
    /// The contents of the outdated images, the newest first.
    #[serde(default)]
    outdated: Vec<String>,
}

/// Returns the first pin if all have its content.
fn agreed<'a>(mut pins: impl Iterator<Item = &'a Pin>) -> Option<&'a Pin> {
    pins.next().filter(|first| pins.all(|pin| pin.content == first.content))
}

/// What is known about the version of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    /// The data belongs to the recorded images.
    Known,
    /// An upgrade is unfinished, so the data may have either version.
    InDoubt,
    /// A conversion has succeeded, and its script has yet to start the services.
    Converted,
}

impl Pins {
    /// Updates the record by rules 1 to 4, and returns what is known about the data afterwards. `images` has the
    /// `image:` of each service, and `running` the image of each service that runs.
    pub(super) fn learn(
        &mut self,
        data: Data,
        images: &BTreeMap<String, String>,
        running: &BTreeMap<String, Pin>,
        converters: &[&Pin],
        unix_ms: u64,
    ) -> Data {
        // Rule 3: a converter begins an upgrade, and its image is the other version of those from the same repository.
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
        // Rule 4: decide whether the upgrade has ended, and with which images. The record stays while it has not.
        let is_new = |pin: &Pin| self.other.values().any(|new| new.content == pin.content);
        let recorded = match data {
            Data::Known if converters.is_empty() => self.services.clone(),
            Data::Known | Data::InDoubt => return Data::InDoubt,
            Data::Converted if running.values().any(is_new) => {
                self.outdate_replaced();
                self.other_services()
            }
            Data::Converted if converters.is_empty() && !self.was_stopped => self.services.clone(),
            Data::Converted => return data,
        };
        // Rules 1 and 2: a service gets the image that it runs, or that its siblings run, or else keeps its record.
        let pin = |(service, name): (&String, &String)| {
            let siblings = running.iter().filter(|(other, _)| images.get(*other) == Some(name));
            let pin = running.get(service).or_else(|| agreed(siblings.map(|(_, pin)| pin)));
            Some((service.clone(), pin.or(recorded.get(service))?.clone()))
        };
        self.change_to(images.iter().filter_map(pin).collect(), unix_ms);
        Data::Known
    }

    /// Notes that the data was converted for the other images. Call this before the record changes to them.
    pub(super) fn outdate_replaced(&mut self) {
        self.outdated.retain(|content| !self.other.contains_key(content));
        self.outdated.splice(0..0, self.other.keys().cloned());
        self.outdated.truncate(OUTDATED_MAX);
    }

    pub(super) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    pub(super) fn is_outdated(&self, content: &String) -> bool {
        self.outdated.contains(content)
    }

    /// Returns true if a conversion has replaced this image of another unit with one of the same name.
    pub(super) fn has_replaced(&self, image: &Pin) -> bool {
        self.is_outdated(&image.content) && self.services.values().any(|pin| pin.name == image.name)
    }

    /// Returns true for the content of a recorded image, or of a previous one.
    pub(super) fn keeps(&self, content: &String) -> bool {
        let pinned = self
            .services
            .values()
            .chain(self.other.values())
            .map(|pin| &pin.content);
        pinned.chain(self.previous.values()).any(|kept| kept == content)
    }

    /// Returns true for an image that is not recorded, but has the repository of a recorded one.
    pub(super) fn is_other_version(&self, image: &Pin) -> bool {
        self.services.values().all(|pin| pin.content != image.content)
            && self.services.values().any(|pin| pin.repository() == image.repository())
    }

    /// Returns true if somebody may start a service from this image.
    pub(super) fn admits(&self, data: Data, image: &Pin) -> bool {
        let is_old = self.other.contains_key(&image.content);
        match data {
            _ if self.is_outdated(&image.content) => false,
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

    /// Replaces the services' pins. If an image changes, the old one becomes the other version of the new one.
    pub(super) fn change_to(&mut self, services: BTreeMap<String, Pin>, unix_ms: u64) {
        let before = std::mem::replace(&mut self.services, services);
        let replaced = before.into_iter().filter_map(|(service, old)| {
            let new = self.services.get(&service).filter(|new| new.content != old.content)?;
            self.previous.insert(service, old.content.clone());
            Some((new.content.clone(), old))
        });
        let other = BTreeMap::from_iter(replaced);
        self.outdated
            .retain(|content| self.services.values().all(|pin| pin.content != *content));
        self.previous.retain(|service, _| self.services.contains_key(service));
        if !other.is_empty() {
            (self.other, self.changed_unix_ms) = (other, unix_ms);
        }
    }

    /// Returns the pin of a service. A service that has never run follows the others with its `image:`.
    pub(super) fn of(&self, project: &Project, service: &str) -> Option<&Pin> {
        let name = project.services[service].image.as_ref()?;
        let is_sibling = |(other, pin): &(&String, &Pin)| {
            pin.name == *name
                || project
                    .services
                    .get(*other)
                    .is_some_and(|service| service.image.as_ref() == Some(name))
        };
        let siblings = self.services.iter().filter(is_sibling).map(|(_, pin)| pin);
        self.services.get(service).or_else(|| agreed(siblings))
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
        let stale = Project::parse("services: {a: {image: x}, b: {image: x}, added: {image: x}}", "pbx").unwrap();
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
        let admitted = |data| ["old", "new", "third", "tool"].map(|content| pins.admits(data, &pin(content)));
        assert_eq!(admitted(InDoubt), [false, false, false, true]);
        assert_eq!(admitted(Converted), [false, true, true, true]);
        for (data, running) in [(InDoubt, &old[..]), (InDoubt, &new), (Converted, &old)] {
            assert_eq!(learn(pins, data, running, &[]), ("old old old".into(), data));
        }
        assert_eq!(learn(pins, Converted, &new, &[]), ("new new new".into(), Known));
        assert!(pins.admits(Known, &pin("new")) && !pins.admits(Known, &pin("old")));
        let of_other_unit = Pin {
            name: pin("new").name,
            ..pin("old")
        };
        assert!(pins.has_replaced(&of_other_unit));
        assert!(!pins.has_replaced(&pin("old")) && !pins.has_replaced(&pin("new")));

        // The operator restores the old data, and accepts its image.
        pins.change_to(pins.other_services(), 8);
        assert!(pins.admits(Known, &pin("old")));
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

    #[test]
    fn only_the_files_of_the_last_upgrade_and_their_edits_are_current() {
        let (mut files, [old, new, edit]) = (FileHistory::default(), ["old", "new", "edit"].map(String::from));
        files.add(&old, "n1");
        files.upgrade(&old, "n1");
        assert!(files.is_current(&edit, false));
        files.add(&new, "n2");
        files = files.upgraded_with_latest();
        let judge = |was_current| [&old, &new, &edit].map(|digest| files.is_current(digest, was_current));
        assert_eq!(
            (judge(false), judge(true), &*files.node),
            ([false, true, false], [false, true, true], "n2")
        );
    }
}
