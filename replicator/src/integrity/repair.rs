//! Repairs corrupt blocks of the local replica.
//!
//! A block whose checksum is known comes from any peer that has data with that checksum. For any other block the
//! active node compares all replicas at one log index and orders the repair.

use super::order::{fetch_block, order_repairs, report_lost_write};
use super::poll::Poll;
use super::{BATCH, BlockId, Environment, IntegrityError, UnverifiedRetry, Write, compare};
use futures::future::join_all;
use holdfast_storage::integrity::repair::{RepairOutcome, State};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::store::unverified::Unverified;
use holdfast_storage::types::BLOCK;
use std::collections::BTreeMap;

/// How often `watch_unverified` checks whether a comparison is due.
const UNVERIFIED_EVERY_MS: u64 = 2_000;

/// The result of an attempt to repair blocks that were suspected of corruption. Intact blocks do not appear in it.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The number of blocks that were repaired.
    pub count: u64,
    /// The blocks that are still corrupt, with the reason.
    pub left: BTreeMap<BlockId, IntegrityError>,
    /// The blocks whose state is not known yet.
    pub undecided: Vec<BlockId>,
}

impl Repaired {
    pub fn is_complete(&self) -> bool {
        self.left.is_empty() && self.undecided.is_empty()
    }

    pub fn extend(&mut self, other: Self) {
        self.count += other.count;
        self.left.extend(other.left);
        self.undecided.extend(other.undecided);
    }

    /// Records blocks that were not repaired. If applying has stalled, they were not examined and stay undecided.
    fn fail(&mut self, blocks: &[BlockId], error: &IntegrityError) {
        if *error == IntegrityError::Stalled {
            self.undecided.extend(blocks);
        } else {
            self.left.extend(blocks.iter().map(|block| (*block, error.clone())));
        }
    }

    fn record_outcome(&mut self, block: BlockId, outcome: RepairOutcome) {
        match outcome {
            RepairOutcome::Done => self.count += 1,
            RepairOutcome::Sound => {}
            RepairOutcome::Changed => self.undecided.push(block),
            RepairOutcome::DoesNotHold => self.fail(&[block], &IntegrityError::WriteLost),
        }
    }
}

/// Inspects the blocks and repairs those that are corrupt.
pub async fn repair(env: &impl Environment, blocks: &[BlockId]) -> Repaired {
    let mut repaired = Repaired::default();
    for batch in blocks.chunks(BATCH) {
        // Try the stored checksums first, because that needs neither an active node nor a vote.
        let unknown = repair_by_checksum(env, batch, &mut repaired).await;
        if !unknown.is_empty() {
            repair_by_comparison(env, &unknown, &mut repaired).await;
        }
        if repaired.left.values().any(|error| *error == IntegrityError::WriteLost) {
            report_lost_write(env);
        }
    }
    repaired
}

/// Repairs each corrupt block from any peer that has data with its stored checksum. Returns the corrupt blocks whose
/// checksum is lost or which no peer supplied.
async fn repair_by_checksum(env: &impl Environment, blocks: &[BlockId], repaired: &mut Repaired) -> Vec<BlockId> {
    let states = match env.inspect(blocks.to_vec()).await {
        Ok(states) => states,
        Err(error) => {
            repaired.fail(blocks, &error);
            return Vec::new();
        }
    };
    let mut known = Vec::new();
    let mut unknown = Vec::new();
    for (block, state) in blocks.iter().zip(states) {
        match state {
            State::Sound => {}
            State::Corrupt(sum) => known.push((*block, sum)),
            State::Damaged => unknown.push(*block),
            State::NotYet => repaired.undecided.push(*block),
        }
    }
    let peers = env.members();
    let fetched = join_all(known.iter().map(|(block, sum)| fetch_block(env, &peers, *block, *sum))).await;
    let mut requested = Vec::new();
    let mut supplied = Vec::new();
    for ((block, _), data) in known.into_iter().zip(fetched) {
        match data {
            Some(data) => {
                requested.push(block);
                supplied.push(data);
            }
            // No peer supplied data with this checksum. The peers may agree on other data, which is then correct.
            None => unknown.push(block),
        }
    }
    if !supplied.is_empty() {
        match env.write(Write::Corrupt(None, supplied)).await {
            Some(outcomes) => {
                for (block, outcome) in requested.into_iter().zip(outcomes) {
                    repaired.record_outcome(block, outcome);
                }
            }
            None => repaired.fail(&requested, &IntegrityError::Halted),
        }
    }
    unknown
}

