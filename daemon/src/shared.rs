//! What the parts of the daemon share. Each piece of changing state has one owner that writes it, and a lock of its own
//! that is held for a few assignments only: never across I/O or an await, and never together with another.

mod agent;
mod mount;
mod peers;

pub(crate) use mount::{MountKind, end};
pub(crate) use peers::Heard;

use crate::changed_files::ChangedFiles;
use crate::integrity::Integrity;
use crate::live::Live;
use crate::monitor::Monitor;
use crate::orders::OrderBook;
use crate::repair::Scrubber;
use crate::resync;
use holdfast_config::{Config, Node};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::exchange::Local;
use holdfast_replicator::roles::Role;
use holdfast_replicator::view::View;
use holdfast_replicator::{Handle, NodeId};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::rocks::Rocks;
use std::sync::{Arc, Mutex};

pub(crate) struct Shared {
    /// As it was at the start; see `live` for what changes.
    pub(crate) config: Arc<Config>,
    pub(crate) live: Arc<Live>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) handle: Handle,
    /// The version of the stream that this daemon speaks.
    pub(crate) protocol: u32,
    pub(crate) started_ms: u64,
    pub(crate) orders: OrderBook,
    pub(crate) memory: crate::onsets::StatusMemory,
    pub(crate) reload: crate::reload::Reload,
    mount: Mutex<mount::MountState>,
    agent: Mutex<agent::AgentState>,
    peers: Mutex<peers::PeerState>,
    pub(crate) changed_files: ChangedFiles,
    pub(crate) scrubber: Scrubber,
    /// Whether `backup::watch` last saw an unfinished restore.
    pub(crate) is_restoring: std::sync::atomic::AtomicBool,
    pub(crate) space: crate::space::Warnings,
    pub(crate) snapshots: crate::snapshot::Registry,
    pub(crate) recordings: Arc<crate::recordings::Sessions>,
    pub(crate) integrity: Integrity,
    pub(crate) resync_refusal: resync::Refusal,
}

impl Shared {
    pub(crate) fn new(
        config: Arc<Config>,
        monitor: Arc<Monitor>,
        handle: Handle,
        protocol: u32,
    ) -> Result<Self, StoreError> {
        let live = monitor.live.clone();
        let recordings = crate::recordings::Sessions::new(
            handle.clone(),
            config.cluster.nodes[config.this].name.clone(),
            Arc::new(move || live.now().config.recordings.clone()),
            Arc::new(|part| tracing::error!(part, "a part of the daemon has panicked")),
        );
        Ok(Self {
            integrity: Integrity::open(&handle, NodeId(config.this as u64 + 1))?,
            orders: OrderBook::open(config.store.path.clone()),
            reload: crate::reload::Reload::default(),
            config,
            live: monitor.live.clone(),
            monitor,
            handle,
            protocol,
            started_ms: unix_ms(),
            memory: crate::onsets::StatusMemory::default(),
            mount: Mutex::default(),
            agent: Mutex::new(agent::AgentState::disconnected()),
            peers: Mutex::default(),
            changed_files: ChangedFiles::default(),
            scrubber: Scrubber::default(),
            is_restoring: false.into(),
            space: crate::space::Warnings::default(),
            snapshots: crate::snapshot::Registry::default(),
            recordings: Arc::new(recordings),
            resync_refusal: resync::Refusal::default(),
        })
    }

    /// Of all nodes that weren't removed.
    pub(crate) fn members(&self) -> Vec<String> {
        let current = self.live.now();
        let nodes = current.config.cluster.nodes.iter();
        nodes
            .filter(|node| !node.removed)
            .map(|node| node.name.clone())
            .collect()
    }

    pub(crate) fn node(&self) -> &Node {
        &self.config.cluster.nodes[self.config.this]
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.config.this as u64 + 1)
    }

    pub(crate) fn id_of(&self, name: &str) -> Option<NodeId> {
        let mut nodes = (1..).map(NodeId).zip(&self.config.cluster.nodes);
        nodes.find(|(_, node)| node.name == name).map(|(id, _)| id)
    }

    /// The names of these nodes in alphabetical order.
    pub(crate) fn names_of(&self, nodes: &[NodeId]) -> Vec<String> {
        let mut names: Vec<_> = nodes.iter().map(|node| self.name_of(node.0)).collect();
        names.sort();
        names
    }

    /// Each group of nodes as in `n1+n3`.
    pub(crate) fn group_names(&self, groups: &[Vec<NodeId>]) -> Vec<String> {
        groups.iter().map(|nodes| self.names_of(nodes).join("+")).collect()
    }

    pub(crate) fn name_of(&self, id: u64) -> String {
        let node = usize::try_from(id)
            .ok()
            .and_then(|id| self.config.cluster.nodes.get(id.checked_sub(1)?));
        node.map_or_else(String::new, |node| node.name.clone())
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.handle.view().latest()
    }

    /// Returns this node as the status exchange sees it.
    pub(crate) fn local<'a>(&'a self, view: &'a View) -> Local<'a, RealDisk, Rocks> {
        Local {
            id: self.id(),
            shared: self.handle.shared(),
            view,
            members: self.live.now().members(),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(self.view().role, Role::Active { .. })
    }

    /// Name of the node that serves, as far as this one knows.
    pub(crate) fn active(&self) -> Option<String> {
        self.view().active(self.id()).map(|id| self.name_of(id.0))
    }
}
