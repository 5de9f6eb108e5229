//! Reads the older segments, whose entries are all checkpointed. This node does not need them, but a lagging peer may.
//! A start therefore skips them, and they are read later while the writer runs. The writer may reuse them meanwhile.
//!
//! `format` describes segments, batches and the hash chain.

use super::format::{Geometry, Hash, Header};
use super::recover::{Replay, Scanner};
use super::segments::{Held, Segment, Shared, segment_path};
use crate::disk::DiskFile;
use crate::disk::aligned::AlignedBuf;
use crate::types::{BLOCK, LogIndex};

/// Identifies the first segment that was read at the start. The segments before it have not been read yet.
#[derive(Clone, Copy)]
pub(super) struct Unread {
    geometry: Geometry,
    segment: u64,
    /// The number of that segment's first batch. `chain` is the hash of the previous batch's header.
    batch: u64,
    chain: Hash,
}

/// Returns how many of the oldest segments a start can skip because they hold no entry above `checkpoint`, or `None` if
/// it can skip none. The first batch header of a segment shows where the previous segment ends. The last two segments
/// are never skipped, because their entries are used to report which files were changed last before a crash.
pub(super) fn unneeded<F: DiskFile>(
    log_id: Hash,
    geometry: Geometry,
    used: &[Segment<F>],
    checkpoint: LogIndex,
) -> Option<(usize, Unread)> {
    let mut block = AlignedBuf::zeroed(BLOCK as usize);
    (1..used.len().saturating_sub(1)).rev().find_map(|position| {
        let Segment { number, file } = &used[position];
        file.read_at(&mut block, 0).ok()?;
        let header = Header::decode(&block).ok()?;
        let unread = Unread {
            geometry,
            segment: *number,
            batch: header.batch,
            chain: header.chain,
        };
        (header.log_id == log_id && header.segment == *number && header.before.0 <= checkpoint)
            .then_some((position, unread))
    })
}

/// Adds the entries of the unread segments to the log's index. If a segment is corrupt, only the entries after the last
/// corruption are added. Calls `rest` after each segment.
pub(super) fn read<F: DiskFile>(shared: &Shared<F>, mut rest: impl FnMut()) {
    let Some(unread) = shared.read().unread else { return };
    let mut replay = Replay::default();
    // The number of the last segment that must be left out because the hash chain is broken, or 0.
    let mut broken = 0;
    let oldest = shared.read().oldest();
    for number in oldest..unread.segment {
        let file = match &*shared.read() {
            Held { unread: None, .. } => return,
            held => held.file(number),
        };
        let segment = file.map(|file| Segment { number, file });
        let follows = |replay: &mut Replay| {
            let scanner = Scanner::new(shared.log_id, unread.geometry, segment.as_slice());
            scanner.continues_chain(replay)
        };
        if !follows(&mut replay) {
            // This segment may be intact and only lack its predecessor, so try it as the start of a new chain.
            (replay, broken) = (Replay::default(), number.saturating_sub(1));
            if !follows(&mut replay) {
                (replay, broken) = (Replay::default(), number);
            }
        }
        rest();
    }
    if (replay.batch + 1, replay.chain) != (unread.batch, unread.chain) {
        (replay, broken) = (Replay::default(), unread.segment - 1);
    }
    let mut held = shared.write();
    if held.unread.take().is_none() {
        return;
    }
    // Drop the segments that the writer has reused meanwhile. Failures to read them are not corruption.
    let kept = held.oldest();
    (oldest..kept.min(unread.segment)).for_each(|number| replay.index.forget_segment(number));
    held.index.prepend(replay.index);
    held.damaged_to = broken;
    let first = held.index.first();
    drop(held);
    if broken >= kept {
        let what = format!("corrupt at {}", segment_path(broken));
        tracing::warn!(what, %first, "log: corruption in checkpointed entries; no data is lost, and the log now starts after them");
    }
}
