//! Builds the answers of a resync's source, and decides how fast it reads.
//!
//! In one *pass*, the source sends a hash for each *piece* (a range of metadata keys). The receiver asks for the keys
//! of the pieces that differ, and then for the blocks that it lacks.

use super::{ResyncError, Session};
use crate::integrity::BlockId;
use crate::node::span;
use bytes::Bytes;
use holdfast_proto::copy::{Begun, BlocksAnswer, Ended, KeysAnswer, KeysRequest, Pair, Piece, Range, StoreSize};
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{BLOCKS_MAX, Joint, Source as Reader};
use holdfast_storage::store::size::Size;
use holdfast_storage::types::{BLOCK, Ino, MAX_FILE};
use std::collections::VecDeque;
use std::time::Duration;

/// No receiver asks for more ranges at once.
const RANGES_MAX: usize = 1 << 16;

/// Builds the answer to `Begin`. The transport adds the session's number and the source's name. `size` is that of
/// the source's contents, if it is known yet.
pub fn begun<D: Disk, M: Meta>(
    reader: &Reader<D, M>,
    session: &Session,
    size: Option<Size>,
) -> Result<Begun, StoreError> {
    Ok(Begun {
        keys: reader.count()?,
        checkpoint: session.basis.checkpoint.0,
        history: reader.history()?,
        inodes: reader.inodes()?,
        succeeds: reader.succeeds()?,
        ancestry: session.ancestry.0.iter().copied().map(span::encode).collect(),
        hashes: session.hashes.to_vec(),
        has_quorum: Some(session.has_quorum),
        size: size.map(|Size { bytes, files }| StoreSize { bytes, files }),
        ..Begun::default()
    })
}

/// Builds the answer to a request for keys. If they do not all fit, the answer says where to continue.
pub fn keys<D: Disk, M: Meta>(reader: &Reader<D, M>, request: &KeysRequest) -> Result<KeysAnswer, StoreError> {
    let (pairs, next) = reader.keys(&request.from, &request.to)?;
    Ok(KeysAnswer {
        pairs: pairs.into_iter().map(|(key, value)| Pair { key, value }).collect(),
        more: next.is_some(),
        next: next.unwrap_or_default(),
    })
}

/// Builds the answer to `End`. `joint` is where the receiver continues in the log; `None` asks for another pass.
pub fn ended(joint: Option<Joint>) -> Ended {
    let again = Ended {
        again: true,
        ..Ended::default()
    };
    joint.map_or(again, |joint| Ended {
        again: false,
        checkpoint: joint.checkpoint.0,
        checkpoint_term: joint.checkpoint_term.0,
        joined: joint.joined.0,
        term: joint.term.0,
        leader: joint.leader,
        tip: joint.source_tip.map(span::encode),
        before_tip: joint.before_tip.map(span::encode),
    })
}

/// Produces the hashes of all pieces of the key space, in order.
#[derive(Default)]
pub struct PieceAnswers {
    from: Bytes,
    is_done: bool,
}

impl PieceAnswers {
    pub fn next<D: Disk, M: Meta>(&mut self, reader: &Reader<D, M>) -> Result<Option<Piece>, StoreError> {
        if self.is_done {
            return Ok(None);
        }
        let piece = reader.piece(&self.from)?;
        self.from = piece.to.clone();
        self.is_done = piece.to.is_empty();
        Ok(Some(Piece {
            from: piece.from,
            to: piece.to,
            keys: piece.keys,
            hash: Bytes::copy_from_slice(&piece.hash),
        }))
    }
}

/// Produces the answers to one request for blocks. Corrupt blocks are repaired before they are sent, or two nodes would
/// lack them. After a failed repair, the rest of the request does not wait for another.
pub struct BlockAnswers {
    ranges: VecDeque<Range>,
    /// True if a repair of the next blocks was just attempted. They are then sent as they are.
    has_just_repaired: bool,
    has_repair_failed: bool,
}

pub enum BlockStep {
    Send(BlocksAnswer),
    /// Try to repair these blocks, and call `BlockAnswers::repaired`.
    Repair(Vec<BlockId>),
    Done,
}

impl BlockAnswers {
    pub fn new(ranges: Vec<Range>) -> Result<Self, ResyncError> {
        let is_valid = |range: &Range| range.first < range.end && range.end <= MAX_FILE / BLOCK + 1;
        if ranges.len() > RANGES_MAX || !ranges.iter().all(is_valid) {
            return Err(ResyncError::InvalidRanges);
        }
        Ok(Self {
            ranges: ranges.into(),
            has_just_repaired: false,
            has_repair_failed: false,
        })
    }

    /// Reads the next blocks for this session, and returns what the caller must do.
    pub fn step<D: Disk, M: Meta>(
        &mut self,
        reader: &Reader<D, M>,
        session: &Session,
    ) -> Result<BlockStep, StoreError> {
        let Some(range) = self.ranges.front_mut() else {
            return Ok(BlockStep::Done);
        };
        let end = range.end.min(range.first + BLOCKS_MAX);
        let blocks = reader.blocks(Ino(range.ino), range.first..end, &session.torn)?;
        let corrupt: Vec<_> = blocks.damaged().map(|number| (blocks.ino, number)).collect();
        let has_just_repaired = std::mem::take(&mut self.has_just_repaired);
        let may_repair = !has_just_repaired && !self.has_repair_failed;
        if may_repair && !corrupt.is_empty() {
            return Ok(BlockStep::Repair(corrupt));
        }
        range.first = end;
        if range.first == range.end {
            self.ranges.pop_front();
        }
        Ok(BlockStep::Send(BlocksAnswer {
            ino: blocks.ino.0,
            first: blocks.first,
            sums: Bytes::copy_from_slice(blocks.sums.as_flattened()),
            data: blocks.data,
        }))
    }

    /// Records the result of a `BlockStep::Repair`. The next step reads the same blocks again.
    pub fn repaired<D: Disk, M: Meta>(&mut self, reader: &Reader<D, M>, blocks: &[BlockId], are_intact: bool) {
        self.has_just_repaired = true;
        self.has_repair_failed = !are_intact;
        if are_intact {
            for (ino, number) in blocks {
                reader.was_repaired(*ino, *number);
            }
        }
    }
}

/// Slows the source down while clients write. It then rests twice as long as it reads.
#[derive(Default)]
pub struct Pace {
    /// The last index of the log at the previous call.
    sequenced: u64,
    busy_until_ms: u64,
}

impl Pace {
    /// A node counts as busy for this long after a change. That is five times the interval at which a busy node
    /// publishes the `View` in which the change is noticed.
    const BUSY_MS: u64 = 250;
    const REST_MAX: Duration = Duration::from_secs(1);

    /// Returns how long to rest after an answer that took `worked` to read. `sequenced` is the last index of the log.
    pub fn rest(&mut self, worked: Duration, sequenced: u64, now_ms: u64) -> Option<Duration> {
        if std::mem::replace(&mut self.sequenced, sequenced) != sequenced {
            self.busy_until_ms = now_ms + Self::BUSY_MS;
        }
        (now_ms < self.busy_until_ms).then(|| (2 * worked).min(Self::REST_MAX))
    }
}
