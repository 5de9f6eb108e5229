//! Decides which side goes on when a node that serves alone meets a node with other data. It does no I/O.
//!
//! Only a lone node decides, and of two lone nodes only the one with the lower id. It either stands down, or announces
//! that it supersedes the other history, whose nodes then stand down. Both sides therefore never yield to each other.
//!
//! 1. A lone node yields to any node that has recorded the end of its time alone. Its store is a restored copy.
//! 2. It yields to the quorum that its recovery replaced, if that quorum has existed without a break since the lone node
//!    was its member, or knows the node by a later store. Otherwise the recovery wins.
//!    Nodes that were restored from backups use old terms again, so the quorum's first entry must also fit the lone node's.
//! 3. It yields to a quorum that its recovery did not replace, unless it already serves and meets that quorum in a break.
//! 4. Of two lone nodes, the one that has served longer without a break wins.
//!
//! Rules 2 to 4 stop nobody in favour of a side that does not serve. The decision then stays open, and a lone node does
//! not begin to serve while it is.

use super::span;
use holdfast_proto::history::{Stage, Standing};
use holdfast_storage::open::recover::Replaced;
use holdfast_storage::store::ancestry::Ancestry;
use holdfast_storage::types::LogIndex;

/// Where a recovered store comes from.
#[derive(Debug, Default)]
pub(super) struct Origin {
    pub(super) replaced: Replaced,
    /// The `joined` index of the recovered store.
    joined: u64,
    /// Its entries from before the recovery.
    ancestry: Ancestry,
}

impl Origin {
    pub(super) fn new(replaced: Replaced, joined: LogIndex, mut ancestry: Ancestry) -> Self {
        ancestry.0.retain(|span| span.term <= replaced.last_term);
        Self {
            replaced,
            joined: joined.0,
            ancestry,
        }
    }
}

/// The node that decides.
pub(super) struct Lone<'a> {
    pub(super) id: u64,
    pub(super) history: u64,
    /// All histories from which its own descends.
    pub(super) ancestors: &'a [u64],
    pub(super) origin: &'a Origin,
    /// Zero while it does not serve.
    pub(super) served_ms: u64,
}

/// A peer, as its last handshake showed it.
pub(super) struct Other<'a> {
    pub(super) id: u64,
    pub(super) history: u64,
    pub(super) standing: &'a Standing,
}

/// If two peers of one history give different verdicts, the greater one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    NoConflict,
    Supersede,
    Open,
    Yield,
}

