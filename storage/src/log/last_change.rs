//! Finds the time of the last change in a log.

use super::LogReader;
use super::effects::{Effect, Entry};
use crate::disk::Disk;
use crate::meta::key;
use crate::meta::record::Inode;
use crate::types::{LogIndex, Time};

/// How many entries at the end of the log are searched.
const LAST: u64 = 64;

/// Returns the time of the last change in this log, according to the clock of the node that was active.
pub fn last_change<D: Disk>(log: &LogReader<D>, last: LogIndex) -> Option<Time> {
    let first = log.first_index().0.max(last.0.saturating_sub(LAST));
    let entries = log.read_outlines(LogIndex(first), last.next(), usize::MAX).ok()?;
    let effects = entries
        .iter()
        .filter_map(|entry| Entry::decode(entry.index, &entry.data).ok())
        .flat_map(|entry| entry.effects);
    let times = effects.filter_map(|effect| match effect {
        Effect::Put { key, value } if key.first() == Some(&key::kind::INODE) => Some(Inode::decode(&value).ok()?.ctime),
        _ => None,
    });
    times.max()
}
