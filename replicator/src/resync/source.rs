//! The decisions of a resync's source: whether it may serve the resync, where a pass over its keys begins, and where
//! the pass ends.
//!
//! A pass begins at the source's checkpoint (`Basis`), and the source keeps its log from there. The store keeps
//! changing while it is read, so the receiver is consistent only after it has applied the log up to the entry at which
//! the pass ends (`Joint::joined`).
//!
//! The source is normally the leader, which has a lease. [`Unleased`] has the rule for a source without one.

use super::ancestry::span_ends;
use super::{Basis, Kept, ResyncError};
use crate::node::Shared;
use crate::node::lineage::Lineage;
use crate::node::store_ids;
use crate::node::view::{PeerView, View};
use crate::raft::core::HERE_MS;
use crate::raft::fingerprints::Fingerprints;
use crate::{Gate, NodeId};

use holdfast_proto::copy::BeginRequest;
use holdfast_proto::history::EntryHash;
use holdfast_storage::disk::Disk;
use holdfast_storage::integrity::repair::Since;
use holdfast_storage::log::LogReader;

use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{GivenUp, Joint};
use holdfast_storage::store::Store;
use holdfast_storage::store::ancestry::Ancestry;
use holdfast_storage::types::{LogIndex, Term};
use std::sync::Arc;
use std::time::Duration;

/// The entry that ends a resync must be committed within this time, or the pass is repeated.
pub const COMMITTED_WITHIN: Duration = Duration::from_secs(10);

/// Returns true if a node that is not active may replace the receiver's store, as any Raft node may send a snapshot.
///
/// `checkpoint` is the last entry of that snapshot, and is committed. The receiver's log must be no more up to date
/// than that, by Raft's comparison of term and index. Whatever the receiver has confirmed is then either in the
/// snapshot or can never be committed, and its vote elects nobody whom it could not have elected before.
///
/// This argument fails for a new disk, which has forgotten what the old one confirmed, so the receiver's store must be
/// `known`. An empty source has nothing to give.
fn is_covered(given_up: &GivenUp, known: bool, checkpoint: (Term, LogIndex)) -> bool {
    known && checkpoint.1 > LogIndex::ZERO && given_up.last <= checkpoint
}

/// What a node without a lease knows when it is asked for a resync.
pub struct Unleased {
    /// True if this node's disk has failed.
    pub is_out: bool,
    /// When this node last heard the leader that it follows.
    pub leader_heard_ms: Option<u64>,
    /// The fingerprint of the store id that this node has recorded for the receiver.
    pub pinned: Option<u64>,
    /// This node's last checkpoint, or `None` if the log does not know that entry's term.
    pub checkpoint: Option<(Term, LogIndex)>,
}

impl Unleased {
    /// Returns true if this node may serve the resync: it follows no leader that could, and the receiver loses nothing
    /// that it has confirmed.
    pub fn covers(&self, given_up: &GivenUp, now_ms: u64) -> bool {
        let follows = self.leader_heard_ms.is_some_and(|heard_ms| heard_ms + HERE_MS > now_ms);
        let known = self.pinned == Some(store_ids::fingerprint(&given_up.store));
        !self.is_out && !follows && self.checkpoint.is_some_and(|at| is_covered(given_up, known, at))
    }
}

/// The state of a running replica at one moment, as far as the decisions about a resync depend on it.
pub struct Source<'a, D: Disk, M: Meta> {
    pub view: &'a View,
    pub gate: &'a Gate,
    pub lineage: &'a Lineage,
    /// Keeps the log from being trimmed while receivers need it.
    pub kept: &'a Kept,
    pub store: &'a Store<D, M>,
    pub log: &'a LogReader<D>,
    /// The bytes that stay free on the disk.
    pub reserve: u64,
    /// True if this is the only replica left after a forced recovery, and it waits for its first peer.
    pub is_recovering: bool,
    /// Entries up to this one may have been applied before the node started.
    pub last_before: LogIndex,
    pub now_ms: u64,
}

impl<D: Disk, M: Meta> Shared<D, M> {
    /// Returns this replica as the source of a resync. `view` is its latest one.
    pub fn as_source<'a>(&'a self, view: &'a View, now_ms: u64) -> Source<'a, D, M> {
        Source {
            view,
            gate: &self.gate,
            lineage: &self.lineage,
            kept: &self.kept,
            store: &self.store,
            log: &self.log,
            reserve: self.log_bytes,
            is_recovering: self.awaits_first_peer(),
            last_before: self.last_before,
            now_ms,
        }
    }

