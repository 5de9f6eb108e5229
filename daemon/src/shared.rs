//! What the parts of the daemon share: configuration, the replicator's handle, the mount, the agent's last
//! report, what the peers said last.

use holdfast_config::{Config, Node};
use holdfast_fuse_mount::Mounted;
use holdfast_proto::control::{self as proto, AgentReport, NodeStatus};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::roles::{Reign, Role};
use holdfast_replicator::view::View;
use holdfast_replicator::{AgentFacts, Handle, NodeId};
use holdfast_storage::error::StoreError;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::changed_files::ChangedFiles;
use super::integrity::Integrity;
use super::live::Live;
use super::orders::OrderBook;
use super::repair::Scrubber;
use super::resync;
use super::software;
use crate::orders;

pub(crate) struct Shared {
    /// As it was at the start; see `live` for what changes.
    pub(crate) config: Arc<Config>,
    pub(crate) live: Arc<Live>,
    pub(crate) handle: Handle,
    /// The version of the stream that this daemon speaks.
    pub(crate) protocol: u32,
    pub(crate) started_ms: u64,
    pub(crate) orders: OrderBook,
    pub(crate) memory: crate::onsets::StatusMemory,
    pub(crate) reload: crate::reload::Reload,
    inner: Mutex<Inner>,
    pub(crate) changed_files: ChangedFiles,
    pub(crate) scrubber: Scrubber,
    pub(crate) integrity: Integrity,
    pub(crate) resync_refusal: resync::Refusal,
}

#[derive(Default)]
pub(crate) struct Inner {
    pub(crate) mount: Option<(MountKind, Arc<Mounted>)>,
    pub(crate) mount_fault: Option<(String, u64)>,
    /// When something else last took the active mount away (CLOCK_BOOTTIME).
    pub(crate) mount_lost_ms: Option<u64>,
    /// The directories below the mount on which another file system is mounted.
    pub(crate) foreign_mounts: Vec<std::path::PathBuf>,
    /// The connected agent's last report; none while it isn't connected.
    pub(crate) agent: Option<AgentReport>,
    pub(crate) agent_gone_since: Option<u64>,
    /// What the node that was active last would start.
    active_software: Vec<proto::Software>,
    /// Per peer's name: its last answer.
    pub(crate) peers: BTreeMap<String, Heard>,
    /// Per peer's name: why it doesn't answer.
    pub(crate) silent: BTreeMap<String, String>,
}

