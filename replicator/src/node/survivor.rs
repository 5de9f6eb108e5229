//! Carries out the steps by which a node that serves alone returns to a quorum. `raft::core::survivor` has the rules.

use super::{Action, Node};
use holdfast_storage::disk::Disk;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::{Meta, key};
use holdfast_storage::types::Term;
use std::sync::atomic::Ordering;

impl<D: Disk, M: Meta> Node<D, M> {
    /// The node calls this at each tick.
    pub(super) fn return_to_quorum(&mut self) {
        let core = &mut self.core;
        if core.survivor().is_none() {
            return;
        }
        if core.is_alone() && !self.shared.is_recovering() {
            tracing::info!("a second node has the data; every change needs a quorum again");
            core.require_quorum(self.config.vip_wait_ticks());
        }
        if !self.shared.names_survivor.load(Ordering::Relaxed) {
            core.forget_survivor();
            // After a crash, this store must still show a restored survivor that its time alone has ended.
            self.actions.push(Action::RequestCheckpoint);
        } else if !core.reports_alone() && self.survivor_deleted_in != core.term() {
            // No request reads this key, so the entry needs neither an active role nor the overlay.
            let effects = vec![Effect::Delete {
                key: key::own(key::SURVIVOR),
            }];
            if core
                .propose(
                    Entry {
                        term: Term(core.term()),
                        effects,
                    }
                    .encode(),
                )
                .is_some()
            {
                self.survivor_deleted_in = core.term();
            }
        }
    }
}
