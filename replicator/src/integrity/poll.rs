//! Asks all replicas about one part of the state through the log, and decides how long to wait for each.
//!
//! A *question* is a check entry in the log. It names a part: a range of keys, a range of a file, or the digest that
//! summarizes the whole replica. Each replica answers when it applies the entry.

use super::compare::Answers;
use super::{Environment, Heard, IntegrityError};
use crate::NodeId;
use crate::node::role::Role;
use crate::node::view::View;
use bytes::Bytes;
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::types::LogIndex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A replica that is silent for this long takes no further part.
const ANSWER_WITHIN_MS: u64 = 10_000;
/// The wait for a disconnected replica. It is short, because a read of a corrupt block waits for the result of the
/// poll.
const SHORT_WAIT_MS: u64 = 1_000;
const RETRY_MS: u64 = 200;

/// A series of questions. A node that fails to answer one is not awaited for the later ones.
pub(super) struct Poll<'a, E> {
    env: &'a E,
    /// The nodes that take no further part, with the reason.
    pub(super) missing: BTreeMap<NodeId, IntegrityError>,
    /// The index of the last question that was answered.
    pub(super) at_index: LogIndex,
    /// The nodes that were disconnected at the beginning.
    absent: BTreeSet<NodeId>,
    /// True if a silent node is asked a second time. A waiting read and the periodic comparison of digests cannot wait
    /// for that.
    is_patient: bool,
}

/// A question that is in the log.
pub(super) struct Question<A> {
    pub(super) index: LogIndex,
    part: CheckPart,
    /// This node's view just before the question.
    before: Arc<View>,
    answers: A,
}

fn hashes_differ(answers: &Answers) -> bool {
    let mut hashes = answers.values().flatten().map(|found| &found.hash);
    let first = hashes.next();
    hashes.any(|hash| Some(hash) != first)
}

fn is_digest(part: &CheckPart) -> bool {
    matches!(part, CheckPart::Meta { limit: 0, .. })
}

fn disconnected(env: &impl Environment) -> BTreeSet<NodeId> {
    let view = env.view();
    let down = view.peers.iter().filter(|(_, peer)| !peer.up);
    down.map(|(id, _)| NodeId(*id)).collect()
}

/// Returns the peers whose connection has not lasted from one view to the other. Their answers may have been lost with it.
fn interrupted(before: &View, now: &View) -> BTreeSet<NodeId> {
    let connections_before = |id| before.peers.get(id).map(|peer| peer.connections);
    let peers = now.peers.iter();
    let broken = peers.filter(|(id, peer)| !peer.up || connections_before(*id) != Some(peer.connections));
    broken.map(|(id, _)| NodeId(*id)).collect()
}

impl<'a, E: Environment> Poll<'a, E> {
    pub(super) fn new(env: &'a E) -> Self {
        Self {
            env,
            missing: BTreeMap::new(),
            at_index: LogIndex::ZERO,
            absent: disconnected(env),
            is_patient: false,
        }
    }

    /// Returns a poll for a long comparison, which asks a silent node a second time.
    pub(super) fn patient(env: &'a E) -> Self {
        Self {
            is_patient: true,
            ..Self::new(env)
        }
    }

    /// Returns each replica's digest of all that it has applied.
    pub(super) async fn digests(&mut self) -> Result<Answers, IntegrityError> {
        // A limit of 0 asks for the digest instead of keys.
        let from = Bytes::from_static(&[0xff]);
        self.part(CheckPart::Meta { from, limit: 0 }).await
    }

    pub(super) async fn part(&mut self, part: CheckPart) -> Result<Answers, IntegrityError> {
        let question = self.ask(part).await?;
        self.answers(question).await
    }

    /// Appends the question to the log. If the lease has expired or the log is full, it retries for a while. Several
    /// questions may be in flight, and their answers arrive in order.
    pub(super) async fn ask(&self, part: CheckPart) -> Result<Question<E::Answers>, IntegrityError> {
        let until_ms = self.env.now_ms() + ANSWER_WITHIN_MS;
        loop {
            let before = self.env.view();
            let error = match self.env.ask(part.clone()).await {
                Ok((index, answers)) => {
                    return Ok(Question {
                        index,
                        part,
                        before,
                        answers,
                    });
                }
                Err(error) => error,
            };
            let may_recover = matches!(self.env.view().role, Role::Active { .. } | Role::Suspended { .. });
            if !may_recover || self.env.now_ms() >= until_ms {
                return Err(error);
            }
            self.env.pause(RETRY_MS).await;
        }
    }

