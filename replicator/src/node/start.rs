//! Builds a node and its workers from an open store.

use super::active::findings::Observed;
use super::disk::disk_health::DiskHealth;
use super::disk::retention::Kept;
use super::history::lineage_files::LineageFiles;
use super::history::store_ids::StoreIds;
use super::role::Role;
use super::status::dropped::Drops;
use super::status::last_changed::BeforeCrash;
use super::status::view::View;
use super::worker::{ApplyWorker, CheckpointWorker, LogWorker, Reader};
use super::{AgentFacts, Config, Node, Shared, election_timeout};
use crate::error::ReplicaError;
use crate::raft::core::{Core, CoreConfig, CoreStart, Sizes};
use crate::raft::fingerprints::Fingerprints;
use crate::write::apply_buffer::ApplyBuffer;
use crate::write::epoch::RoleEpoch;
use crate::write::group_commit::GroupCommit;
use crate::write::sequencer::{Now, Sequencer};
use holdfast_storage::apply::Applier;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::open::recover;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::store::identity::hex;
use holdfast_storage::types::LogIndex;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The parts of a running replica. The driver runs each worker concurrently with the node.
pub struct Started<D: Disk, M: Meta> {
    pub node: Node<D, M>,
    pub log: LogWorker<D, M>,
    pub apply: ApplyWorker<D, M>,
    pub checkpoint: CheckpointWorker<D, M>,
    pub reader: Reader<D, M>,
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Builds the node and its workers. This call reads and writes the disk; the node takes part in consensus only
    /// afterwards. `slew_ppm` is as in `Event::Tick`.
    pub fn start(
        config: Config,
        opened: Opened<D, M>,
        store_ids: StoreIds,
        now: Now,
        slew_ppm: i64,
    ) -> Result<Started<D, M>, ReplicaError> {
        // After `holdfast recover --alone`, the metadata names the node that may serve without a quorum.
        let survivor = recover::survivor(&opened.store.meta)?;
        // Creating the applier loads the store's ancestry, which `begin_ancestry` and `build_shared` need.
        let applier = Applier::new(opened.store.clone(), opened.redo)?;
        opened.store.begin_ancestry(&opened.log.reader())?;
        let shared = Arc::new(build_shared(&opened, survivor.is_some())?);

        // Build the Raft core from what recovery has found.
        let core_config = core_config(&config, &shared, slew_ppm)?;
        let recovered = &opened.recovered;
        let core_start = CoreStart {
            hard_state: recovered.hard_state,
            last: recovered.last,
            checkpoint: opened.checkpoint,
            committed: open::stored(&opened.store)?,
            clean: opened.clean,
        };
        let mut core = Core::new(core_config, core_start, opened.log.reader(), now.boot_ms)?;
        // The store's ancestry covers only applied entries. Fork detection needs the rest of the log too.
        let logged = opened.store.ancestry().with_log(&opened.log.reader());
        core.fingerprints = Fingerprints {
            ancestry: logged.map_err(StoreError::from)?,
            hashes: opened.store.hashes.clone(),
        };
        core.set_vip_after_lease(config.vip_wait_ms);
        // A node that has ever known a file system must not create an empty one unasked (see `history::bootstrap`).
        core.data_elsewhere = config.was_member || shared.lineage.elsewhere().is_some();
        core.grace_ms = config.grace_ms;
        core.hold_ms = config.hold_ms;
        if let Some(survivor) = survivor {
            core.start_with_survivor(survivor, shared.is_recovering(), config.vip_wait_ticks());
        }
        // Keep the bypassed blocks that a peer may still ask for (see `disk::log_bypass`). This must be set before
        // the workers run.
        shared.store.placements.retain_after(core.needed_after());

        // The rest of the daemon sees this view until the node publishes its first one.
        let view = View {
            boot: config.seed,
            term: recovered.hard_state.term.0,
            sequenced: recovered.last.0,
            durable: recovered.last.0,
            committed: recovered.hard_state.commit.0,
            applied: opened.checkpoint.0,
            checkpointed: opened.checkpoint.0,
            first: recovered.first.0,
            alone: core.is_alone(),
            survivor,
            has_room: true,
            ..View::default()
        };
        let reader = Reader::new(shared.clone());
        let thresholds = config.limits.placement;
        let checkpoint = CheckpointWorker::new(shared.clone(), &config.limits);
        let observed = Observed::at_start(config.never_serves);
        let mut node = Self {
            sequencer: Sequencer::new(opened.store.clone(), shared.fsync_cache.clone()),
            fanout: Default::default(),
            group_commit: GroupCommit::new(&recovered.hard_state),
            apply_buffer: ApplyBuffer::new(shared.log_bytes),
            // One segment stays free, so that the node can always record a vote.
            log_capacity: shared.log_bytes - opened.log.geometry().segment_bytes,
            has_root: shared.lineage.history() != 0,
            probe: reader.probe(),
            shared: shared.clone(),
            config,
            core,
            store_ids,
            own_store: Default::default(),
            bootstrap_confirmed: false,
            now,
            actions: Vec::new(),
            started_ms: now.boot_ms,
            ticks: 0,
            role: Role::None,
            suspended_in_last_round: false,
            epoch: RoleEpoch::default(),
            failover: None,
            vip_not_before_ms: 0,
            previous_leader_heard_ms: 0,
            switchover: None,
            isolated_until_ms: 0,
            agent: AgentFacts::default(),
            observed,
            moves: Default::default(),
            survivor_deletion_term: 0,
            stall: Default::default(),
            served_ms: 0,
            serving_since_ms: None,
            divergent: None,
            disk_trouble: None,
            disk_distrusted_until_ms: 0,
            own_space: None,
            room: 0,
            halted: None,
            withdrawn: false,
            peers: BTreeMap::new(),
            parked: Default::default(),
            checks: Default::default(),
            has_more_output: false,
            is_sync_requested: false,
            sync_requested_up_to: 0,
            unreadable_logged_at_tick: 0,
            lag: Default::default(),
            backlog: Default::default(),
            view: Arc::new(view),
        };
        let apply = ApplyWorker::new(shared.clone(), applier);
        // The handshake needs this node's store state. That cannot wait for the first tick, because a peer may connect
        // before it. This is also the first call of `advertise`, so it must precede the first step.
        node.update_store_state();
        Ok(Started {
            node,
            apply,
            log: LogWorker::new(shared, opened.log, thresholds),
            checkpoint,
            reader,
        })
    }
}

