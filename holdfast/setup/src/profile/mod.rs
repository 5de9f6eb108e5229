//! Loads profiles. A profile is a directory that describes one kind of PBX: `profile.toml` has its settings, and
//! `units.toml` its `[[unit]]` tables. docs/units.md#write-a-profile has the format. Nothing here knows a particular
//! PBX.
//!
//! A profile may extend a built-in one, so a `Profile` is a list of *layers*, one for each directory. Units and files
//! are templates with placeholders such as `{vip}`, which the caller's `fill` function replaces.

pub(crate) mod calls;
mod directories;
mod mistakes;
#[cfg(test)]
mod tests;
pub(crate) mod units;
pub(crate) mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::server::profiles::{self, Record, built_in};
use holdfast_config::{ClassRule, Config, Unit, nesting, text};
use holdfast_health::status::words;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape;
use serde::Deserialize;

pub(crate) use self::directories::Directories;

/// The most files that one profile names.
const FILES_MAX: usize = 100;

/// The keys of profile.toml, which docs/units.md#write-a-profile describes.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    name: String,
    extends: Option<String>,
    recognised_by: Option<PathBuf>,
    mount: Option<PathBuf>,
    needs_migration: Option<bool>,
    /// Repair is now the default. The key is accepted for the profiles that were written for 0.5.0 or older.
    #[serde(rename = "repair_after_failover")]
    _repair_after_failover: Option<bool>,
    restores_calls: Option<bool>,
    first_step: Option<String>,
    note: Option<String>,
    firewall_advice: Option<String>,
    #[serde(default)]
    files: BTreeSet<String>,
    #[serde(default)]
    directories_command: Vec<String>,
    #[serde(default)]
    places: Vec<String>,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    classes: BTreeMap<String, String>,
}

/// The contents of one profile's directory, without the profiles that it extends.
#[derive(Debug)]
struct Layer {
    description: Description,
    /// The text of units.toml.
    units: String,
    /// The contents of the files that the description names in `files` or in its `directories_command`, by name.
    files: BTreeMap<String, String>,
    /// The absolute path from which the layer was read. A built-in profile has none.
    directory: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct Profile {
    /// The profile itself comes last, after those that it extends.
    layers: Vec<Layer>,
    /// The cached result of the `directories_command`s. They take seconds, and a command needs the result several
    /// times.
    found: OnceLock<Directories>,
}

fn is_file_name(name: &str) -> bool {
    name.starts_with(|character: char| character.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "._-".contains(character))
}

impl Layer {
    /// Reads and validates a layer. `file` returns the contents of the profile's file with a given name.
    fn read(file: impl Fn(&str) -> Result<String>) -> Result<Self> {
        let text = file("profile.toml")?;
        nesting::check(&text).context("profile.toml")?;
        let description: Description = toml::from_str(&text).context("profile.toml")?;
        for name in description.files.iter().chain([&description.name]) {
            ensure!(
                is_file_name(name),
                "profile.toml: expected letters, digits, dots, dashes or underscores in `name` and `files`; got {name:?}"
            );
        }
        ensure!(
            description.name != "ca" && !description.name.contains('.'),
            "profile.toml: `name` becomes a directory next to Holdfast's own files, so it cannot be \"ca\" or have a dot"
        );
        let scripts = description
            .directories_command
            .iter()
            .filter_map(|word| word.strip_prefix("./"));
        let names = description
            .files
            .iter()
            .map(String::as_str)
            .chain(scripts.filter(|script| is_file_name(script)));
        let names = BTreeSet::from_iter(names);
        ensure!(
            names.len() <= FILES_MAX,
            "profile.toml: expected at most {FILES_MAX} files, which is the limit; got {}",
            names.len()
        );
        Ok(Self {
            files: names
                .into_iter()
                .map(|name| Ok((name.to_owned(), file(name)?)))
                .collect::<Result<_>>()?,
            units: file("units.toml")?,
            description,
            directory: None,
        })
    }

