//! Compares the replicas' answers to a check. It finds where they differ, what is correct there, and which nodes have
//! the correct data. All functions are pure.
//!
//! A replica answers `DAMAGED` for a corrupt block. Such a block has no vote. [`Distrust`] names the replicas whose
//! intact data counts for less.

use super::{BlockId, Distrust, IntegrityError};
use crate::NodeId;
use bytes::Bytes;
use holdfast_storage::data::sums::{DAMAGED, HOLE, Sum};
use holdfast_storage::integrity::check::Found;
use std::collections::{BTreeMap, BTreeSet};

/// The answer of each node that gave one.
pub type Answers = BTreeMap<NodeId, Result<Found, IntegrityError>>;

/// What each node has in one place (a block or a key): the block's checksum or the value's hash. It is `None` if the
/// node lacks the key.
pub type Views = BTreeMap<NodeId, Option<Sum>>;

/// A place in which the replicas are not all equal and intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference<P> {
    pub place: P,
    pub views: Views,
}

/// What is correct in a place, and the nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub correct: Option<Sum>,
    pub holders: Vec<NodeId>,
}

impl<P> Difference<P> {
    /// Returns the nodes whose data is intact, grouped by what they hold.
    fn holders(&self) -> BTreeMap<Option<Sum>, Vec<NodeId>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for (node, view) in self.views.iter().filter(|(_, view)| **view != Some(DAMAGED)) {
            holders.entry(*view).or_default().push(*node);
        }
        holders
    }

    /// Decides which data is correct, or returns `None` if that cannot be known. Data is correct in three cases:
    ///
    /// - No intact replica contradicts it, and it does not come from the divergent replica alone.
    /// - Two trusted replicas have it.
    /// - One trusted and one untrusted replica have it, and only the known divergent replica disagrees.
    pub fn verdict(&self, distrust: Distrust) -> Option<Verdict> {
        let is_divergent = |node: &NodeId| Some(*node) == distrust.divergent;
        let is_trusted = |node: &&NodeId| !is_divergent(node) && Some(**node) != distrust.resynced;
        let holders = self.holders();
        let is_undisputed = holders.len() == 1;
        let is_correct = |nodes: &[NodeId]| {
            if is_undisputed {
                return !nodes.iter().all(is_divergent);
            }
            let trusted_count = nodes.iter().filter(is_trusted).count();
            let only_divergent_disagrees = self.views.keys().all(|node| nodes.contains(node) || is_divergent(node));
            match trusted_count {
                0 => false,
                1 => nodes.len() >= 2 && only_divergent_disagrees,
                _ => true,
            }
        };
        let (correct, holders) = holders.into_iter().find(|(_, nodes)| is_correct(nodes))?;
        Some(Verdict { correct, holders })
    }

    /// Returns the nodes that do not have the correct data.
    pub fn wrong(&self, verdict: &Verdict) -> Vec<NodeId> {
        let nodes = self.views.keys().copied();
        nodes.filter(|node| !verdict.holders.contains(node)).collect()
    }

    /// Returns the sets of nodes that agree. A node with corrupt data is a set of its own.
    pub fn groups(&self) -> Vec<Vec<NodeId>> {
        let corrupt = self.corrupt().into_iter().map(|node| vec![node]);
        self.holders().into_values().chain(corrupt).collect()
    }

    pub fn corrupt(&self) -> Vec<NodeId> {
        let corrupt = self.views.iter().filter(|(_, view)| **view == Some(DAMAGED));
        corrupt.map(|(node, _)| *node).collect()
    }

    /// Returns the node that the other two outvote, if there is one.
    pub fn divergent(&self, distrust: Distrust) -> Option<NodeId> {
        let verdict = self.verdict(distrust)?;
        match self.wrong(&verdict)[..] {
            [node] if verdict.holders.len() >= 2 => Some(node),
            _ => None,
        }
    }
}

/// Returns the answers that are not errors.
pub(super) fn found(answers: &Answers) -> impl Iterator<Item = (NodeId, &Found)> + Clone {
    let all = answers.iter();
    all.filter_map(|(node, found)| Some((*node, found.as_ref().ok()?)))
}

/// Returns true if the difference `was` is gone. `answers` are the answers after the repair, and `again` the
/// differences in them. Every node that took part before must have answered again.
pub fn is_repaired<P: PartialEq>(was: &Difference<P>, answers: &Answers, again: &[Difference<P>]) -> bool {
    let has_answered = |node: &NodeId| answers.get(node).is_some_and(Result::is_ok);
    was.views.keys().all(has_answered) && again.iter().all(|other| other.place != was.place)
}

/// Returns true if a replica is corrupt in this place, or two replicas disagree.
fn differs(views: &Views) -> bool {
    let mut all = views.values();
    let first = all.next();
    views.values().any(|view| *view == Some(DAMAGED)) || all.any(|view| Some(view) != first)
}

