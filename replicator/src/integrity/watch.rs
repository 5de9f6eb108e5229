//! The active node's periodic comparison of the replicas' digests, which detects a divergent replica. A *digest* is one
//! number that summarizes a replica's metadata and checksums.

use super::compare::{self, Difference};
use super::poll::Poll;
use super::{Distrust, Environment, IntegrityError, Trust};
use crate::NodeId;
use crate::node::role::Role;
use holdfast_storage::types::LogIndex;

/// The pause between two comparisons.
const EVERY_MS: u64 = 3_000;
/// The pause before the comparison that confirms a first difference.
const CONFIRM_AFTER_MS: u64 = 2_000;

/// The digests of the replicas at one log index.
pub struct Comparison {
    at: LogIndex,
    answered: Vec<NodeId>,
    /// True if every member has answered.
    is_complete: bool,
    difference: Option<Difference<()>>,
}

/// Asks all replicas for their digests through the log.
pub async fn compare_digests(env: &impl Environment) -> Result<Comparison, IntegrityError> {
    let mut poll = Poll::new(env);
    let answers = poll.digests().await?;
    let answered: Vec<NodeId> = compare::found(&answers).map(|(node, _)| node).collect();
    Ok(Comparison {
        at: poll.at_index,
        is_complete: env.members().iter().all(|node| answered.contains(node)),
        answered,
        difference: compare::digests(&answers),
    })
}

/// A difference between the digests that was seen twice in a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The sets of nodes that agree with each other.
    pub groups: Vec<Vec<NodeId>>,
    /// The node that the other two outvote, if there is one.
    pub divergent: Option<NodeId>,
    pub since_unix_ms: u64,
}

/// Decides when the digests are compared, and when a divergence begins and ends.
#[derive(Default)]
pub struct DigestWatch {
    divergence: Option<Divergence>,
    /// The index of the last comparison.
    compared: LogIndex,
    /// True if a difference was seen once. That is not enough, because a corrupt block differs too until it is repaired
    /// a moment later.
    is_suspicious: bool,
    /// True if the last comparison was skipped because the cluster was idle.
    has_skipped: bool,
}

impl DigestWatch {
    pub fn divergence(&self) -> Option<&Divergence> {
        self.divergence.as_ref()
    }

    /// Returns the time until the next call of `is_due`.
    pub fn pause_ms(&self) -> u64 {
        if self.is_suspicious { CONFIRM_AFTER_MS } else { EVERY_MS }
    }

    /// Returns true if the digests should be compared now. An idle cluster skips every second comparison. It does not
    /// skip all, because a scrub can change a digest without a log entry.
    pub fn is_due(&mut self, role: Role, committed: LogIndex) -> bool {
        if !matches!(role, Role::Active { .. }) {
            *self = Self::default();
            return false;
        }
        // The comparison is a log entry itself, so the cluster is idle if nothing was committed after it.
        let is_idle = committed <= self.compared && self.divergence.is_none() && !self.is_suspicious;
        self.has_skipped = is_idle && !self.has_skipped;
        !self.has_skipped
    }

    /// Processes the result of a comparison, and updates `trust`.
    pub fn observe(&mut self, comparison: &Comparison, trust: &mut Trust, unix_ms: u64) {
        self.compared = comparison.at;
        let was_suspicious = std::mem::take(&mut self.is_suspicious);
        let Some(difference) = &comparison.difference else {
            return self.observe_agreement(comparison, trust);
        };
        if self.divergence.is_none() && !was_suspicious {
            self.is_suspicious = true;
            return;
        }
        // Judge this difference without the earlier finding of a divergent replica.
        let divergent = difference.divergent(Distrust {
            divergent: None,
            ..trust.distrust()
        });
        // If this comparison names no divergent replica, for example because the third node is away, the earlier
        // finding stays.
        if divergent.is_some() {
            trust.note_divergent(divergent, comparison.at);
        }
        self.divergence = Some(Divergence {
            groups: difference.groups(),
            divergent,
            since_unix_ms: self.divergence.as_ref().map_or(unix_ms, |known| known.since_unix_ms),
        });
    }

    /// Handles a comparison in which all answers agree. That ends a divergence only if the divergent node has answered
    /// or, if that node is unknown, all nodes that differed.
    fn observe_agreement(&mut self, comparison: &Comparison, trust: &mut Trust) {
        let involved = match (trust.divergent.node, &self.divergence) {
            (Some(node), _) => vec![node],
            (None, Some(known)) => known.groups.concat(),
            (None, None) => Vec::new(),
        };
        let answered = &comparison.answered;
        let is_settled = comparison.is_complete || involved.iter().all(|node| answered.contains(node));
        if answered.len() < 2 || !is_settled {
            return;
        }
        self.divergence = None;
        trust.note_divergent(None, comparison.at);
        if comparison.is_complete {
            trust.note_agreement(comparison.at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watch that is shown the digests of n1, n2 and n3. A digest of 0 stands for no answer.
    #[derive(Default)]
    struct Watched {
        watch: DigestWatch,
        trust: Trust,
        index: u64,
    }

    impl Watched {
        fn see(&mut self, digests: [u8; 3]) -> Option<Option<u64>> {
            self.index += 10;
            let views = (1..).zip(digests).filter(|(_, digest)| *digest != 0);
            let views: compare::Views = views.map(|(id, digest)| (NodeId(id), Some([digest; 16]))).collect();
            let differs = views.values().min() != views.values().max();
            let comparison = Comparison {
                at: LogIndex(self.index),
                answered: views.keys().copied().collect(),
                is_complete: views.len() == 3,
                difference: differs.then_some(Difference { place: (), views }),
            };
            self.watch.observe(&comparison, &mut self.trust, 0);
            self.watch.divergence().map(|found| found.divergent.map(|node| node.0))
        }
    }

    #[test]
    fn a_difference_counts_when_seen_twice_and_ends_when_the_divergent_node_agrees() {
        let mut watched = Watched::default();
        assert_eq!(watched.see([2, 1, 1]), None);
        assert_eq!(watched.see([1, 1, 1]), None);
        assert_eq!(watched.see([2, 1, 1]), None);
        assert_eq!(watched.see([2, 1, 1]), Some(Some(1)));
        assert_eq!(watched.see([0, 1, 1]), Some(Some(1)));
        assert_eq!(watched.see([1, 0, 0]), Some(Some(1)));
        assert_eq!(watched.see([1, 1, 0]), None);
        assert_eq!(watched.trust.distrust(), Distrust::default());
    }

    #[test]
    fn a_difference_between_two_ends_when_those_two_agree() {
        let mut watched = Watched::default();
        watched.see([1, 2, 0]);
        assert_eq!(watched.see([1, 2, 0]), Some(None));
        assert_eq!(watched.see([0, 2, 2]), Some(None));
        assert_eq!(watched.see([2, 2, 0]), None);
    }

    #[test]
    fn a_resynced_replica_outvotes_nobody_until_all_three_have_agreed() {
        let mut watched = Watched::default();
        watched.trust.note_resync(NodeId(3), LogIndex(1));
        watched.see([1, 0, 1]);
        watched.see([1, 2, 1]);
        assert_eq!(watched.see([1, 2, 1]), Some(None));
        assert_eq!(watched.see([1, 1, 1]), None);
        watched.see([1, 2, 1]);
        assert_eq!(watched.see([1, 2, 1]), Some(Some(2)));
    }
}
