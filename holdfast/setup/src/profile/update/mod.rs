//! Plans `holdfast config update`: decides what a site takes from the present version of its profile. It does no I/O.
//!
//! The *site* is the operator's cluster, with its configuration and its copies of the profile's files. Its *record*
//! holds the profile's units and files as they were when the site last took them, and is the base of a three-way merge.
//! Each setting of a unit and each part of a file is decided separately:
//!
//! 1. What only the profile has changed since the record is taken, and what only the site has changed is kept.
//! 2. The operator decides where both have changed. Without a record, the operator decides about every difference.
//! 3. A unit, a file or a replicated directory is never removed, because the site may rely on it.

mod files;
#[cfg(test)]
mod tests;
mod units;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use holdfast_cluster::server::profiles::Record;

/// Something that the site and the profile have differently.
#[derive(Debug)]
pub(crate) struct Difference {
    /// A file, or a unit with one of its keys.
    pub subject: String,
    /// The lines of a unified diff that leads from the site's version to the profile's.
    pub lines: Vec<String>,
}

/// Returns true to take the profile's version, and false to keep the site's.
pub(crate) type Decide<'a> = &'a mut dyn FnMut(&Difference) -> Result<bool>;

/// What the site has now.
pub(crate) struct Site {
    pub config: String,
    /// Those of the profile's files that exist, by their paths relative to the configuration's directory.
    pub files: BTreeMap<String, String>,
    pub record: Option<Record>,
}

#[derive(Debug, Default)]
pub(crate) struct Update {
    /// The new configuration.
    pub config: String,
    /// The files that are new or change.
    pub files: BTreeMap<String, String>,
    /// The `binds` that the profile has added. Their data must be imported, so `config` does not get them.
    pub binds: Vec<PathBuf>,
    /// The changes that have needed no decision.
    pub taken: Vec<Difference>,
}

/// Returns the changes that bring the site up to date. `profile` is the present version of the profile, in the form of
/// the record that the site gets afterwards.
pub(crate) fn plan(site: &Site, profile: &Record, decide: Decide<'_>) -> Result<Update> {
    let mut update = Update::default();
    units::merge(site, profile, decide, &mut update)?;
    files::merge(site, profile, decide, &mut update)?;
    Ok(update)
}

/// Returns the lines of a unified diff, without its heading.
pub(crate) fn diff_lines(from: &str, to: &str) -> Vec<String> {
    let patch = diffy::DiffOptions::new().set_context_len(2).create_patch(from, to);
    let mut lines = Vec::new();
    for hunk in patch.hunks() {
        if !lines.is_empty() {
            lines.push("...".to_owned());
        }
        lines.extend(hunk_lines(hunk));
    }
    lines
}

fn hunk_lines(hunk: &diffy::Hunk<'_, str>) -> Vec<String> {
    let describe = |line: &diffy::Line<'_, str>| match line {
        diffy::Line::Context(text) => format!(" {}", text.trim_end()),
        diffy::Line::Delete(text) => format!("-{}", text.trim_end()),
        diffy::Line::Insert(text) => format!("+{}", text.trim_end()),
    };
    hunk.lines().iter().map(describe).collect()
}
