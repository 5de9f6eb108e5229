//! One simulated machine: its clock, disk and kernel, its processes, and what the simulator records about it to check
//! the invariants in `promises`.

use super::agent::{Agent, Kernel};
use super::clock::Clock;
use super::disk::FaultyDisk;
use super::model::Files;
use super::promises::{Corrupt, Shadow, StateBefore};
use super::random::Random;
use super::replica::Replica;
use super::resync::Receiving;
use super::store_id_file::StoreIdFile;
use super::{membership, timers};
use holdfast_config::Timers;
use holdfast_proto::control::{Members, NodeStatus};
use holdfast_replicator::NodeId;
use holdfast_replicator::error::ReplicaError;
use holdfast_replicator::integrity::{Damage, DigestWatch, Trust};
use holdfast_replicator::resync::{OfferWatch, OldState, ResyncError};
use holdfast_storage::error::StoreError;
use holdfast_storage::log::Geometry;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{Ino, LogIndex};
use holdfast_storage::{open, resync};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

pub enum Daemon {
    Replica(Box<Replica>),
    Receiver(Box<Receiving>),
}

impl Daemon {
    pub fn replica(&self) -> Option<&Replica> {
        match self {
            Self::Replica(replica) => Some(replica),
            Self::Receiver(_) => None,
        }
    }
}

/// The state that a daemon keeps in memory outside its `Node`. It is lost with the process.
#[derive(Default)]
pub struct Memory {
    pub offers: OfferWatch,
    /// Why the daemon refused the last resync that it was offered.
    pub(super) refusal: Option<ResyncError>,
    pub damage: Rc<RefCell<Damage>>,
    pub digests: DigestWatch,
    pub is_verifying: bool,
    pub trust: Trust,
    /// The value of `trust` that was last saved in the store.
    pub saved_trust: Trust,
    /// The latest status of each peer, indexed by node id minus one.
    pub heard: [Heard; 3],
}

#[derive(Default)]
pub struct Heard {
    pub status: Option<NodeStatus>,
    /// The last request for this peer's status failed.
    pub is_silent: bool,
}

pub struct Machine {
    pub id: u64,
    pub clock: Clock,
    pub disk: FaultyDisk,
    pub meta: SimMeta,
    pub store_ids: StoreIdFile,
    /// The configured timers. A change takes effect at the daemon's next start.
    pub timers: Timers,
    /// The configured priority. A change to or from 0 takes effect at the daemon's next start.
    pub priority: u32,
    /// Findings that the simulator assigns directly, because it does not simulate their causes.
    pub findings: holdfast_health::catalog::Findings,
    pub geometry: Geometry,
    pub kernel: Kernel,
    pub daemon: Option<Daemon>,
    /// Increases whenever the daemon starts or ends. Events that were scheduled under an earlier value are dropped.
    pub start: u64,
    pub agent: Option<Agent>,
    pub agent_start: u64,
    /// When the agent's latest message reaches the daemon. The next field is for the opposite direction. Later messages
    /// arrive after these times, which keeps them in order.
    pub agent_heard_us: u64,
    pub agent_hears_us: u64,
    /// The agent's start counter, and the boot number of the daemon that last sent a message to that agent.
    pub followed_boot: Option<(u64, u64)>,
    /// The PBX is running, whether or not an agent is.
    pub unit_runs: bool,
    /// Another node has acknowledged a request since the unit was frozen.
    pub is_unit_superseded: bool,
    /// Every start of the PBX fails until this time.
    pub pbx_broken_until_us: u64,
    /// The last entry that the previous daemon process had applied when it ended.
    pub applied_before: u64,
    /// The daemon gets no CPU time until this time.
    pub daemon_frozen_us: u64,
    pub agent_frozen_us: u64,
    /// The disk completes no I/O until this time.
    pub disk_held_us: u64,
    /// The daemon cannot be started before this time.
    pub away_until_us: u64,
    /// The disk returns I/O errors, or has done so since it was last repaired. Reads may therefore fail.
    pub has_faulty_reads: bool,
    pub corruption: Corrupt,
    /// The store has not been discarded. This is false from the loss of the disk or the start of a resync until the
    /// resync is complete.
    pub whole: bool,
    /// The index and term of each entry that was acknowledged as received, was not yet committed, and was in this
    /// machine's log when its last process ended.
    pub stored: BTreeMap<u64, u64>,
    pub shadow: Shadow,
    /// While the node is active, the model of the files with all sequenced changes applied.
    pub sequenced: Option<Files>,
    /// The operations sequenced since the node became active. Each has its index, its term, the inodes that it touched,
    /// and whether it changed a directory entry.
    pub role_ops: Vec<(u64, u64, Vec<Ino>, bool)>,
    pub memory: Memory,
    pub register: super::register::Handle,
    /// The membership in the machine's configuration file, which survives the replacement of the store's disk.
    pub members: Members,
    /// The address that the daemon took from the configuration at its last start.
    pub address: String,
    /// The metadata was changed without a log entry, either here or on the node from which this one was resynced.
    pub is_tampered: bool,
    /// The replica may have differed from the others at some time in this run.
    pub was_damaged: bool,
    /// The timeline of the store; see `promises::timeline`. An empty store keeps the timeline of the store that it
    /// replaced.
    pub timeline: usize,
    /// The timeline from which the store was last resynced. The entries that it awaits belong to that one.
    pub resync_timeline: usize,
    /// The machine got an empty store, and has neither been resynced nor committed an entry since.
    pub is_blank: bool,
    /// The index of the last entry that the node has committed.
    pub committed: u64,
    /// The last entry that the node had applied when it stopped for a resync, or 0 if that stop failed.
    pub given_up: u64,
    /// What the store held before its last resync, until the new state is complete.
    pub state_before_resync: Option<StateBefore>,
    /// The log may lack entries that the node has synced, because the machine was reverted or its log was damaged.
    pub may_have_forgotten: bool,
    /// The node has recorded that its cluster has a file system. The record is stored next to the configuration, so it
    /// survives the replacement of the store's disk.
    pub was_member: bool,
    /// The disk completes no I/O until it is replaced.
    pub has_hung_disk: bool,
    /// The snapshot to which an administrator may revert this machine.
    pub image: Option<super::revert::Image>,
}