    /// Returns one of the layer's files as a node gets it, with its placeholders filled in. A script is executable.
    fn shared_file(&self, name: &str, fill: &dyn Fn(&str) -> String) -> SharedFile {
        let text = &self.files[name];
        let mode = if text.starts_with("#!/") { 0o755 } else { 0o644 };
        // A file of the site's own profile may hold a password, so its copy is not more open than the original.
        let original = self.directory.as_ref().and_then(|it| it.join(name).metadata().ok());
        let is_private = original.is_some_and(|it| std::os::unix::fs::MetadataExt::mode(&it) & 0o004 == 0);
        SharedFile {
            path: format!("{}/{name}", self.description.name),
            mode: if is_private { mode & 0o700 } else { mode },
            contents: fill(text).into(),
        }
    }

    /// Returns true if the server has the file by which this profile recognizes its PBX.
    fn is_recognised(&self, exists: fn(&Path) -> bool) -> bool {
        self.description.recognised_by.as_deref().is_some_and(exists)
    }
}

impl Profile {
    /// Loads a built-in profile by its name, and any other from its directory.
    pub(crate) fn load(source: &str) -> Result<Self> {
        if !source.contains('/')
            && (built_in::ALL.iter().any(|(name, _)| *name == source) || !Path::new(source).is_dir())
        {
            return Self::built_in(source);
        }
        let read = |name: &str| {
            let path = Path::new(source).join(name);
            let text =
                text::read_intact(&path, &['#', ';']).with_context(|| format!("reading {}", escape::path(&path)))?;
            Ok(text.replace("\r\n", "\n"))
        };
        Self::with_base(Layer {
            directory: Some(std::path::absolute(source)?),
            ..Layer::read(read)?
        })
    }

    fn built_in(name: &str) -> Result<Self> {
        let Some((_, files)) = built_in::ALL.iter().find(|(known, _)| *known == name) else {
            let names = words::list(&Vec::from_iter(built_in::ALL.iter().map(|(name, _)| *name)));
            bail!("there is no profile {name:?}; the built-in ones are {names}");
        };
        let read = |wanted: &str| {
            let file = files.iter().find(|(name, _)| *name == wanted);
            let (_, text) = file.with_context(|| format!("{name}/{wanted} is not built in"))?;
            Ok((*text).to_owned())
        };
        Self::with_base(Layer::read(read)?)
    }

    /// Completes a layer with the built-in profiles that it extends, and checks that their units can be merged.
    fn with_base(layer: Layer) -> Result<Self> {
        let base = layer
            .description
            .extends
            .as_deref()
            .map(Self::built_in)
            .transpose()
            .context("profile.toml: extends")?;
        let this = Self {
            layers: base
                .into_iter()
                .flat_map(|profile| profile.layers)
                .chain([layer])
                .collect(),
            found: OnceLock::new(),
        };
        this.units_with(&units::assume_installed).context("units.toml")?;
        Ok(this)
    }

    /// Returns the built-in profiles, each before the one that it extends.
    fn all() -> impl Iterator<Item = Self> {
        built_in::ALL
            .iter()
            .rev()
            .map(|(name, _)| Self::built_in(name).expect("a test loads each of them"))
    }

    /// Loads a profile like `load`, for the PBX that is installed on this server. A built-in profile is replaced with
    /// one that extends it and recognizes this server, as `asterisk` is with `freepbx`. The same applies to the
    /// built-in base of an operator's profile. Fails if the server lacks the profile's PBX.
    pub(crate) fn load_installed(source: &str) -> Result<Self> {
        Self::load_for_server(source, Path::exists)
    }