/// Returns the differences in a range that begins at the given block. Blocks beyond a replica's end of the file count
/// as holes.
pub fn blocks(answers: &Answers, (ino, first): BlockId) -> Vec<Difference<BlockId>> {
    let all: Vec<&Found> = found(answers).map(|(_, found)| found).collect();
    let are_intact = all.iter().all(|found| !found.is_damaged());
    if are_intact && all.windows(2).all(|pair| pair[0].sums == pair[1].sums) {
        return Vec::new();
    }
    let longest = all.iter().map(|found| found.sums.len()).max().unwrap_or(0);
    (0..longest)
        .map(|at| Difference {
            place: (ino, first + at as u64),
            views: found(answers)
                .map(|(node, found)| (node, Some(found.sums.get(at).copied().unwrap_or(HOLE))))
                .collect(),
        })
        .filter(|difference| differs(&difference.views))
        .collect()
}

/// Splits differences into runs of consecutive blocks on which the nodes disagree in the same way.
pub(super) fn runs(differences: &[Difference<BlockId>]) -> Vec<&[Difference<BlockId>]> {
    let follows = |previous: &Difference<BlockId>, next: &Difference<BlockId>| {
        previous.place.1 + 1 == next.place.1
            && previous.groups() == next.groups()
            && previous.corrupt() == next.corrupt()
    };
    differences.chunk_by(follows).collect()
}

/// Returns the sets of nodes that agree, and the divergent node, when some nodes answered with an error. `compared`
/// selects what is compared. Each node with an error is a set of its own, and is the divergent node if the other two
/// agree.
pub(super) fn faults<T: Ord>(answers: &Answers, compared: impl Fn(&Found) -> T) -> (Vec<Vec<NodeId>>, Option<NodeId>) {
    let mut groups = BTreeMap::<T, Vec<NodeId>>::new();
    let mut failed = Vec::new();
    for (node, found) in answers {
        match found {
            Ok(found) => groups.entry(compared(found)).or_default().push(*node),
            Err(_) => failed.push(*node),
        }
    }
    let others_agree = groups.len() == 1 && groups.values().all(|nodes| nodes.len() >= 2);
    let divergent = (others_agree && failed.len() == 1).then(|| failed[0]);
    let alone = failed.into_iter().map(|node| vec![node]);
    (groups.into_values().chain(alone).collect(), divergent)
}

/// Returns the difference between the replicas' digests, if there is one.
pub fn digests(answers: &Answers) -> Option<Difference<()>> {
    let views: Views = found(answers)
        .map(|(node, found)| (node, found.hash.as_slice().try_into().ok()))
        .collect();
    differs(&views).then_some(Difference { place: (), views })
}

