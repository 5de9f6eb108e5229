//! Repair orders. The active node decides which blocks and keys each replica must replace, and from which peers. That
//! replica then fetches the data itself, verifies it and writes it.

use super::compare::{Difference, Verdict};
use super::{BATCH, BlockId, Environment, IntegrityError, Write};
use crate::NodeId;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_storage::data::sums::{self, DAMAGED, HOLE, Sum};
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::repair::{self, RepairOutcome};
use holdfast_storage::types::{BLOCK, LogIndex, Term};
use std::collections::BTreeMap;

/// The repairs that the active node asks of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairOrder {
    /// The index at which the replicas were compared.
    pub as_of: LogIndex,
    /// The term in which the sender leads.
    pub term: Term,
    pub blocks: Vec<BlockFix>,
    pub keys: Vec<KeyFix>,
    /// True if the replica must recompute its digest afterwards.
    pub verify: bool,
}

/// The repair of one block: its correct checksum, and the nodes that have the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockFix {
    pub block: BlockId,
    /// True if the block fails its checksum on that replica, and false if it is intact but differs.
    pub is_corrupt: bool,
    pub correct: Sum,
    pub holders: Vec<NodeId>,
}

/// The repair of one metadata key: its correct value's hash, and the nodes that have the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFix {
    pub key: Bytes,
    /// The hash of the correct value, or `None` if the key must not exist.
    pub correct: Option<Sum>,
    pub holders: Vec<NodeId>,
}

/// A place that can be repaired: a block or a key.
pub(super) trait Repairable: Sync {
    fn add_to(&self, order: &mut RepairOrder, is_corrupt: bool, verdict: &Verdict);
}

impl Repairable for BlockId {
    fn add_to(&self, order: &mut RepairOrder, is_corrupt: bool, verdict: &Verdict) {
        order.blocks.push(BlockFix {
            block: *self,
            is_corrupt,
            correct: verdict.correct.unwrap_or(HOLE),
            holders: verdict.holders.clone(),
        });
    }
}

impl Repairable for Bytes {
    fn add_to(&self, order: &mut RepairOrder, _: bool, verdict: &Verdict) {
        order.keys.push(KeyFix {
            key: self.clone(),
            correct: verdict.correct,
            holders: verdict.holders.clone(),
        });
    }
}

/// Orders the repair of these differences, and returns the reasons why some were not repaired, without duplicates. Only
/// another comparison shows whether the rest succeeded.
pub(super) async fn order_repairs<P: Repairable>(
    env: &impl Environment,
    as_of: LogIndex,
    differences: &[Difference<P>],
) -> Vec<IntegrityError> {
    let mut obstacles = Vec::new();
    for batch in differences.chunks(BATCH) {
        for (node, order) in plan(env, as_of, batch, &mut obstacles) {
            let undone = deliver(env, node, order).await.unwrap_or_else(|error| vec![error]);
            obstacles.extend(undone.into_iter().map(|error| error.on(env.name(node))));
        }
    }
    obstacles.sort_unstable();
    obstacles.dedup();
    obstacles
}

/// Returns the order for each node that has wrong data. A difference that cannot be repaired adds its reason to
/// `obstacles`.
fn plan<P: Repairable>(
    env: &impl Environment,
    as_of: LogIndex,
    differences: &[Difference<P>],
    obstacles: &mut Vec<IntegrityError>,
) -> BTreeMap<NodeId, RepairOrder> {
    let active = env.id();
    let term = Term(env.view().term);
    let distrust = env.distrust();
    let mut orders = BTreeMap::<NodeId, RepairOrder>::new();
    for difference in differences {
        let Some(verdict) = difference.verdict(distrust) else {
            // If there would be a verdict with all replicas trusted, name the untrusted ones as the reason.
            let is_decided_if_trusted = difference.verdict(Default::default()).is_some();
            obstacles.push(if is_decided_if_trusted {
                let nodes = distrust.divergent.into_iter().chain(distrust.resynced);
                let mut names: Vec<_> = nodes.map(|node| env.name(node)).collect();
                names.dedup();
                let names = names.join(" and ");
                IntegrityError::Untrusted { names }
            } else {
                IntegrityError::NoAgreement
            });
            continue;
        };
        for node in difference.wrong(&verdict) {
            let is_corrupt = difference.views[&node] == Some(DAMAGED);
            // Corrupt data was never served. Anything else may be cached by the active node's kernel and PBX.
            if node == active && !is_corrupt {
                obstacles.push(IntegrityError::ActiveIsDivergent.on(env.name(active)));
                continue;
            }
            let order = orders.entry(node).or_default();
            order.as_of = as_of;
            order.term = term;
            difference.place.add_to(order, is_corrupt, &verdict);
        }
    }
    orders
}

