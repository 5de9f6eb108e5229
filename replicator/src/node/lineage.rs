//! Tracks which history this node's store belongs to, when it has served, and how the peers' stores relate to it.
//!
//! A history begins when a file system is created or recovered by force. If a node then serves alone, the return of the
//! quorum begins the next one: it keeps the number, and its stage tells it from every copy of the time alone. A store
//! whose history was superseded is obsolete and never takes part again. `contest` has the rules.

use super::contest::{Origin, Other, Recovered, Verdict};
use super::relation::{Own, Relation, Report};
use super::relations::{PeerRecord, Relations};
use super::service::{Moment, Period, Service, ServiceRecorder};
use super::span;
use super::stranded::Unshared;
use holdfast_proto::history::{EntryHash, Stage, Standing};
use holdfast_proto::internal::relation::Summary;
use holdfast_storage::store::ancestry::Ancestry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// A handshake counts for this long. A peer with another history reconnects much more often.
const HEARD_MS: u64 = 10_000;
/// A lone node waits this long for the second peer of a history before it supersedes that history.
const SECOND_PEER_MS: u64 = 1_000;
/// If both nodes of a side that would win are present, a lone node gives them this long to elect a leader.
const ELECTION_MS: u64 = 30_000;
/// Service records are shared only between nodes whose clocks differ by less.
const CLOCKS_AGREE_MS: u64 = 2_000;
/// The most spans in a summary. With the service record, they must fit into a handshake of 16 KiB.
const SPANS_MAX: usize = 300;

#[derive(Debug, Default)]
pub struct Lineage {
    /// The store's `resync::history`. It is zero if nothing was ever applied here.
    history: AtomicU64,
    /// The store's `resync::succeeds`.
    ancestors: Vec<u64>,
    pub(super) origin: Origin,
    outlived: OnceLock<String>,
    /// The peer that had a file system while this store was empty.
    elsewhere: OnceLock<String>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    own: Own,
    standing: Standing,
    /// The time of the last tick.
    now: Moment,
    recorder: ServiceRecorder,
    relations: Relations,
    /// The histories that this node has superseded since its start, while it served alone.
    defeated: BTreeSet<u64>,
    /// The last handshake of each peer that was refused for its history, by Raft id.
    refused: BTreeMap<u64, Refusal>,
    is_open: bool,
    /// The peer that has last said that this machine was replaced or removed, and when.
    replaced: Option<(String, u64)>,
}

#[derive(Debug)]
struct Refusal {
    name: String,
    theirs: Introduction,
    first_ms: u64,
    last_ms: u64,
}

/// What one node tells another about its history when they connect.
#[derive(Clone, Debug, Default)]
pub struct Introduction {
    pub history: u64,
    /// A node with one of these histories must stand down.
    pub succeeds: Vec<u64>,
    /// An older release sends none, which gives the default.
    pub standing: Standing,
    /// An older release sends none.
    #[doc(hidden)]
    pub summary: Option<Summary>,
    /// The sender's side has replaced or removed the receiver's machine. Only a refusal says this.
    #[doc(hidden)]
    pub has_replaced_receiver: bool,
}

impl Introduction {
    fn as_other(&self, id: u64, heard_ago_ms: u64) -> Other<'_> {
        Other {
            id,
            history: self.history,
            standing: &self.standing,
            summary: self.summary.as_ref(),
            has_replaced_this_node: self.has_replaced_receiver,
            heard_ago_ms,
        }
    }
}

/// What the node reports about itself at each tick.
pub(super) struct Update {
    pub(super) own: Own,
    pub(super) standing: Standing,
    pub(super) now: Moment,
    /// How long ago the lease is known to have been held, while this node leads or follows.
    pub(super) served_ago_ms: Option<u64>,
}

impl Lineage {
    pub fn new(history: u64, succeeds: Vec<u64>) -> Self {
        let lineage = Self {
            history: AtomicU64::new(history),
            ancestors: succeeds,
            ..Self::default()
        };
        lineage.state().own.history = history;
        lineage
    }

