//! Segments in which all is checkpointed. A node needs nothing of them to go on, only its peers may: so a start leaves them unread, and they
//! are read beside the writer, who may use them again meanwhile.

use super::format::{Geometry, Hash, Header};
use super::recover::{Replay, Scanner};
use super::segments::{Held, Segment, Shared, segment_path};
use crate::disk::DiskFile;
use crate::disk::aligned::AlignedBuf;
use crate::types::{BLOCK, LogIndex};

/// The segments before this one are still to be read.
#[derive(Clone, Copy)]
pub(super) struct Unread {
    geometry: Geometry,
    segment: u64,
    /// Number of its first batch, and the hash of the one before.
    batch: u64,
    chain: Hash,
}

/// How many segments at the beginning hold nothing behind `trimmed`, by what the next one's first batch says; none: no such. The last two are
/// never among them: they say which files were changed last.
pub(super) fn unneeded<F: DiskFile>(
    log_id: Hash,
    geometry: Geometry,
    used: &[Segment<F>],
    trimmed: LogIndex,
) -> Option<(usize, Unread)> {
    let mut block = AlignedBuf::zeroed(BLOCK as usize);
    (1..used.len().saturating_sub(1)).rev().find_map(|place| {
        let Segment { number, file } = &used[place];
        file.read_at(&mut block, 0).ok()?;
        let header = Header::decode(&block).ok()?;
        let unread = Unread {
            geometry,
            segment: *number,
            batch: header.batch,
            chain: header.chain,
        };
        (header.log_id == log_id && header.segment == *number && header.before.0 <= trimmed).then_some((place, unread))
    })
}

/// Makes their entries part of the log, from behind the last damage on. `rest` is called after each segment.
pub(super) fn read<F: DiskFile>(shared: &Shared<F>, mut rest: impl FnMut()) {
    let Some(unread) = shared.read().unread else { return };
    let mut replay = Replay::default();
    // Up to this segment the chain is broken.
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
            scanner.goes_on(replay)
        };
        if !follows(&mut replay) {
            // It may be sound itself, and lack only what came before it.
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
    // What was used again meanwhile is gone, and no damage.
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
