//! Each operation takes effect at one moment between its call and its answer, and gets the answer that a file system
//! would give at that moment.
//!
//! The check need not search for a valid order: an operation takes effect when it is planned, and the log defines the
//! order (`one_order`). A change that gets a log entry must be valid in the model after all earlier entries. A change
//! that gets no entry must be refused, or have no effect, in one of the states that the model passes through while the
//! node handles the same event.
//!
//! `one_writer` checks that no other node answers meanwhile, and `no_stale_read` checks reads.

use crate::model::{Change, Files};
use bytes::Bytes;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::types::Ino;

pub const PROMISE: &str = "answers are linearizable";

/// Checks that a change which got a log entry is valid in the model and has an effect.
pub fn is_allowed(change: &Change, files: &Files) -> Result<(), String> {
    match refusals(change, files).first() {
        Some(refusal) => Err(format!("{change:?} was done, and should be refused: {refusal}")),
        None if changes_nothing(change, files) => Err(format!("{change:?} was done, and should change nothing")),
        None => Ok(()),
    }
}

/// Returns true if `answer` is correct for a change that got no log entry.
pub fn is_right(answer: Result<(), Refusal>, change: &Change, files: &Files) -> bool {
    let refusals = refusals(change, files);
    match answer {
        Ok(()) => refusals.is_empty() && changes_nothing(change, files),
        Err(refusal) => refusals.contains(&refusal),
    }
}

fn changes_nothing(change: &Change, files: &Files) -> bool {
    match change {
        Change::Rename {
            from: one, to: other, ..
        }
        | Change::Exchange { one, other } => files.names.get(one) == files.names.get(other),
        Change::Reap { ino } => !files.orphans.contains(ino),
        _ => false,
    }
}

/// Returns every error that applies to a change, because POSIX does not say which has priority. Errors for mixing up
/// files and directories are not needed, because clients use different names for the two.
fn refusals(change: &Change, files: &Files) -> Vec<Refusal> {
    let named = |dir: &Ino, name: &Bytes| files.names.get(&(*dir, name.clone())).copied();
    let no_file = |ino: &Ino| (!files.files.contains_key(ino), Refusal::NotFound);
    let no_directory = |dir: &Ino| (!files.directories.contains_key(dir), Refusal::NotFound);
    let no_name = |dir: &Ino, name: &Bytes| (named(dir, name).is_none(), Refusal::NotFound);
    let is_taken = |dir: &Ino, name: &Bytes| (named(dir, name).is_some(), Refusal::Exists);
    let has_entries = |ino: Option<Ino>| (files.names.keys().any(|(dir, _)| Some(*dir) == ino), Refusal::NotEmpty);
    let reasons = match change {
        Change::Create { dir, name, .. } => vec![no_directory(dir), is_taken(dir, name)],
        Change::CreateUnnamed { dir, .. } => vec![no_directory(dir)],
        Change::SetXattr { ino, name, value: None } => {
            let has_it = files.attributes.get(ino).is_some_and(|all| all.contains_key(name));
            vec![no_file(ino), (!has_it, Refusal::NoAttribute)]
        }
        Change::Write { ino, .. }
        | Change::SetMode { ino, .. }
        | Change::SetSize { ino, .. }
        | Change::Range { ino, .. }
        | Change::SetXattr { ino, .. } => vec![no_file(ino)],
        Change::Link { ino, dir, name } => vec![no_file(ino), no_directory(dir), is_taken(dir, name)],
        Change::Rename { from, to, replaces } => {
            let (moved, replaced) = (named(&from.0, &from.1), named(&to.0, &to.1));
            vec![
                no_name(&from.0, &from.1),
                no_directory(&to.0),
                (!replaces && replaced.is_some(), Refusal::Exists),
                has_entries(replaced.filter(|_| replaced != moved)),
                (moved.is_some_and(|moved| lies_in(to.0, moved, files)), Refusal::Invalid),
            ]
        }
        Change::Exchange { one, other } => vec![no_name(&one.0, &one.1), no_name(&other.0, &other.1)],
        Change::Unlink { dir, name } => vec![no_name(dir, name), has_entries(named(dir, name))],
        Change::Reap { .. } => Vec::new(),
    };
    let applies = |(applies, refusal): (bool, Refusal)| applies.then_some(refusal);
    reasons.into_iter().filter_map(applies).collect()
}

/// Returns true if `dir` is `above` or one of its descendants.
fn lies_in(dir: Ino, above: Ino, files: &Files) -> bool {
    let parent = |ino: &Ino| {
        files
            .names
            .iter()
            .find(|(_, named)| *named == ino)
            .map(|((dir, _), _)| *dir)
    };
    std::iter::successors(Some(dir), parent)
        .take(files.directories.len())
        .any(|ino| ino == above)
}
