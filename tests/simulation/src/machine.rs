//! One machine: what outlives its processes (clock, disk, kernel), the processes themselves, and what the judges keep of it.

use super::agent::{Agent, Kernel};
use super::clock::Clock;
use super::disk::FaultyDisk;
use super::model::Files;
use super::promises::{Rot, Shadow};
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
use holdfast_replicator::resync::{OfferWatch, ResyncError};
use holdfast_storage::error::StoreError;
use holdfast_storage::log::Geometry;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open;
use holdfast_storage::resync;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{Ino, LogIndex};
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

/// What a daemon keeps in memory apart from its node. It is lost with the process.
#[derive(Default)]
pub struct Memory {
    pub offers: OfferWatch,
    /// Why it refused the last resync that it was offered.
    pub(super) refusal: Option<ResyncError>,
    pub damage: Rc<RefCell<Damage>>,
    pub digests: DigestWatch,
    pub is_verifying: bool,
    pub trust: Trust,
    /// The trust that the store has recorded.
    pub saved_trust: Trust,
    /// What it knows of each peer, in the order of the ids.
    pub heard: [Heard; 3],
}

#[derive(Default)]
pub struct Heard {
    pub status: Option<NodeStatus>,
    /// The last request for its status failed.
    pub is_silent: bool,
}

pub struct Machine {
    pub id: u64,
    pub clock: Clock,
    pub disk: FaultyDisk,
    pub meta: SimMeta,
    pub store_ids: StoreIdFile,
    /// These take effect at the next start.
    pub timers: Timers,
    /// A change to or from 0 takes effect at the next start.
    pub priority: u32,
    /// The findings whose causes are not simulated.
    pub findings: holdfast_placement::Findings,
    pub geometry: Geometry,
    pub kernel: Kernel,
    pub daemon: Option<Daemon>,
    /// Counts starts; events of an earlier one are void.
    pub start: u64,
    pub agent: Option<Agent>,
    pub agent_start: u64,
    /// When the last of what agent and daemon said to each other arrives: nothing overtakes that.
    pub agent_heard_us: u64,
    pub agent_hears_us: u64,
    /// The start of the agent and the boot number of the daemon that spoke to it last.
    pub followed_boot: Option<(u64, u64)>,
    /// The PBX's unit runs, whoever looks at it.
    pub unit_runs: bool,
    /// Another node has acknowledged a request since the unit was frozen.
    pub is_unit_superseded: bool,
    /// Until then it doesn't start.
    pub pbx_broken_until_us: u64,
    /// Last entry that its process had applied when it ended.
    pub applied_before: u64,
    /// Until then the process gets no processor.
    pub daemon_frozen_us: u64,
    pub agent_frozen_us: u64,
    /// Until then the disk completes nothing.
    pub disk_held_us: u64,
    /// Not started before.
    pub away_until_us: u64,
    /// Reads of its data fail, or did.
    pub has_faulty_reads: bool,
    pub rot: Rot,
    /// All that it ever confirmed is on its disk: false from the loss of a disk until the copy is in order.
    pub whole: bool,
    /// Of what was acknowledged as received and isn't committed: what its log had when its last process ended.
    pub stored: BTreeMap<u64, u64>,
    pub shadow: Shadow,
    /// While it is active: the files as they are after all that is sequenced.
    pub sequenced: Option<Files>,
    /// Of this role: index, term, and the inodes that it touched, or names.
    pub role_ops: Vec<(u64, u64, Vec<Ino>, bool)>,
    pub memory: Memory,
    pub register: super::register::Handle,
    /// The membership in its configuration file, which outlasts a new disk.
    pub members: Members,
    /// Its own address at its last start.
    pub address: String,
    /// Its metadata was changed outside the log, here or on the source of its resync.
    pub is_tampered: bool,
    /// Its replica may have differed from the others at some time in this run.
    pub was_damaged: bool,
    /// The timeline of its store. A blank store stays in that of the previous one.
    pub timeline: usize,
    /// It got an empty store, and has neither been resynced nor committed an entry since.
    pub is_blank: bool,
    /// The last entry that it has committed.
    pub committed: u64,
    /// The last entry that it knew to be committed when it stopped for a resync.
    pub given_up: u64,
    /// Its log may lack entries that it has synced, because it was reverted or its disk lost a write.
    pub may_have_forgotten: bool,
    /// The record next to its configuration, which outlasts a new disk.
    pub was_member: bool,
    /// Its disk completes nothing until it is replaced.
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
            findings: holdfast_placement::Findings::NONE,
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
            rot: Rot::default(),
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
            is_blank: false,
            committed: 0,
            given_up: 0,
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
        self.rot.is_empty() && !self.is_tampered && !self.disk.is_harmed()
    }

    pub fn is_copying(&self) -> bool {
        matches!(self.daemon, Some(Daemon::Receiver(_)))
    }

    /// What `holdfast serve` does with what it finds: formats, goes on with a copy, or recovers.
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

    /// Its process is killed, or loses power, in the midst of whatever it does. `outstanding`: indexes that somebody cares for.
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

    /// Never for less than it is frozen already: its ticks are put off until then, and it would run without them.
    pub fn freeze_daemon(&mut self, until_us: u64) {
        self.daemon_frozen_us = self.daemon_frozen_us.max(until_us);
    }

    pub fn freeze_agent(&mut self, until_us: u64) {
        self.agent_frozen_us = self.agent_frozen_us.max(until_us);
    }

    /// What is left when its process is gone.
    pub fn forget_process(&mut self, power: bool, random: &mut Random) {
        self.daemon = None;
        self.start += 1;
        self.rot.process_ended();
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

    /// It ends after a copy that it has finished and synced.
    pub fn forget_process_in_order(&mut self) {
        self.daemon = None;
        self.start += 1;
        self.disk.kill();
    }

    /// Another disk, with nothing on it.
    pub fn lose_disk(&mut self) {
        self.disk = FaultyDisk::default();
        self.meta = SimMeta::new();
        self.store_ids = StoreIdFile::default();
        self.rot = Rot::default();
        self.is_tampered = false;
        self.applied_before = 0;
        self.stored.clear();
        self.whole = false;
        self.is_blank = true;
        (
            self.committed,
            self.given_up,
            self.may_have_forgotten,
            self.has_hung_disk,
        ) = Default::default();
        self.register.restore(Default::default());
    }

    /// Whether its kernel has the VIP and no gate silences it.
    pub fn answers_for_vip(&self, now_us: u64) -> bool {
        self.kernel.holds(now_us) && !self.kernel.is_silenced(self.clock.at_ms(now_us))
    }

    /// Reads the clock of the requests' deadlines.
    pub fn deadline_clock_ms(&self, now_us: u64) -> u64 {
        let now_ms = self.clock.at_ms(now_us);
        self.replica()
            .map_or(now_ms, |replica| replica.shared.gate.deadline_clock_ms(now_ms))
    }

    pub fn valid_us(&self) -> u64 {
        self.clock.true_us(timers::VALID_MS)
    }
}
