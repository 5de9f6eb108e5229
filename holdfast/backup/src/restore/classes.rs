//! Gives directories the classes that they had been given by hand when the backup was made.
//!
//! restic cannot save a class, because its attribute is not listed. A backup has a list of them in its site directory.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use holdfast_cluster::commands::classes::change::{CLASS, apply_below};
use holdfast_config::defaults::SET_ASIDE;
use holdfast_proto::control::{Classes, GivenClass};
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use serde::{Deserialize, Serialize};

use super::{Comparison, Extent, Selection, aside};

/// The classes that were set by hand, by the escaped paths of their directories. A directory precedes those below it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedClasses(BTreeMap<String, String>);

fn unescape(path: &str) -> Option<PathBuf> {
    Some(OsString::from_vec(escape::unescape(path).ok()?).into())
}

impl SavedClasses {
    pub(crate) fn of(classes: &Classes) -> Self {
        let by_hand = classes.given.iter().filter(|given| given.by_hand);
        Self(by_hand.map(|given| (given.path.clone(), given.class.clone())).collect())
    }

    /// Keeps the classes of the directories that a restore with this selection changes, or creates as their parents.
    pub(crate) fn selected(mut self, selection: &Selection, mount: &RootedPath) -> Self {
        self.0.retain(|path, _| {
            unescape(path).is_some_and(|path| {
                let is_restored = selection.is_included(&path) || mount.join(&path).metadata().is_err();
                !path.starts_with(SET_ASIDE) && is_restored && selection.extent(&path) != Extent::Nothing
            })
        });
        self
    }

    /// Returns the cluster's classes as they will be after the restore. A restore takes its rules from those, so that it
    /// decides the same when it is repeated.
    pub(crate) fn over(&self, present: &Classes) -> Classes {
        let mut future = present.clone();
        future.given.retain(|given| !self.0.contains_key(&given.path));
        future.given.extend(self.0.iter().map(|(path, class)| GivenClass {
            path: path.clone(),
            class: class.clone(),
            by_hand: true,
            ..GivenClass::default()
        }));
        future
    }

    /// Returns the paths and classes that the cluster does not have now.
    fn missing<'a>(&'a self, present: &Classes) -> BTreeMap<&'a str, &'a str> {
        let mut missing = BTreeMap::from_iter(self.0.iter().map(|(path, class)| (path.as_str(), class.as_str())));
        for given in present
            .given
            .iter()
            .filter(|given| self.0.get(&given.path) == Some(&given.class))
        {
            missing.remove(given.path.as_str());
        }
        missing
    }

    /// Returns a line of the preview for each class that changes.
    pub(crate) fn describe(&self, present: &Classes) -> Vec<String> {
        let line = |(path, class)| escape::printable(&format!("Give ./{path} the class {class}, as in the backup."));
        self.missing(present).into_iter().map(line).collect()
    }

    /// Sets the classes, on the directories and on what is in them. This must come after `clear_way`, and before the
    /// copy, whose files inherit the class. The directories that it creates get their attributes from that copy.
    pub(crate) fn apply(&self, comparison: &Comparison<'_>, present: &Classes) -> Result<()> {
        let mount = comparison.mount;
        let missing = self.missing(present);
        let mut own = HashSet::from_iter(present.given.iter().map(|given| given.inode));
        // The files that are set aside must not become recordings, or they would be archived and then deleted.
        if self.0.contains_key("")
            && let Some(aside) = aside::open(mount)?
        {
            aside.node()?.set_attribute(CLASS, b"default")?;
            own.insert(aside.metadata()?.ino());
        }
        // An interrupted attempt may have set a directory's class, but not yet that of its contents.
        let is_due = |path: &str| comparison.is_copying || missing.contains_key(path);
        for (shown, class) in self.0.iter().filter(|(path, _)| is_due(path)) {
            let is_saved = |path: &PathBuf| {
                comparison
                    .backup
                    .join(path)
                    .metadata()
                    .is_ok_and(|saved| saved.is_dir())
            };
            let Some(path) = unescape(shown).filter(is_saved) else {
                continue;
            };
            let set = |directory: RootedPath| {
                directory.create_directories(&mut |_| Ok(()))?;
                directory.node()?.set_attribute(CLASS, class.as_bytes())?;
                // The preview has named the paths that are too deep.
                anyhow::Ok(apply_below(&directory, class, &own)?)
            };
            set(mount.join(path)).with_context(|| format!("giving ./{shown} the class {class}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_gets_its_class_only_if_the_restore_creates_it() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("calls")).unwrap();
        let mount = RootedPath::open_root(directory.path()).unwrap();
        let paths = ["", "calls", "calls/prompts", "calls/prompts/en/old", "other"];
        let saved = SavedClasses(paths.map(|path| (path.to_owned(), "default".to_owned())).into());
        let selection = Selection::new(directory.path(), &["calls/prompts/en".into()], &[]).unwrap();
        let kept = Vec::from_iter(saved.selected(&selection, &mount).0.into_keys());
        assert_eq!(kept, ["calls/prompts", "calls/prompts/en/old"]);
    }
}