impl Lone<'_> {
    /// Returns the ancestors whose time alone had ended, or that never had one, when they were replaced.
    pub(super) fn supersedes(&self) -> impl Iterator<Item = u64> {
        let contested = self
            .origin
            .replaced
            .had_lone_node
            .then_some(self.origin.replaced.history);
        let ancestors = self.ancestors.iter().copied();
        ancestors.filter(move |history| Some(*history) != contested)
    }

    pub(super) fn judge(&self, other: &Other<'_>) -> Verdict {
        let (standing, is_ancestor) = (other.standing, self.ancestors.contains(&other.history));
        let is_superseded = self.supersedes().any(|history| history == other.history);
        match standing.stage() {
            Stage::Quorum if other.history == self.history => Verdict::Yield,
            _ if other.history == self.history || other.history == 0 || standing.obsolete => Verdict::NoConflict,
            Stage::Alone if standing.supersedes.contains(&self.history) => Verdict::Yield,
            Stage::Alone if !is_superseded => self.judge_lone_node(other),
            // It cannot serve, and shares the fate of its own lone node.
            Stage::Joining if !is_superseded => Verdict::NoConflict,
            Stage::Quorum if !is_ancestor && self.served_ms > 0 && standing.quorum_since_term == 0 => {
                Verdict::Supersede
            }
            Stage::Quorum if !is_ancestor || self.was_mistaken(other) => match standing.quorum_serves {
                true => Verdict::Yield,
                false => Verdict::Open,
            },
            _ if is_ancestor => Verdict::Supersede,
            _ => Verdict::Open,
        }
    }

    /// Applies rule 2.
    fn was_mistaken(&self, other: &Other<'_>) -> bool {
        let (standing, origin) = (other.standing, self.origin);
        let start = standing.quorum_start.as_ref().map(span::decode);
        let is_unbroken = (1..=origin.replaced.last_term.0).contains(&standing.quorum_since_term)
            && !start.is_some_and(|start| origin.ancestry.contradicts(&start));
        // A peer that has not yet applied its log may have met the recovered store itself.
        let is_later_store = |joined: &u64| *joined > origin.replaced.joined.0 && *joined != origin.joined;
        let has_rejoined = standing.known_joined.get(&self.id).is_some_and(is_later_store);
        other.history == origin.replaced.history && (is_unbroken || has_rejoined)
    }

    /// Applies rule 4.
    fn judge_lone_node(&self, other: &Other<'_>) -> Verdict {
        let theirs_ms = other.standing.served_ms;
        if self.id > other.id || self.served_ms.max(theirs_ms) == 0 {
            Verdict::Open
        } else if self.served_ms > theirs_ms {
            Verdict::Supersede
        } else {
            Verdict::Yield
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Term;
    use proptest::prelude::*;

    const OLD: u64 = 10;
    const OWN: u64 = 11;
    const SIBLING: u64 = 12;

    /// Term 4 has the entries 1 to 50, and term 5 those up to 70.
    static ORIGIN: std::sync::LazyLock<Origin> = std::sync::LazyLock::new(|| {
        let replaced = Replaced {
            history: OLD,
            last_term: Term(5),
            joined: LogIndex(40),
            had_lone_node: false,
        };
        let spans = [span(4, 1, 50), span(5, 51, 70), span(6, 71, 90)];
        Origin::new(
            replaced,
            LogIndex(70),
            Ancestry(spans.iter().map(span::decode).collect()),
        )
    });

    fn span(term: u64, first: u64, last: u64) -> holdfast_proto::history::Span {
        holdfast_proto::history::Span {
            term,
            first,
            last,
            fingerprint: 0,
            section: 0,
        }
    }

    fn lone(id: u64, history: u64, served_ms: u64) -> Lone<'static> {
        Lone {
            id,
            history,
            ancestors: &[OLD],
            origin: &ORIGIN,
            served_ms,
        }
    }

    fn quorum(since_term: u64, serves: bool) -> Standing {
        Standing {
            stage: Stage::Quorum.into(),
            quorum_since_term: since_term,
            quorum_serves: serves,
            ..Standing::default()
        }
    }

    fn verdict(history: u64, standing: &Standing) -> Verdict {
        let id = 2;
        lone(1, OWN, 9000).judge(&Other { id, history, standing })
    }

    #[test]
    fn a_copy_from_the_time_alone_always_yields() {
        assert_eq!(verdict(OWN, &quorum(0, false)), Verdict::Yield);
    }

    #[test]
    fn the_replaced_quorum_wins_only_without_a_break() {
        assert_eq!(verdict(OLD, &quorum(5, true)), Verdict::Yield);
        assert_eq!(verdict(OLD, &quorum(5, false)), Verdict::Open, "it is electing");
        assert_eq!(verdict(OLD, &quorum(6, true)), Verdict::Supersede);
        assert_eq!(verdict(OLD, &quorum(0, false)), Verdict::Supersede);
        assert_eq!(
            verdict(OLD, &Standing::default()),
            Verdict::Supersede,
            "an older release"
        );
    }

    #[test]
    fn a_recovery_is_not_repeated_by_a_copy_after_the_node_has_rejoined() {
        let mut standing = quorum(90, true);
        standing.known_joined.insert(1, 40);
        assert_eq!(verdict(OLD, &standing), Verdict::Supersede);
        standing.known_joined.insert(1, 41);
        assert_eq!(verdict(OLD, &standing), Verdict::Yield);
        standing.known_joined.insert(1, 70);
        assert_eq!(
            verdict(OLD, &standing),
            Verdict::Supersede,
            "this is the recovered store"
        );
    }

    #[test]
    fn restored_nodes_that_use_an_old_term_again_have_had_a_break() {
        let since = |first| Standing {
            quorum_start: Some(span(5, first, first)),
            ..quorum(5, true)
        };
        assert_eq!(verdict(OLD, &since(51)), Verdict::Yield);
        assert_eq!(verdict(OLD, &since(20)), Verdict::Supersede);
    }

    #[test]
    fn a_quorum_of_another_recovery_wins_unless_it_boots_beside_a_serving_node() {
        assert_eq!(verdict(SIBLING, &quorum(9, true)), Verdict::Yield);
        let standing = &quorum(0, false);
        assert_eq!(verdict(SIBLING, standing), Verdict::Supersede);
        let (id, history) = (2, SIBLING);
        assert_eq!(lone(1, OWN, 0).judge(&Other { id, history, standing }), Verdict::Open);
    }

    proptest! {
        /// Each side may have heard the other's time of service at any moment.
        #[test]
        fn only_one_of_two_lone_nodes_decides(served in [0_u64..3, 0..3], heard in [0_u64..3, 0..3]) {
            let judge = |own: usize| {
                let standing = &Standing {
                    stage: Stage::Alone.into(),
                    served_ms: heard[own],
                    supersedes: vec![OLD],
                    ..Standing::default()
                };
                let (id, history) = [(2, SIBLING), (1, OWN)][own];
                lone(own as u64 + 1, [OWN, SIBLING][own], served[own]).judge(&Other { id, history, standing })
            };
            prop_assert_eq!(judge(1), Verdict::Open);
            prop_assert_eq!(judge(0) == Verdict::Open, served[0] == 0 && heard[0] == 0);
            prop_assert_eq!(judge(0) == Verdict::Supersede, served[0] > heard[0]);
        }
    }
}