    /// Does the work of `load_installed`. `exists` tells whether the server has a file, so that tests can replace it.
    fn load_for_server(source: &str, exists: fn(&Path) -> bool) -> Result<Self> {
        let mut this = Self::load(source)?;
        // Take off the operator's own layer, replace the built-in ones if there is a variant, and put it back on top.
        let own = if built_in::ALL.iter().any(|(name, _)| *name == source) {
            None
        } else {
            this.layers.pop()
        };
        let base = this.layers.last().map(|layer| layer.description.name.clone());
        let is_variant = |profile: &Self| {
            base.is_some()
                && profile.own_layer().description.extends == base
                && profile.own_layer().is_recognised(exists)
        };
        let mut this = Self::all().find(is_variant).unwrap_or(this);
        this.layers.extend(own);
        if let Some(path) = this.value(|description| &description.recognised_by) {
            ensure!(
                exists(path),
                "{} does not exist, so this server lacks the PBX of the profile {}. For another layout, see docs/units.md#write-a-profile",
                escape::path(path),
                this.name()
            );
        }
        Ok(this)
    }

    /// Returns the built-in profile whose main unit runs the same service, Compose file or program as one of these.
    pub(crate) fn of_units(units: &[Unit]) -> Option<Self> {
        let matches_units = |profile: &Self| {
            let main = profile
                .units_with(&units::assume_installed)
                .ok()
                .and_then(|text| units::main_program(&text));
            (profile.layers.len() == 1 || profile.own_layer().is_recognised(Path::exists))
                && units
                    .iter()
                    .any(|unit| main.is_some() && units::program_of(unit) == main)
        };
        Self::all().find(matches_units)
    }

    /// Returns the lines that tell the operator how to admit the nodes in the PBX's own firewall. There are none unless
    /// a built-in profile recognizes this server and has such advice.
    pub(crate) fn firewall_advice(config: &Config) -> Vec<String> {
        let with_advice = |profile: Self| {
            let advice = profile.value(|description| &description.firewall_advice)?.clone();
            Some((profile.name().to_owned(), advice))
        };
        let mut recognised = Self::all().filter(|profile| profile.own_layer().is_recognised(Path::exists));
        let Some((profile, advice)) = recognised.find_map(with_advice) else {
            return Vec::new();
        };
        let own = &config.cluster.nodes[config.this];
        let ports = format!(
            "{},{},{}",
            own.replication().port(),
            own.control().port(),
            holdfast_cluster::server::ENROLMENT_PORT
        );
        let mut lines = vec![format!(
            "This server has {profile}, whose own firewall must admit the nodes. If it is on, run here:"
        )];
        for line in advice.lines() {
            let nodes = config.cluster.nodes.iter();
            lines.extend(nodes.map(|node| {
                format!("  {line}")
                    .replace("{address}", &node.address.to_string())
                    .replace("{ports}", &ports)
            }));
        }
        lines.dedup();
        lines
    }

    /// Returns the profile's own layer, as opposed to those that it extends.
    fn own_layer(&self) -> &Layer {
        self.layers.last().expect("`with_base` adds one")
    }

    fn descriptions(&self) -> impl DoubleEndedIterator<Item = &Description> {
        self.layers.iter().map(|layer| &layer.description)
    }

    /// Returns the value of the last layer that has one.
    fn value<T>(&self, key: impl Fn(&Description) -> &Option<T>) -> Option<&T> {
        self.descriptions()
            .rev()
            .find_map(|description| key(description).as_ref())
    }

    pub(crate) fn name(&self) -> &str {
        &self.own_layer().description.name
    }

    pub(crate) fn mount(&self) -> PathBuf {
        self.value(|description| &description.mount)
            .cloned()
            .unwrap_or("/srv/holdfast".into())
    }

    /// Returns true if the PBX cannot start with empty data, so that only `holdfast migrate` adds its units.
    pub(crate) fn needs_migration(&self) -> bool {
        self.value(|description| &description.needs_migration) != Some(&false)
    }

    /// Returns true if calls survive a failover, also where no unit needs to be killed for that.
    pub(crate) fn restores_calls(&self) -> bool {
        self.value(|description| &description.restores_calls) == Some(&true)
    }

    /// Returns the first of the steps that `holdfast init` prints.
    pub(crate) fn first_step(&self) -> Option<&str> {
        self.value(|description| &description.first_step)
            .map(|text| text.trim())
    }

