//! Tracks which history this node's store belongs to, when it has served, and how the peers' stores relate to it
//! (docs/internals/adr/0044-one-history.md).
//!
//! A *history* identifies a file system. It begins when the file system is created or recovered by force. If a node
//! then serves alone, the return of the quorum begins the next history. That one keeps the number, and only its *stage*
//! distinguishes it from a backup of the time alone.
//!
//! The nodes of one history are a *side*. When two sides meet, `contest` decides which one supersedes the other. The
//! nodes of the losing side *stand down*: their stores are *obsolete*, or *outlived*, and never take part again.

use super::contest::{Origin, Other, Recovered, Verdict};
use super::relation::{Own, Relation, Report};
use super::relations::{PeerRecord, Relations};
use super::service::{Moment, Period, Service, ServiceRecorder};
use super::span;
use super::unshared::Unshared;
use holdfast_proto::history::{EntryHash, Stage, Standing as StoreState};
use holdfast_proto::relation::Summary;
use holdfast_storage::store::ancestry::Ancestry;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// A handshake counts for this long. A peer with another history reconnects much more often.
const HEARD_MS: u64 = 10_000;
/// A lone node waits this long for the second peer of a history before it supersedes that history.
const SECOND_PEER_MS: u64 = 1_000;
/// A peer that is being told to stand down counts as gone after this long without a handshake.
const GONE_MS: u64 = 2_000;
/// A side that was told to stand down is not judged for this long, because it may still seem to serve.
const STAND_DOWN_MS: u64 = 3_000;
/// If both nodes of a side that would win are present, a lone node gives them this long to elect a leader.
const ELECTION_MS: u64 = 30_000;
/// Service records are shared only between nodes whose wall clocks differ by no more than this.
const CLOCKS_AGREE_MS: u64 = 2_000;
/// The most spans in a summary. With the service record, they must fit into a handshake of 16 KiB.
const SPANS_MAX: usize = 300;

/// The history of this node's store. The node updates it at each tick, and the connections use it for their handshakes.
/// `lineage_files` stores what must outlast a restart.
#[derive(Debug, Default)]
pub struct Lineage {
    /// The number of the store's history (`resync::history`). It is zero if nothing was ever applied here.
    history: AtomicU64,
    /// The history that an empty store will have once it has applied its committed entries.
    coming_history: AtomicU64,
    /// The histories that forced recoveries have replaced with this one (`resync::succeeds`).
    ancestors: Vec<u64>,
    pub(super) origin: Origin,
    /// The name of the peer whose history has superseded this one.
    outlived: OnceLock<String>,
    /// The peer that had a file system while this store was empty.
    elsewhere: OnceLock<String>,
    state: Mutex<State>,
    /// Makes the open connections start again, so that the peers get a new handshake.
    pub(crate) reconnect: Notify,
}

/// The part of `Lineage` that changes.
#[derive(Debug, Default)]
struct State {
    own: Own,
    store_state: StoreState,
    /// The time of the last tick.
    now: Moment,
    recorder: ServiceRecorder,
    relations: Relations,
    /// The histories that this node has superseded while it served alone, each with the time at which it stopped
    /// announcing that.
    defeated: BTreeMap<u64, Option<u64>>,
    /// When an answer has last told a caller to stand down.
    dismissed_ms: Option<u64>,
    /// This node has decided that its own quorum stands down.
    has_conceded: bool,
    /// The last handshake of each peer that was refused for its history, by Raft id.
    refused: BTreeMap<u64, Refusal>,
    /// True if this node serves alone, and the contest with another side is not decided yet.
    is_contest_open: bool,
    /// The unshared writes that each node's former machine has reported last, and when.
    former_members: BTreeMap<u64, (Period, u64)>,
    /// The peer that has last reported that this machine was replaced or removed, and when.
    replaced: Option<(String, u64)>,
}

/// A peer that was refused for its history.
#[derive(Debug)]
struct Refusal {
    name: String,
    /// The peer's last handshake.
    theirs: Introduction,
    /// When the current series of refused handshakes began.
    first_ms: u64,
    last_ms: u64,
}

/// What one node tells another about its history when they connect.
#[derive(Clone, Debug, Default)]
pub struct Introduction {
    pub history: u64,
    /// A node with one of these histories must stand down.
    pub succeeds: Vec<u64>,
    /// The sender's stage and service.
    pub store_state: StoreState,
    /// The sender's description of its store. A refusal from a release before 0.5.0 has none.
    pub summary: Option<Summary>,
    /// The sender's side has replaced or removed the receiver's machine. Only a refusal says this.
    pub has_replaced_receiver: bool,
}

