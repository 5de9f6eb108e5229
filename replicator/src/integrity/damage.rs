//! Records the corruption that this node has found since the daemon's start, and decides when repairs are retried.
//!
//! The daemon repairs in *rounds*. It calls `Damage::begin_round`, repairs the blocks that this returns, and passes the
//! result to `Damage::note` and `Damage::end_round`.

use super::{BlockId, Distrust, IntegrityError, Repaired};
use crate::NodeId;
use crate::node::role::Role;
use holdfast_storage::types::BLOCK;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The most corrupt blocks that are remembered. There may be more.
const REMEMBERED_BLOCKS_MAX: usize = 10_000;
/// Failed repairs are retried once in this many rounds.
const RETRY_ROUNDS: u64 = 30;
/// The most blocks that one round retries, so that newly found ones do not wait long.
const RETRY_BLOCKS: usize = 64;

/// The corrupt blocks of the local replica.
#[derive(Default)]
pub struct Damage {
    /// The number of blocks that were repaired.
    pub repaired: u64,
    pub repaired_unix_ms: u64,
    /// The blocks that are still corrupt, with the reason.
    pub left: BTreeMap<BlockId, IntegrityError>,
    pub left_since_unix_ms: u64,
    /// The blocks whose state is not known yet. The next round examines them.
    undecided: BTreeSet<BlockId>,
    /// The block of `left` that was retried last.
    last_retried: Option<BlockId>,
    rounds: u64,
    /// True if the current round also retries blocks of `left`.
    is_retrying: bool,
}

impl Damage {
    /// The pause between two rounds.
    pub const ROUND_MS: u64 = 1_000;

    /// Puts blocks into the next round.
    pub fn defer(&mut self, blocks: &[BlockId]) {
        let room = REMEMBERED_BLOCKS_MAX.saturating_sub(self.undecided.len());
        self.undecided.extend(blocks.iter().take(room));
    }

    /// Returns the blocks to repair in this round. `met` are the blocks that have failed their checksum since the
    /// previous round.
    pub fn begin_round(&mut self, mut met: Vec<BlockId>) -> Vec<BlockId> {
        self.rounds += 1;
        self.is_retrying |= self.rounds.is_multiple_of(RETRY_ROUNDS);
        // Skip the blocks that are already known. A failed repair reads its block and so reports it again, which would
        // otherwise cause an attempt in every round.
        met.retain(|block| !self.left.contains_key(block));
        met.extend(std::mem::take(&mut self.undecided));
        if self.is_retrying {
            met.extend(self.next_to_retry(RETRY_BLOCKS));
        }
        met.sort_unstable();
        met.dedup();
        met
    }

    /// Ends a round. If it has repaired something during a retry, the retry continues in the next round.
    pub fn end_round(&mut self, repaired: &Repaired) {
        self.is_retrying &= repaired.count > 0;
    }

    /// Returns up to `most` of the blocks that are still corrupt. It continues after the block that was retried last,
    /// and wraps around.
    fn next_to_retry(&mut self, most: usize) -> Vec<BlockId> {
        let after = |block: BlockId| (Bound::Excluded(block), Bound::Unbounded);
        let later = self.last_retried.map(|block| self.left.range(after(block)));
        let all = later.into_iter().flatten().chain(&self.left);
        let next: Vec<_> = all.map(|(block, _)| *block).take(most.min(self.left.len())).collect();
        self.last_retried = next.last().copied();
        next
    }

    /// Records the result of an attempt to repair `blocks`.
    pub fn note(&mut self, blocks: &[BlockId], repaired: &Repaired, unix_ms: u64) {
        let known = blocks.iter().filter_map(|block| self.left.remove(block)).count();
        if repaired.count > 0 {
            self.repaired += repaired.count;
            self.repaired_unix_ms = unix_ms;
            tracing::warn!(
                blocks = repaired.count,
                "repaired corrupt blocks on this disk from a peer"
            );
        }
        let room = REMEMBERED_BLOCKS_MAX.saturating_sub(self.left.len());
        self.left.extend(repaired.left.clone().into_iter().take(room));
        // A block is logged when it is found, not at every retry.
        if repaired.left.len() > known
            && let Some(((ino, number), why)) = repaired.left.first_key_value()
        {
            tracing::error!(
                blocks = repaired.left.len(), first = %ino, offset = number * BLOCK, %why,
                "blocks on this disk are corrupt; reading them fails until they are repaired"
            );
        }
        self.defer(&repaired.undecided);
        if self.left.is_empty() {
            self.left_since_unix_ms = 0;
        } else if self.left_since_unix_ms == 0 {
            self.left_since_unix_ms = unix_ms;
        }
    }
}

