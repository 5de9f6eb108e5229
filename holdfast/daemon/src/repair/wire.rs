//! Converts repair orders to and from the messages of `repair.proto`, which name nodes instead of numbering them.

use bytes::Bytes;
use holdfast_proto::repair::{BlockChange, KeyChange, MendRequest};
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::{BATCH, BlockFix, BlockId, KeyFix, RepairOrder};
use holdfast_storage::data::sums::Sum;
use holdfast_storage::types::{BLOCK, Ino, LogIndex, MAX_OFFSET, Term};
use tonic::Status;

pub(super) fn sum(bytes: &Bytes) -> Result<Sum, Status> {
    let sum = bytes.as_ref().try_into();
    sum.map_err(|_| Status::invalid_argument("a checksum must have 16 bytes"))
}

pub(super) fn block(ino: u64, number: u64) -> Result<BlockId, Status> {
    if number > MAX_OFFSET / BLOCK {
        return Err(Status::invalid_argument("no file can have a block with that number"));
    }
    Ok((Ino(ino), number))
}

pub(super) fn require_batch(count: usize) -> Result<(), Status> {
    if count > BATCH {
        return Err(Status::invalid_argument("the request has too many blocks or keys"));
    }
    Ok(())
}

pub(super) fn encode(order: RepairOrder, name: impl Fn(NodeId) -> String) -> MendRequest {
    let names = |nodes: Vec<NodeId>| nodes.into_iter().map(&name).collect();
    let block = |fix: BlockFix| BlockChange {
        ino: fix.block.0.0,
        number: fix.block.1,
        damaged: fix.is_corrupt,
        is: Bytes::copy_from_slice(&fix.correct),
        from: names(fix.holders),
    };
    let key = |fix: KeyFix| KeyChange {
        key: fix.key,
        is: fix.correct.map_or_else(Bytes::new, |is| Bytes::copy_from_slice(&is)),
        from: names(fix.holders),
    };
    MendRequest {
        as_of: order.as_of.0,
        term: order.term.0,
        blocks: order.blocks.into_iter().map(block).collect(),
        keys: order.keys.into_iter().map(key).collect(),
        verify: order.verify,
    }
}

pub(super) fn decode(request: &MendRequest, id: impl Fn(&str) -> Option<NodeId>) -> Result<RepairOrder, Status> {
    require_batch(request.blocks.len() + request.keys.len())?;
    let ids = |names: &[String]| names.iter().filter_map(|name| id(name)).collect();
    let block = |change: &BlockChange| {
        Ok(BlockFix {
            block: block(change.ino, change.number)?,
            is_corrupt: change.damaged,
            correct: sum(&change.is)?,
            holders: ids(&change.from),
        })
    };
    let key = |change: &KeyChange| {
        Ok(KeyFix {
            key: change.key.clone(),
            correct: (!change.is.is_empty()).then(|| sum(&change.is)).transpose()?,
            holders: ids(&change.from),
        })
    };
    Ok(RepairOrder {
        as_of: LogIndex(request.as_of),
        term: Term(request.term),
        blocks: request.blocks.iter().map(block).collect::<Result<_, Status>>()?,
        keys: request.keys.iter().map(key).collect::<Result<_, Status>>()?,
        verify: request.verify,
    })
}
