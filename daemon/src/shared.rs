//! What the parts of the daemon share: configuration, the replicator's handle, the mount, the agent's last
//! report, what the peers said last.

use holdfast_config::{Config, Node};
use holdfast_fuse_mount::Mounted;
use holdfast_proto::control::{self as proto, AgentReport, NodeStatus};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::dropped::Dropped;
use holdfast_replicator::roles::{Reign, Role};
use holdfast_replicator::view::View;
use holdfast_replicator::{AgentFacts, Handle};
use holdfast_storage::types::{BLOCK, Ino};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::check::{Divergence, Doubted};
use super::live::{Live, REVISION_MAX};
use super::orders::OrderBook;
use super::repair::{Damage, Healed, Scrubber};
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
    last_changed: OnceLock<String>,
    /// Looked for once for each time that something was dropped.
    dropped: Mutex<Option<(Dropped, String)>>,
    /// Files that the log output is still to name, and what is to be said of them.
    unlogged: Mutex<Vec<(&'static str, Vec<Ino>)>>,
    pub(crate) scrubber: Scrubber,
    damage: Mutex<Damage>,
    divergence: Mutex<Option<Divergence>>,
    /// The node that doesn't hold the same as the two others, by the last comparison that could tell: this node's if it is active,
    /// else what the active one said last.
    odd_one_out: Mutex<Option<String>>,
    /// Who has a copy of one of two nodes that differed, by name.
    unheard: Mutex<Option<String>>,
    /// Why a copy of the store that this node needs isn't begun.
    no_copy: Mutex<Option<String>>,
}

/// Damaged blocks that one answer names.
const DAMAGE_NAMED: usize = 100;

/// Names in one sentence; the log output has them all, so many in a line.
const FILES_NAMED: usize = 8;
const FILES_LOGGED: usize = 50;
/// Entries of directories that are read for their names.
const LOOKED_AT: usize = 5_000_000;