    /// Describes the store that a resync of this replica would replace. If the last entry is not on disk yet, it counts
    /// as having the current term, the latest possible.
    pub fn given_up(&self, view: &View) -> GivenUp {
        let last = LogIndex(view.sequenced);
        GivenUp {
            store: self.store_id.clone(),
            last: (self.log.term(last).unwrap_or(Term(view.term)), last),
        }
    }
}

/// One pass of a resync on the source.
#[derive(Clone)]
pub struct Session {
    pub receiver: NodeId,
    pub basis: Basis,
    pub given_up: GivenUp,
    /// The blocks that a crash may have torn and redo has not yet rewritten.
    pub torn: Arc<Since>,
    /// The source's committed entries when the pass began.
    pub ancestry: Arc<Ancestry>,
    /// The hashes that the receiver compares with its own.
    pub hashes: Arc<[EntryHash]>,
    /// True if the source led a quorum of three voters when the pass began.
    pub has_quorum: bool,
}

impl View {
    /// True if a peer cannot catch up from the log: the log does not reach back to it, or it has a new store.
    pub fn needs_copy(&self, node: u64) -> bool {
        let has_new_store = |peer: &PeerView| peer.strange && !peer.other_history;
        self.left_behind.contains(&node) || self.peers.get(&node).is_some_and(has_new_store)
    }
}

impl<D: Disk, M: Meta> Source<'_, D, M> {
    /// Returns true if this peer cannot catch up from this node's log.
    pub fn needs_resync(&self, node: NodeId) -> bool {
        let view = self.view;
        let is_behind = |peer: &PeerView| peer.up && !peer.other_history && peer.last_index + 1 < view.first;
        view.needs_copy(node.0) || (self.is_recovering && view.peers.get(&node.0).is_some_and(is_behind))
    }

    /// Begins a pass and keeps the log for it. `is_divergent` says that this replica is known to differ from the
    /// others.
    pub fn begin(&self, receiver: NodeId, request: &BeginRequest, is_divergent: bool) -> Result<Session, ResyncError> {
        // A divergent source would put its wrong data on two nodes.
        if is_divergent {
            return Err(ResyncError::DivergentSource);
        }
        // A receiver that has no state to give up loses nothing by trying.
        if self.store.meta.corruption().is_some() && !request.begun && request.log_end > 0 {
            return Err(ResyncError::CorruptSource);
        }
        let given_up = GivenUp {
            store: request.store.clone(),
            last: (Term(request.log_term), LogIndex(request.log_end)),
        };
        let checkpoint = self.store.checkpointed();
        // The source must lead, unless its checkpoint covers everything that the receiver gives up.
        if let Err(error) = self.must_lead()
            && !self.covers(receiver, &given_up, checkpoint)
        {
            return Err(error);
        }
        // A receiver that has already given up its data always gets a resync. Any other gets one only if it needs it.
        if !request.begun && !self.needs_resync(receiver) {
            return Err(ResyncError::NotNeeded);
        }
        let committed = self.fingerprints(self.ancestry()?);
        let compared = span_ends(&committed.ancestry)
            .into_iter()
            .chain(request.span_ends.iter().copied());
        // Keep the log only now, when the request can no longer be refused for another reason.
        let basis = self.kept.begin(receiver.0, checkpoint, self.log, self.now_ms);
        let basis = basis.ok_or(ResyncError::LogTrimmed)?;
        Ok(Session {
            receiver,
            basis,
            given_up,
            torn: Arc::new(self.torn(&basis)),
            hashes: compared.filter_map(|index| committed.hash_at(index)).collect(),
            ancestry: Arc::new(committed.ancestry),
            has_quorum: self.has_lease() && self.view.survivor.is_none(),
        })
    }

    /// Returns the ancestry of this replica's committed entries.
    pub(super) fn ancestry(&self) -> Result<Ancestry, ResyncError> {
        let committed = LogIndex(self.view.committed.min(self.view.durable));
        Ok(self.store.ancestry().with_committed(self.log, committed)?)
    }

    pub(super) fn fingerprints(&self, ancestry: Ancestry) -> Fingerprints {
        let hashes = self.store.hashes.clone();
        Fingerprints { ancestry, hashes }
    }

    /// Returns the blocks that a crash may have torn and redo has not yet rewritten. There are none once redo is over.
    pub(crate) fn torn(&self, basis: &Basis) -> Since {
        if self.store.applied() >= self.last_before || self.has_lease() {
            return Since::default();
        }
        basis.torn(self.log, self.last_before.min(LogIndex(self.view.durable)))
    }

    fn has_lease(&self) -> bool {
        self.gate.may_answer(self.now_ms) || self.now_ms < self.view.idle_lease_until_ms
    }

    /// Fails unless this node leads. A replica that waits after a forced recovery counts as leading, because nothing
    /// changes on it and no other node can lead.
    fn must_lead(&self) -> Result<(), ResyncError> {
        if self.is_recovering && self.lineage.is_disputed(self.now_ms) {
            Err(ResyncError::DisputedRecovery)
        } else if self.is_recovering || self.has_lease() {
            Ok(())
        } else {
            Err(ResyncError::NotActive)
        }
    }

    /// Returns true if this node may resync the receiver while no node is active.
    fn covers(&self, receiver: NodeId, given_up: &GivenUp, checkpoint: LogIndex) -> bool {
        let leader = self.view.leader.and_then(|leader| self.view.peers.get(&leader));
        let unleased = Unleased {
            is_out: self.view.out,
            leader_heard_ms: leader.map(|leader| leader.heard_ms),
            pinned: self.view.stores.get(&receiver.0).copied(),
            checkpoint: self.log.term(checkpoint).map(|term| (term, checkpoint)),
        };
        !self.is_recovering && unleased.covers(given_up, self.now_ms)
    }
}

