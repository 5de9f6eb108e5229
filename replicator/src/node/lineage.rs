//! Tracks which history this node's store belongs to, and what the peers' handshakes have shown about theirs.
//!
//! A history begins when a file system is created or recovered by force. If a node then serves alone, the return of the
//! quorum begins the next one: it keeps the number, and its stage tells it from every copy of the time alone. A store
//! whose history was superseded is obsolete and never takes part again. `contest` has the rules.

use super::contest::{Lone, Origin, Other, Verdict};
use holdfast_proto::history::{Stage, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// A handshake counts for this long. A peer with another history reconnects much more often.
const HEARD_MS: u64 = 10_000;
/// A lone node waits this long for the second peer of a history before it supersedes that history.
const SECOND_PEER_MS: u64 = 1_000;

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
    own: Standing,
    /// The histories that this node has superseded since its start, while it served alone.
    defeated: BTreeSet<u64>,
    /// The last handshake of each peer that was refused for its history, by Raft id.
    refused: BTreeMap<u64, Refusal>,
    is_open: bool,
}

#[derive(Debug)]
struct Refusal {
    name: String,
    history: u64,
    standing: Standing,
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
}

impl Lineage {
    pub fn new(history: u64, succeeds: Vec<u64>) -> Self {
        Self {
            history: AtomicU64::new(history),
            ancestors: succeeds,
            ..Self::default()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    pub fn stage(&self) -> Stage {
        self.state().own.stage()
    }

    /// Records the history once the first entry is applied.
    pub(crate) fn begins(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
    }

    /// Returns the ancestors that must stand down. A recovery fences nobody by default until a quorum has adopted it.
    pub fn succeeds(&self) -> &[u64] {
        match self.stage() {
            Stage::Quorum if self.outlived().is_none() => &self.ancestors,
            _ => &[],
        }
    }

    pub fn introduction(&self) -> Introduction {
        let (mut succeeds, obsolete) = (self.succeeds().to_vec(), self.outlived().is_some());
        let state = self.state();
        succeeds.extend(state.defeated.iter().filter(|_| !obsolete));
        Introduction {
            history: self.history(),
            succeeds,
            standing: Standing {
                obsolete,
                ..state.own.clone()
            },
        }
    }

    /// Handles the handshake of a member, and returns false if the two nodes must not replicate.
    pub fn meet(&self, id: u64, name: &str, theirs: &Introduction, now_ms: u64) -> bool {
        self.hear(name, &theirs.succeeds);
        let their_stage = theirs.standing.stage();
        let has_gone_on = theirs.history != 0 && their_stage == Stage::Quorum && self.stage() == Stage::Alone;
        let is_admitted = !has_gone_on && !self.is_foreign(theirs.history, their_stage == Stage::Alone);
        let mut state = self.state();
        let earlier = state.refused.remove(&id);
        if !is_admitted {
            let earlier = earlier.filter(|it| it.history == theirs.history && now_ms <= it.last_ms + HEARD_MS);
            let refusal = Refusal {
                name: name.to_owned(),
                history: theirs.history,
                standing: theirs.standing.clone(),
                first_ms: earlier.map_or(now_ms, |it| it.first_ms),
                last_ms: now_ms,
            };
            state.refused.insert(id, refusal);
        }
        is_admitted
    }

    fn is_other(&self, history: u64) -> bool {
        let own = self.history();
        own != 0 && history != 0 && history != own
    }

    /// Returns true if a node with this history, which may serve alone, is on another side than this one.
    pub fn is_foreign(&self, history: u64, is_alone: bool) -> bool {
        self.is_other(history) || (is_alone && self.history() != 0 && self.stage() == Stage::Quorum)
    }

    /// Publishes this node's standing. If it serves alone, it also judges the peers that it has refused.
    pub(super) fn update(&self, id: u64, mut own: Standing, now_ms: u64) {
        let mut state = self.state();
        state.refused.retain(|_, it| now_ms <= it.last_ms + HEARD_MS);
        state.is_open = false;
        if own.stage() == Stage::Alone && self.outlived().is_none() {
            let lone = Lone {
                id,
                history: self.history(),
                ancestors: &self.ancestors,
                origin: &self.origin,
                served_ms: own.served_ms,
            };
            own.supersedes = lone.supersedes().collect();
            if let Some(winner) = state.decide(&lone, now_ms) {
                self.is_outlived_by(&winner);
            }
        }
        state.own = own;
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
    fn decide(&mut self, lone: &Lone<'_>, now_ms: u64) -> Option<String> {
        let judged = self.refused.iter().map(|(id, it)| {
            let (id, history, standing) = (*id, it.history, &it.standing);
            (lone.judge(&Other { id, history, standing }), it)
        });
        let judged = Vec::from_iter(judged.filter(|(_, it)| !self.defeated.contains(&it.history)));
        let (verdict, refusal) = *judged.iter().max_by_key(|(verdict, _)| *verdict)?;
        if verdict == Verdict::Yield {
            return Some(refusal.name.clone());
        }
        let has_heard_both = self.refused.len() > 1;
        for (verdict, it) in &judged {
            let is_open =
                |(verdict, other): &(Verdict, &Refusal)| *verdict == Verdict::Open && other.history == it.history;
            let has_waited =
                has_heard_both || it.standing.stage() != Stage::Quorum || now_ms >= it.first_ms + SECOND_PEER_MS;
            if *verdict == Verdict::Supersede && has_waited && !judged.iter().any(is_open) {
                self.defeated.insert(it.history);
            } else {
                self.is_open |= *verdict != Verdict::NoConflict;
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

    #[test]
    fn a_file_system_is_superseded_only_by_its_descendant() {
        let old = Lineage::new(5, vec![3]);
        old.update(1, at(Stage::Waiting), 0);
        assert_eq!(old.succeeds(), [0; 0], "it waits for its first peer");
        old.update(1, at(Stage::Quorum), 0);
        assert_eq!(old.succeeds(), [3]);
        old.hear("n1", &[]);
        old.hear("n1", &[4, 6]);
        assert_eq!(old.outlived(), None);
        old.hear("n1", &[4, 5]);
        old.hear("n2", &[5]);
        assert_eq!(old.outlived(), Some("n1"));
        assert_eq!(old.introduction().succeeds, [0; 0], "an obsolete node stops nobody");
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
            succeeds: Vec::new(),
            standing: Standing {
                quorum_since_term: term,
                quorum_serves: true,
                ..at(Stage::Quorum)
            },
        };
        for (second, outcome) in [
            (Some(4), (Some("n3"), vec![])),
            (Some(7), (None, vec![5])),
            (None, (None, vec![5])),
        ] {
            let lone = recovered();
            assert!(!lone.meet(2, "n2", &since(7), 0));
            lone.update(1, at(Stage::Alone), 50);
            assert!(lone.has_rival(50) && lone.introduction().succeeds.is_empty());
            second.inspect(|term| assert!(!lone.meet(3, "n3", &since(*term), 100)));
            lone.update(1, at(Stage::Alone), SECOND_PEER_MS);
            assert_eq!((lone.outlived(), lone.introduction().succeeds), outcome);
        }
    }
}
