//! Decides which side continues when a recovered node meets a node with other data
//! (docs/internals/adr/0044-one-history.md). It does no I/O.
//!
//! A forced recovery begins a new *history* of the file system, and the nodes of one history are a *side*. A *lone
//! node* serves without a quorum after `holdfast recover --alone`. The loser *yields*, or *stands down*: its store
//! never takes part again. A side's *service record* has the periods in which it held the lease (see `service`).
//!
//! Where a lone node is involved, only that node decides, and of two lone nodes only the one with the lower id. It
//! either stands down, or announces that it supersedes the other history, whose nodes then stand down. The two sides
//! therefore never yield to each other, whatever their clocks show. The first rule that applies decides:
//!
//! 1. A lone node yields to any node that has recorded the end of its time alone. Its store is a restored copy.
//! 2. Of two lone nodes, the one that has served longer without a break wins.
//! 3. A quorum wins if it was serving when the operator confirmed the recovery, and for most of the time since.
//! 4. The side that has served longer since that confirmation wins.
//! 5. If neither has served, the quorum wins if its log contains the lone node's and more. Otherwise the lone node
//!    wins.
//!
//! Rules 3 to 5 need the service records of both sides. `Recovered::judge_without_records` has the rules for a
//! store that an earlier release has recovered, and for a peer without a record.
//!
//! Rules 2 to 5 stop no node in favour of a side that does not serve. The decision then stays open. If the lone node
//! has served for less than half the time since the confirmation, one peer's record is not enough to stop a side that
//! is down. The third node may have served for longer without that peer.
//!
//! If the other side has replaced or removed the lone node's machine, the lone node cannot tell that side to stand
//! down. It therefore yields if that side serves.
//!
//! If the recovered side has a quorum again and both sides serve, rules 3 and 4 decide as well. The two serving nodes
//! of the old side call only one further address, so again only one node decides.

use super::service::Service;
use super::span;
use holdfast_proto::history::{Stage, Standing as StoreState};
use holdfast_proto::relation::Summary;
use holdfast_storage::open::recover::Replaced;
use holdfast_storage::store::ancestry::{Ancestry, Containment};
use holdfast_storage::types::LogIndex;

/// Less service than this may be an error of measurement, and counts as none.
const SERVED_MIN_MS: u64 = 1_000;
/// A quorum yields only to a side whose wall clock differs from its own by less than this. Machines that resume with a
/// stopped clock seem to have served throughout.
const SKEW_MAX_MS: u64 = 60_000;

/// Where a recovered store comes from.
#[derive(Debug, Default)]
pub(super) struct Origin {
    /// What the store recorded about the history that the recovery replaced.
    pub(super) replaced: Replaced,
    /// The last log index before the recovery, which the recovered store has as its `joined` index.
    pub(super) joined: u64,
    /// The store's entries from before the recovery.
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

/// The node that decides. Its history began with a forced recovery.
pub(super) struct Recovered<'a> {
    pub(super) id: u64,
    pub(super) history: u64,
    /// All histories from which this node's history descends.
    pub(super) ancestors: &'a [u64],
    pub(super) origin: &'a Origin,
    /// How long this node has had the active role without a break. It is zero while the node does not serve.
    pub(super) served_ms: u64,
    pub(super) service: &'a Service,
    pub(super) committed: &'a Ancestry,
    /// This node's wall clock, in Unix milliseconds.
    pub(super) now_ms: u64,
}

/// A peer, as its last handshake showed it.
pub(super) struct Other<'a> {
    pub(super) id: u64,
    pub(super) history: u64,
    pub(super) store_state: &'a StoreState,
    /// The peer's description of its store. A refusal from a release before 0.5.0 has none.
    pub(super) summary: Option<&'a Summary>,
    /// True if the peer's side has replaced or removed this machine.
    pub(super) has_replaced_this_node: bool,
    /// The age of the handshake.
    pub(super) heard_ago_ms: u64,
}