/// Ends a pass after the receiver has read everything.
///
/// A leader appends an entry that follows all that can have been applied to the transferred data, and waits for its
/// commit, which proves that it led until then. No other resync ends at that entry, so of two stores of one node the
/// one with the higher `joined` is the later one.
pub struct Ending {
    source: NodeId,
    session: Session,
    state: EndState,
}

#[derive(Clone)]
enum EndState {
    New,
    /// The source has no lease, and waits for a view that is newer than its last read of the store.
    Unleased {
        since_ms: u64,
        refusal: ResyncError,
    },
    /// The caller must append the entry that ends the pass.
    Marking {
        term: u64,
    },
    /// That entry is in the log at `index`, and must be committed before `until_ms`.
    Committing {
        term: u64,
        index: LogIndex,
        until_ms: u64,
    },
}

pub enum EndStep {
    /// Append [`super::end_mark`] to the log, and call `Ending::marked` with its index.
    Mark,
    /// Call `Ending::step` again with a newer view.
    Wait,
    /// The pass is over. The receiver continues at this position in the log, or needs another pass if it is `None`.
    Done(Option<Joint>),
}

impl Ending {
    pub fn new(source: NodeId, session: Session) -> Self {
        let state = EndState::New;
        Self { source, session, state }
    }

    /// Records the index of the entry that `EndStep::Mark` has asked for.
    pub fn marked(&mut self, index: LogIndex, now_ms: u64) {
        if let EndState::Marking { term } = self.state {
            let until_ms = now_ms + COMMITTED_WITHIN.as_millis() as u64;
            self.state = EndState::Committing { term, index, until_ms };
        }
    }

