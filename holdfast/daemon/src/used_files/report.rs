//! Words a node's differences from the record as problems, one for each cure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use holdfast_cluster::server::shell_line;
use holdfast_config::used_files::PATHS_MAX;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::software::DIFFERING_FILES;
use holdfast_health::status::words;
use holdfast_system::escape;

use super::record::Record;

const UNCHECKED_FILES: &str = "comparison";
const NAMED_MAX: usize = 5;
const OR_LOCAL: &str = "If each server needs its own, add the path to the unit's `local_data`.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    LacksPackage(String),
    LacksMember {
        user: String,
        group: String,
    },
    Differs,
    /// The text says why.
    NotCopied(String),
}

fn list(mut items: Vec<String>) -> String {
    if items.len() > NAMED_MAX + 1 {
        let others = items.split_off(NAMED_MAX).len();
        items.push(format!("{others} more"));
    }
    words::list(&items)
}

pub(super) fn problems<'a>(
    differences: impl Iterator<Item = (&'a PathBuf, &'a Difference)>,
    is_active: bool,
) -> Vec<Problem> {
    let mut packages = BTreeMap::new();
    let mut memberships = BTreeMap::new();
    let mut differing = Vec::new();
    let mut not_copied = Vec::new();
    for (path, difference) in differences {
        let path = escape::path(path);
        match difference {
            Difference::LacksPackage(name) => drop(packages.entry(name.as_str()).or_insert(path)),
            Difference::LacksMember { user, group } => drop(memberships.entry((user, group)).or_insert(path)),
            Difference::Differs => differing.push(path),
            Difference::NotCopied(why) => not_copied.push(format!("{path} ({why})")),
        }
    }
    let mut found = Vec::new();
    let mut raise = |subject: &str, what: String, advice: String| {
        let ending = match (is_active, subject) {
            (true, _) => " Then reload the PBX. To go on without that, run `holdfast clear`.",
            (false, DIFFERING_FILES) => " To accept the difference, run `holdfast clear`.",
            (false, _) => "",
        };
        let problem = Problem::new(Kind::SoftwareDiffers, what).about(subject);
        found.push(problem.advise(format!("{advice}{ending} {OR_LOCAL}")));
    };
    if !packages.is_empty() {
        let examples = packages
            .iter()
            .map(|(name, path)| format!("{path} of the package {name}"));
        let command = ["apt-get", "install", "--reinstall"]
            .into_iter()
            .chain(packages.keys().copied());
        raise(
            "packages",
            format!("it lacks {}, which the PBX uses", list(examples.collect())),
            format!("Run `{}` there.", shell_line(&Vec::from_iter(command))),
        );
    }
    for ((user, group), path) in memberships {
        let command = shell_line(&["usermod", "--append", "--groups", group, user]);
        let what = format!("its user {user} is not in the group {group}, through which the PBX uses {path}");
        raise(&format!("{user} in {group}"), what, format!("Run `{command}` there."));
    }
    if !differing.is_empty() {
        let (origin, advice) = match is_active {
            true => (
                "the PBX's previous node",
                "Run `holdfast pbx sync --force` on the node with the right files.",
            ),
            false => ("the active node", "Run `holdfast pbx sync` on the active node."),
        };
        let what = format!(
            "files that the PBX uses differ from those of {origin}: {}",
            list(differing)
        );
        raise(DIFFERING_FILES, what, advice.to_owned());
    }
    if !not_copied.is_empty() {
        let what = format!("it has no copy of {}, which the PBX uses", list(not_copied));
        raise(
            "copies",
            what,
            "Remove that cause, or create the file there yourself.".to_owned(),
        );
    }
    found
}

/// Reports that a comparison has failed. Earlier results must not make this node look ready.
pub(super) fn unchecked(why: &str) -> Problem {
    let what = format!("it could not compare the files that the PBX uses: {why}");
    let problem = Problem::new(Kind::SoftwareDiffers, what).about(UNCHECKED_FILES);
    problem.advise("It tries again every few seconds. If this lasts, check that server's disk and load.".to_owned())
}

/// Reports a record that takes no more paths, with the directory that has most of them.
pub(super) fn full_record(record: &Record) -> Option<Problem> {
    if !record.is_full() {
        return None;
    }
    let mut counts: BTreeMap<&Path, usize> = BTreeMap::new();
    for directory in record.entries.keys().flat_map(|path| path.ancestors().skip(1)) {
        *counts.entry(directory).or_default() += 1;
    }
    // The deepest directory with a third of the paths says more than the one above it.
    let large: BTreeSet<_> = (counts.into_iter().filter(|(_, count)| *count >= PATHS_MAX / 3))
        .map(|(directory, _)| (directory.iter().count(), directory))
        .collect();
    let directory = escape::path(large.last()?.1);
    let what =
        format!("the PBX uses more than {PATHS_MAX} local files, many in {directory}, so a standby may lack some");
    Some(Problem::new(Kind::UnitLocalData, what).about(&directory))
}
