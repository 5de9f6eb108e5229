//! Begins and ends the active role on this node, as `Role::step` decides.
//!
//! A *promotion* is the step from leader to active node. The daemon sees `Role::Promoting` in the view, mounts the file
//! system and reports `Command::Mounted`. When it sees `Role::Lost`, it *fences* the role by aborting the mount and
//! killing the PBX, and reports `Command::Fenced`.
//!
//! The *gate* tells the FUSE threads whether they may answer requests (see `write::gate`).

use crate::node::role::{Facts, Role};
use crate::node::status::view::Failover;
use crate::node::{Node, SwitchoverError};
use crate::raft::core::Core;
use crate::raft::memory_log::OldEntries;
use crate::write::epoch::RoleEpoch;
use holdfast_health::placement::{self, Claim, Reason};
use holdfast_storage::apply::Committed;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::admission;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::{Meta, key};
use holdfast_storage::plan;
use holdfast_storage::resync::history_of_root;
use holdfast_storage::types::{Ino, LogIndex, Term};
use std::sync::Arc;

impl<O: OldEntries> Core<O> {
    /// Collects the facts on which the next step of this node's role depends.
    pub fn facts_for(&self, role: Role, now_ms: u64, eligible: bool) -> Facts {
        let has_voted_since = self.term() > role.term() && self.voted_for_other();
        Facts {
            now_ms,
            term: self.term(),
            leader: self.is_leader(),
            own_term_applied: self.has_applied_own_term(),
            other_elected: role.term() > 0 && (self.follows_other() || has_voted_since),
            before_own_term: self.before_own_term(),
            lease_until_ms: self.lease_until_ms(),
            eligible,
            ..Facts::default()
        }
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Advances the active role by one step, and acts on the change.
    pub(in crate::node) fn step_role(&mut self) {
        // Ask first whether this node should take the role. A leader that should not may pass the leadership on here.
        let start_facts = self.fill_vacancy();
        let previous = self.role;
        let facts = self.core.facts_for(previous, self.now.boot_ms, start_facts.is_some());
        let facts = Facts {
            stalled: self.stall.holds_role,
            pbx_abandoned: self.agent.ends_hold,
            ..facts
        };
        let role = previous.step(&facts, self.suspension_ms());
        self.role = role;
        // A leader that has had a role in this term may have had the VIP, so it must not relay (see
        // `raft::core::relay`).
        if previous != Role::None || role != Role::None {
            self.core.note_role();
        }

        // The FUSE threads read the gate before each reply. It is updated in every round, because the lease changes
        // even if the role does not.
        self.update_deadline_clock(facts.lease_until_ms);
        let gate = &self.shared.gate;
        gate.set_lease(if role == Role::None { 0 } else { facts.lease_until_ms });
        gate.set_serving(role.accepts() && self.switchover_allows_requests());
        // Rounds are frequent, so `advertise` is called only for a change.
        let is_suspended = matches!(role, Role::Suspended { .. });
        if is_suspended != self.suspended_in_last_round {
            self.suspended_in_last_round = is_suspended;
            self.advertise();
        }
        if role == previous {
            return;
        }
        match role {
            Role::Promoting { term } => self.promote(term, start_facts),
            // The suspended role has only moved into a new term.
            Role::Suspended { .. } if matches!(previous, Role::Suspended { .. }) => {}
            Role::Suspended { .. } if facts.stalled => {
                tracing::warn!(
                    "suspended: nothing is committed, because disks stall or a peer must catch up; requests wait"
                );
            }
            Role::Suspended { .. } => {
                tracing::warn!("suspended: there is no quorum; requests wait");
                self.cancel_switchover(SwitchoverError::LeaseExpired);
            }
            Role::Active { term } => tracing::info!(term, "the lease is renewed"),
            Role::Lost { term } => {
                tracing::warn!(term, "the active role is lost");
                self.end_role();
            }
            Role::None | Role::HandOver { .. } => {}
        }
    }

    /// Begins the active role in this term. `start_facts` has the facts on which this node decided to take it.
    fn promote(&mut self, term: u64, start_facts: Option<placement::Facts>) {
        let now_ms = self.now.boot_ms;
        let given_by = self.core.given_by();
        let relay = given_by.and_then(|(_, handover)| handover.relay);
        self.vip_not_before_ms = now_ms.saturating_add(self.core.address_wait_ms(self.config.vip_wait_ms));

        // For status, the outage began when the previous leader reported the end of its service, or else when that
        // leader was last heard.
        let outage = self.core.handover_outage();
        let (began_ms, detected_ms) = outage.unwrap_or((self.previous_leader_heard_ms, self.core.campaign_ms));

        // Find out whether a fault has brought the role here. `place` takes that into account before the next move.
        let is_chosen = start_facts.as_ref().is_some_and(is_chosen_by_previous_leader);
        let handover = given_by.map(|(_, handover)| handover).filter(|_| is_chosen);
        let handover_facts =
            handover.and_then(|handover| serde_json::from_str::<placement::Facts>(&handover.facts).ok());
        let cause = match handover_facts.as_ref().map(|facts| placement::place(facts).reason) {
            Some(Reason::Fault(finding)) => Some(finding),
            _ => None,
        };
        self.moves.came_for = cause.map(|finding| (finding, now_ms));

        // A leader that only relayed the leadership never served, so status does not name it as the previous active
        // node.
        let given_by = given_by.filter(|_| relay.is_none());
        self.served_ms = now_ms;
        self.failover = Some(Failover {
            term,
            began_ms,
            detected_ms,
            is_begin_reported: outage.is_some(),
            lease_ms: now_ms,
            from: given_by.map(|(id, _)| id),
            given_away: given_by.map(|(_, handover)| handover.reason.clone()),
            after_exit: relay.map_or(self.core.succeeds_exited_leader(), |relay| relay.after_exit),
            is_relayed: relay.is_some(),
            facts: handover_facts.or(start_facts).map(Arc::new),
            ..Failover::default()
        });

        // Reset the sequencer, and tie the cache of synced files to this role epoch.
        self.sequencer.end();
        self.sequencer.synced.begin(self.epoch);
        self.sync_requested_up_to = 0;
        tracing::info!(term, "elected; mounting the file system");
        // The first active node of a new cluster creates the root directory, and has it synced at once.
        if !self.has_root && self.sequence_internal(plan::root(self.now.wall)).is_some() {
            self.sequencer.predictor.now();
        }
    }

    /// Watches the committed entries for the creation of the root directory, so that a promotion need not ask the disk.
    /// A node is promoted only after all earlier entries have passed here or were in its store at the start.
    pub(in crate::node) fn watch_for_root(&mut self, committed: &[Committed]) {
        if self.has_root {
            return;
        }
        let entries = committed
            .iter()
            .filter_map(|entry| Entry::decode(entry.index, &entry.data).ok());
        let root = entries.flat_map(|entry| entry.effects).find_map(|effect| match effect {
            Effect::Put { key, value } if key == key::inode(Ino::ROOT) => Some(value),
            _ => None,
        });
        self.has_root = root.is_some();
        if let Some(root) = root.and_then(|value| Inode::decode(&value).ok()) {
            self.shared.lineage.note_committed_root(history_of_root(&root, 0));
        }
    }

    /// Returns true for a leader with a current replica that does not serve, such as one with priority 0.
    pub(in crate::node) fn leads_without_role(&self) -> bool {
        self.role == Role::None && self.halted.is_none() && self.core.has_applied_own_term()
    }

    /// Appends an entry that no client asked for. Returns `None` if the entry is refused, the log has no room, or this
    /// node does not lead.
    pub(in crate::node) fn sequence_internal(&mut self, effects: Vec<Effect>) -> Option<LogIndex> {
        let term = Term(self.core.term());
        let entry = Entry { term, effects };
        let encoded =
            admission::admit(&entry).inspect_err(|why| tracing::error!(%why, "refused an internal log entry"));
        let index = self.core.propose(encoded.ok()?)?;
        // Without a role the entry stays out of the overlay, because only the end of a role would remove it from there
        // if it were never committed.
        if self.role != Role::None {
            self.shared.store.overlay.sequence(index, &entry.effects);
        }
        Some(index)
    }

    /// Records the time of a phase of the current promotion, the first time that it is reached. `phase` selects the
    /// field.
    pub(in crate::node) fn record_failover_time(&mut self, phase: impl FnOnce(&mut Failover) -> &mut u64) {
        if let Some(failover) = &mut self.failover
            && failover.term == self.core.term()
        {
            let at_ms = phase(failover);
            if *at_ms == 0 {
                *at_ms = self.now.boot_ms;
            }
        }
    }

    /// Completes the promotion. A report about the mount of an earlier role is ignored.
    pub(in crate::node) fn on_mounted(&mut self, epoch: RoleEpoch, term: u64) {
        if epoch == self.epoch && self.role == (Role::Promoting { term }) {
            self.role = Role::Active { term };
            self.record_failover_time(|failover| &mut failover.mounted_ms);
            tracing::info!(term, "active");
        }
    }

    /// Ends the role because another program has removed its mount.
    pub(in crate::node) fn on_mount_ended(&mut self, term: u64) {
        if self.role.accepts() && self.role.term() == term {
            tracing::error!(
                term,
                "the file system was unmounted or aborted by another program; the active role ends and starts again"
            );
            self.lose_role();
        }
    }

    /// Lets this node take a role again, once nothing uses the lost one.
    pub(in crate::node) fn on_fenced(&mut self, term: u64) {
        if self.role == (Role::Lost { term }) {
            self.role = Role::None;
            tracing::info!(term, "fenced; this node is a standby again");
        }
    }

    /// Gives up the role that this node has, if any. It stays lost until the daemon reports that it is fenced.
    pub(super) fn lose_role(&mut self) {
        if self.role != Role::None {
            self.role = Role::Lost { term: self.role.term() };
        }
        self.end_role();
    }

    /// Fails everything that waits under the current role, and begins the next role epoch.
    pub(in crate::node) fn end_role(&mut self) {
        // Close the gate first, so that no FUSE thread answers from the overlay after `end` has cleared it.
        self.shared.gate.set_serving(false);
        self.sequencer.end();
        self.core.role_ended();
        // Requests that are still on their way from the old mount fail from here on.
        self.epoch = self.epoch.next();
        self.parked.fail_all();
        self.cancel_switchover(SwitchoverError::RoleLost);
    }
}

/// Returns true if the facts show a leader that its predecessor has chosen, as opposed to one that won an election.
fn is_chosen_by_previous_leader(facts: &placement::Facts) -> bool {
    matches!(
        facts.role,
        placement::Role::Vacant {
            claim: Claim::Chosen,
            ..
        }
    )
}