impl Machine {
    pub fn new(id: u64, clock: Clock, geometry: Geometry) -> Self {
        Self {
            id,
            clock,
            disk: FaultyDisk::default(),
            meta: SimMeta::new(),
            store_ids: StoreIdFile::default(),
            timers: Timers::default(),
            priority: 1,
            findings: holdfast_health::catalog::Findings::NONE,
            geometry,
            kernel: Kernel::default(),
            daemon: None,
            start: 0,
            agent: None,
            agent_start: 0,
            agent_heard_us: 0,
            agent_hears_us: 0,
            followed_boot: None,
            unit_runs: false,
            is_unit_superseded: false,
            pbx_broken_until_us: 0,
            applied_before: 0,
            daemon_frozen_us: 0,
            agent_frozen_us: 0,
            disk_held_us: 0,
            away_until_us: 0,
            has_faulty_reads: false,
            corruption: Corrupt::default(),
            whole: true,
            stored: BTreeMap::new(),
            shadow: Shadow::default(),
            sequenced: None,
            role_ops: Vec::new(),
            memory: Memory::default(),
            register: super::register::Handle::default(),
            members: membership::initial(),
            address: String::new(),
            is_tampered: false,
            was_damaged: false,
            timeline: 0,
            resync_timeline: 0,
            is_blank: false,
            committed: 0,
            given_up: 0,
            state_before_resync: None,
            may_have_forgotten: false,
            was_member: false,
            has_hung_disk: false,
            image: None,
        }
    }

    pub fn replica(&self) -> Option<&Replica> {
        self.daemon.as_ref()?.replica()
    }

    pub fn receiver_mut(&mut self) -> Option<&mut Receiving> {
        match self.daemon.as_mut()? {
            Daemon::Replica(_) => None,
            Daemon::Receiver(receiver) => Some(receiver),
        }
    }

    pub fn knows_it_is_divergent(&self) -> bool {
        self.memory.trust.divergent.node == Some(NodeId(self.id))
    }

    pub fn is_undamaged(&self) -> bool {
        self.corruption.is_empty() && !self.is_tampered && !self.disk.is_harmed()
    }

    pub fn is_copying(&self) -> bool {
        matches!(self.daemon, Some(Daemon::Receiver(_)))
    }