impl Introduction {
    /// Returns the sender as `contest` sees it.
    fn as_other(&self, id: u64, heard_ago_ms: u64) -> Other<'_> {
        Other {
            id,
            history: self.history,
            store_state: &self.store_state,
            summary: self.summary.as_ref(),
            has_replaced_this_node: self.has_replaced_receiver,
            heard_ago_ms,
        }
    }
}

/// What the node reports about itself at each tick.
pub(super) struct Update {
    pub(super) own: Own,
    pub(super) store_state: StoreState,
    pub(super) now: Moment,
    /// How long ago the lease is known to have been held, while this node leads or follows.
    pub(super) served_ago_ms: Option<u64>,
}

impl Lineage {
    /// Creates the lineage of a store with this history. `succeeds` has the histories that it has replaced.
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
        self.state.lock()
    }

    /// Returns the number of this store's history, or zero if it has none yet.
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

    /// Records the history of a new file system whose root directory is committed but not applied yet.
    pub(in crate::node) fn note_committed_root(&self, history: u64) {
        self.coming_history.store(history, Ordering::Relaxed);
    }

    /// Works like `history`, but knows a new file system before its first entry is applied.
    pub(crate) fn committed_history(&self) -> u64 {
        match self.history() {
            0 => self.coming_history.load(Ordering::Relaxed),
            history => history,
        }
    }

    /// Records the history once the first entry is applied.
    pub(crate) fn record_history(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
        self.state().own.history = history;
    }

    /// Returns the ancestors whose nodes may have to stand down. The result is empty until a quorum has adopted this
    /// history, and once this store is obsolete.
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
        let defeated = state.defeated.iter().filter(|_| !obsolete);
        let announced = defeated.filter_map(|(history, ended_ms)| ended_ms.is_none().then_some(*history));
        Introduction {
            history: self.history(),
            // A node that has conceded names its own history, which makes the other nodes of its quorum stand down too.
            succeeds: announced.chain(state.has_conceded.then(|| self.history())).collect(),
            store_state: StoreState {
                obsolete,
                ..state.store_state.clone()
            },
            summary: Some(summary),
            has_replaced_receiver: false,
        }
    }

    /// Makes this node's quorum stand down if the caller's has the better record. Call this before `answer`.
    pub fn judge_caller(&self, name: &str, theirs: &Introduction) {
        let has_returned = !self.succeeds().is_empty();
        let mut state = self.state();
        if has_returned
            && state.store_state.quorum_serves
            && state
                .dismissed_ms
                .is_none_or(|at_ms| state.now.boot_ms > at_ms + STAND_DOWN_MS)
            && self.as_recovered(&state).concedes(&theirs.as_other(0, 0))
        {
            state.has_conceded = true;
            self.is_outlived_by(name);
            self.reconnect.notify_waiters();
        }
    }

    /// Returns the answer to a handshake. It may tell the caller to stand down, even if that is no longer a member.
    pub fn answer(&self, theirs: &Introduction) -> Introduction {
        let (mut own, may_replace) = (self.introduction(), !self.succeeds().is_empty());
        let mut state = self.state();
        if may_replace
            && self
                .as_recovered(&state)
                .replaces(&theirs.as_other(0, 0), state.store_state.quorum_serves)
        {
            own.succeeds.push(theirs.history);
        }
        if own.succeeds.contains(&theirs.history) && !theirs.store_state.obsolete {
            state.dismissed_ms = Some(state.now.boot_ms);
        }
        own
    }

    /// Handles the handshake of a member, and returns false if the two nodes must not replicate.
    pub fn meet(&self, id: u64, name: &str, theirs: &Introduction, now_ms: u64) -> bool {
        self.hear(name, &theirs.succeeds);
        let stage = theirs.store_state.stage();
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
        // Nodes that have forked stay connected, because they still exchange their states on the stream.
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
            let earlier = earlier
                .filter(|earlier| earlier.theirs.history == theirs.history && now_ms <= earlier.last_ms + HEARD_MS);
            let refusal = Refusal {
                name: name.to_owned(),
                theirs: theirs.clone(),
                first_ms: earlier.map_or(now_ms, |earlier| earlier.first_ms),
                last_ms: now_ms,
            };
            state.refused.insert(id, refusal);
        }
        is_admitted
    }

    /// Returns a peer that refuses this machine because it was replaced or removed.
    pub fn replaced_according_to(&self, now_ms: u64) -> Option<String> {
        let (peer, heard_ms) = self.state().replaced.clone()?;
        (now_ms <= heard_ms + HEARD_MS).then_some(peer)
    }

    /// Records the unshared writes that a replaced or removed machine reports, which are writes that only it has. They
    /// are kept apart from the relations, where its Raft id stands for the machine that replaced it.
    pub(crate) fn hear_former_member(&self, id: u64, summary: &Summary) {
        let state = &mut *self.state();
        let unshared = summary.stranded.iter().find(|writes| writes.store == state.own.store);
        if let Some(period) = unshared.and_then(|writes| writes.period) {
            state.former_members.insert(id, (period.into(), state.now.boot_ms));
        }
    }

    /// Returns the unshared writes on the former machine of the node `id`, as long as that machine keeps connecting.
    pub(crate) fn unshared_on_former(&self, id: u64, now_ms: u64) -> Option<Period> {
        let (period, heard_ms) = *self.state().former_members.get(&id)?;
        (now_ms <= heard_ms + HEARD_MS).then_some(period)
    }

    /// Returns a peer that has another history, and whose side serves.
    pub fn serving_rival(&self) -> Option<String> {
        let serves =
            |refusal: &&Refusal| refusal.theirs.store_state.quorum_serves || refusal.theirs.store_state.served_ms > 0;
        self.state()
            .refused
            .values()
            .find(serves)
            .map(|refusal| refusal.name.clone())
    }

    /// Returns true if both this node and one with this history have a file system, and not the same one.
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
            stranded: state.relations.unshared(),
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

    /// Does what `hear_summary` does, and returns true if this node may adopt the peer's orders, configuration and
    /// addresses.
    ///
    /// A store that is empty or older than a fork fits both sides, and would carry these from one to the other. It
    /// therefore takes them from neither until it follows one.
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

    /// Handles a report that names the peer's store but not its stage. It counts only if the store is not the recorded
    /// one.
    pub(in crate::node) fn hear_store(&self, report: &Report) {
        if self.record(report.id).store != report.store {
            self.hear_report(report);
        }
    }

    /// Records that the peer's log has forked from this node's.
    pub(crate) fn prove_fork(&self, peer: u64, proof: Option<EntryHash>) {
        self.state().relations.prove_fork(peer, proof);
    }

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
        let unshared_with = |(peer, theirs): (&u64, _)| {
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
        state.relations.heard.iter().filter_map(unshared_with).collect()
    }

    /// Records the period of this store's writes that the peer lacks, if the two are still in conflict or this store is
    /// obsolete.
    pub(super) fn set_unshared(&self, peer: u64, writes: Option<Period>) {
        let mut state = self.state();
        let record = state.relations.records.get_mut(&peer);
        if let Some(record) = record.filter(|record| record.relation.is_conflict() || self.outlived().is_some()) {
            record.own_unshared = writes;
        }
    }

    /// Returns the service record if it must be written. `saved` is the record on disk, and `is_final` is true when the
    /// node stops.
    pub(super) fn service_to_save(&self, saved: &Service, is_final: bool) -> Option<Service> {
        let state = self.state();
        let is_due = state.recorder.is_due(saved, state.own.leader != 0 && !is_final);
        is_due.then(|| state.recorder.service.clone())
    }

    /// Returns this node as `contest` sees it.
    fn as_recovered<'a>(&'a self, state: &'a State) -> Recovered<'a> {
        Recovered {
            id: state.own.id,
            history: self.history(),
            ancestors: &self.ancestors,
            origin: &self.origin,
            served_ms: state.store_state.served_ms,
            service: &state.recorder.service,
            committed: &state.own.committed,
            now_ms: state.now.unix_ms,
        }
    }

    /// Takes the node's state at a tick. If the node serves alone, this also judges the peers that it has refused.
    pub(super) fn update(&self, update: Update) {
        let (state, now) = (&mut *self.state(), update.now);
        state.own = Own {
            store: state.own.store,
            is_obsolete: self.outlived().is_some(),
            ..update.own
        };
        (state.store_state, state.now) = (update.store_state, now);
        state.recorder.follow(state.own.history);
        if let Some(ago_ms) = update.served_ago_ms.filter(|_| state.own.history != 0) {
            state.recorder.note(Moment {
                boot_ms: now.boot_ms.saturating_sub(ago_ms),
                unix_ms: now.unix_ms.saturating_sub(ago_ms),
            });
        }
        if state.own.leader != 0 {
            // The writes of a side that serves are not unshared.
            state
                .relations
                .records
                .values_mut()
                .for_each(|record| record.own_unshared = None);
        }

        // Drop old handshakes and verdicts first, so that only peers that are still there are judged.
        state
            .refused
            .retain(|_, refusal| now.boot_ms <= refusal.last_ms + HEARD_MS);
        state.expire_verdicts();
        state.is_contest_open = false;
        if state.own.stage == Stage::Alone && self.outlived().is_none() {
            let lone = self.as_recovered(state);
            let judge = |(id, refusal): (&u64, &Refusal)| {
                let heard_ago_ms = now.boot_ms.saturating_sub(refusal.last_ms);
                (lone.judge(&refusal.theirs.as_other(*id, heard_ago_ms)), *id)
            };
            let verdicts = state.refused.iter().map(judge).collect();
            state.store_state.supersedes = lone.supersedes().collect();
            if let Some(winner) = state.decide(verdicts) {
                self.is_outlived_by(&winner);
            }
        }
    }

    /// Handles a member's report of the histories that it supersedes. If this store's is among them, it is obsolete.
    pub(crate) fn hear(&self, peer: &str, succeeds: &[u64]) {
        let own = self.history();
        if own != 0 && succeeds.contains(&own) {
            self.is_outlived_by(peer);
        }
    }

    /// Marks this store as obsolete, because this peer's history has superseded it. The first peer is kept.
    pub(crate) fn is_outlived_by(&self, peer: &str) {
        self.outlived.get_or_init(|| peer.to_owned());
    }

    /// Records that this peer has a file system. The first peer is kept.
    pub(crate) fn record_peer_with_data(&self, peer: &str) {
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
    pub fn has_rival(&self) -> bool {
        self.state().is_contest_open
    }

    /// Returns true if a member with a different file system connected recently.
    pub(crate) fn is_disputed(&self, now_ms: u64) -> bool {
        self.state()
            .refused
            .values()
            .any(|refusal| now_ms <= refusal.last_ms + HEARD_MS)
    }

    /// Returns the node whose history has superseded this node's.
    pub fn outlived(&self) -> Option<&str> {
        self.outlived.get().map(String::as_str)
    }
}

