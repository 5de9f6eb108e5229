//! Asks the peers about unverified blocks before the active node serves them (see `holdfast_storage::store::unverified`).
//!
//! 1. A block that one peer has too is served.
//! 2. A block that the two peers outvote is replaced. It was never served, so even the active node may do that.
//! 3. A block that differs on the only peer that answers is not served, because either may be right.
//! 4. If no peer can answer, nothing speaks against the blocks, and they are served. Nearly all of them were only torn.

use super::compare::{Difference, Views};
use super::order::order_repairs;
use super::{Environment, Heard};
use holdfast_storage::data::sums::{DAMAGED, HOLE};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::store::unverified::Unverified;
use holdfast_storage::types::{BLOCK, Ino, LogIndex};
use std::ops::Range;

/// The peers have this long to answer. A read waits for a repair a second longer.
const ANSWER_WITHIN_MS: u64 = 3_000;
/// One question is awaited this long. It is repeated for a peer that is busy with its own redo, and after a repair.
const ROUND_MS: u64 = 1_000;
const RETRY_MS: u64 = 100;

/// Compares the withheld ones among these blocks with the peers' data. Call it on the active node.
pub async fn verify_with_peers(env: &impl Environment, unverified: &Unverified, ino: Ino, numbers: Range<u64>) {
    let until_ms = env.now_ms() + ANSWER_WITHIN_MS;
    let mut has_peer_answered = false;
    while !unverified.withheld(ino, numbers.clone()).is_empty() {
        if env.view().alone || env.now_ms() >= until_ms {
            if !has_peer_answered {
                tracing::warn!("no peer can verify the blocks that a crash has left unverified; serving them");
                unverified.release_all();
            }
            return;
        }
        let Some((index, differences)) = compare(env, unverified, ino, numbers.clone()).await else {
            env.pause(RETRY_MS).await;
            continue;
        };
        has_peer_answered = true;
        let mut outvoted = differences;
        if outvoted.is_empty() {
            return;
        }
        outvoted.retain(|difference| difference.divergent(env.distrust()) == Some(env.id()));
        for difference in &mut outvoted {
            difference.views.insert(env.id(), Some(DAMAGED));
        }
        for obstacle in order_repairs(env, index, &outvoted).await {
            tracing::warn!(%ino, why = %obstacle, "an unverified block differs from the peers' and is not repaired yet");
        }
        env.pause(RETRY_MS).await;
    }
}

/// Asks all replicas once, and releases each block as soon as a peer's checksum equals this node's. Returns the index of
/// the question and the other blocks, or `None` unless this node and a peer have answered.
async fn compare(
    env: &impl Environment,
    unverified: &Unverified,
    ino: Ino,
    numbers: Range<u64>,
) -> Option<(LogIndex, Vec<Difference<(Ino, u64)>>)> {
    let withheld = unverified.withheld(ino, numbers);
    let (first, last) = (*withheld.first()?, *withheld.last()?);
    let (offset, len) = (first * BLOCK, (last + 1 - first) * BLOCK);
    let (index, mut answers) = env.ask(CheckPart::Data { ino, offset, len }).await.ok()?;
    let open_question = |number| Difference {
        place: (ino, number),
        views: Views::new(),
    };
    let mut open: Vec<_> = withheld.into_iter().map(open_question).collect();
    for _ in env.members() {
        let Heard::Answer(node, found) = env.next_answer(&mut answers, ROUND_MS).await else {
            break;
        };
        let Ok(found) = found else { continue };
        open.retain_mut(|block| {
            let number = block.place.1;
            let sum = found.sums.get((number - first) as usize);
            block.views.insert(node, Some(sum.copied().unwrap_or(HOLE)));
            // A block that fails its checksum here needs no peer's word: the read finds that, and repairs it.
            let is_settled = block.views.get(&env.id()).is_some_and(|own| {
                *own == Some(DAMAGED) || block.views.values().filter(|view| *view == own).count() > 1
            });
            if is_settled {
                unverified.release(ino, number);
            }
            !is_settled
        });
        if open.is_empty() {
            return Some((index, open));
        }
    }
    let views = &open.first()?.views;
    (views.contains_key(&env.id()) && views.len() > 1).then_some((index, open))
}
