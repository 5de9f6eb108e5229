//! What a restore does to each file, and the preview of that.
//!
//! `compare.rs` makes the plan and carries it out. Its last phase, `copy`, writes the backup's files into the mount. A
//! *database* is a directory that is restored as a whole, and set aside as a whole; `mod.rs` has the rules.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;

use holdfast_health::status::words;
use holdfast_proto::control::Classes;
use holdfast_system::escape;
use holdfast_system::safe_path::TooDeep;

/// The most subtrees that the summary names for each action.
const SUBTREES_SHOWN: usize = 8;
/// The most directories with newer files that the summary names.
const DIRECTORIES_SHOWN: usize = 20;

/// What a restore does with one file. No file is destroyed: to *set aside* is to move it into a private directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Writes a file that only the backup has.
    Add,
    /// Sets the mount's file aside, and writes the backup's.
    Replace,
    /// Sets aside a file that the backup lacks.
    Delete,
    /// Leaves a newer file in place.
    Keep,
    /// Gives a differing recording another name in its directory, and writes the backup's.
    Rename,
}

/// The result of comparing the mount with a backup. All paths are relative to the mount.
#[derive(Default)]
pub struct Plan {
    /// The action for each file that needs one. Directories have no steps, because `copy` creates and removes them.
    pub steps: Vec<(Action, PathBuf)>,
    /// The paths that `copy` must leave alone: those that are not selected, and the directories that the backup lacks
    /// but in which something stays.
    pub(super) untouched: HashSet<PathBuf>,
    /// The mount's empty directories that are removed or belong to a database. No file would take them along when it is
    /// set aside, so they are created in the directory for set-aside files.
    pub(super) empty: Vec<PathBuf>,
    /// The directories that only lead to a selected path. They keep their attributes.
    pub(super) ancestors_of_selection: HashSet<PathBuf>,
    /// The number of files that are newer than the backup. The key is their directory or database, and a flag that is
    /// true if they stay in that directory instead of being set aside.
    pub(super) newer: BTreeMap<(PathBuf, bool), u64>,
    pub(super) bytes_written: u64,
    /// The first directory of the mount whose deepest paths were not compared, and therefore stay as they are.
    pub(super) too_deep: Option<TooDeep>,
}

/// Appends at most `most` lines, and then one that counts the others.
fn push_some(lines: &mut Vec<String>, all: impl ExactSizeIterator<Item = String>, most: usize) {
    let left_out = all.len().saturating_sub(most);
    lines.extend(all.take(most));
    if left_out > 0 {
        lines.push(format!("          and {left_out} more; --verbose lists all"));
    }
}

/// Returns each directory's escaped path and class: first as the configuration names them, and then as the file system
/// has them.
pub(crate) fn paths_and_classes(classes: &Classes) -> impl Iterator<Item = (&String, &String)> {
    let configured = classes.configured.iter().map(|rule| (&rule.path, &rule.class));
    configured.chain(classes.given.iter().map(|given| (&given.path, &given.class)))
}

impl Plan {
    /// Returns the space that the restore needs. It frees none, because everything that it removes is set aside.
    pub(crate) fn bytes_needed(&self) -> u64 {
        self.bytes_written
    }

    /// Returns true if the restore writes logs or recordings. A nearly full mount refuses those before other files,
    /// once its free space is below their *floor*.
    pub(crate) fn writes_above_floor(&self, classes: &Classes) -> bool {
        let all = paths_and_classes(classes);
        let limited = Vec::from_iter(all.filter(|(_, class)| ["logs", "recordings"].contains(&class.as_str())));
        self.steps.iter().any(|(action, path)| {
            let path = PathBuf::from(escape::path(path));
            !matches!(action, Action::Delete | Action::Keep) && limited.iter().any(|(top, _)| path.starts_with(top))
        })
    }

    /// Lists the files of each action. Unless `verbose` is set, they are counted by their first two path components.
    pub fn describe(&self, verbose: bool) -> String {
        let limit = |most| if verbose { usize::MAX } else { most };
        let mut counts: BTreeMap<Action, BTreeMap<PathBuf, u64>> = BTreeMap::new();
        for (action, path) in &self.steps {
            let subtree = path.iter().take(limit(2)).collect();
            *counts.entry(*action).or_default().entry(subtree).or_default() += 1;
        }
        let mut lines = Vec::new();
        for (action, subtrees) in counts {
            let files = words::count(subtrees.values().sum(), "file");
            lines.push(match action {
                Action::Add => format!("Bring back {files}:"),
                Action::Replace => format!("Replace {files}, and set the present content aside:"),
                Action::Delete => format!("Set aside {files} that the backup lacks:"),
                Action::Keep => format!("Leave {files} in place, as newer than the backup:"),
                Action::Rename => {
                    format!("Replace {files}, and keep the newer recording as NAME.before-restore-N.EXT:")
                }
            });
            let rows = subtrees
                .iter()
                .map(|(path, count)| format!("{count:>8}  {}", escape::path(path)));
            push_some(&mut lines, rows, limit(SUBTREES_SHOWN));
        }
        if !self.newer.is_empty() {
            lines.push("Files that are newer than the backup, by directory:".into());
            let mut newer = Vec::from_iter(&self.newer);
            newer.sort_by_key(|((_, stays), count)| (*stays, Reverse(**count)));
            let rows = newer.into_iter().map(|((directory, stays), count)| {
                let fate = if *stays { "left in place" } else { "set aside" };
                format!("{count:>8}  ./{} ({fate})", escape::path(directory))
            });
            push_some(&mut lines, rows, limit(DIRECTORIES_SHOWN));
        }
        if let Some(too_deep) = &self.too_deep {
            lines.push(format!("Some files stay as they are: {too_deep}."));
        }
        lines.push(format!("{} will be written.", words::bytes(self.bytes_written)));
        lines.join("\n")
    }
}
