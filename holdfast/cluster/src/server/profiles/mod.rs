//! The built-in profiles, and the record of the profile from which a site has its units and scripts.

pub mod built_in;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_config::text;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use serde::{Deserialize, Serialize};

/// The record lies next to the configuration on every node.
pub const RECORD_FILE: &str = "profile.json";
pub const RECORD_VERSION: u32 = 1;

/// The profile as the site last got it. Whatever the site has otherwise is its own edit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub version: u32,
    /// The name of a built-in profile, or the absolute path of a profile's directory.
    pub source: String,
    /// The `digest` of each built-in profile that it is or extends, by name.
    pub built_in: BTreeMap<String, String>,
    /// The `[[unit]]` tables. Here and in `files`, the placeholders are filled in.
    pub units: String,
    /// The contents of each file, by its path relative to the configuration's directory.
    pub files: BTreeMap<String, String>,
}

/// Returns a digest of all files of this built-in profile, or `None` if there is no such profile.
pub fn digest(name: &str) -> Option<String> {
    let (_, files) = built_in::ALL.iter().find(|(known, _)| *known == name)?;
    Some(format!(
        "{:.16}",
        blake3::hash(format!("{files:?}").as_bytes()).to_hex()
    ))
}

/// Removes the record of an earlier attempt to migrate, and those of its files that the operator has not edited, if the
/// `new` files have another record. A migration never writes over a file.
pub fn remove_superseded(config_file: &Path, new: &[SharedFile]) -> Result<()> {
    let Some(earlier) = Record::read(config_file)? else {
        return Ok(());
    };
    let record = earlier.to_file();
    if new.contains(&record) {
        return Ok(());
    }
    let remove = |name: &str| {
        let path = config_file.with_file_name(name);
        let removed = RootedPath::entry(&path).and_then(|entry| entry.remove_file());
        removed.with_context(|| format!("removing {}", escape::path(&path)))
    };
    for (name, contents) in &earlier.files {
        let is_unedited = text::read(&config_file.with_file_name(name)).is_ok_and(|present| present == *contents);
        if is_unedited && new.iter().any(|file| file.path == *name) {
            remove(name)?;
        }
    }
    remove(RECORD_FILE)
}

impl Record {
    /// Returns `None` for a site that has no record.
    pub fn read(config_file: &Path) -> Result<Option<Self>> {
        let path = config_file.with_file_name(RECORD_FILE);
        let parse = |text: String| {
            let record: Self = serde_json::from_str(&text)?;
            ensure!(record.version == RECORD_VERSION, "a later release has written it");
            Ok(Some(record))
        };
        let record = match text::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => text.map_err(anyhow::Error::from).and_then(parse),
        };
        record.with_context(|| format!("reading {}", escape::path(&path)))
    }

    /// Returns the name of a built-in profile that this program has in another version than the site.
    pub fn changed_profile(&self) -> Option<&str> {
        let mut profiles = self.built_in.iter();
        let changed = profiles.find(|(name, recorded)| digest(name).is_some_and(|present| present != **recorded));
        changed.map(|(name, _)| name.as_str())
    }

    pub fn to_file(&self) -> SharedFile {
        SharedFile {
            path: RECORD_FILE.to_owned(),
            // A site's own profile may have a password in a command.
            mode: 0o600,
            contents: format!("{:#}\n", serde_json::json!(self)).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_profile_replaces_the_unedited_files_of_an_earlier_attempt() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("holdfast.toml");
        let files_of = |contents: &str| {
            let record = Record {
                version: RECORD_VERSION,
                files: ["probe", "settings"].map(|name| (name.into(), contents.into())).into(),
                ..Record::default()
            };
            let file = |name: &String| SharedFile {
                path: name.clone(),
                mode: 0o644,
                contents: contents.into(),
            };
            Vec::from_iter(record.files.keys().map(file).chain([record.to_file()]))
        };
        let migrate = |contents: &str| {
            remove_superseded(&config, &files_of(contents)).unwrap();
            crate::server::files::install(directory.path(), &files_of(contents)).unwrap();
        };
        migrate("first");
        std::fs::write(directory.path().join("settings"), "own").unwrap();
        migrate("second");
        assert_eq!(text::read(&directory.path().join("probe")).unwrap(), "second");
        assert_eq!(text::read(&directory.path().join("settings")).unwrap(), "own");
        assert_eq!(Record::read(&config).unwrap().unwrap().files["probe"], "second");
    }

    #[test]
    fn the_first_format_is_read_and_tells_whether_the_profile_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("holdfast.toml");
        assert_eq!(Record::read(&config).unwrap(), None);
        let text = r#"{"version": 1, "source": "asterisk", "built_in": {"asterisk": "0"}, "units": "", "files": {}}"#;
        std::fs::write(directory.path().join(RECORD_FILE), text).unwrap();
        let mut record = Record::read(&config).unwrap().unwrap();
        assert_eq!(record.changed_profile(), Some("asterisk"));
        record.built_in.insert("asterisk".into(), digest("asterisk").unwrap());
        assert_eq!(record.changed_profile(), None);
    }
}