    /// Takes over what was stored before this start. `store` is the fingerprint of the store's id.
    pub(super) fn restore(&self, store: u64, relations: BTreeMap<u64, PeerRecord>, service: Service) {
        let mut state = self.state();
        (state.own.store, state.relations.records, state.recorder.service) = (store, relations, service);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    pub fn stage(&self) -> Stage {
        self.state().own.stage
    }

    /// Returns the fingerprint of this store's id.
    pub(crate) fn store(&self) -> u64 {
        self.state().own.store
    }

    /// Records the history once the first entry is applied.
    pub(crate) fn begins(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
        self.state().own.history = history;
    }

    /// Returns the ancestors that may have to stand down. A recovery fences nobody by default until a quorum has adopted
    /// it.
    pub fn succeeds(&self) -> &[u64] {
        match self.stage() {
            Stage::Quorum if self.outlived().is_none() => &self.ancestors,
            _ => &[],
        }
    }

    /// Returns the handshake with which this node opens a connection.
    pub fn introduction(&self) -> Introduction {
        let (summary, obsolete) = (self.summary(), self.outlived().is_some());
        let state = self.state();
        Introduction {
            history: self.history(),
            succeeds: state.defeated.iter().copied().filter(|_| !obsolete).collect(),
            standing: Standing {
                obsolete,
                ..state.standing.clone()
            },
            summary: Some(summary),
            has_replaced_receiver: false,
        }
    }

    /// Returns the answer to a handshake. It may tell the caller to stand down, even if that is no longer a member.
    #[doc(hidden)]
    pub fn answer(&self, theirs: &Introduction) -> Introduction {
        let (mut own, may_replace) = (self.introduction(), !self.succeeds().is_empty());
        let state = self.state();
        if may_replace
            && self
                .as_recovered(&state)
                .replaces(&theirs.as_other(0, 0), state.standing.quorum_serves)
        {
            own.succeeds.push(theirs.history);
        }
        own
    }

    /// Handles the handshake of a member, and returns false if the two nodes must not replicate.
    pub fn meet(&self, id: u64, name: &str, theirs: &Introduction, now_ms: u64) -> bool {
        self.hear(name, &theirs.succeeds);
        let stage = theirs.standing.stage();
        match &theirs.summary {
            Some(summary) => self.hear_summary(id, summary),
            None => self.hear_report(&Report {
                id,
                history: theirs.history,
                stage,
                is_alone: stage == Stage::Alone,
                ..Report::default()
            }),
        };
        // Nodes that have forked stay connected, because an older release learns of the fork only on the stream.
        let stages = [self.stage(), stage];
        let has_quorum_returned = stages.contains(&Stage::Alone) && stages.contains(&Stage::Quorum);
        let have_data = self.history() != 0 && theirs.history != 0;
        let is_admitted = !have_data || (theirs.history == self.history() && !has_quorum_returned);
        let mut state = self.state();
        if theirs.has_replaced_receiver {
            state.replaced = Some((name.to_owned(), now_ms));
        }
        let earlier = state.refused.remove(&id);
        if !is_admitted {
            let earlier = earlier.filter(|it| it.theirs.history == theirs.history && now_ms <= it.last_ms + HEARD_MS);
            let refusal = Refusal {
                name: name.to_owned(),
                theirs: theirs.clone(),
                first_ms: earlier.map_or(now_ms, |it| it.first_ms),
                last_ms: now_ms,
            };
            state.refused.insert(id, refusal);
        }
        is_admitted
    }

    /// Returns a peer that refuses this machine because it was replaced or removed.
    #[doc(hidden)]
    pub fn replaced_according_to(&self, now_ms: u64) -> Option<String> {
        let (peer, heard_ms) = self.state().replaced.clone()?;
        (now_ms <= heard_ms + HEARD_MS).then_some(peer)
    }

    /// Returns true if both this node and one with this history have a file system, and not the same one.
    #[doc(hidden)]
    pub fn is_other(&self, history: u64) -> bool {
        let own = self.history();
        own != 0 && history != 0 && history != own
    }

    /// Returns what this node reports about its store.
    pub(crate) fn summary(&self) -> Summary {
        let state = self.state();
        let (own, Ancestry(spans)) = (&state.own, &state.own.committed);
        let newest = &spans[spans.len().saturating_sub(SPANS_MAX)..];
        let service = &state.recorder.service;
        Summary {
            id: own.id,
            store: own.store,
            history: own.history,
            empty: own.is_empty(),
            recovered: !self.ancestors.is_empty(),
            stage: own.stage.into(),
            alone: own.is_alone,
            leader: own.leader,
            ancestry: newest.iter().copied().map(span::encode).collect(),
            forked: state.relations.forked(),
            service: (service.history == own.history).then(|| service.encode(state.now.unix_ms)),
            stranded: state.relations.stranded(),
        }
    }

    /// Updates the relation with the peer that has sent this summary, and returns it.
    pub(crate) fn hear_summary(&self, id: u64, summary: &Summary) -> Relation {
        let state = &mut *self.state();
        let relation = state.relations.hear_summary(&state.own, id, summary);
        let service = &mut state.recorder.service;
        if let Some(theirs) = &summary.service
            && relation == Relation::Compatible
            && summary.history == service.history
            // The times of another clock would extend this node's record, even beyond its own death.
            && theirs.now_ms.abs_diff(state.now.unix_ms) <= CLOCKS_AGREE_MS
        {
            service.merge(theirs);
        }
        relation
    }

    /// Does what `hear_summary` does, and returns true if this node may adopt the peer's orders, configuration and addresses.
    ///
    /// A store that is empty or older than a fork fits both sides, and would carry these from one to the other. It therefore
    /// takes them from neither until it follows one.
    pub(crate) fn may_adopt(&self, id: u64, summary: &Summary) -> bool {
        let is_conflict = self.hear_summary(id, summary).is_conflict();
        let state = self.state();
        let has_same_leader = summary.leader != 0 && summary.leader == state.own.leader;
        !is_conflict && (summary.forked.is_empty() || has_same_leader || !state.relations.forked().is_empty())
    }

    /// Updates the relation with the peer that has sent this report, and returns it.
    pub(crate) fn hear_report(&self, report: &Report) -> Relation {
        let state = &mut *self.state();
        state.relations.hear(&state.own, report)
    }

    /// Handles a report that names the peer's store but not its stage. It counts only if the store is news.
    pub(super) fn hear_store(&self, report: &Report) {
        if self.record(report.id).store != report.store {
            self.hear_report(report);
        }
    }

    pub(crate) fn prove_fork(&self, peer: u64, proof: Option<EntryHash>) {
        self.state().relations.prove_fork(peer, proof);
    }

    #[doc(hidden)]
    pub fn relation(&self, peer: u64) -> Relation {
        self.record(peer).relation
    }

    pub(crate) fn record(&self, peer: u64) -> PeerRecord {
        self.state().relations.of(peer)
    }

    pub(super) fn relations(&self) -> BTreeMap<u64, PeerRecord> {
        self.state().relations.records.clone()
    }

    /// Returns, for each peer against which this node has lost, the part of the log that the peer lacks.
    pub(super) fn unshared(&self) -> Vec<(u64, Unshared)> {
        let (state, is_obsolete) = (self.state(), self.outlived().is_some());
        let (own, separated_ms) = (&state.own, state.recorder.service.separated_ms);
        let recovered_at = if own.stage == Stage::Quorum {
            0
        } else {
            self.origin.joined
        };
        let of = |(peer, theirs): (&u64, _)| {
            let record = state.relations.of(*peer);
            let has_lost = match is_obsolete {
                // An obsolete store never rejoins, not even a side that was restored to a prefix of its log.
                true => record.relation.is_conflict() || state.relations.heard[peer].serves,
                false => record.relation.is_lasting_conflict() && own.leader == 0 && state.relations.heard[peer].serves,
            };
            has_lost.then(|| {
                (
                    *peer,
                    Unshared::new(&own.logged, &record, theirs, recovered_at, separated_ms),
                )
            })
        };
        state.relations.heard.iter().filter_map(of).collect()
    }

    pub(super) fn set_stranded(&self, peer: u64, writes: Option<Period>) {
        let mut state = self.state();
        let record = state.relations.records.get_mut(&peer);
        if let Some(record) = record.filter(|it| it.relation.is_conflict() || self.outlived().is_some()) {
            record.own_stranded = writes;
        }
    }

    /// Returns the service record if it must be written.
    pub(super) fn service_to_save(&self, saved: &Service, is_final: bool) -> Option<Service> {
        let state = self.state();
        let is_due = state.recorder.is_due(saved, state.own.leader != 0 && !is_final);
        is_due.then(|| state.recorder.service.clone())
    }

    fn as_recovered<'a>(&'a self, state: &'a State) -> Recovered<'a> {
        Recovered {
            id: state.own.id,
            history: self.history(),
            ancestors: &self.ancestors,
            origin: &self.origin,
            served_ms: state.standing.served_ms,
            service: &state.recorder.service,
            committed: &state.own.committed,
            now_ms: state.now.unix_ms,
        }
    }

    /// Publishes this node's state. If it serves alone, it also judges the peers that it has refused.
    pub(super) fn update(&self, update: Update) {
        let (state, now) = (&mut *self.state(), update.now);
        state.own = Own {
            store: state.own.store,
            is_obsolete: self.outlived().is_some(),
            ..update.own
        };
        (state.standing, state.now) = (update.standing, now);
        state.recorder.follow(state.own.history);
        if let Some(ago_ms) = update.served_ago_ms.filter(|_| state.own.history != 0) {
            state.recorder.note(Moment {
                boot_ms: now.boot_ms.saturating_sub(ago_ms),
                unix_ms: now.unix_ms.saturating_sub(ago_ms),
            });
        }
        if state.own.leader != 0 {
            // The writes of a side that serves are not stranded.
            state
                .relations
                .records
                .values_mut()
                .for_each(|it| it.own_stranded = None);
        }
        state.refused.retain(|_, it| now.boot_ms <= it.last_ms + HEARD_MS);
        state.is_open = false;
        if state.own.stage == Stage::Alone && self.outlived().is_none() {
            let lone = self.as_recovered(state);
            let judge = |(id, it): (&u64, &Refusal)| {
                let heard_ago_ms = now.boot_ms.saturating_sub(it.last_ms);
                (lone.judge(&it.theirs.as_other(*id, heard_ago_ms)), *id)
            };
            let verdicts = state.refused.iter().map(judge).collect();
            state.standing.supersedes = lone.supersedes().collect();
            if let Some(winner) = state.decide(verdicts) {
                self.is_outlived_by(&winner);
            }
        }
    }

    /// Handles a member's report of the histories that it supersedes.
    pub(crate) fn hear(&self, peer: &str, succeeds: &[u64]) {
        let own = self.history();
        if own != 0 && succeeds.contains(&own) {
            self.is_outlived_by(peer);
        }
    }

    pub(crate) fn is_outlived_by(&self, peer: &str) {
        self.outlived.get_or_init(|| peer.to_owned());
    }

    pub(crate) fn is_at(&self, peer: &str) {
        self.elsewhere.get_or_init(|| peer.to_owned());
    }

    /// Returns the node that has the file system, while this node's store is empty.
    pub fn elsewhere(&self) -> Option<&str> {
        self.elsewhere.get().map(String::as_str).filter(|_| self.history() == 0)
    }

    /// Returns true once this node has had a file system, or has met a peer that has one.
    pub fn knows_file_system(&self) -> bool {
        self.history() != 0 || self.elsewhere.get().is_some()
    }

    /// Returns true if this node serves alone, and it is still open whether it or another side goes on.
    pub fn has_rival(&self, _now_ms: u64) -> bool {
        self.state().is_open
    }

    /// Returns true if a member with a different file system connected recently.
    pub(crate) fn is_disputed(&self, now_ms: u64) -> bool {
        self.state().refused.values().any(|it| now_ms <= it.last_ms + HEARD_MS)
    }

    /// Returns the node whose history has superseded this node's.
    pub fn outlived(&self) -> Option<&str> {
        self.outlived.get().map(String::as_str)
    }
}

impl State {
    /// Returns the peer to which the lone node must yield. A history that it has superseded is not judged again, because
    /// its nodes may have stood down already.
    fn decide(&mut self, verdicts: Vec<(Verdict, u64)>) -> Option<String> {
        let now_ms = self.now.boot_ms;
        let judged = verdicts.into_iter().map(|(verdict, id)| (verdict, &self.refused[&id]));
        let judged = Vec::from_iter(judged.filter(|(_, it)| !self.defeated.contains(&it.theirs.history)));
        let (verdict, refusal) = *judged.iter().max_by_key(|(verdict, _)| *verdict)?;
        if verdict == Verdict::Yield {
            return Some(refusal.name.clone());
        }
        let has_heard_both = self.refused.len() > 1;
        for (_, it) in &judged {
            let side = judged
                .iter()
                .filter(|(_, other)| other.theirs.history == it.theirs.history);
            let is_due =
                has_heard_both || it.theirs.standing.stage() == Stage::Alone || now_ms >= it.first_ms + SECOND_PEER_MS;
            match side.clone().map(|(verdict, _)| *verdict).max() {
                Some(Verdict::Supersede) if is_due => drop(self.defeated.insert(it.theirs.history)),
                Some(Verdict::SupersedeIfBoth) if side.clone().count() > 1 => {
                    self.defeated.insert(it.theirs.history);
                }
                Some(Verdict::SupersedeIfBoth) => self.is_open |= !is_due,
                Some(Verdict::Defer) => self.is_open |= side.count() > 1 && now_ms < it.first_ms + ELECTION_MS,
                verdict => self.is_open |= verdict != Some(Verdict::NoConflict),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Term;

    fn at(stage: Stage) -> Standing {
        Standing {
            stage: stage.into(),
            ..Standing::default()
        }
    }

    fn tick(lineage: &Lineage, stage: Stage, boot_ms: u64) {
        let history = lineage.history();
        lineage.update(Update {
            own: Own {
                id: 1,
                history,
                stage,
                ..Own::default()
            },
            standing: at(stage),
            now: Moment { boot_ms, unix_ms: 0 },
            served_ago_ms: None,
        });
    }

    #[test]
    fn an_empty_store_takes_no_orders_from_a_side_of_a_fork_that_it_does_not_follow() {
        let lineage = Lineage::new(0, Vec::new());
        let mut peer = Summary {
            id: 2,
            store: 2,
            leader: 2,
            ..Summary::default()
        };
        assert!(lineage.may_adopt(2, &peer));
        peer.forked = vec![3];
        assert!(!lineage.may_adopt(2, &peer));
        lineage.state().own.leader = 2;
        assert!(lineage.may_adopt(2, &peer));
    }

    #[test]
    fn a_summary_fits_into_the_handshake_of_every_release() {
        use holdfast_storage::store::ancestry::Span;
        use holdfast_storage::types::LogIndex;
        use prost::Message as _;
        const LARGE: u64 = 1 << 41;
        let span = |n: u64| Span {
            term: Term((1 << 20) + n),
            first: LogIndex(LARGE + n),
            last: LogIndex(LARGE + n),
            fingerprint: u64::MAX,
            section: 1 << 20,
        };
        let period = |n: u64| Period {
            from_ms: LARGE + 2 * n,
            until_ms: LARGE + 2 * n + 1,
        };
        let lineage = Lineage::new(5, Vec::new());
        lineage.state().own.committed = Ancestry((0..1024).map(span).collect());
        lineage.state().recorder.service = Service {
            history: 5,
            periods: (0..64).map(period).collect(),
            ..Service::default()
        };
        assert!(lineage.summary().encoded_len() < 13 << 10);
    }

    #[test]
    fn service_is_not_taken_from_a_peer_with_another_clock() {
        use crate::node::relation::tests::{ancestry, own};
        for (their_now_ms, total_ms) in [(100_500, 40_000), (170_000, 0)] {
            let lineage = Lineage::new(7, Vec::new());
            lineage.update(Update {
                own: own(&[(1, 1, 70, 5)]),
                standing: at(Stage::Quorum),
                now: Moment {
                    boot_ms: 0,
                    unix_ms: 100_000,
                },
                served_ago_ms: None,
            });
            let theirs = Service {
                periods: vec![Period {
                    from_ms: their_now_ms - 40_000,
                    until_ms: their_now_ms,
                }],
                ..Service::default()
            };
            let summary = Summary {
                history: 7,
                stage: Stage::Quorum.into(),
                ancestry: ancestry(&[(1, 1, 70, 5)]).0.into_iter().map(span::encode).collect(),
                service: Some(theirs.encode(their_now_ms)),
                ..Summary::default()
            };
            lineage.hear_summary(2, &summary);
            assert_eq!(lineage.state().recorder.service.total_ms(), total_ms);
        }
    }

    #[test]
    fn a_file_system_is_superseded_only_by_its_descendant() {
        let old = Lineage::new(5, vec![3]);
        tick(&old, Stage::Waiting, 0);
        assert_eq!(old.succeeds(), [0; 0], "it waits for its first peer");
        tick(&old, Stage::Quorum, 0);
        let ancestor = Introduction {
            history: 3,
            ..Introduction::default()
        };
        assert_eq!(old.answer(&ancestor).succeeds, [3]);
        old.hear("n1", &[]);
        old.hear("n1", &[4, 6]);
        assert_eq!(old.outlived(), None);
        old.hear("n1", &[4, 5]);
        old.hear("n2", &[5]);
        assert_eq!(old.outlived(), Some("n1"));
        assert_eq!(old.answer(&ancestor).succeeds, [0; 0], "an obsolete node stops nobody");
        let empty = Lineage::default();
        empty.hear("n1", &[0, 5]);
        assert_eq!(empty.outlived(), None, "it has nothing that could be old");
    }

    #[test]
    fn one_peer_that_has_seen_no_break_saves_the_quorum() {
        let recovered = || {
            let mut lone = Lineage::new(6, vec![5]);
            (lone.origin.replaced.history, lone.origin.replaced.last_term) = (5, Term(4));
            lone
        };
        let since = |term| Introduction {
            history: 5,
            standing: Standing {
                quorum_since_term: term,
                quorum_serves: true,
                ..at(Stage::Quorum)
            },
            ..Introduction::default()
        };
        for (second, outcome) in [
            (Some(4), (Some("n3"), vec![])),
            (Some(7), (None, vec![5])),
            (None, (None, vec![5])),
        ] {
            let lone = recovered();
            assert!(!lone.meet(2, "n2", &since(7), 0));
            tick(&lone, Stage::Alone, 50);
            assert!(lone.has_rival(50) && lone.introduction().succeeds.is_empty());
            second.inspect(|term| assert!(!lone.meet(3, "n3", &since(*term), 100)));
            tick(&lone, Stage::Alone, SECOND_PEER_MS);
            assert_eq!((lone.outlived(), lone.introduction().succeeds), outcome);
        }
    }
}