    /// Returns the note about this PBX that `holdfast migrate` prints.
    pub(crate) fn note(&self) -> Option<&str> {
        self.value(|description| &description.note).map(|text| text.trim())
    }

    pub(crate) fn classes(&self) -> Vec<ClassRule> {
        let all: BTreeMap<_, _> = self
            .descriptions()
            .flat_map(|description| description.classes.clone())
            .collect();
        all.into_iter()
            .map(|(path, class)| ClassRule {
                path: path.into(),
                class,
            })
            .collect()
    }

    /// Returns the directories below which a migration replicates what it finds without a question, whoever owns it.
    pub(crate) fn places(&self) -> Vec<&str> {
        self.descriptions()
            .flat_map(|description| &description.places)
            .map(String::as_str)
            .collect()
    }

    /// Returns the users as which the PBX runs.
    pub(crate) fn users(&self) -> Vec<&str> {
        self.descriptions()
            .flat_map(|description| &description.users)
            .map(String::as_str)
            .collect()
    }

    pub(crate) fn has_placeholder(&self, placeholder: &str) -> bool {
        self.layers
            .iter()
            .flat_map(|layer| layer.files.values().chain([&layer.units]))
            .any(|text| text.contains(placeholder))
    }

    /// Returns the files that each node needs, with paths relative to the configuration's directory.
    pub(crate) fn files(&self, fill: &dyn Fn(&str) -> String) -> Vec<SharedFile> {
        let mut all = BTreeMap::new();
        for layer in &self.layers {
            for name in &layer.description.files {
                let file = layer.shared_file(name, fill);
                all.insert(file.path.clone(), file);
            }
        }
        all.into_values().collect()
    }

    /// Returns the record that a cluster keeps of this profile: these `units` and the profile's files, with their
    /// placeholders filled in. `update` later compares with it, to tell the operator's changes from the profile's.
    pub(crate) fn record(&self, units: &str, fill: &dyn Fn(&str) -> String) -> Record {
        let built_in = self.layers.iter().filter(|layer| layer.directory.is_none());
        let digests = built_in.filter_map(|layer| {
            let name = &layer.description.name;
            Some((name.clone(), profiles::digest(name)?))
        });
        let files = self.files(fill).into_iter();
        Record {
            version: profiles::RECORD_VERSION,
            source: match &self.own_layer().directory {
                Some(directory) => directory.to_string_lossy().into_owned(),
                None => self.name().to_owned(),
            },
            built_in: digests.collect(),
            units: fill(units),
            files: files
                .map(|file| (file.path, String::from_utf8_lossy(&file.contents).into_owned()))
                .collect(),
        }
    }

    /// Returns the template of the `[[unit]]` tables, with the optional units that this server uses.
    pub(crate) fn units(&self) -> Result<String> {
        units::without_unused_database(&self.units_with(&units::find_service)?)
    }

    /// Returns the template like `units`, but without any optional unit, so it does not depend on which services run.
    pub(crate) fn required_units(&self) -> Result<String> {
        units::without_unused_database(&self.units_with(&|_| Ok(None))?)
    }

    /// Merges the units of all layers. `find` chooses the service of each optional unit.
    fn units_with(&self, find: units::FindService<'_>) -> Result<String> {
        units::merge(self.layers.iter().map(|layer| layer.units.as_str()), find)
    }

    /// Returns what the layers' `directories_command`s find. They run only on the first successful call, and may ask
    /// the running PBX.
    pub(crate) fn directories(&self) -> Result<Directories> {
        if let Some(found) = self.found.get() {
            return Ok(found.clone());
        }
        let mut found = Directories::default();
        for layer in &self.layers {
            let name = &layer.description.name;
            let command = &layer.description.directories_command;
            if command.is_empty() {
                continue;
            }
            let files = Vec::from_iter(layer.files.keys().map(|file| layer.shared_file(file, &str::to_owned)));
            let added = found.add_from(command, name, &files);
            added.with_context(|| format!("finding the directories of {name}"))?;
        }
        Ok(self.found.get_or_init(|| found).clone())
    }
}
