//! What a replica does for a node that needs a copy, by the rules of `replicator::copy`, and how it makes room for being one.

use super::{Replica, Turn};
use holdfast_replicator::copy::{Basis, COMMITTED_WITHIN, GivenUp, Unleased, end_mark};
use holdfast_replicator::node::Command;
use holdfast_storage::copy::Joint;
use holdfast_storage::mend::Since;
use holdfast_storage::types::LogIndex;

/// The entry that ends a copy, which has to be committed in this term.
#[derive(Clone, Copy)]
pub struct Ending {
    joined: u64,
    term: u64,
    is_kept: bool,
    /// By an active node.
    led: bool,
    since_ms: u64,
}

impl Replica {
    /// A peer can't come back by itself.
    pub fn needs_copy(&self, node: u64) -> bool {
        self.node.view().needs_copy(node)
    }

    /// Whether that node may have a copy also while nobody is active.
    fn covers(&self, node: u64, given_up: &GivenUp, checkpoint: LogIndex, now_ms: u64) -> bool {
        let leader = self.core().leader().and_then(|leader| self.core().peer(leader));
        let unleased = Unleased {
            is_out: self.node.view().out,
            leader_heard_ms: leader.map(|leader| leader.heard_ms),
            pinned: self.node.view().stores.get(&node).copied(),
            checkpoint: self.shared.log.term(checkpoint).map(|term| (term, checkpoint)),
        };
        unleased.covers(given_up, now_ms)
    }

    pub fn begin_copy(&self, node: u64, begun: bool, given_up: &GivenUp, now_ms: u64) -> Option<Basis> {
        let checkpoint = self.store.checkpointed();
        let may = self.shared.gate.may_answer(now_ms) || self.covers(node, given_up, checkpoint, now_ms);
        if !may || !(begun || self.needs_copy(node)) {
            return None;
        }
        self.shared.kept.begin(node, checkpoint, &self.shared.log, now_ms)
    }

    /// As the handle has it.
    pub fn torn(&self, basis: &Basis, now_ms: u64) -> Since {
        if self.is_redone() || self.shared.gate.may_answer(now_ms) {
            return Since::default();
        }
        basis.torn(&self.shared.log, LogIndex(self.core().durable().min(*self.redo.end())))
    }

    /// All has been read: an entry of its own marks the end, if it is active.
    pub fn mark_end(&mut self, node: u64, basis: &Basis, turn: &mut Turn<'_>) -> Option<Ending> {
        let is_kept = self.shared.kept.has_read(node, basis, turn.now.boot_ms);
        let term = self.core().term();
        let led = self.shared.gate.may_answer(turn.now.boot_ms);
        let joined = if led {
            let (sender, index) = std::sync::mpsc::channel();
            let check = Command::Check {
                part: end_mark(),
                results: Box::new(drop),
                sequenced: Box::new(move |index| sender.send(index).expect("it is awaited")),
            };
            self.happen(check.into(), turn);
            index.try_recv().ok()?.ok()?.0
        } else {
            self.core().last()
        };
        Some(Ending {
            joined,
            term,
            is_kept,
            led,
            since_ms: turn.now.boot_ms,
        })
    }

    /// `None`: not committed yet. Then where the receiver goes on, or that it has to be made once more, or that the role is over.
    pub fn end_copy(
        &self,
        (node, given_up): (u64, &GivenUp),
        ending: Ending,
        basis: &Basis,
        now_ms: u64,
    ) -> Option<Result<Option<Joint>, ()>> {
        if !ending.led {
            if !self.covers(node, given_up, basis.checkpoint, now_ms) {
                return Some(Err(()));
            }
            let joint = basis.joint(&self.shared.log, ending.joined, basis.checkpoint_term.0, 0);
            return Some(Ok(joint.filter(|_| ending.is_kept)));
        }
        if self.core().term() != ending.term {
            return Some(Err(()));
        }
        if self.core().committed() < ending.joined {
            let is_over = now_ms >= ending.since_ms + COMMITTED_WITHIN.as_millis() as u64;
            return is_over.then_some(Err(()));
        }
        if !self.shared.gate.may_answer(now_ms) {
            return Some(Err(()));
        }
        let joint = basis.joint(&self.shared.log, ending.joined, ending.term, self.id);
        Some(Ok(joint.filter(|_| ending.is_kept)))
    }
}