/// Returns the differences among the keys that every replica has listed, and the key at which the next part begins.
pub fn keys(answers: &Answers) -> (Vec<Difference<Bytes>>, Option<Bytes>) {
    // Each replica lists a limited number of keys, so the lists can be compared only up to the earliest end.
    let ends = found(answers).map(|(_, found)| found.next.clone());
    let end = ends.filter(|end| !end.is_empty()).min();
    let lists: BTreeMap<NodeId, BTreeMap<&Bytes, Sum>> = found(answers)
        .map(|(node, found)| (node, found.keys.iter().map(|(key, hash)| (key, *hash)).collect()))
        .collect();
    let names: BTreeSet<&Bytes> = lists.values().flat_map(|list| list.keys().copied()).collect();
    let differences = names
        .into_iter()
        .filter(|key| end.as_ref().is_none_or(|end| *key < end))
        .map(|key| Difference {
            place: key.clone(),
            views: lists
                .iter()
                .map(|(node, list)| (*node, list.get(key).copied()))
                .collect(),
        })
        .filter(|difference| differs(&difference.views))
        .collect();
    (differences, end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Ino;

    const A: Sum = [1; 16];
    const B: Sum = [2; 16];
    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);
    const FIRST: BlockId = (Ino(2), 0);
    const NOBODY: Distrust = distrust(None, None);

    const fn distrust(divergent: Option<NodeId>, resynced: Option<NodeId>) -> Distrust {
        Distrust { divergent, resynced }
    }

    fn answers(of: [&[Sum]; 3]) -> Answers {
        let found = |sums: &[Sum]| Found {
            sums: sums.to_vec(),
            ..Found::default()
        };
        [N1, N2, N3].into_iter().zip(of.map(found).map(Ok)).collect()
    }

    /// The difference in a block of which the nodes have these checksums.
    fn block(sums: [Sum; 3]) -> Difference<BlockId> {
        blocks(&answers([&[sums[0]], &[sums[1]], &[sums[2]]]), FIRST).remove(0)
    }

    fn holders<P>(difference: &Difference<P>, distrust: Distrust) -> Option<Vec<NodeId>> {
        difference.verdict(distrust).map(|verdict| verdict.holders)
    }

    #[test]
    fn replicas_that_agree_have_no_difference() {
        assert_eq!(blocks(&answers([&[A, B], &[A, B], &[A, B]]), FIRST), []);
    }

    #[test]
    fn two_replicas_outvote_the_third() {
        let found = blocks(&answers([&[A, B], &[A, A], &[A, B]]), FIRST);
        assert_eq!((found.len(), found[0].place.1), (1, 1));
        assert_eq!(found[0].verdict(NOBODY).unwrap().correct, Some(B));
        assert_eq!(holders(&found[0], NOBODY), Some(vec![N1, N3]));
        assert_eq!(found[0].divergent(NOBODY), Some(N2));
    }

    #[test]
    fn a_corrupt_replica_has_no_vote() {
        let found = block([DAMAGED, A, DAMAGED]);
        assert_eq!(found.corrupt(), [N1, N3]);
        assert_eq!(holders(&found, NOBODY), Some(vec![N2]));
        assert_eq!(holders(&found, distrust(Some(N1), Some(N2))), Some(vec![N2]));
        assert_eq!(holders(&found, distrust(Some(N2), None)), None, "it was wrong before");
        assert_eq!(holders(&block([DAMAGED; 3]), NOBODY), None);
        let apart = block([DAMAGED, A, B]);
        assert_eq!((holders(&apart, NOBODY), apart.groups().len()), (None, 3));
    }

    #[test]
    fn a_resynced_replica_is_no_second_witness() {
        let (found, resynced) = (block([A, B, A]), distrust(None, Some(N3)));
        assert_eq!((holders(&found, resynced), found.divergent(resynced)), (None, None));
        let mut two = found.clone();
        two.views.remove(&N1);
        assert_eq!(holders(&two, resynced), None);
        assert_eq!(block([A, A, B]).divergent(resynced), Some(N3));
        // n1 and the earlier store of n3 had outvoted n2 before the resync.
        let known = distrust(Some(N2), Some(N3));
        assert_eq!(holders(&found, known), Some(vec![N1, N3]));
        assert_eq!(holders(&two, known), None);
    }

    #[test]
    fn past_the_end_are_holes() {
        let found = blocks(&answers([&[A], &[A, HOLE], &[A, B]]), FIRST);
        assert_eq!(found[0].verdict(NOBODY).unwrap().correct, Some(HOLE));
        assert_eq!(holders(&found[0], NOBODY), Some(vec![N1, N2]));
    }

    #[test]
    fn a_repair_counts_only_when_all_have_confirmed_it() {
        let before = answers([&[A], &[B], &[A]]);
        let was = blocks(&before, FIRST);
        let mut after = answers([&[A], &[A], &[A]]);
        assert!(is_repaired(&was[0], &after, &blocks(&after, FIRST)));
        after.insert(N2, Err(IntegrityError::Redoing));
        assert!(!is_repaired(&was[0], &after, &blocks(&after, FIRST)));
        after.remove(&N2);
        assert!(!is_repaired(&was[0], &after, &blocks(&after, FIRST)));
        assert!(!is_repaired(&was[0], &before, &was));
    }

    #[test]
    fn a_replica_that_cannot_be_read_is_divergent_if_the_others_agree() {
        let sums = |found: &Found| found.sums.clone();
        let unreadable = || Err(IntegrityError::Reported("unreadable".into()));
        let mut all = answers([&[A], &[A], &[A]]);
        all.insert(N2, unreadable());
        assert_eq!(faults(&all, sums), (vec![vec![N1, N3], vec![N2]], Some(N2)));
        all.insert(N3, unreadable());
        assert_eq!(faults(&all, sums).1, None);
        let mut apart = answers([&[A], &[B], &[A]]);
        apart.insert(N3, unreadable());
        assert_eq!(faults(&apart, sums), (vec![vec![N1], vec![N2], vec![N3]], None));
    }

    #[test]
    fn a_missing_key_is_a_difference_up_to_where_all_have_looked() {
        let list = |keys: &[&'static str], next: &'static str| {
            Ok(Found {
                keys: keys.iter().map(|key| (Bytes::from_static(key.as_bytes()), A)).collect(),
                next: Bytes::from_static(next.as_bytes()),
                ..Found::default()
            })
        };
        let answers = Answers::from([
            (N1, list(&["a", "b"], "c")),
            (N2, list(&["a", "c"], "d")),
            (N3, list(&["a", "b"], "c")),
        ]);
        let (found, end) = keys(&answers);
        assert_eq!(end.as_deref(), Some(b"c".as_slice()));
        assert_eq!((found.len(), &found[0].place[..]), (1, b"b".as_slice()));
        assert_eq!(found[0].divergent(NOBODY), Some(N2));
    }
}
