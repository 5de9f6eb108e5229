//! Carries out the steps by which the *survivor*, a node that serves alone after `holdfast recover --alone`, returns to
//! a quorum. The header of `raft::core::survivor` has the numbered rules.

use crate::node::{Action, Node};
use holdfast_storage::disk::Disk;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::{Meta, key};
use holdfast_storage::types::Term;
use std::sync::atomic::Ordering;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Takes the next step towards three voters, if one is due. The node calls this at each tick.
    pub(in crate::node) fn return_to_quorum(&mut self) {
        let core = &mut self.core;
        if core.survivor().is_none() {
            return;
        }
        // Rule 3: the driver has removed the recovery mark from the disk, so a restart cannot make this node alone
        // again.
        if core.is_alone() && !self.shared.is_recovering() {
            tracing::info!("a second node has the data; every change needs a quorum again");
            core.require_quorum(self.config.vip_wait_ticks());
        }
        if !self.shared.names_survivor.load(Ordering::Relaxed) {
            // The entry of rule 5 is applied.
            core.forget_survivor();
            // Make that durable. After a crash, this store must still show a restored copy of the survivor that its
            // time alone has ended.
            self.actions.push(Action::RequestCheckpoint);
        } else if !core.reports_alone() && self.survivor_deletion_term != core.term() {
            // Rule 5: delete the record, once in each term. Only a leader's proposal succeeds. No request reads this
            // key, so the entry needs neither an active role nor the overlay.
            let effects = vec![Effect::Delete {
                key: key::own(key::SURVIVOR),
            }];
            let entry = Entry {
                term: Term(core.term()),
                effects,
            };
            if core.propose(entry.encode()).is_some() {
                self.survivor_deletion_term = core.term();
            }
        }
    }
}
