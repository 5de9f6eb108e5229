//! Collects the free space of all three nodes for the rules in `write::space`.
//!
//! The *reserve* is free space of the size of the log, which is kept for applying entries. A node's *headroom* is its
//! free space above the reserve, or less if inodes are scarcer. A *floor* is the headroom below which snapshots, logs
//! or new recordings give way (docs/configuration.md).

use crate::id::NodeId;
use crate::node::Node;
use crate::raft::core::OwnSpace;
use crate::write::space::{Floors, headroom};
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

impl<D: Disk, M: Meta> Node<D, M> {
    /// Decides which changes still fit on this node and on the standby with more space. A write needs both disks.
    pub(in crate::node) fn update_room(&mut self) {
        let Some(space) = self.probe.space else { return };
        let reserve = self.shared.log_bytes;
        // Overwrites may use half of the reserve, but must stay clear of the quarter at which applying stops.
        let overwrite_reserve = (reserve / 2).max(reserve / 4 + self.config.limits.in_flight_bytes);
        let own = OwnSpace {
            free: space.above(reserve),
            spare: space.above(overwrite_reserve),
            headroom: headroom(space, reserve),
            total: space.total,
        };
        self.own_space = Some(own);
        self.advertise();

        let core = &self.core;
        let applied = self.probe.applied;
        self.room = core.least_room((own.free, applied), |state| state.store_free);
        self.sequencer.full = self.room == 0;
        self.sequencer.spent = core.least_room((own.spare, applied), |state| state.store_spare) == 0;
        let least = core.least_room((own.headroom, applied), |state| {
            state.store_headroom.unwrap_or(state.store_free)
        });
        self.sequencer.shortage = self.floors().shortage(least);
    }

    /// Returns true unless the store is known to be below its reserve.
    pub(in crate::node) fn has_room(&self) -> bool {
        let reserve = self.shared.log_bytes;
        let has_room = |space: holdfast_storage::disk::Space| space.total == 0 || space.above(reserve) > 0;
        self.probe.space.is_none_or(has_room)
    }

    /// Returns true if this node's disk is too full for new recordings.
    pub(in crate::node) fn is_below_floor(&self) -> bool {
        let is_short = |headroom| headroom == 0 || headroom < self.floors().recordings_bytes;
        self.own_space
            .is_some_and(|own| own.total > 0 && is_short(own.headroom))
    }

    /// Returns true if this node is out of room and a handover would restore the writes.
    pub(in crate::node) fn is_only_full_node(&self) -> bool {
        let known = self.own_space.map(|own| own.headroom).zip(self.standby_headrooms());
        known.is_some_and(|(own, standbys)| {
            self.floors()
                .switchover_restores_writes(own, standbys, self.shared.log_bytes)
        })
    }

    /// Returns true if the kept versions of recordings must be deleted to free space. A deletion cannot be undone, so
    /// one standby below the floor is no reason, even while the other one is away.
    pub(in crate::node) fn must_release_versions(&self) -> bool {
        let is_short = |headroom| headroom < self.floors().snapshots_bytes;
        self.room == 0
            || self.own_space.is_some_and(|own| is_short(own.headroom))
            || self
                .standby_headrooms()
                .is_some_and(|both| both.into_iter().all(is_short))
    }

    /// Returns the floors, fitted to the smallest volume of the three nodes, so that a failover does not change what is
    /// refused or deleted.
    pub(in crate::node) fn floors(&self) -> Floors {
        let peers = self
            .config
            .peers()
            .filter_map(|NodeId(id)| self.core.peer(id)?.state?.store_total);
        let own = self.own_space.map(|own| own.total);
        self.config.floors.fitted(peers.chain(own).min().unwrap_or(0))
    }

    /// Returns `None` unless both standbys are present, are up to date and report their headroom.
    fn standby_headrooms(&self) -> Option<[u64; 2]> {
        let mut headrooms = self.config.peers().filter_map(|NodeId(id)| {
            let state = self.core.peer(id)?.state?;
            let headroom = self.core.room(state.store_headroom?, state.applied);
            self.core.could_vote(id, self.now.boot_ms).then_some(headroom)
        });
        Some([headrooms.next()?, headrooms.next()?])
    }
}
