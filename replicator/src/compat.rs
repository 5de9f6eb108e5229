//! Keeps the released paths, names and signatures working. New code must not use this module.

mod standby;

use crate::exchange::Local;
use crate::integrity::Write;
use crate::node::lineage::{Introduction, Lineage};
use crate::node::store_ids::StoreIds;
use crate::raft::core::Core;
use crate::raft::memory_log::OldEntries;
use crate::raft::wire::PeerMessage;
use crate::runtime::handle::Handle;
use crate::{NodeId, node::Recipient};
use holdfast_proto::control::NodeStatus;
use holdfast_proto::history::Stage;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::check::Part;
use holdfast_storage::integrity::repair::{Block, Key, Mended};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::Meta;
use holdfast_storage::open::recover;
use holdfast_storage::types::{LogIndex, Term};
use tokio::sync::mpsc;

impl<O: OldEntries> Core<O> {
    /// Does what `on_persisted` does, without the proof that the log was synced.
    pub fn persisted(&mut self, number: u64) -> Vec<(u64, PeerMessage)> {
        self.release_held(number)
    }
}

impl Lineage {
    /// Does what `meet` does, for a peer that reports no standing.
    pub fn admits(&self, peer: &str, history: u64, succeeds: &[u64], now_ms: u64) -> bool {
        let theirs = Introduction {
            history,
            succeeds: succeeds.to_vec(),
            ..Introduction::default()
        };
        self.meet(0, peer, &theirs, now_ms)
    }

    /// Returns true if a node with this history, which may serve alone, is on another side than this one.
    pub fn is_foreign(&self, history: u64, is_alone: bool) -> bool {
        self.is_other(history) || (is_alone && self.history() != 0 && self.stage() == Stage::Quorum)
    }
}

impl StoreIds {
    /// Ignores a peer until its next handshake, whatever its store id.
    pub fn set_apart(&mut self, peer: u64) {
        self.distrust_shown(peer);
    }
}

impl<D: Disk, M: Meta> Local<'_, D, M> {
    /// Returns true if this node must take nothing from the peer with this status.
    pub fn is_foreign(&self, from: NodeId, status: &NodeStatus) -> bool {
        !self.may_adopt(from, status)
    }
}

impl Handle {
    /// Records on disk that this replica is superseded, so that the next start knows it without contacting a peer.
    pub fn note_outlived(&self, by: &str) -> Result<(), StoreError> {
        recover::outlive(self.store().data.disk(), by)
    }

    /// Records on disk which node has the data, so that two nodes with empty stores do not create a new file system.
    pub fn note_elsewhere(&self, at: &str) -> Result<(), StoreError> {
        recover::note_elsewhere(self.store().data.disk(), at)
    }

    /// Does what `switch_over` does, and returns the error as text.
    pub async fn hand_over(&self, to: Option<String>) -> Result<String, String> {
        self.switch_over(to).await.map_err(|error| error.to_string())
    }

    /// Does what `begin_check` does, with plain numbers and the error as text.
    pub async fn check(&self, part: CheckPart) -> Result<(u64, mpsc::UnboundedReceiver<(u64, Part)>), String> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let index = self.sequence_check(part, Box::new(PlainIds(sender))).await;
        Ok((index.map_err(|error| error.to_string())?.0, receiver))
    }

    /// Does what `write_repair` does with `Write::Corrupt`.
    pub async fn mend_damaged(&self, as_of: Option<LogIndex>, blocks: Vec<Block>) -> Option<Vec<Mended>> {
        self.write_repair(Write::Corrupt(as_of, blocks)).await
    }

    /// Does what `write_repair` does with `Write::Divergent`.
    pub async fn mend_blocks(&self, term: u64, as_of: LogIndex, blocks: Vec<Block>) -> Option<Vec<Mended>> {
        self.write_repair(Write::Divergent(Term(term), as_of, blocks)).await
    }

    /// Does what `write_repair` does with `Write::Keys`.
    pub async fn mend_keys(&self, term: u64, as_of: LogIndex, keys: Vec<Key>) -> Option<Vec<Mended>> {
        self.write_repair(Write::Keys(Term(term), as_of, keys)).await
    }
}

struct PlainIds(mpsc::UnboundedSender<(u64, Part)>);

impl Recipient<(NodeId, Part)> for PlainIds {
    fn send(&mut self, (id, part): (NodeId, Part)) {
        let _ = self.0.send((id.0, part));
    }

    fn is_gone(&self) -> bool {
        self.0.is_closed()
    }
}

/// The crate's root re-exports these.
pub mod paths {
    pub use crate::node::last_changed::last_changed;
    pub use crate::node::{disk_health, dropped, lag, lineage};
    pub use crate::raft::{core, lease, memory_log, unclean_start as forgetful, wire};
    pub use crate::runtime::{clock, net, resync as copy};
    pub use crate::write::{linger, request as api, sequencer};

    pub mod batch {
        pub use crate::node::worker::log_batch::*;
    }

    pub mod fitness {
        pub use crate::node::eligibility::{Eligibility as Fitness, *};
    }

    pub mod gather {
        pub use crate::write::group_commit::GroupCommit as Gather;
    }

    pub mod handover {
        pub use crate::node::switchover::{Switchover as HandOver, *};
    }

    pub mod pace {
        pub use crate::node::worker::checkpoint_schedule::{CheckpointSchedule as Pace, *};
    }

    pub mod pins {
        pub use crate::node::store_ids::{StoreIds as Pins, *};
    }

    pub mod roles {
        pub use crate::node::role::*;
        pub use crate::write::epoch::RoleEpoch as Reign;
    }

    pub mod synced {
        pub use crate::write::fsync_cache::FsyncCache as Synced;
    }

    pub mod unapplied {
        pub use crate::write::apply_buffer::ApplyBuffer as Unapplied;
    }

    pub mod urgency {
        pub use crate::write::fsync_predictor::FsyncPredictor as Urgency;
    }

    pub mod view {
        pub use crate::node::view::*;
        pub use crate::runtime::watch::Watch;
    }
}
