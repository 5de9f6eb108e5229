//! The settings that delete local files and kept versions, in a form that can be stored and compared. The cluster
//! stores the rules that the operator has confirmed, and an edit of the configuration deletes no more than those until
//! it is confirmed too.
//!
//! `archive.keep_for` has a confirmation of its own in `policy`, because that confirmation also covers the archive and
//! the date.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_config::recordings::Recordings as Settings;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionRules {
    /// For how long kept versions stay.
    keep_s: u64,
    /// The limit on the total size of the kept versions.
    keep_bytes: u64,
    /// This is `None` if `archive.delete_after_s` is not set.
    local_files: Option<LocalFiles>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LocalFiles {
    delete_after_s: u64,
    /// The directories that also have other files than recordings. Only files that match `include` are deleted there.
    mixed: BTreeSet<String>,
    include: BTreeSet<String>,
}

impl DeletionRules {
    pub fn of(settings: &Settings) -> Self {
        Self {
            keep_s: settings.keep_for.as_secs(),
            keep_bytes: settings.keep_bytes,
            local_files: settings.archive.as_ref().and_then(|archive| {
                Some(LocalFiles {
                    delete_after_s: archive.delete_after?.as_secs(),
                    mixed: archive.mixed_directories().into_iter().collect(),
                    include: archive.delete_include.iter().map(ToString::to_string).collect(),
                })
            }),
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("numbers and strings can be serialised")
    }

    /// Returns the rules that delete only what both delete.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        let both = self.local_files.as_ref().zip(other.local_files.as_ref());
        Self {
            keep_s: self.keep_s.max(other.keep_s),
            keep_bytes: self.keep_bytes.max(other.keep_bytes),
            local_files: both.map(|(one, other)| LocalFiles {
                delete_after_s: one.delete_after_s.max(other.delete_after_s),
                mixed: &one.mixed | &other.mixed,
                include: &one.include & &other.include,
            }),
        }
    }

    /// Returns the settings, changed so that they delete no more than these rules. If the settings cover more local
    /// files than the rules, the result deletes no local file at all.
    pub fn restrict(&self, mut settings: Settings) -> Settings {
        let wanted = Self::of(&settings);
        let common = self.common(&wanted);
        (settings.keep_for, settings.keep_bytes) = (Duration::from_secs(common.keep_s), common.keep_bytes);
        if let Some(archive) = &mut settings.archive {
            archive.delete_after = (common.local_files.zip(wanted.local_files))
                .filter(|(common, wanted)| (&common.mixed, &common.include) == (&wanted.mixed, &wanted.include))
                .map(|(common, _)| Duration::from_secs(common.delete_after_s));
        }
        settings
    }

    /// Names the configuration keys with which `wanted` deletes more than these rules, if there are any.
    pub(crate) fn exceeded_by(&self, wanted: &Self) -> Option<String> {
        let common = self.common(wanted);
        let keys = [
            ("recordings.keep_s", common.keep_s != wanted.keep_s),
            ("recordings.keep_mib", common.keep_bytes != wanted.keep_bytes),
            ("archive.delete_after_s", common.local_files != wanted.local_files),
        ];
        let keys = Vec::from_iter(keys.into_iter().filter_map(|(key, exceeds)| exceeds.then_some(key)));
        (!keys.is_empty()).then(|| keys.join(" and "))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_config::recordings::Archive;

    use super::*;

    fn settings(keep_s: u64, delete_after_s: Option<u64>, include: &[&str]) -> Settings {
        Settings {
            keep_for: Duration::from_secs(keep_s),
            archive: Some(Archive {
                delete_after: delete_after_s.map(Duration::from_secs),
                delete_include: include.iter().map(|pattern| pattern.parse().unwrap()).collect(),
                ..Archive::at("/archive").unwrap()
            }),
            ..Settings::default()
        }
    }

    #[test]
    fn deleting_less_applies_at_once_and_deleting_more_does_not() {
        let confirmed = DeletionRules::of(&settings(10, Some(10), &["a"]));
        for (wanted, effective) in [
            (settings(20, Some(20), &[]), settings(20, Some(20), &[])),
            (settings(10, None, &["b"]), settings(10, None, &["b"])),
            (settings(5, Some(20), &["a"]), settings(10, Some(20), &["a"])),
            (settings(20, Some(5), &["a"]), settings(20, Some(10), &["a"])),
            (settings(10, Some(10), &["a", "b"]), settings(10, None, &["a", "b"])),
        ] {
            assert_eq!(
                confirmed.exceeded_by(&DeletionRules::of(&wanted)).is_some(),
                wanted != effective
            );
            assert_eq!(confirmed.restrict(wanted), effective);
        }
    }
}