/// What a peer said.
#[derive(Clone)]
pub(crate) struct Heard {
    pub(crate) status: NodeStatus,
    /// For people.
    pub(crate) unix_ms: u64,
    /// BOOTTIME, to tell old from new: the wall clock may step.
    pub(crate) at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountKind {
    /// Of this role.
    Active(Reign),
    Standby,
}

impl Shared {
    pub(crate) fn new(config: Arc<Config>, live: Arc<Live>, handle: Handle, protocol: u32) -> Result<Self, StoreError> {
        let inner = Inner {
            agent_gone_since: Some(unix_ms()),
            ..Inner::default()
        };
        Ok(Self {
            integrity: Integrity::open(&handle, NodeId(config.this as u64 + 1))?,
            orders: OrderBook::open(config.store.path.clone()),
            reload: crate::reload::Reload::default(),
            config,
            live,
            handle,
            protocol,
            started_ms: unix_ms(),
            memory: crate::onsets::StatusMemory::default(),
            inner: Mutex::new(inner),
            changed_files: ChangedFiles::default(),
            scrubber: Scrubber::default(),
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

    /// What a peer said that answers.
    pub(crate) fn heard(&self, peer: &str) -> Option<NodeStatus> {
        let inner = self.inner();
        let known = inner.peers.get(peer).filter(|_| !inner.silent.contains_key(peer));
        known.map(|heard| heard.status.clone())
    }

    pub(crate) fn silent(&self, peer: &str, why: &str) {
        self.inner().silent.insert(peer.to_owned(), why.to_owned());
    }

    /// Held for a few assignments only, never across I/O or an await.
    pub(crate) fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no panic under the lock")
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

    pub(crate) fn is_active(&self) -> bool {
        matches!(self.view().role, Role::Active { .. })
    }

    /// Name of the node that serves, as far as this one knows.
    pub(crate) fn active(&self) -> Option<String> {
        let view = self.view();
        match view.role {
            Role::Active { .. } | Role::HandOver { .. } => Some(self.node().name.clone()),
            _ => view.leader.map(|id| self.name_of(id)),
        }
    }

    /// After a forced recovery: this node or one that it follows is active again.
    pub(crate) fn has_recovered(&self) -> bool {
        let leader = self.view().leader.map(|id| self.name_of(id));
        let inner = self.inner();
        let follows = leader.and_then(|name| inner.peers.get(&name));
        self.is_active() || follows.is_some_and(|heard| heard.status.role() == proto::Role::Active)
    }

    pub(crate) fn needs_agent(&self) -> bool {
        self.config.vip.is_some() || !self.config.units.is_empty()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.orders.is_on(&orders::drain(&self.node().name))
    }

    /// Remembers what a peer would start, if it is the active node.
    pub(crate) fn hear_software(&self, status: &NodeStatus) {
        let is_followed = self.active().is_some_and(|active| active == status.name);
        if let Some(agent) = status
            .agent
            .as_ref()
            .filter(|_| is_followed && status.role() == proto::Role::Active)
        {
            self.inner().active_software.clone_from(&agent.software);
        }
    }

    /// What this node would start differently from the node that was active last.
    pub(crate) fn software_differences(&self) -> Vec<String> {
        let has_role = self.view().role != Role::None;
        let inner = &mut *self.inner();
        let own = inner.agent.as_ref().map_or(&[][..], |agent| &agent.software);
        if has_role {
            own.clone_into(&mut inner.active_software);
        }
        software::differences(own, &inner.active_software)
    }

    /// The active node is a peer, and its PBX has been healthy for a whole restart window.
    pub(crate) fn is_pbx_stable_elsewhere(&self) -> bool {
        let active = self.active().and_then(|name| self.heard(&name));
        active
            .and_then(|status| status.agent)
            .is_some_and(|agent| agent.pbx_stable)
    }

    /// Tells the loop what the agent says, whether this machine can mount, and whether it is drained.
    pub(crate) fn tell_agent_facts(&self) {
        let (drained, software_differs) = (self.is_drained(), !self.software_differences().is_empty());
        let inner = self.inner();
        let mountable = inner.mount_fault.is_none();
        let facts = match &inner.agent {
            None => AgentFacts {
                connected: false,
                eligible: mountable,
                cannot_mount: !mountable,
                drained,
                ..AgentFacts::default()
            },
            Some(report) => AgentFacts {
                connected: true,
                eligible: report.eligible && mountable,
                released_term: report.released_term,
                vip_held: report.vip_held,
                units_healthy: report.units_healthy_unix_ms > 0,
                gives_up: report.gives_up,
                last_resort: report.last_resort && mountable,
                cannot_mount: !mountable,
                pbx_failed: report.pbx_failed,
                software_differs,
                units_stop_ms: report.units_config.as_ref().map_or(0, |units| units.stop_timeout_ms),
                drained,
            },
        };
        drop(inner);
        self.handle.agent(facts);
    }

    pub(crate) async fn end_mount(&self) {
        let mount = self.inner().mount.take();
        if let Some((_, mount)) = mount {
            let _ = tokio::task::spawn_blocking(move || end(mount)).await;
        }
    }
}

/// Ends a mount that nobody else holds any more.
pub(crate) fn end(mount: Arc<Mounted>) {
    if let Some(mount) = Arc::into_inner(mount) {
        mount.end();
    }
}