/// Builds the state that the node shares with its workers. `names_survivor` is true if the metadata has the record of
/// `holdfast recover --alone`.
fn build_shared<D: Disk, M: Meta>(opened: &Opened<D, M>, names_survivor: bool) -> Result<Shared<D, M>, StoreError> {
    let last = opened.recovered.last;
    let interrupted_until = if opened.clean { LogIndex::ZERO } else { last };
    let is_recovering = recover::is_recovering(opened.store.data.disk())?;
    let (files, lineage) = LineageFiles::load(opened)?;
    Ok(Shared {
        store: opened.store.clone(),
        store_id: hex(&opened.identity.store),
        log: opened.log.reader(),
        log_bytes: opened.log.geometry().total_bytes(),
        gate: Arc::default(),
        lineage: Arc::new(lineage),
        health: DiskHealth::default(),
        kept: Kept::default(),
        last_before: last.max(opened.identity.joined),
        joined: opened.identity.joined,
        interrupted_until,
        recovering: AtomicBool::new(is_recovering),
        names_survivor: AtomicBool::new(names_survivor),
        lineage_files: Mutex::new(files),
        drops: Drops::default(),
        before_crash: BeforeCrash::new(&opened.log, interrupted_until),
        fsync_cache: Arc::default(),
        log_used: AtomicU64::new(opened.log.used()),
        log_written: AtomicU64::new(0),
        apply_queued: AtomicU64::new(0),
        apply_awaited: AtomicBool::new(false),
        may_bypass_log: AtomicBool::new(false),
    })
}

fn core_config<D: Disk, M: Meta>(
    config: &Config,
    shared: &Shared<D, M>,
    slew_ppm: i64,
) -> Result<CoreConfig, StoreError> {
    // The node must not vote until the promises that it made before this start have expired.
    let silent_ms = election_timeout::on_start(shared.store.data.disk(), config.election_ms())?;
    // That time must pass in real time, also while the kernel runs the clocks fast.
    let silent_ms = silent_ms + silent_ms * slew_ppm.max(0).cast_unsigned() / 1_000_000;
    Ok(CoreConfig {
        id: config.id.0,
        peers: config.peers().map(|peer| peer.0).collect(),
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        lease_ms: config.lease_ms,
        silent_ticks: u32::try_from(silent_ms.div_ceil(config.tick_ms)).unwrap_or(u32::MAX),
        unclean_wait_ms: config.unclean_wait_ms,
        seed: config.seed,
        sizes: Sizes::of_log(shared.log_bytes),
    })
}
