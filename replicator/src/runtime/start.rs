//! Starts and stops a replica in the daemon: its store, its node, the worker threads and the network.

use super::clock;
use super::driver::{self, RealStopped};
use super::handle::Handle;
use super::net::Local;
use super::net::reach::{Reach, Reachable};
use super::net::retired::RetiredKeys;
use super::net::tls::Tls;
use super::register_file;
use super::threads::{self, Threads};
use super::watch::Watch;
use super::{RealShared, member_file, own_store, watchdog};
use crate::error::ReplicaError;
use crate::id::NodeId;
use crate::node::{Config, Limits, Node, Stopped, election_timeout};
use crate::write::space::Floors;
use holdfast_config::{Cluster, Timers};
use holdfast_storage::disk::lock::StoreLock;
use holdfast_storage::types::LogIndex;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;
use rand::RngExt as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The settings of one node, already validated.
#[derive(Clone, Debug)]
pub struct Options {
    pub store: PathBuf,
    /// The directory of the configuration, which is on a volume that is always mounted.
    pub beside: PathBuf,
    pub log_bytes: u64,
    pub floors: Floors,
    pub cluster: Cluster,
    /// This node's index in `cluster.nodes`.
    pub this: usize,
    pub tls: holdfast_config::Tls,
    pub timers: Timers,
    pub vip_wait: Duration,
    /// How long the PBX's units may take to stop, one after the other.
    pub units_stop: Duration,
    pub needs_agent: bool,
    /// True if there is a virtual IP to hold.
    pub has_vip: bool,
    /// True if this node has priority 0.
    pub never_serves: bool,
}

impl Options {
    pub(super) fn id(&self) -> NodeId {
        NodeId(self.this as u64 + 1)
    }

    pub(super) fn own(&self) -> &holdfast_config::Node {
        &self.cluster.nodes[self.this]
    }

    /// Returns the other two nodes, with their Raft ids.
    fn peers(&self) -> impl Iterator<Item = (u64, &holdfast_config::Node)> {
        (1..).zip(&self.cluster.nodes).filter(|(id, _)| *id != self.id().0)
    }

    fn node_config(&self) -> Config {
        let ms = |duration: Duration| duration.as_millis() as u64;
        let timers = &self.timers;
        let names = self.cluster.nodes.iter().map(|node| node.name.clone());
        Config {
            id: self.id(),
            names: (1..).map(NodeId).zip(names).collect(),
            tick_ms: ms(timers.tick),
            heartbeat_ticks: timers.heartbeat_ticks,
            election_ticks: timers.election_ticks,
            lease_ms: ms(timers.lease()),
            grace_ms: ms(timers.grace),
            hold_ms: ms(timers.hold),
            unclean_wait_ms: ms(timers.unclean_wait),
            vip_wait_ms: ms(self.vip_wait),
            units_stop_ms: ms(self.units_stop),
            disk_stall_ms: ms(timers.disk_stall),
            needs_agent: self.needs_agent,
            has_vip: self.has_vip,
            never_serves: self.never_serves,
            was_member: member_file::is_recorded(&self.beside, &self.cluster.id),
            seed: rand::rng().random(),
            floors: self.floors,
            limits: Limits::default(),
            observe: false,
        }
    }

    /// Describes this node to the network layer.
    fn local(&self, shared: &RealShared, joined: LogIndex, reach: Reachable) -> Local {
        Local {
            cluster_id: self.cluster.id.clone(),
            node: self.own().name.clone(),
            id: self.id().0,
            store_id: shared.store_id.clone(),
            joined: joined.0,
            lineage: shared.lineage.clone(),
            timing: self.node_config().timing(),
            bind: self.own().address,
            peers: self.peers().map(|(id, node)| (id, node.name.clone())).collect(),
            reach,
        }
    }
}

/// A running replica.
pub struct Replica {
    pub handle: Handle,
    /// Tells the network layer about new addresses and certificates.
    pub reach: watch::Sender<Arc<Reach>>,
    driver: JoinHandle<RealStopped>,
    threads: Threads,
    /// Dropping this ends the watchdog.
    watchdog: SyncSender<()>,
    store_lock: StoreLock,
}