/// A lone node's decision about one peer. If two peers of one history get different verdicts, the later variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// The peer does not compete with the lone node.
    NoConflict,
    /// The lone node wins if the other node of that history shows no better record.
    SupersedeIfBoth,
    /// The lone node wins, and the peer's side must stand down.
    Supersede,
    /// The other side would win if it served. The lone node may serve until it does.
    Defer,
    /// The decision is open, and the lone node does not begin to serve.
    Open,
    /// The lone node stands down.
    Yield,
}

/// The outcome of rules 3 to 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Winner {
    Recovered,
    /// `is_unused` is true if the other side has served since the confirmation, and the recovered one has not.
    Other {
        is_unused: bool,
    },
}

/// Returns how long ago the recovery that began a history was confirmed. A clock that is behind cannot make that less
/// than the service since.
fn age_ms(service: &Service, now_ms: u64) -> Option<u64> {
    (service.confirmed_ms != 0).then(|| now_ms.saturating_sub(service.confirmed_ms).max(service.total_ms()))
}

/// Returns the service in the last `window_ms`. A history that began in that time needs no wall clock for this.
fn served_within_ms(service: &Service, now_ms: u64, window_ms: u64) -> u64 {
    match age_ms(service, now_ms) {
        Some(age_ms) if age_ms <= window_ms => service.total_ms(),
        _ => service.served_ms(now_ms.saturating_sub(window_ms), now_ms),
    }
}

