//! Each operation takes effect at one moment between its call and its answer, and the answer is the one that a file system gives at that moment.
//!
//! No search for an order is needed: the moment is that of its planning, and the order is the log's (`one_order`). So a change that gets an entry must be
//! allowed by the model of all before it, and one that gets none must be refused, or change nothing, in a state that the model goes through in that very
//! turn of the loop. That no other node answers meanwhile is `one_writer`; what is read is judged by `no_stale_read`.

use crate::model::{Change, Files};
use bytes::Bytes;
use holdfast_storage::plan::op::Refusal;
use holdfast_storage::types::Ino;

pub const PROMISE: &str = "answers are linearizable";

/// Of a change that stands in the log.
pub fn is_allowed(change: &Change, files: &Files) -> Result<(), String> {
    match refusals(change, files).first() {
        Some(refusal) => Err(format!("{change:?} was done, and should be refused: {refusal}")),
        None if changes_nothing(change, files) => Err(format!("{change:?} was done, and should change nothing")),
        None => Ok(()),
    }
}

/// Whether a change may get this answer and no entry.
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

/// All that apply, for POSIX doesn't say which comes first. Clients never give a file the name of a directory.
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

/// Or is it.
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
