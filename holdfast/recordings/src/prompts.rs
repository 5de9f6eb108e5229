//! Tells which files may be the PBX's voice prompts. Holdfast deletes such a file only if the operator names it.

use glob::{MatchOptions, Pattern};
use holdfast_config::defaults::MIXED_DIRECTORIES;
use holdfast_config::recordings::Archive as Settings;

use crate::is_within;

pub(crate) struct Prompts {
    /// The *mixed* directories, in which the PBX keeps other files among its recordings.
    pub(crate) mixed: Vec<String>,
    /// The patterns of `archive.delete_include`, which name the recordings in mixed directories.
    pub(crate) include: Vec<Pattern>,
}

impl Prompts {
    /// Some directories are mixed even if no archive is configured.
    pub(crate) fn new(settings: Option<&Settings>) -> Self {
        match settings {
            Some(settings) => Self {
                mixed: settings.mixed_directories(),
                include: settings.delete_include.clone(),
            },
            None => Self {
                mixed: MIXED_DIRECTORIES.map(str::to_owned).into(),
                include: Vec::new(),
            },
        }
    }

    /// Returns true if the path is in a mixed directory, and no pattern includes it.
    pub(crate) fn may_include(&self, path: &[u8]) -> bool {
        #[cfg(test)]
        if crate::model::Mutation::DeletePrompts.is_on() {
            return false;
        }
        let options = MatchOptions {
            require_literal_separator: true,
            ..MatchOptions::new()
        };
        let is_recording = |pattern: &Pattern| pattern.matches_with(&String::from_utf8_lossy(path), options);
        self.mixed.iter().any(|mixed| is_within(path, mixed.as_bytes())) && !self.include.iter().any(is_recording)
    }
}