impl Recovered<'_> {
    /// Returns the ancestors that this history supersedes without a contest: those that had no lone node any more, or
    /// never had one, when they were replaced.
    pub(super) fn supersedes(&self) -> impl Iterator<Item = u64> {
        let contested = self
            .origin
            .replaced
            .had_lone_node
            .then_some(self.origin.replaced.history);
        let ancestors = self.ancestors.iter().copied();
        ancestors.filter(move |history| Some(*history) != contested)
    }

    /// Returns the verdict of a node that serves alone.
    pub(super) fn judge(&self, other: &Other<'_>) -> Verdict {
        let (store_state, is_ancestor) = (other.store_state, self.ancestors.contains(&other.history));
        let is_superseded = self.supersedes().any(|history| history == other.history);
        match store_state.stage() {
            // Rule 1: the peer has seen the quorum return, so this store is a restored copy.
            Stage::Quorum if other.history == self.history => Verdict::Yield,
            _ if other.history == self.history || other.history == 0 || store_state.obsolete => Verdict::NoConflict,
            // The other lone node's recovery has replaced this history.
            Stage::Alone if store_state.supersedes.contains(&self.history) => Verdict::Yield,
            Stage::Alone if !is_superseded => self.judge_lone_node(other),
            // The peer was resynced from another lone node. It cannot serve, and wins or loses together with that node.
            Stage::Joining if !is_superseded => Verdict::NoConflict,
            Stage::Quorum if other.has_replaced_this_node && store_state.quorum_serves => Verdict::Yield,
            Stage::Quorum => match self.winner(other) {
                Some(Winner::Recovered) if !store_state.quorum_serves && !self.has_mostly_served() => {
                    Verdict::SupersedeIfBoth
                }
                Some(Winner::Recovered) => Verdict::Supersede,
                Some(Winner::Other { .. }) if store_state.quorum_serves => Verdict::Yield,
                // The operator's confirmation is stale: it did not cover what the other side has written since.
                Some(Winner::Other { is_unused: true }) => Verdict::Open,
                Some(Winner::Other { is_unused: false }) => Verdict::Defer,
                None => self.judge_without_records(other),
            },
            _ if is_ancestor => Verdict::Supersede,
            _ => Verdict::Open,
        }
    }

    /// Returns true if this side has served for more than half the time since the confirmation.
    fn has_mostly_served(&self) -> bool {
        let served_ms = self.service.total_ms();
        served_ms >= SERVED_MIN_MS && age_ms(self.service, self.now_ms).is_some_and(|age_ms| served_ms > age_ms / 2)
    }

    /// Returns true if this node's serving quorum must stand down in favour of `other`, from whose history it descends.
    /// Two serving quorums need a fourth machine, as after a rehearsal that included `holdfast node replace`.
    pub(super) fn concedes(&self, other: &Other<'_>) -> bool {
        let record = other.summary.and_then(|summary| summary.service.as_ref());
        self.ancestors.contains(&other.history)
            && other.store_state.stage() == Stage::Quorum
            && other.store_state.quorum_serves
            && !other.store_state.obsolete
            && record.is_some_and(|record| record.now_ms.abs_diff(self.now_ms) < SKEW_MAX_MS)
            && matches!(self.winner(other), Some(Winner::Other { .. }))
    }

    /// Returns true if this node, whose quorum has returned and has not conceded, tells the peer to stand down.
    /// `serves` is true if this node's quorum serves.
    pub(super) fn replaces(&self, other: &Other<'_>, serves: bool) -> bool {
        let decides_itself = other.store_state.stage() == Stage::Alone && other.summary.is_some();
        let wins = match other.store_state.quorum_serves {
            true => serves,
            false => self.winner(other).is_none_or(|winner| winner == Winner::Recovered),
        };
        self.ancestors.contains(&other.history) && !decides_itself && wins
    }

    /// Applies rules 3 to 5. Returns `None` without the records of both sides.
    ///
    /// Each side's times are taken relative to its own clock, so a constant difference between the clocks has no
    /// effect.
    fn winner(&self, other: &Other<'_>) -> Option<Winner> {
        let summary = other.summary?;
        let record = summary.service.as_ref()?;
        let (theirs, their_now_ms) = (Service::decode(other.history, record), record.now_ms);
        let mut window_ms = age_ms(self.service, self.now_ms)?;
        // If both sides were recovered, the later confirmation counts.
        if summary.recovered && !self.ancestors.contains(&other.history) {
            window_ms = window_ms.min(age_ms(&theirs, their_now_ms)?.saturating_add(other.heard_ago_ms));
        }
        let own_ms = served_within_ms(self.service, self.now_ms, window_ms);
        let window_ms = window_ms.saturating_sub(other.heard_ago_ms);
        let theirs_ms = served_within_ms(&theirs, their_now_ms, window_ms);
        let has_kept_serving =
            theirs.was_serving_at(their_now_ms.saturating_sub(window_ms)) && theirs_ms > window_ms / 2;
        let other_wins = match own_ms.max(theirs_ms) < SERVED_MIN_MS {
            true => self.is_contained_in(summary),
            false => has_kept_serving || theirs_ms > own_ms,
        };
        let is_unused = own_ms < SERVED_MIN_MS && theirs_ms >= SERVED_MIN_MS;
        Some(if other_wins {
            Winner::Other { is_unused }
        } else {
            Winner::Recovered
        })
    }

    /// Returns true if the other log is longer, and is not known to lack an entry of this one.
    fn is_contained_in(&self, summary: &Summary) -> bool {
        let theirs = Ancestry(summary.ancestry.iter().map(span::decode).collect());
        let last = |ancestry: &Ancestry| ancestry.tip().map(|tip| tip.last);
        last(&theirs) > last(self.committed) && theirs.contains(self.committed) != Containment::LacksSome
    }

    /// Judges a quorum if a release without service records has recovered this node, or the other side shows no record.
    ///
    /// The quorum that the recovery replaced wins if it has existed without a break since the lone node was its member,
    /// or knows the node by a later store. Any other quorum wins, unless the lone node serves and meets it in a break.
    fn judge_without_records(&self, other: &Other<'_>) -> Verdict {
        let other_wins = match self.ancestors.contains(&other.history) {
            true => self.was_mistaken(other),
            false => self.served_ms == 0 || other.store_state.quorum_since_term != 0,
        };
        match (other_wins, other.store_state.quorum_serves) {
            (false, _) => Verdict::Supersede,
            (true, false) => Verdict::Open,
            (true, true) => Verdict::Yield,
        }
    }

    /// Returns true if the recovery was a mistake, because the quorum that it replaced has continued without a break or
    /// has resynced this node since.
    ///
    /// Nodes that were restored from backups use old terms again, so the quorum's first entry must also fit this node's
    /// ancestry.
    fn was_mistaken(&self, other: &Other<'_>) -> bool {
        let (store_state, origin) = (other.store_state, self.origin);
        let start = store_state.quorum_start.as_ref().map(span::decode);
        let is_unbroken = (1..=origin.replaced.last_term.0).contains(&store_state.quorum_since_term)
            && !start.is_some_and(|start| origin.ancestry.contradicts(&start));
        // A peer that has not yet applied its log may have met the recovered store itself.
        let is_later_store = |joined: &u64| *joined > origin.replaced.joined.0 && *joined != origin.joined;
        let has_rejoined = store_state.known_joined.get(&self.id).is_some_and(is_later_store);
        other.history == origin.replaced.history && (is_unbroken || has_rejoined)
    }

    /// Applies rule 2.
    fn judge_lone_node(&self, other: &Other<'_>) -> Verdict {
        let theirs_ms = other.store_state.served_ms;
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
    use crate::node::history::service::Period;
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

    /// The store was recovered by a release that keeps no service record.
    fn lone(id: u64, history: u64, served_ms: u64) -> Recovered<'static> {
        static UNKNOWN: std::sync::LazyLock<Service> = std::sync::LazyLock::new(Service::default);
        Recovered {
            id,
            history,
            ancestors: &[OLD],
            origin: &ORIGIN,
            served_ms,
            service: &UNKNOWN,
            committed: &ORIGIN.ancestry,
            now_ms: 0,
        }
    }

    fn other(id: u64, history: u64, store_state: &StoreState) -> Other<'_> {
        Other {
            id,
            history,
            store_state,
            summary: None,
            has_replaced_this_node: false,
            heard_ago_ms: 0,
        }
    }

    /// A meeting at second 1,000. The recovery was confirmed at second 500, and all periods are in seconds.
    #[derive(Default)]
    struct Meeting {
        own: &'static [(u64, u64)],
        theirs: &'static [(u64, u64)],
        /// How far the other side's clock is ahead.
        skew_s: u64,
        /// When a recovery of the other side was confirmed. Without one, that side is the ancestor.
        their_recovery_s: Option<u64>,
        their_log: Vec<holdfast_proto::history::Span>,
        they_are_down: bool,
    }

    impl Meeting {
        fn decide<T>(&self, decide: impl Fn(&Recovered<'_>, &Other<'_>) -> T) -> T {
            let service = |confirmed_s: u64, periods: &[(u64, u64)], skew_s: u64| Service {
                confirmed_ms: confirmed_s * 1000,
                periods: Vec::from_iter(periods.iter().map(|(from, until)| Period {
                    from_ms: (from + skew_s) * 1000,
                    until_ms: (until + skew_s) * 1000,
                })),
                ..Service::default()
            };
            let theirs = service(self.their_recovery_s.unwrap_or(0), self.theirs, self.skew_s);
            let summary = Summary {
                recovered: self.their_recovery_s.is_some(),
                ancestry: self.their_log.clone(),
                service: Some(theirs.encode((1000 + self.skew_s) * 1000)),
                ..Summary::default()
            };
            let history = if summary.recovered { SIBLING } else { OLD };
            let (own, store_state) = (service(500, self.own, 0), quorum(90, !self.they_are_down));
            let recovered = Recovered {
                service: &own,
                now_ms: 1_000_000,
                ..lone(1, OWN, 0)
            };
            let other = Other {
                summary: Some(&summary),
                ..other(2, history, &store_state)
            };
            decide(&recovered, &other)
        }

        fn verdict(&self) -> Verdict {
            self.decide(|recovered, other| recovered.judge(other))
        }
    }

    fn served(own: &'static [(u64, u64)], theirs: &'static [(u64, u64)]) -> Meeting {
        Meeting {
            own,
            theirs,
            ..Meeting::default()
        }
    }

    #[test]
    fn a_quorum_that_has_kept_serving_wins_although_the_lone_node_has_served_longer() {
        for skew_s in [0, 86_400] {
            let verdict = |theirs| {
                Meeting {
                    skew_s,
                    ..served(&[(501, 1000)], theirs)
                }
                .verdict()
            };
            assert_eq!(verdict(&[(1, 600), (800, 1000)]), Verdict::Yield);
            assert_eq!(verdict(&[(1, 600), (900, 1000)]), Verdict::Supersede, "mostly down");
            assert_eq!(
                verdict(&[(1, 490), (510, 1000)]),
                Verdict::Supersede,
                "down at the confirmation"
            );
        }
    }

    #[test]
    fn only_service_since_the_confirmation_counts() {
        assert_eq!(served(&[], &[(1, 400), (998, 1000)]).verdict(), Verdict::Yield);
        assert_eq!(
            served(&[(510, 520)], &[(1, 400), (998, 1000)]).verdict(),
            Verdict::Supersede
        );
    }

    #[test]
    fn of_two_recoveries_the_later_confirmation_counts() {
        let verdict = |own| {
            Meeting {
                their_recovery_s: Some(900),
                ..served(own, &[(950, 1000)])
            }
            .verdict()
        };
        assert_eq!(verdict(&[(501, 890)]), Verdict::Yield);
        assert_eq!(verdict(&[(501, 1000)]), Verdict::Supersede);
    }

    #[test]
    fn if_neither_has_served_only_a_log_that_contains_the_other_wins_against_the_lone_node() {
        let verdict = |their_log| {
            Meeting {
                their_log,
                ..served(&[], &[(1, 400)])
            }
            .verdict()
        };
        assert_eq!(verdict(vec![span(4, 1, 50), span(5, 51, 80)]), Verdict::Yield);
        assert_eq!(verdict(vec![span(4, 1, 50), span(5, 51, 70)]), Verdict::Supersede);
        assert_eq!(
            verdict(vec![span(4, 1, 50), span(5, 51, 60), span(6, 61, 99)]),
            Verdict::Supersede
        );
    }

    #[test]
    fn only_an_unused_recovery_waits_for_a_side_that_does_not_serve() {
        let verdict = |own| {
            Meeting {
                they_are_down: true,
                ..served(own, &[(1, 900)])
            }
            .verdict()
        };
        assert_eq!(verdict(&[]), Verdict::Open);
        assert_eq!(verdict(&[(510, 520)]), Verdict::Defer);
    }

    #[test]
    fn a_returned_quorum_replaces_only_a_side_that_has_served_less_and_stops_none_while_it_is_down() {
        let replaces = |meeting: Meeting, serves| meeting.decide(|recovered, other| recovered.replaces(other, serves));
        let given_up = || served(&[(501, 900)], &[(1, 400), (990, 1000)]);
        assert!(replaces(given_up(), true) && !replaces(given_up(), false));
        assert!(replaces(
            Meeting {
                they_are_down: true,
                ..given_up()
            },
            false
        ));
        let rehearsal = |they_are_down| Meeting {
            they_are_down,
            ..served(&[(501, 900)], &[(1, 1000)])
        };
        assert!(!replaces(rehearsal(true), true));
        assert!(replaces(rehearsal(false), true), "two quorums must not both go on");
    }

    #[test]
    fn a_returned_quorum_concedes_only_to_a_serving_side_with_a_better_record_and_the_same_time() {
        let concedes = |meeting: Meeting| meeting.decide(|recovered, other| recovered.concedes(other));
        let rehearsal = |they_are_down, skew_s| Meeting {
            they_are_down,
            skew_s,
            ..served(&[(501, 1000)], &[(1, 1000)])
        };
        assert!(concedes(rehearsal(false, 5)));
        assert!(!concedes(rehearsal(true, 0)) && !concedes(rehearsal(false, 3600)));
        assert!(!concedes(served(&[(501, 1000)], &[(1, 400), (990, 1000)])));
    }

    #[test]
    fn a_node_that_does_not_serve_stands_down_alone_only_for_one_that_has_mostly_served() {
        let verdict = |own| {
            Meeting {
                they_are_down: true,
                ..served(own, &[(1, 400)])
            }
            .verdict()
        };
        assert_eq!(verdict(&[]), Verdict::SupersedeIfBoth);
        assert_eq!(verdict(&[(800, 1000)]), Verdict::SupersedeIfBoth);
        assert_eq!(verdict(&[(700, 1000)]), Verdict::Supersede);
    }

    #[test]
    fn a_replaced_machine_yields_however_long_it_has_served() {
        let replaced = |recovered: &Recovered<'_>, other: &Other<'_>| {
            recovered.judge(&Other {
                has_replaced_this_node: true,
                ..*other
            })
        };
        assert_eq!(served(&[(501, 1000)], &[(990, 1000)]).decide(replaced), Verdict::Yield);
    }

    fn quorum(since_term: u64, serves: bool) -> StoreState {
        StoreState {
            stage: Stage::Quorum.into(),
            quorum_since_term: since_term,
            quorum_serves: serves,
            ..StoreState::default()
        }
    }

    fn verdict(history: u64, store_state: &StoreState) -> Verdict {
        lone(1, OWN, 9000).judge(&other(2, history, store_state))
    }

    #[test]
    fn a_copy_from_the_time_alone_always_yields() {
        assert_eq!(verdict(OWN, &quorum(0, false)), Verdict::Yield);
    }

    #[test]
    fn without_records_the_replaced_quorum_wins_only_without_a_break() {
        assert_eq!(verdict(OLD, &quorum(5, true)), Verdict::Yield);
        assert_eq!(verdict(OLD, &quorum(5, false)), Verdict::Open, "it is electing");
        assert_eq!(verdict(OLD, &quorum(6, true)), Verdict::Supersede);
        assert_eq!(verdict(OLD, &quorum(0, false)), Verdict::Supersede);
        assert_eq!(verdict(OLD, &StoreState::default()), Verdict::Supersede, "no stage");
    }

    #[test]
    fn a_recovery_is_not_repeated_by_a_copy_after_the_node_has_rejoined() {
        let mut store_state = quorum(90, true);
        store_state.known_joined.insert(1, 40);
        assert_eq!(verdict(OLD, &store_state), Verdict::Supersede);
        store_state.known_joined.insert(1, 41);
        assert_eq!(verdict(OLD, &store_state), Verdict::Yield);
        store_state.known_joined.insert(1, 70);
        assert_eq!(
            verdict(OLD, &store_state),
            Verdict::Supersede,
            "this is the recovered store"
        );
    }

    #[test]
    fn restored_nodes_that_use_an_old_term_again_have_had_a_break() {
        let since = |first| StoreState {
            quorum_start: Some(span(5, first, first)),
            ..quorum(5, true)
        };
        assert_eq!(verdict(OLD, &since(51)), Verdict::Yield);
        assert_eq!(verdict(OLD, &since(20)), Verdict::Supersede);
    }

    #[test]
    fn a_quorum_of_another_recovery_wins_unless_it_starts_while_the_lone_node_serves() {
        assert_eq!(verdict(SIBLING, &quorum(9, true)), Verdict::Yield);
        let store_state = &quorum(0, false);
        assert_eq!(verdict(SIBLING, store_state), Verdict::Supersede);
        assert_eq!(lone(1, OWN, 0).judge(&other(2, SIBLING, store_state)), Verdict::Open);
    }

    proptest! {
        /// Each side may have heard the other's time of service at any moment.
        #[test]
        fn only_one_of_two_lone_nodes_decides(served in [0_u64..3, 0..3], heard in [0_u64..3, 0..3]) {
            let judge = |own: usize| {
                let store_state = &StoreState {
                    stage: Stage::Alone.into(),
                    served_ms: heard[own],
                    supersedes: vec![OLD],
                    ..StoreState::default()
                };
                let (id, history) = [(2, SIBLING), (1, OWN)][own];
                lone(own as u64 + 1, [OWN, SIBLING][own], served[own]).judge(&other(id, history, store_state))
            };
            prop_assert_eq!(judge(1), Verdict::Open);
            prop_assert_eq!(judge(0) == Verdict::Open, served[0] == 0 && heard[0] == 0);
            prop_assert_eq!(judge(0) == Verdict::Supersede, served[0] > heard[0]);
        }
    }
}
