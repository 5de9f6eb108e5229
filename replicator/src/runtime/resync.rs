//! Connects the state machines of [`crate::resync`] to a running replica and to the store on the real disk.

use crate::NodeId;
use crate::error::ReplicaError;
use crate::node::lineage_files::{never_rejoins, recorded_history};
use crate::resync::begin::begin_receiving;
use crate::resync::{
    Basis, COMMITTED_WITHIN, EndStep, Ending, OldState, ResyncError, Room, Session, Source, end_mark, finish,
};
use crate::runtime::handle::Handle;
use crate::runtime::own_store;
use crate::runtime::start::Options;
use holdfast_storage::disk::Disk as _;
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::recover::was_begun;
use holdfast_storage::resync::{GivenUp, Joint, Target, is_copying};
use holdfast_storage::store::identity::{Identity, hex};
use holdfast_system::clock::boottime_ms;
use rand::RngExt as _;

impl Handle {
    /// Returns true if the store's checksums certainly match its files, because redo has repeated whatever a crash
    /// interrupted and nothing has failed since. Call it after `Replica::stop`.
    pub fn is_sound(&self) -> bool {
        self.shared.is_intact_after_stop(&self.view.latest())
    }

    /// Describes the store that a resync of this node would replace.
    pub fn given_up(&self) -> GivenUp {
        self.shared.given_up(&self.view.latest())
    }

    /// Calls `decide` with this replica as it is now.
    pub fn as_source<T>(&self, decide: impl FnOnce(&Source<'_, RealDisk, Rocks>) -> T) -> T {
        decide(&self.shared.as_source(&self.view.latest(), boottime_ms()))
    }

    /// Keeps the log a while longer for a receiver. Call it at each of that receiver's requests.
    pub fn go_on_copy(&self, node: u64, basis: &Basis) {
        self.shared.kept.go_on(node, basis, boottime_ms());
    }

    /// Ends a pass of a resync on this node, the source, whose id is `own` (see [`Ending`]). Returns where the receiver
    /// continues in the log, or `None` if it needs another pass.
    pub async fn end_resync(&self, own: NodeId, session: Session) -> Result<Option<Joint>, ResyncError> {
        let mut ending = Ending::new(own, session);
        let mut watch = self.view.clone();
        loop {
            let step = ending.step(&self.shared.as_source(&watch.take(), boottime_ms()))?;
            match step {
                EndStep::Done(joint) => return Ok(joint),
                EndStep::Mark => {
                    let marked = self.begin_check(end_mark()).await;
                    let (index, _answers) = marked.map_err(|error| ResyncError::Reported(error.to_string()))?;
                    ending.marked(index, boottime_ms());
                }
                EndStep::Wait => {
                    if tokio::time::timeout(COMMITTED_WITHIN, watch.changed()).await == Ok(false) {
                        return Err(ResyncError::Stopping);
                    }
                }
            }
        }
    }
}

/// A node's store during a resync. Nothing else runs on it.
pub struct Receiver {
    pub target: Target<RealDisk, Rocks>,
    pub disk: RealDisk,
    identity: Identity,
    options: Options,
    _lock: StoreLock,
}

impl Receiver {
    /// True if the last resync of this node's store is unfinished, so that only a resync may open it.
    pub fn is_needed(options: &Options) -> Result<bool, ReplicaError> {
        if !options.store.exists() {
            return Ok(false);
        }
        let disk = own_store::open_disk(options)?;
        // After an interrupted forced recovery, leave the store to the ordinary start, which tells the operator what to
        // do.
        Ok(is_copying(&disk)? && !was_begun(&disk)?)
    }

    /// Returns the store's history if its metadata database is corrupt, and a resync may repair that. A store on which
    /// an operator must decide is left alone.
    pub fn history_to_repair(options: &Options) -> Option<u64> {
        Rocks::corruption_in(&options.store.join("meta"))?;
        let disk = own_store::open_disk(options).ok()?;
        let identity = Identity::read(&disk).ok()??;
        identity.must_be(&options.cluster.id, &options.own().name).ok()?;
        let needs_operator = never_rejoins(&disk, &identity).ok()? || was_begun(&disk).ok()?;
        recorded_history(&disk)
            .ok()
            .filter(|history| *history != 0 && !needs_operator)
    }

    /// Returns how much room is missing if the disk is too full for `open`, which can be repeated later.
    pub fn lack_of_room(options: &Options) -> Option<ResyncError> {
        let room = Room {
            space: own_store::open_disk(options).ok()?.space().ok()?,
            reserve: options.log_bytes,
            ..Room::default()
        };
        room.require_room_to_keep().err()
    }

    /// Locks and opens the store, and marks it as being resynced.
    ///
    /// `has_valid_checksums` is `Handle::is_sound` of the replica that ran on the store. If the checksums must be
    /// recomputed, `report_progress` receives the number of files read so far and their total.
    pub fn open(
        options: &Options,
        has_valid_checksums: bool,
        old_state: OldState,
        report_progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, ReplicaError> {
        let lock = own_store::lock(options)?;
        let disk = own_store::open_disk(options)?;
        let identity =
            Identity::read(&disk)?.ok_or_else(|| own_store::refusal(&options.store, "it is not formatted"))?;
        identity.must_be(&options.cluster.id, &options.own().name)?;
        let meta = Rocks::create_for_resync(&options.store.join("meta"))?;
        let store = (disk.clone(), meta);
        let own = options.id();
        let reserve = (old_state == OldState::Keep).then_some(options.log_bytes);
        Ok(Self {
            target: begin_receiving(store, &identity, own, reserve, has_valid_checksums, report_progress)?,
            disk,
            identity,
            options: options.clone(),
            _lock: lock,
        })
    }

    /// Completes the store, which can then be started.
    pub fn finish(self, joint: Joint) -> Result<(), ReplicaError> {
        let store: [u8; 16] = rand::rng().random();
        let store_ids = own_store::store_ids(&self.options)?;
        finish(self.target, store_ids, &self.identity, store, joint)?;
        tracing::info!(
            store = hex(&store),
            checkpoint = %joint.checkpoint,
            joined = %joint.joined,
            "the resync is complete"
        );
        Ok(())
    }
}