/// Makes a node carry out an order. That node may be this one.
pub(super) async fn deliver(
    env: &impl Environment,
    node: NodeId,
    order: RepairOrder,
) -> Result<Vec<IntegrityError>, IntegrityError> {
    if node == env.id() {
        carry_out(env, order).await
    } else {
        env.send_order(node, order).await
    }
}

/// Repairs the local replica as the active node has ordered. Returns why parts of the order were left undone.
pub async fn carry_out(env: &impl Environment, order: RepairOrder) -> Result<Vec<IntegrityError>, IntegrityError> {
    let mut corrupt = Vec::new();
    let mut divergent = Vec::new();
    let mut keys = Vec::new();
    let mut undone = Vec::new();
    // Fetch everything first. Whatever no peer supplies is reported and left out.
    let fetched = join_all(order.blocks.iter().map(|fix| fetch_fix(env, fix))).await;
    for (fix, block) in order.blocks.iter().zip(fetched) {
        let (ino, number) = fix.block;
        match block {
            Some(block) if fix.is_corrupt => corrupt.push(block),
            Some(block) => divergent.push(block),
            None => undone.push(IntegrityError::BlockNotSupplied { ino, number }),
        }
    }
    for key in join_all(order.keys.iter().map(|fix| fetch_key(env, fix))).await {
        match key {
            Some(key) => keys.push(key),
            None => undone.push(IntegrityError::ValueNotSupplied),
        }
    }
    // The three kinds are written separately, because any node may replace corrupt blocks, but only a standby may
    // replace divergent blocks or keys.
    let mut outcomes = Vec::new();
    if !corrupt.is_empty() {
        let written = env.write(Write::Corrupt(Some(order.as_of), corrupt)).await;
        outcomes.extend(written.ok_or(IntegrityError::Halted)?);
    }
    if !divergent.is_empty() {
        let written = env.write(Write::Divergent(order.term, order.as_of, divergent)).await;
        outcomes.extend(written.ok_or(IntegrityError::RoleChanged)?);
    }
    if !keys.is_empty() {
        let written = env.write(Write::Keys(order.term, order.as_of, keys)).await;
        outcomes.extend(written.ok_or(IntegrityError::RoleChanged)?);
    }
    if outcomes.contains(&RepairOutcome::DoesNotHold) {
        undone.push(IntegrityError::WriteLost);
        report_lost_write(env);
    }
    let repaired = outcomes
        .iter()
        .filter(|outcome| **outcome == RepairOutcome::Done)
        .count();
    if repaired > 0 {
        tracing::warn!(
            blocks_and_keys = repaired,
            "repaired data that was corrupt or differed from the other replicas"
        );
    }
    // The digest is recomputed last, so that it includes the repairs.
    if order.verify {
        env.verify_digest().await?;
    }
    Ok(undone)
}

/// Marks the disk as failed, because it did not store a repaired block.
pub(super) fn report_lost_write(env: &impl Environment) {
    env.disk_failed(&StoreError::Disk {
        what: "repairing",
        path: "data".into(),
        source: std::io::Error::other("the disk returned other data than was written"),
    });
}

/// Fetches the block with exactly this checksum from the first of `peers` that has it. A hole needs no peer.
pub(super) async fn fetch_block(
    env: &impl Environment,
    peers: &[NodeId],
    (ino, number): BlockId,
    sum: Sum,
) -> Option<repair::Block> {
    let mut block = repair::Block {
        ino,
        number,
        is: sum,
        data: Bytes::new(),
        by_one: false,
    };
    if sum == HOLE {
        return Some(block);
    }
    for &peer in peers {
        if peer != env.id()
            && let Some(data) = env.fetch_block(peer, (ino, number), sum).await
            && data.len() as u64 == BLOCK
            && sums::of(&data) == sum
        {
            block.data = data;
            return Some(block);
        }
    }
    None
}

async fn fetch_fix(env: &impl Environment, fix: &BlockFix) -> Option<repair::Block> {
    let block = fetch_block(env, &fix.holders, fix.block, fix.correct).await?;
    let by_one = fix.holders.len() < 2;
    Some(repair::Block { by_one, ..block })
}

async fn fetch_key(env: &impl Environment, fix: &KeyFix) -> Option<repair::Key> {
    let key = fix.key.clone();
    let Some(hash) = fix.correct else {
        return Some(repair::Key { key, value: None });
    };
    for &peer in &fix.holders {
        if peer != env.id()
            && let Some(value) = env.fetch_value(peer, key.clone(), hash).await
            && repair::hash_of(&value) == hash
        {
            let value = Some(value);
            return Some(repair::Key { key, value });
        }
    }
    None
}
