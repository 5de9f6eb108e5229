//! Merges a new version of the profile's scripts and settings files into those of the site, which is the operator's
//! cluster. The parent module has the rules.
//!
//! Each file has up to three versions: `recorded` as the profile had it when the site last took it, `present` as the
//! site has it, and `wanted` as the new profile has it.

use anyhow::{Context as _, Result};
use diffy::{ConflictStyle, DiffOptions, Line, MergeOptions};
use holdfast_cluster::server::profiles::Record;

use super::{Decide, Difference, Site, Update, diff_lines, hunk_lines};

/// The length of the conflict markers. They are so long that no line of a script is mistaken for one.
const MARKER_LENGTH: usize = 499;

/// Adds the files that are new or change to `update`.
pub(super) fn merge(site: &Site, profile: &Record, decide: Decide<'_>, update: &mut Update) -> Result<()> {
    for (path, wanted) in &profile.files {
        let Some(present) = site.files.get(path) else {
            // The profile's units need the file, and it replaces nothing.
            update.files.insert(path.clone(), wanted.clone());
            update.taken.push(Difference {
                subject: format!("{path} is new"),
                lines: Vec::new(),
            });
            continue;
        };
        let recorded = site.record.as_ref().and_then(|record| record.files.get(path));
        let result = match recorded {
            Some(recorded) => {
                let parts = merge_parts(recorded, present, wanted);
                // Keeping the site's side of every conflict shows the changes that need no decision.
                let merged = resolve(path, &parts, &mut |_| Ok(false))?;
                if merged != *present {
                    update.taken.push(Difference {
                        subject: path.clone(),
                        lines: diff_lines(present, &merged),
                    });
                }
                resolve(path, &parts, decide)?
            }
            None => decide_each_part(path, present, wanted, decide)?,
        };
        if result != *present {
            update.files.insert(path.clone(), result);
        }
    }
    Ok(())
}

/// Returns the merged file, in which markers enclose each part that both sides have changed.
fn merge_parts(recorded: &str, present: &str, wanted: &str) -> String {
    let mut options = MergeOptions::new();
    options.set_conflict_style(ConflictStyle::Merge);
    options.set_conflict_marker_length(MARKER_LENGTH);
    match options.merge(recorded, present, wanted) {
        Ok(text) | Err(text) => text,
    }
}

/// Replaces each marked part with the side that the operator takes.
fn resolve(path: &str, marked: &str, decide: Decide<'_>) -> Result<String> {
    let begin = "<".repeat(MARKER_LENGTH) + " ours\n";
    let middle = "=".repeat(MARKER_LENGTH) + "\n";
    let end = ">".repeat(MARKER_LENGTH) + " theirs\n";
    let mut result = String::new();
    let mut rest = marked;
    while let Some((before, conflict)) = rest.split_once(&begin) {
        let unmerged = || format!("{path} cannot be merged");
        let (of_site, conflict) = conflict.split_once(&middle).with_context(unmerged)?;
        let (of_profile, after) = conflict.split_once(&end).with_context(unmerged)?;
        result += before;
        let difference = Difference {
            subject: format!("{path}, line {}", result.lines().count() + 1),
            lines: diff_lines(of_site, of_profile),
        };
        result += if decide(&difference)? { of_profile } else { of_site };
        rest = after;
    }
    Ok(result + rest)
}

/// Asks about every difference, for a file without a recorded version. Returns the site's file with the changes that
/// the operator takes.
fn decide_each_part(path: &str, present: &str, wanted: &str, decide: Decide<'_>) -> Result<String> {
    let patch = DiffOptions::new().set_context_len(1).create_patch(present, wanted);
    let lines: Vec<&str> = present.split_inclusive('\n').collect();
    let mut result = String::new();
    let mut copied = 0;
    for hunk in patch.hunks() {
        // Lines count from 1, but an empty range names the line before it.
        let range = hunk.old_range();
        let start = range.start() - usize::from(!range.is_empty());
        let difference = Difference {
            subject: format!("{path}, line {}", start + 1),
            lines: hunk_lines(hunk),
        };
        if !decide(&difference)? {
            continue;
        }
        result.extend(lines[copied..start].iter().copied());
        for line in hunk.lines() {
            if let Line::Context(text) | Line::Insert(text) = line {
                result += text;
            }
        }
        copied = start + range.len();
    }
    result.extend(lines[copied..].iter().copied());
    Ok(result)
}
