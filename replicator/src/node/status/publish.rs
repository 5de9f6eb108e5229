//! Builds the view, which is all that the rest of the daemon sees of the node.
//!
//! A *withdrawn* node has left the cluster until its next start (see `Node::withdraw`). The *gate* tells the FUSE
//! threads whether they may answer requests (see `write::gate`).

use super::view::{PeerView, View};
use crate::id::NodeId;
use crate::node::{Action, Node};
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;
use holdfast_storage::types::LogIndex;
use std::sync::Arc;

/// Changes that are not urgent (see `has_urgent_change`) are published at this interval.
const PUBLISH_EVERY_MS: u64 = 50;
/// An idle node publishes less often, because each view wakes several tasks and vip-agent.
const IDLE_PUBLISH_EVERY_MS: u64 = 400;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Publishes a new view if something important has changed, or if the last one is too old.
    pub(in crate::node) fn publish(&mut self) {
        if self.core.follows_other() {
            self.previous_leader_heard_ms = self.core.leader_heard_ms;
        }
        if self.has_urgent_change() || self.now.boot_ms >= self.view.at_ms + self.publish_interval_ms() {
            self.publish_now();
        }
    }

    /// Returns true if the published view is out of date in a way that must not wait for the interval.
    fn has_urgent_change(&self) -> bool {
        let shown = &self.view;
        shown.role != self.role
            || self.observed.has_changed
            || shown.role_epoch != self.epoch
            || shown.has_settled != self.core.has_settled()
            || shown.leader != self.known_leader()
            || shown.lease_until_ms != self.shared.gate.lease_until_ms()
            || shown.handover.is_some() != self.switchover.is_some()
    }

    fn publish_interval_ms(&self) -> u64 {
        if self.is_idle() {
            IDLE_PUBLISH_EVERY_MS
        } else {
            PUBLISH_EVERY_MS
        }
    }

    /// Returns true if the published view shows a settled cluster and only time has passed since.
    fn is_idle(&self) -> bool {
        let shown = &self.view;
        let core = &self.core;
        let is_settled = |(id, view): (&u64, &PeerView)| {
            let state = core.peer(*id).and_then(|peer| peer.state);
            let is_same = state.is_some_and(|state| {
                state.eligible == view.eligible && !state.forgetful && state.last_index == view.last_index
            });
            is_same
                && view.up
                && (view.eligible || core.priority_of(*id) == 0)
                && !view.unclean_start
                && self.peers.get(id).is_some_and(|now| now.up)
        };
        [shown.sequenced, shown.durable, shown.committed, shown.applied] == [core.last(); 4]
            && shown.leader.is_some()
            && shown.peers.iter().all(is_settled)
            && !(shown.unclean_start || self.sequencer.full || self.disk_trouble.is_some() || self.halted.is_some())
    }

    /// Returns the leader to show. A withdrawn node ignores its peers, so it cannot know who leads.
    fn known_leader(&self) -> Option<u64> {
        self.core.leader().filter(|_| !self.withdrawn)
    }

    /// Measures how far this node is behind the leader, and how far applying is behind this node's log.
    fn update_lag(&mut self) {
        let now_ms = self.now.boot_ms;
        let last = self.core.last();
        let leader = self.core.leader().and_then(|id| self.core.peer(id)?.state);
        let ahead = leader.filter(|leader| leader.last_index > last);
        self.lag
            .observe(now_ms, ahead.map_or(0, |leader| leader.lag_bytes.max(1)), last);
        if let Some(leader) = ahead {
            self.lag.note_leader_end(now_ms, leader.last_index);
        }
        if let Some(leader) = leader.filter(|_| self.lag.is_far()) {
            self.apply_buffer.missed_up_to(LogIndex(leader.last_index));
        }
        self.backlog.observe(now_ms, self.core.unapplied(), self.core.applied);
    }

    /// Copies what the core and `Lineage` know about each peer into its `PeerView`.
    fn update_peers(&mut self) {
        self.act_on_relations();
        for (id, view) in &mut self.peers {
            let Some(peer) = self.core.peer(*id) else { continue };
            view.heard_ms = peer.heard_ms;
            view.forgot = peer.forgot;
            view.stall = self.core.stall(*id);
            if let Some(state) = peer.state {
                view.last_index = state.last_index;
                view.eligible = state.eligible;
                view.unclean_start = state.forgetful;
                view.stop_order = state.stop_order;
            }
        }
    }

    /// Builds and publishes a new view, whether or not anything has changed.
    pub(in crate::node) fn publish_now(&mut self) {
        self.update_lag();
        self.update_peers();
        self.observed.has_changed = false;
        let placement = match &self.switchover {
            Some(running) => Some(running.facts.clone()),
            None => (!self.withdrawn).then(|| self.published_facts()),
        };
        let core = &self.core;
        let store = &self.shared.store;
        let switchover = self.switchover.as_ref().map(|running| {
            let to = self.name(NodeId(running.state.to));
            format!("{:?} to {to}", running.state.step).to_lowercase()
        });
        self.view = Arc::new(View {
            at_ms: self.now.boot_ms,
            boot: self.config.seed,
            role: self.role,
            hold_ms: self.config.hold_ms,
            stalled: self.stall.holds_role,
            writes_wait: self.stall.is_commit_late(),
            role_epoch: self.epoch,
            term: core.term(),
            leader: self.known_leader(),
            sequenced: core.last(),
            durable: core.durable(),
            committed: core.committed(),
            applied: store.applied().0,
            checkpointed: store.checkpointed().0,
            first: core.first(),
            lease_until_ms: self.shared.gate.lease_until_ms(),
            ungated_lease_until_ms: core.ungated_lease_until_ms().min(self.shared.gate.lease_until_ms()),
            idle_lease_until_ms: if self.leads_without_role() {
                core.lease_until_ms()
            } else {
                0
            },
            knows_only_gated_vips: core.knows_only_gated_vips(),
            vip_not_before_ms: self.vip_not_before_ms,
            has_settled: core.has_settled(),
            unclean_start: core.has_unclean_start(),
            alone: core.is_alone(),
            survivor: core.survivor(),
            has_second_replica: core.is_alone() && core.has_second_replica(),
            awaits_bootstrap: core.last() == 0 && core.data_elsewhere,
            awaited_for_bootstrap: self.peer_awaited_for_bootstrap(),
            durable_alone_ms: core.durable_alone_ms(),
            crashed_together_ms: core.crashed_together_ms(),
            peers: self.peers.clone(),
            stores: self.store_ids.fingerprints(),
            lag: self.lag,
            left_behind: core.left_behind(),
            halted: self.halted.clone(),
            out: self.withdrawn,
            disk: self.disk_trouble.clone(),
            full: self.sequencer.full,
            failover: self.failover.clone(),
            handover: switchover,
            has_room: self.has_room(),
            unapplied: self.backlog,
            room: self.room,
            shortage: self.sequencer.shortage,
            logs_floor: self.floors().logs_bytes,
            must_release_versions: self.must_release_versions(),
            growth: self.sequencer.growth,
            findings: self.own_findings(),
            placement: placement.map(Arc::new),
        });
        self.actions.push(Action::Publish(self.view.clone()));
    }
}