    pub fn step<D: Disk, M: Meta>(&mut self, source: &Source<'_, D, M>) -> Result<EndStep, ResyncError> {
        let Session { receiver, basis, .. } = self.session;
        let view = source.view;
        let now_ms = source.now_ms;
        // The result includes the source's newest spans up to the end, because the receiver must later accept exactly
        // those entries.
        let done = |joined, term, leader| {
            let Ancestry(mut spans) = source.ancestry()?;
            spans.extend(source.store.awaited_spans());
            spans.retain(|span| span.first.0 <= joined);
            spans.sort_by_key(|span| span.last);
            let source_tip = spans.pop();
            let before_tip = spans.pop();
            let joint = basis.joint(source.log, joined, term, leader);
            Ok(EndStep::Done(joint.map(|joint| Joint {
                source_tip,
                before_tip,
                ..joint
            })))
        };
        match self.state.clone() {
            // If the log was not kept during the whole pass, the receiver could not catch up from it.
            EndState::New if !source.kept.has_read(receiver.0, &basis, now_ms) => Ok(EndStep::Done(None)),
            EndState::New => match source.must_lead() {
                Err(refusal) => {
                    let since_ms = now_ms;
                    self.state = EndState::Unleased { since_ms, refusal };
                    Ok(EndStep::Wait)
                }
                // Nothing changes on a replica that waits after a forced recovery, so the pass needs no final entry.
                Ok(()) if source.is_recovering && !source.has_lease() => {
                    done(source.store.applied().0, view.term, self.source.0)
                }
                Ok(()) => {
                    self.state = EndState::Marking { term: view.term };
                    Ok(EndStep::Mark)
                }
            },
            EndState::Unleased { since_ms, .. } if view.at_ms <= since_ms => Ok(EndStep::Wait),
            // The rule for a source without a lease applies even if the lease is back by now, because the pass has no
            // final entry of its own.
            EndState::Unleased { refusal, .. } => {
                if !source.covers(receiver, &self.session.given_up, basis.checkpoint) {
                    return Err(refusal);
                }
                // A source that was itself just resynced has data from beyond the end of its log.
                done(view.sequenced.max(source.last_before.0), basis.checkpoint_term.0, 0)
            }
            EndState::Marking { .. } => Ok(EndStep::Mark),
            EndState::Committing { term, index, until_ms } => {
                if view.committed < index.0 {
                    return if now_ms < until_ms {
                        Ok(EndStep::Wait)
                    } else {
                        Err(ResyncError::NoQuorum)
                    };
                }
                // In another term, another entry may have that index.
                if view.term != term {
                    return Err(ResyncError::RoleChanged);
                }
                source.must_lead()?;
                done(index.0, term, self.source.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::resynced_node;

    #[test]
    fn a_receiver_is_covered_only_if_it_loses_nothing_confirmed() {
        let given_up = |term, index| GivenUp {
            store: "aa".into(),
            last: (Term(term), LogIndex(index)),
        };
        let checkpoint = (Term(4), LogIndex(100));
        let covers = |term, index| is_covered(&given_up(term, index), true, checkpoint);
        assert!(covers(4, 100) && covers(3, 7));
        assert!(covers(3, 900), "a tail that nobody took over");
        assert!(!covers(4, 101) && !covers(5, 20));
        assert!(
            !is_covered(&given_up(3, 7), false, checkpoint),
            "another disk had confirmed more"
        );
        assert!(covers(0, 0), "it has never got an entry");
        let empty = given_up(0, 0);
        assert!(!is_covered(&empty, true, empty.last), "nothing to give");
    }

    /// The receiver gets changes from beyond the end of such a source's log, and is not consistent before it has
    /// applied their entries.
    #[test]
    fn a_resync_from_a_node_that_was_just_resynced_ends_no_earlier_than_that_one() {
        let node = resynced_node();
        let mut view = View::clone(node.view());
        view.stores.insert(2, store_ids::fingerprint("aa"));
        assert_eq!(view.sequenced, 5);
        let request = BeginRequest {
            store: "aa".into(),
            begun: true,
            ..BeginRequest::default()
        };
        let source = node.shared().as_source(&view, 10);
        let session = source.begin(NodeId(2), &request, false).unwrap();
        let mut ending = Ending::new(NodeId(1), session);
        assert!(matches!(ending.step(&source), Ok(EndStep::Wait)));

        view.at_ms = 11;
        let Ok(EndStep::Done(Some(joint))) = ending.step(&node.shared().as_source(&view, 11)) else {
            panic!("the resync has not ended");
        };
        assert_eq!(joint.joined, LogIndex(9));
    }

    #[test]
    fn only_a_receiver_with_the_recorded_store_is_covered() {
        let unleased = Unleased {
            is_out: false,
            leader_heard_ms: None,
            pinned: Some(store_ids::fingerprint("aa")),
            checkpoint: Some((Term(4), LogIndex(100))),
        };
        let empty = |store: &str| GivenUp {
            store: store.into(),
            ..GivenUp::default()
        };
        assert!(unleased.covers(&empty("aa"), 0));
        assert!(!unleased.covers(&empty(""), 0) && !unleased.covers(&empty("bb"), 0));
    }
}