/// Asks the active node to compare the blocks on all replicas and to order their repair. It then inspects them again,
/// because only that shows the result.
async fn repair_by_comparison(env: &impl Environment, blocks: &[BlockId], repaired: &mut Repaired) {
    let divergent_too = false;
    let examined = request_examination(env, blocks, divergent_too).await;
    let reason = examined.err().unwrap_or(IntegrityError::NoIntactReplica);
    let states = match env.inspect(blocks.to_vec()).await {
        Ok(states) => states,
        Err(error) => return repaired.fail(blocks, &error),
    };
    for (block, state) in blocks.iter().zip(states) {
        match state {
            State::Sound => repaired.count += 1,
            State::NotYet => repaired.undecided.push(*block),
            State::Corrupt(_) | State::Damaged => repaired.fail(&[*block], &reason),
        }
    }
}

/// Requests a comparison and repair of the unverified blocks whenever this replica is divergent (see
/// [`UnverifiedRetry`]). It never returns.
pub async fn watch_unverified(env: &impl Environment, unverified: &Unverified) {
    let applies = || UnverifiedRetry::applies(env.id(), env.view().role, env.distrust());
    let mut retry = UnverifiedRetry::default();
    loop {
        env.pause(UNVERIFIED_EVERY_MS).await;
        if !retry.is_due(applies(), env.now_ms()) || unverified.is_empty() {
            continue;
        }
        let blocks = unverified.blocks();
        tracing::info!(
            blocks = blocks.len(),
            "this replica is divergent; comparing its unverified blocks with the other replicas"
        );
        for batch in blocks.chunks(BATCH) {
            if !applies() {
                break;
            }
            let divergent_too = true;
            if let Err(why) = request_examination(env, batch, divergent_too).await {
                tracing::warn!(%why, "comparing the unverified blocks failed; trying again later");
                break;
            }
        }
        retry.attempted(env.now_ms());
    }
}

/// Asks the active node, which may be this one, to run [`examine`].
async fn request_examination(
    env: &impl Environment,
    blocks: &[BlockId],
    divergent_too: bool,
) -> Result<(), IntegrityError> {
    let active = env.view().active(env.id()).ok_or(IntegrityError::NoActiveNode)?;
    if active == env.id() {
        return examine(env, blocks, divergent_too).await;
    }
    let examined = env.examine_on(active, blocks.to_vec(), divergent_too).await;
    examined.map_err(|error| error.on(env.name(active)))
}

/// Compares these blocks on all replicas, and orders the repair of those that are corrupt on some replica. If
/// `divergent_too` is true, blocks that are intact everywhere but differ are repaired as well. Call it on the active
/// node.
pub async fn examine(env: &impl Environment, blocks: &[BlockId], divergent_too: bool) -> Result<(), IntegrityError> {
    let mut poll = Poll::new(env);
    for &(ino, number) in blocks {
        let offset = number * BLOCK;
        let len = BLOCK;
        let answers = poll.part(CheckPart::Data { ino, offset, len }).await?;
        let mut differences = compare::blocks(&answers, (ino, number));
        differences.retain(|difference| divergent_too || !difference.corrupt().is_empty());
        for obstacle in order_repairs(env, poll.at_index, &differences).await {
            tracing::warn!(%ino, offset, why = %obstacle, "a corrupt or divergent block is not repaired yet");
        }
    }
    Ok(())
}