impl State {
    /// Stops announcing a verdict when the nodes that were judged have stood down or gone, because they may have been
    /// mere copies. A node of that history that comes later is judged on its own record.
    fn expire_verdicts(&mut self) {
        let now_ms = self.now.boot_ms;
        self.defeated.retain(|history, ended_ms| {
            let is_told =
                |refusal: &Refusal| refusal.theirs.history == *history && !refusal.theirs.store_state.obsolete;
            self.refused
                .retain(|_, refusal| !is_told(refusal) || now_ms <= refusal.last_ms + GONE_MS);
            if !self.refused.values().any(is_told) {
                ended_ms.get_or_insert(now_ms);
            }
            ended_ms.is_none_or(|ended_ms| now_ms <= ended_ms + STAND_DOWN_MS)
        });
    }

    /// Acts on a lone node's verdicts, each of which comes with the id of its peer. Returns the name of the peer to
    /// which the lone node must yield. Otherwise it records which histories are superseded, and whether a contest is
    /// still open.
    ///
    /// A history that was just superseded is not judged again, because its nodes may have stood down already.
    fn decide(&mut self, verdicts: Vec<(Verdict, u64)>) -> Option<String> {
        let now_ms = self.now.boot_ms;
        let judged = verdicts.into_iter().map(|(verdict, id)| (verdict, &self.refused[&id]));
        let judged = Vec::from_iter(judged.filter(|(_, refusal)| !self.defeated.contains_key(&refusal.theirs.history)));
        let (verdict, refusal) = *judged.iter().max_by_key(|(verdict, _)| *verdict)?;
        if verdict == Verdict::Yield {
            return Some(refusal.name.clone());
        }
        let has_heard_both = self.refused.len() > 1;
        for (_, refusal) in &judged {
            let side = judged
                .iter()
                .filter(|(_, other)| other.theirs.history == refusal.theirs.history);
            // The second node of a side may get a different verdict, so the lone node waits a moment for it.
            let is_due = has_heard_both
                || refusal.theirs.store_state.stage() == Stage::Alone
                || now_ms >= refusal.first_ms + SECOND_PEER_MS;
            // A quorum of which one node has stood down cannot serve again, so the lone node does not wait for it. This
            // happens if the lone node stops after only one of the two nodes has heard its verdict.
            let is_of_quorum = |refusal: &Refusal| refusal.theirs.store_state.stage() == Stage::Quorum;
            let has_stood_down = |other: &Refusal| is_of_quorum(other) && other.theirs.store_state.obsolete;
            let has_lost_quorum = is_of_quorum(refusal) && side.clone().any(|(_, other)| has_stood_down(other));
            match side.clone().map(|(verdict, _)| *verdict).max() {
                Some(Verdict::Open | Verdict::Defer) if has_lost_quorum => {}
                Some(Verdict::Supersede) if is_due => drop(self.defeated.insert(refusal.theirs.history, None)),
                Some(Verdict::SupersedeIfBoth) if side.clone().count() > 1 => {
                    self.defeated.insert(refusal.theirs.history, None);
                }
                Some(Verdict::SupersedeIfBoth) => self.is_contest_open |= !is_due,
                Some(Verdict::Defer) => {
                    self.is_contest_open |= side.count() > 1 && now_ms < refusal.first_ms + ELECTION_MS;
                }
                verdict => self.is_contest_open |= verdict != Some(Verdict::NoConflict),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