    /// Collects the answers to a question. It fails if this node's own answer is missing.
    ///
    /// The question is repeated for a while if a node is replaying its log or lags. A patient poll also repeats it once
    /// for a silent node, whose answer may have been lost with a connection.
    pub(super) async fn answers(&mut self, mut question: Question<E::Answers>) -> Result<Answers, IntegrityError> {
        let until_ms = self.env.now_ms() + ANSWER_WITHIN_MS;
        let mut is_last_try = !self.is_patient;
        loop {
            let (mut answers, silent) = self.collect(&mut question).await?;
            let unready: BTreeMap<_, _> = answers
                .iter()
                .filter_map(|(node, found)| Some((*node, found.as_ref().err()?.clone())))
                .filter(|(_, error)| error.is_temporary())
                .collect();
            // Two digests that differ must be reported whatever the third node will answer, so do not wait for it.
            let digests_differ = is_digest(&question.part) && hashes_differ(&answers);
            let waits_for_unready = !unready.is_empty() && !digests_differ && self.env.now_ms() < until_ms;
            if (silent.is_empty() || is_last_try) && !waits_for_unready {
                answers.retain(|node, _| !unready.contains_key(node));
                self.missing.extend(unready);
                self.missing.extend(silent);
                return match self.missing.get(&self.env.id()) {
                    Some(error) => Err(error.clone().on(self.env.name(self.env.id()))),
                    None => Ok(answers),
                };
            }
            is_last_try |= !silent.is_empty();
            self.env.pause(RETRY_MS).await;
            question = self.ask(question.part).await?;
        }
    }

    /// Returns the answers to one entry, and the connected nodes that stayed silent.
    async fn collect(
        &mut self,
        question: &mut Question<E::Answers>,
    ) -> Result<(Answers, BTreeMap<NodeId, IntegrityError>), IntegrityError> {
        self.at_index = question.index;
        let mut awaited: BTreeSet<NodeId> = self.env.members().into_iter().collect();
        awaited.retain(|node| !self.missing.contains_key(node));
        let mut answers = Answers::new();
        let mut silent = BTreeMap::new();
        let mut heard_ms = self.env.now_ms();
        while !awaited.is_empty() {
            let wait_ms = self.wait_ms(question, &awaited, &answers);
            match self.env.next_answer(&mut question.answers, SHORT_WAIT_MS).await {
                Heard::Answer(node, found) => {
                    heard_ms = self.env.now_ms();
                    awaited.remove(&node);
                    if !self.missing.contains_key(&node) {
                        answers.insert(node, found.map_err(IntegrityError::from_answer));
                    }
                }
                Heard::Closed => return Err(IntegrityError::RoleLost),
                Heard::Nothing if self.env.now_ms() < heard_ms + wait_ms => {}
                Heard::Nothing => {
                    let index = question.index;
                    let seconds = wait_ms / 1000;
                    for node in std::mem::take(&mut awaited) {
                        if self.absent.contains(&node) {
                            self.missing.insert(node, IntegrityError::Disconnected);
                        } else {
                            silent.insert(node, IntegrityError::NoAnswerFor { index, seconds });
                        }
                    }
                }
            }
        }
        Ok((answers, silent))
    }

    /// Returns how long to wait for the `awaited` nodes after the last answer.
    fn wait_ms(&self, question: &Question<E::Answers>, awaited: &BTreeSet<NodeId>, answers: &Answers) -> u64 {
        let mut gone = self.absent.clone();
        if is_digest(&question.part) {
            // A comparison of digests waits only briefly if two of them already differ, or for a node that has lost
            // its connection since the question.
            if hashes_differ(answers) {
                return SHORT_WAIT_MS;
            }
            gone.extend(interrupted(&question.before, &self.env.view()));
        }
        if awaited.is_subset(&gone) {
            SHORT_WAIT_MS
        } else {
            ANSWER_WITHIN_MS
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::view::PeerView;

    /// Returns a view of n2 and n3. Each is given as whether it is connected, and how often it has been.
    fn view(peers: [(bool, u64); 2]) -> View {
        let peers = peers.map(|(up, connections)| PeerView {
            up,
            connections,
            ..PeerView::default()
        });
        View {
            peers: (2..).zip(peers).collect(),
            ..View::default()
        }
    }

    #[test]
    fn a_peer_that_is_connected_again_counts_as_interrupted() {
        let before = view([(true, 1), (true, 4)]);
        assert_eq!(interrupted(&before, &before), [].into());
        assert_eq!(interrupted(&before, &view([(false, 1), (true, 4)])), [NodeId(2)].into());
        assert_eq!(interrupted(&before, &view([(true, 1), (true, 5)])), [NodeId(3)].into());
    }
}