impl Replica {
    /// Opens the store, and starts the node, its workers and its connections.
    pub fn start(options: &Options) -> Result<Self, ReplicaError> {
        // Opening the store removes its clean-stop mark, and a failure after that would look like a crash at the next
        // start. The steps that can fail without an open store therefore come first.
        let files = &options.tls;
        let tls = Tls::load(&files.ca, &files.cert, &files.key, RetiredKeys::default())?;
        let store_lock = own_store::lock(options)?;
        let listener = bind(options.own().replication())?;
        // This only checks that the file is readable. `Node::start` reads it again.
        election_timeout::recorded_ms(&own_store::open_disk(options)?)?;
        let opened = own_store::open(options)?;
        tracing::info!(
            last = %opened.recovered.last, checkpoint = %opened.checkpoint, clean = opened.clean, "the store is open"
        );
        if let Some(torn) = &opened.recovered.torn {
            tracing::warn!(torn, "the end of the log was truncated");
        }
        let store_ids = own_store::store_ids(options)?;
        let joined = opened.identity.joined;
        let config = options.node_config();
        let started = Node::start(config, opened, store_ids, clock::now(), clock::slewed_ppm())?;
        let node = started.node;
        let shared = node.shared().clone();

        // Load the retired keys before any connection is made, so that a replaced machine is refused from the start.
        tls.retired.set(register_file::retired_keys(&options.store));
        let members = options.peers().filter(|(_, node)| !node.removed);
        let addresses = members.map(|(id, node)| (id, node.replication())).collect();
        let (reach, reachable) = watch::channel(Arc::new(Reach {
            addresses,
            tls,
            rate_limit: None,
        }));
        let local = Arc::new(options.local(&shared, joined, Reachable(reachable)));

        // The consensus thread starts last, because it needs the workers' queues.
        let (to_node, reports) = mpsc::unbounded_channel();
        let reader = &started.reader;
        let (threads, workers) = Threads::start(started.log, started.apply, started.checkpoint, reader, &to_node)?;
        let ticks = Arc::new(AtomicU64::new(0));
        let (watchdog, stopped) = sync_channel(0);
        let watched = ticks.clone();
        threads::spawn("hf-watchdog", move || watchdog::run(&watched, &stopped))?;
        let (to_driver, control) = mpsc::unbounded_channel();
        let (view, view_receiver) = watch::channel(node.view().clone());
        let node = Arc::new(Mutex::new(Some(node)));
        let setup = driver::Setup {
            node: node.clone(),
            tick: options.timers.tick,
            control,
            reports,
            workers,
            view,
            ticks,
        };
        Ok(Self {
            driver: driver::spawn(setup, local, listener)?,
            handle: Handle::new(to_driver, node, shared, Watch::new(view_receiver)),
            reach,
            threads,
            watchdog,
            store_lock,
        })
    }

    /// Returns false if the consensus thread has ended.
    pub fn is_running(&self) -> bool {
        !self.driver.is_finished()
    }

    /// Stops the node, syncs the log, and applies and checkpoints what is committed. It leaves the clean-stop mark
    /// unless this node may still lack entries that it had confirmed.
    pub fn stop(self) -> Result<(), ReplicaError> {
        self.handle.stop();
        // Stop the watchdog before waiting. The ticks end now, and syncing what is left may take long.
        drop(self.watchdog);
        let panicked = |_| ReplicaError::Thread("hf-loop", std::io::Error::other("it panicked"));
        let outcome = match self.driver.join().map_err(panicked)? {
            Stopped::Superseded => Ok(()),
            Stopped::DiskFailed => Err(ReplicaError::DiskFailed),
            Stopped::Draining(shutdown) => self.threads.join().and_then(|()| shutdown.finish(boottime_ms())),
        };
        // Unlock the store last, so that no other process opens it during the final writes.
        drop(self.store_lock);
        outcome
    }
}

fn bind(address: SocketAddr) -> Result<std::net::TcpListener, ReplicaError> {
    let failed = |source: std::io::Error| match source.kind() {
        std::io::ErrorKind::AddrNotAvailable => ReplicaError::NotHere(address),
        std::io::ErrorKind::AddrInUse => ReplicaError::Taken(address),
        _ => ReplicaError::Listen(address, source),
    };
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None).map_err(failed)?;
    socket.set_reuse_address(true).map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    socket.bind(&address.into()).map_err(failed)?;
    socket.listen(64).map_err(failed)?;
    Ok(socket.into())
}