const IN_THE_LOG: &str = " (`journalctl -u holdfast` names each)";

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
    pub(crate) fn new(config: Arc<Config>, live: Arc<Live>, handle: Handle, protocol: u32) -> Self {
        let inner = Inner {
            agent_gone_since: Some(unix_ms()),
            ..Inner::default()
        };
        Self {
            orders: OrderBook::open(config.store.path.clone()),
            reload: crate::reload::Reload::default(),
            config,
            live,
            handle,
            protocol,
            started_ms: unix_ms(),
            memory: crate::onsets::StatusMemory::default(),
            inner: Mutex::new(inner),
            last_changed: OnceLock::new(),
            dropped: Mutex::default(),
            unlogged: Mutex::default(),
            scrubber: Scrubber::default(),
            damage: Mutex::default(),
            divergence: Mutex::default(),
            odd_one_out: Mutex::default(),
            unheard: Mutex::default(),
            no_copy: Mutex::default(),
        }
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

    /// A node that was recovered by mistake, or was given up, says nothing about where the nodes of this cluster are.
    pub(crate) fn is_of_another_history(&self, status: &NodeStatus) -> bool {
        let own = self.handle.lineage().history();
        own != 0 && status.history != 0 && status.history != own
    }

    /// Where a peer says that the nodes are. The later revision counts, but an empty store may be what is left of a node that went its own way:
    /// it has no say in it, and goes by what those say who serve.
    pub(crate) fn hear_members(self: &Arc<Self>, from: &str, status: &NodeStatus) {
        let Some(theirs) = &status.members else { return };
        let is_empty = self.handle.lineage().history() == 0;
        let is_later = theirs.revision > self.live.now().cluster.revision;
        let is_heard = match (is_empty, status.applied == 0) {
            (false, true) => false,
            // It may have been recovered by mistake, and stand alone with what it says.
            (true, false) if status.recovering => {
                self.is_undisputed(from, status) && (is_later || self.looks_elsewhere(theirs))
            }
            (true, false) if !status.leader.is_empty() => is_later || self.looks_elsewhere(theirs),
            _ => is_later,
        };
        if is_heard {
            let (shared, from, theirs) = (self.clone(), from.to_owned(), theirs.clone());
            tokio::task::spawn_blocking(move || shared.live.adopt(&from, &theirs, !is_later));
        }
    }

    /// Every other node is known not to answer, to be empty, or to have the same file system.
    fn is_undisputed(&self, from: &str, status: &NodeStatus) -> bool {
        let inner = self.inner();
        let agrees = |name: &String| {
            let heard = inner.peers.get(name).map(|heard| &heard.status);
            inner.silent.contains_key(name)
                || heard.is_some_and(|other| other.applied == 0 || other.history == status.history)
        };
        let mut others = self.config.cluster.nodes.iter().map(|node| &node.name);
        others.all(|name| name == from || *name == self.node().name || agrees(name))
    }

    /// Whether these have another node elsewhere than this node has it. Where it is itself it knows best.
    pub(crate) fn looks_elsewhere(&self, theirs: &proto::Members) -> bool {
        let (own, current) = (&self.node().name, self.live.now().members());
        let mut rows = current.nodes.iter().zip(&theirs.nodes);
        rows.any(|(ours, theirs)| ours != theirs && ours.name != *own)
    }

    /// The highest that this node or a peer has.
    pub(crate) fn newest_revision(&self) -> u64 {
        let inner = self.inner();
        let theirs = inner.peers.values().filter_map(|heard| heard.status.members.as_ref());
        let sound = theirs
            .map(|members| members.revision)
            .filter(|revision| *revision < REVISION_MAX);
        let newest = sound.max().unwrap_or(0);
        newest.max(self.live.now().cluster.revision)
    }

    /// Whether a peer has these places, as far as it was heard; one that is out of reach and never was heard takes them over before
    /// it counts for anything. One of another history never counts.
    pub(crate) fn goes_by(&self, peer: &str, places: &proto::Members) -> bool {
        let known = match self.inner().peers.get(peer) {
            Some(heard) if self.is_of_another_history(&heard.status) => return true,
            heard => heard.map(|heard| heard.status.members.clone()),
        };
        match known {
            Some(theirs) => theirs.is_some_and(|theirs| theirs.nodes == places.nodes),
            None => {
                let view = self.view();
                let mut peers = view.peers.iter();
                !peers.any(|(id, known)| self.name_of(*id) == peer && known.up)
            }
        }
    }

    /// Says it in the journal when it is another reason than before.
    pub(crate) fn set_no_copy(&self, why: Option<String>) {
        let mut known = self.no_copy.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(why) = why.as_ref().filter(|why| known.as_ref() != Some(why)) {
            tracing::info!(why, "a copy of the store isn't begun");
        }
        *known = why;
    }

    pub(crate) fn no_copy(&self) -> Option<String> {
        self.no_copy.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What a peer said that answers.
    pub(crate) fn heard(&self, peer: &str) -> Option<NodeStatus> {
        let inner = self.inner();
        let known = inner.peers.get(peer).filter(|_| !inner.silent.contains_key(peer));
        known.map(|heard| heard.status.clone())
    }

    pub(crate) fn is_here(&self, node: &str) -> bool {
        node == self.node().name || self.heard(node).is_some()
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

    pub(crate) fn name_of(&self, id: u64) -> String {
        let node = usize::try_from(id)
            .ok()
            .and_then(|id| self.config.cluster.nodes.get(id.checked_sub(1)?));
        node.map_or_else(String::new, |node| node.name.clone())
    }

    /// Files that were changed last before this node's unclean stop, for people. Looked for once all that its log held then is
    /// applied, and until then whenever somebody asks: before, some have no names yet.
    pub(crate) fn last_changed_files(&self) -> String {
        if self.handle.store().applied() < self.handle.last_before() {
            return self.find_last_changed();
        }
        let look = || {
            self.to_log(
                "what was written here right before the crash may be missing",
                self.handle.last_changed(),
            );
            self.find_last_changed()
        };
        self.last_changed.get_or_init(look).clone()
    }

    /// Status names a few of them; `log_files` all.
    fn to_log(&self, what: &'static str, files: &[Ino]) {
        if files.len() > FILES_NAMED {
            let mut unlogged = self.unlogged.lock().unwrap_or_else(PoisonError::into_inner);
            unlogged.push((what, files.to_vec()));
        }
    }

    /// Reads directories, which may take a moment.
    pub(crate) fn log_files(&self) {
        let unlogged = std::mem::take(&mut *self.unlogged.lock().unwrap_or_else(PoisonError::into_inner));
        for (what, files) in unlogged {
            let (names, unfound) = crate::paths::of_files(self.handle.store(), &files, LOOKED_AT);
            for some in names.chunks(FILES_LOGGED) {
                tracing::warn!(files = some.join(", "), "{what}");
            }
            if unfound > 0 {
                tracing::warn!(files = unfound, "{what}; the names of these weren't found");
            }
        }
    }

    fn find_last_changed(&self) -> String {
        self.names(self.handle.last_changed())
    }

    /// Files of entries that were dropped: those that they made by the name alone, for the number may be another file's now.
    pub(crate) fn dropped_files(&self, dropped: &Dropped) -> String {
        let mut known = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, names)) = known.as_ref().filter(|(of, _)| of == dropped) {
            return names.clone();
        }
        let changed = &dropped.changed;
        let made = changed.named.values();
        let made: Vec<String> = made
            .map(|name| format!("{:?}", String::from_utf8_lossy(name)))
            .collect();
        let files = changed.files.iter().copied();
        let before: Vec<Ino> = files.filter(|ino| !changed.named.contains_key(ino)).collect();
        self.to_log("changes of these files were dropped", &before);
        for some in made.chunks(FILES_LOGGED).filter(|_| made.len() > FILES_NAMED) {
            tracing::warn!(
                names = some.join(", "),
                "files were made with these names, and that was dropped"
            );
        }
        let few = made[..made.len().min(FILES_NAMED)].join(", ");
        let given = match made.len().saturating_sub(FILES_NAMED) {
            0 => format!("names that were given: {few}"),
            more => format!("names that were given: {few}, and {more} more{IN_THE_LOG}"),
        };
        let names = match (before.is_empty(), made.is_empty()) {
            (_, true) => self.names(&before),
            (true, false) => given,
            (false, false) => format!("{}; {given}", self.names(&before)),
        };
        *known = Some((dropped.clone(), names.clone()));
        names
    }

    fn is_file(&self, ino: Ino) -> bool {
        let inode = self.handle.store().inode(ino);
        inode.is_ok_and(|inode| inode.is_file() && inode.nlink > 0)
    }

    /// The first few of these that are files.
    pub(crate) fn names(&self, files: &[Ino]) -> String {
        let files: Vec<_> = files.iter().filter(|ino| self.is_file(**ino)).collect();
        let names: Vec<_> = files
            .iter()
            .filter_map(|ino| crate::paths::path(self.handle.store(), **ino).ok())
            .map(|path| format!("/{path}"))
            .take(FILES_NAMED)
            .collect();
        match (names.len(), files.len() - names.len()) {
            (0, 0) => "none that its log names".to_owned(),
            (0, more) => format!("{more}, none of which has a name any more"),
            (_, 0) => names.join(", "),
            (_, more) => format!("{}, and {more} more{IN_THE_LOG}", names.join(", ")),
        }
    }

    /// Blocks of this node that were looked at, and what came of it.
    pub(crate) fn healed(&self, healed: &Healed, blocks: &[(Ino, u64)]) {
        self.damage().note(healed, blocks);
    }

    pub(crate) fn damage(&self) -> MutexGuard<'_, Damage> {
        self.damage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn divergence(&self) -> Option<Divergence> {
        self.divergence.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn odd_one_out(&self) -> Option<String> {
        self.odd_one_out.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_odd_one_out(&self, node: Option<&str>) {
        let mut known = self.odd_one_out.lock().unwrap_or_else(PoisonError::into_inner);
        if known.as_deref() != node {
            let nodes = (1..).zip(&self.config.cluster.nodes);
            let id = nodes.into_iter().find(|(_, of)| node == Some(&of.name));
            self.handle.odd_one_out(id.map(|(id, _)| id));
            *known = node.map(ToOwned::to_owned);
        }
    }

    /// Who has a copy of one of two nodes that differed: it agrees with that one whichever is right, so it has no say in that.
    pub(crate) fn unheard(&self) -> Option<String> {
        self.unheard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whose word isn't enough where the replicas differ.
    pub(crate) fn doubted(&self) -> Doubted {
        Doubted {
            odd: self.odd_one_out(),
            copy: self.unheard(),
        }
    }

    pub(crate) fn set_unheard(&self, node: Option<&str>) {
        *self.unheard.lock().unwrap_or_else(PoisonError::into_inner) = node.map(ToOwned::to_owned);
    }

    /// A standby goes by what the active node says that it has found.
    pub(crate) fn hear_odd_one_out(&self, from: &str, status: &NodeStatus) {
        let is_followed = self.view().leader.is_some_and(|leader| self.name_of(leader) == from);
        if is_followed && status.role() == proto::Role::Active && !self.is_active() {
            self.set_odd_one_out(Some(status.odd_one_out.as_str()).filter(|node| !node.is_empty()));
            self.set_unheard(Some(status.unheard.as_str()).filter(|node| !node.is_empty()));
        }
    }

    /// What the last comparison found. Said once; since when it has been so is kept.
    pub(crate) fn set_divergence(&self, found: Option<Divergence>) {
        let mut known = self.divergence.lock().unwrap_or_else(PoisonError::into_inner);
        match (&*known, found) {
            (None, None) => {}
            (Some(_), None) => {
                tracing::info!("the replicas hold the same again");
                *known = None;
            }
            (Some(before), Some(found)) => {
                let since_unix_ms = before.since_unix_ms;
                *known = Some(Divergence { since_unix_ms, ..found });
            }
            (None, Some(found)) => {
                tracing::error!(groups = ?found.groups, odd_one_out = found.odd_one_out, "the replicas don't hold the same: `holdfast check` says where");
                *known = Some(found);
            }
        }
    }

    /// Each in one sentence.
    pub(crate) fn still_damaged(&self) -> Vec<String> {
        let left = self.damage().left.clone();
        let words = |((ino, number), why): (&(Ino, u64), &String)| {
            let store = self.handle.store();
            let path = crate::paths::path(store, *ino).map_or_else(|_| String::new(), |path| format!(" (/{path})"));
            format!("inode {ino}{path}, block at {}: {why}", number * BLOCK)
        };
        left.iter().take(DAMAGE_NAMED).map(words).collect()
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

    /// Raft ids of nodes that lead and say that this node can't come back by the log.
    pub(crate) fn offers_of_copies(&self) -> Vec<u64> {
        let id = self.config.this as u64 + 1;
        let inner = self.inner();
        let nodes = (1..).zip(&self.config.cluster.nodes);
        nodes
            .filter(|(_, node)| !inner.silent.contains_key(&node.name))
            .filter_map(|(peer, node)| Some((peer, &inner.peers.get(&node.name)?.status)))
            .filter(|(_, status)| {
                // Without a majority for its entries a leader doesn't become active.
                let leads = status.role() == proto::Role::Active || status.leader == status.name;
                (leads || status.recovering) && status.needs_copy.contains(&id)
            })
            .map(|(peer, _)| peer)
            .collect()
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