/// Decides when the unverified blocks are compared with the other replicas. A block is *unverified* if redo found a
/// checksum mismatch in it, and could not tell a torn write from corruption.
///
/// The blocks are compared only while this replica is the divergent one. A write or an absent node can spoil an
/// attempt, so it is repeated. Each failure makes it less likely that the difference is in these blocks, so the pause
/// doubles.
#[derive(Default)]
pub struct UnverifiedRetry {
    pause_ms: u64,
    not_before_ms: u64,
}

impl UnverifiedRetry {
    const PAUSE_MS_MIN: u64 = 30_000;
    const PAUSE_MS_MAX: u64 = 3_600_000;

    /// Returns true if node `own` is the divergent replica and a standby. An active node is not repaired, because its
    /// kernel and PBX may have cached the data.
    pub fn applies(own: NodeId, role: Role, distrust: Distrust) -> bool {
        distrust.divergent == Some(own) && role == Role::None
    }

    /// Returns true if the blocks should be compared now. `applies` is the result of [`Self::applies`].
    pub fn is_due(&mut self, applies: bool, now_ms: u64) -> bool {
        let has_waited = now_ms >= self.not_before_ms;
        if has_waited && !applies {
            self.pause_ms = 0;
        }
        has_waited && applies
    }

    /// Records an attempt, and doubles the pause before the next one.
    pub fn attempted(&mut self, now_ms: u64) {
        self.pause_ms = (2 * self.pause_ms).clamp(Self::PAUSE_MS_MIN, Self::PAUSE_MS_MAX);
        self.not_before_ms = now_ms + self.pause_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Ino;

    fn at(number: u64) -> BlockId {
        (Ino(7), number)
    }

    fn with_left(blocks: u64) -> Damage {
        let left = (1..=blocks).map(|number| (at(number), IntegrityError::NoIntactReplica));
        Damage {
            left: left.collect(),
            ..Damage::default()
        }
    }

    #[test]
    fn each_block_that_is_left_is_retried_in_its_turn() {
        assert!(Damage::default().next_to_retry(2).is_empty());
        let mut damage = with_left(5);
        assert_eq!(damage.next_to_retry(2), [at(1), at(2)]);
        damage.left.remove(&at(2));
        assert_eq!(damage.next_to_retry(2), [at(3), at(4)]);
        assert_eq!(damage.next_to_retry(2), [at(5), at(1)]);
        assert_eq!(damage.next_to_retry(9), [at(3), at(4), at(5), at(1)]);
    }

    #[test]
    fn a_failed_repair_waits_and_a_successful_retry_continues() {
        let mut damage = with_left(1);
        let mut round = |count| {
            let blocks = damage.begin_round(vec![at(1)]);
            damage.end_round(&Repaired {
                count,
                ..Repaired::default()
            });
            blocks
        };
        assert!((1..RETRY_ROUNDS).all(|_| round(0).is_empty()));
        assert_eq!([round(1), round(0), round(0)], [vec![at(1)], vec![at(1)], vec![]]);
    }

    #[test]
    fn unverified_blocks_are_compared_at_growing_intervals() {
        let mut retry = UnverifiedRetry::default();
        let mut attempts = Vec::new();
        for now_ms in (0..250_000).step_by(1000) {
            if retry.is_due(true, now_ms) {
                retry.attempted(now_ms);
                attempts.push(now_ms / 1000);
            }
        }
        assert_eq!(attempts, [0, 30, 90, 210]);
    }
}