    /// Starts the daemon as `holdfast serve` does. It formats an empty disk, continues an interrupted resync, or
    /// recovers the store.
    pub fn boot(&mut self, now_us: u64, random: &mut Random) -> Result<(), ReplicaError> {
        self.register.restart();
        self.start += 1;
        self.address = self.address_of(self.id).to_owned();
        let identity = match Identity::read(&self.disk)? {
            Some(identity) => identity,
            None => self.format(random)?,
        };
        self.daemon = Some(if resync::is_copying(&self.disk)? {
            self.stored.clear();
            Daemon::Receiver(Box::new(Receiving::open(
                self.id,
                &self.disk,
                &self.meta,
                self.geometry.total_bytes(),
                false,
                OldState::Keep,
            )?))
        } else {
            let mut config = timers::node_config(self.id, &self.timers, self.priority, random.next());
            config.was_member = self.was_member;
            let (disk, store_ids) = ((&self.disk, &self.meta), self.store_ids.load());
            let replica = Replica::start(config, disk, identity, store_ids, self.clock.read(now_us))?;
            self.memory.saved_trust = Trust::load(&self.disk, replica.shared.lineage.history(), NodeId(self.id))?;
            Daemon::Replica(Box::new(replica))
        });
        Ok(())
    }

    fn format(&self, random: &mut Random) -> Result<Identity, StoreError> {
        let mut store = [0; 16];
        store[..8].copy_from_slice(&random.next().to_le_bytes());
        let identity = Identity {
            cluster: "pbx".into(),
            node: format!("n{}", self.id),
            store,
            joined: LogIndex::ZERO,
        };
        open::format_as(&self.disk, &identity, self.geometry)?;
        Ok(identity)
    }

    /// Kills the daemon in the middle of its work, and also cuts the power if `power` is true. `outstanding` lists the
    /// log indexes whose terms are saved in `stored`.
    pub fn end(&mut self, power: bool, outstanding: &[u64], now_us: u64, random: &mut Random) {
        if let Some(Daemon::Replica(mut replica)) = self.daemon.take() {
            let held = |index: &u64| Some((*index, replica.shared.log.term(LogIndex(*index))?.0));
            self.stored = outstanding.iter().filter_map(held).collect();
            if random.chance(700) {
                replica.workers.die(&self.disk, self.clock.read(now_us).0, random);
            }
        }
        self.forget_process(power, random);
    }

    /// Freezes the daemon, but never shortens an earlier freeze. The daemon's timer ticks are already postponed to the
    /// end of that freeze, so a daemon that resumed sooner would run without ticks.
    pub fn freeze_daemon(&mut self, until_us: u64) {
        self.daemon_frozen_us = self.daemon_frozen_us.max(until_us);
    }

    pub fn freeze_agent(&mut self, until_us: u64) {
        self.agent_frozen_us = self.agent_frozen_us.max(until_us);
    }

    /// Discards all state that is lost with the daemon, or with the whole machine if `power` is true.
    pub fn forget_process(&mut self, power: bool, random: &mut Random) {
        self.daemon = None;
        self.start += 1;
        self.corruption.process_ended();
        (self.sequenced, self.memory) = Default::default();
        self.role_ops.clear();
        self.daemon_frozen_us = 0;
        if power {
            self.disk.crash(random.next());
            self.agent = None;
            self.agent_start += 1;
            self.agent_frozen_us = 0;
            self.unit_runs = false;
            self.kernel = Kernel::default();
        } else {
            self.disk.kill();
        }
        self.meta.crash(random.next());
    }

    /// Ends the daemon gracefully after a resync that it has finished and synced.
    pub fn forget_process_in_order(&mut self) {
        self.daemon = None;
        self.start += 1;
        self.disk.kill();
    }

    /// Replaces the disk with an empty one.
    pub fn lose_disk(&mut self) {
        self.disk = FaultyDisk::default();
        self.meta = SimMeta::new();
        self.store_ids = StoreIdFile::default();
        self.corruption = Corrupt::default();
        self.is_tampered = false;
        self.applied_before = 0;
        self.stored.clear();
        self.whole = false;
        self.is_blank = true;
        self.state_before_resync = None;
        (
            self.committed,
            self.given_up,
            self.may_have_forgotten,
            self.has_hung_disk,
        ) = Default::default();
        self.register.restore(Default::default());
    }

    /// Returns true if the kernel has the VIP and no gate silences it.
    pub fn answers_for_vip(&self, now_us: u64) -> bool {
        self.kernel.holds(now_us) && !self.kernel.is_silenced(self.clock.at_ms(now_us))
    }

    /// Reads the clock by which request deadlines are measured.
    pub fn deadline_clock_ms(&self, now_us: u64) -> u64 {
        let now_ms = self.clock.at_ms(now_us);
        self.replica()
            .map_or(now_ms, |replica| replica.shared.gate.deadline_clock_ms(now_ms))
    }

    pub fn valid_us(&self) -> u64 {
        self.clock.true_us(timers::VALID_MS)
    }
}
