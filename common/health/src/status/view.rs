//! A view of the daemon's `ClusterStatus`, with the queries that the rest of `status` needs.
//!
//! The daemon that was *asked* returns its own status and the last one that it has received from each peer. A peer's
//! status is current only if that peer is `reachable`. The queries here keep current facts apart from last known ones.

use crate::catalog::{Finding, Findings, Kind, Problem};
use crate::status::keys::Key;
use crate::status::{leadership, orders, words};
use holdfast_proto::control::{AgentReport, ClusterStatus, Failover, Link, NodeStatus, Notice, Orders, PeerView, Role};

/// The value of `lag_bytes` for a node that is behind by an unknown amount. No log entry is this small.
pub const LAG_UNKNOWN: u64 = 1;

/// A standby reports its log only a few times a second, so a shorter lag than this cannot be told from none.
const LAG_MEASURABLE_MS: u64 = 2_000;

/// All nodes, in the order of the configuration, and the operator's orders.
pub struct Cluster<'a> {
    pub status: &'a ClusterStatus,
    pub nodes: Vec<Node<'a>>,
    /// The newest orders that any node has reported.
    pub orders: Orders,
}

/// One node, as the asked daemon sees it.
pub struct Node<'a> {
    pub name: &'a str,
    pub address: &'a str,
    /// True if the node answers the asked daemon's status queries.
    pub reachable: bool,
    /// True if the node's last answer claims the active role or a VIP, but is from before the present leader's time.
    pub outdated: bool,
    /// True if an operator has removed the node from the cluster.
    pub removed: bool,
    /// When the node last answered, or 0 if it never has.
    pub last_heard_unix_ms: u64,
    /// The node's role, or `Role::Down` if it is unreachable.
    pub role: Role,
    /// The node's status. If the node is unreachable, this is the last known one.
    pub status: NodeStatus,
}

impl<'a> Cluster<'a> {
    pub fn of(status: &'a ClusterStatus) -> Self {
        let mut cluster = Self {
            status,
            orders: Orders::default(),
            nodes: Vec::from_iter(status.nodes.iter().map(|peer| Node::of(peer, &status.nodes))),
        };
        // The orders of a node with another file system do not apply to this cluster.
        let mut orders = Orders::default();
        let alike = cluster.nodes.iter().filter(|node| !cluster.has_other_data(node));
        for theirs in alike.flat_map(|node| &node.status.orders) {
            orders::merge(&mut orders, theirs);
        }
        // A stop that has reached no quorum binds only the node on which it was given. Show it as a stop of the whole
        // cluster while that node is the one that would run the PBX.
        let node = cluster.active().map_or(status.asked.as_str(), |node| node.name);
        if let Some(stop) = orders::stop_on(&orders, node).cloned() {
            orders.by_key.insert(Key::Stop.to_string(), stop);
        }
        cluster.orders = orders;
        cluster
    }

    /// Returns true if the node has another file system than the active node, or than the asked node if none is active.
    /// A file system is identified by its `history`, which is 0 if the node has none.
    pub(crate) fn has_other_data(&self, node: &Node<'_>) -> bool {
        let own = self.active().or(self.asked()).map_or(0, |own| own.status.history);
        own != 0 && node.status.history != 0 && node.status.history != own
    }

    /// Returns the active node, if there is one and it is reachable.
    pub fn active(&self) -> Option<&Node<'a>> {
        let named = self.nodes.iter().find(|node| node.name == self.status.active)?;
        (named.reachable && matches!(named.role, Role::Active | Role::Handover)).then_some(named)
    }

    /// Returns the reachable nodes, whose status is current.
    pub(crate) fn answering(&self) -> impl Iterator<Item = &Node<'a>> {
        self.nodes.iter().filter(|node| node.reachable)
    }

    /// Returns the node whose daemon has answered the status request.
    pub fn asked(&self) -> Option<&Node<'a>> {
        self.nodes.iter().find(|node| node.name == self.status.asked)
    }

    /// Returns what the active node knows about its calls, if a unit counts them.
    pub fn calls(&self) -> Option<&holdfast_proto::control::Calls> {
        self.active()?.agent()?.calls.as_ref()
    }

    /// Returns the leader of the highest term that an answering node knows. It may be unreachable itself.
    pub fn leader(&self) -> Option<&Node<'a>> {
        let followers = self.answering().filter(|node| !node.status.leader.is_empty());
        let newest = followers.max_by_key(|node| node.status.term)?;
        self.nodes.iter().find(|node| node.name == newest.status.leader)
    }

    /// Returns the age of the oldest change that a node lacks, if the leader knows of a measurable one. The node may be
    /// unreachable.
    pub(crate) fn behind_ms(&self, node: &Node<'_>) -> Option<u64> {
        self.lagging_link(node).map(|link| link.behind_ms)
    }

    /// Returns the age of the oldest change that a node lacks as text, such as "over 5 s".
    pub fn time_behind(&self, node: &Node<'_>) -> Option<String> {
        let link = self.lagging_link(node)?;
        let bound = if link.is_further_behind { "over " } else { "" };
        Some(format!("{bound}{}", words::duration(link.behind_ms / 1000)))
    }

    /// Returns the leader's report about its link to this node, if that shows a measurable lag.
    fn lagging_link(&self, node: &Node<'_>) -> Option<&Link> {
        let link = self.leader().filter(|leader| leader.reachable)?.link(node.name)?;
        (link.behind_ms >= LAG_MEASURABLE_MS).then_some(link)
    }

    /// Returns how much a node lacks, in bytes and in time, for use in a sentence.
    pub(crate) fn lag_of(&self, node: &Node<'_>) -> String {
        match self.time_behind(node) {
            Some(time) if node.status.lag_bytes > LAG_UNKNOWN => format!("{} and {time}", node.lag()),
            Some(time) => time,
            None => node.lag(),
        }
    }

    /// Returns the node that was asked, if it has no lease and cannot tell whether the other two serve without it.
    pub(crate) fn isolated(&self) -> Option<&Node<'a>> {
        let silent = self.nodes.iter().filter(|node| !node.reachable && !node.removed);
        (self.asked()).filter(|node| silent.count() == 2 && !node.status.writable && !node.status.alone)
    }

    /// Detects that all three nodes answer, none is active, and only one has the data. Returns the name of that node,
    /// and the names of the other two as a phrase. A node that is in a forced recovery or serves alone is not reported.
    pub fn last_with_data(&self) -> Option<(&str, String)> {
        let has_data = |node: &&Node<'a>| node.status.applied > 0 && node.status.copy.is_none();
        let (with, without): (Vec<&Node<'a>>, Vec<_>) = self.nodes.iter().partition(has_data);
        let all_answer = self.nodes.iter().all(|node| node.reachable);
        match (with.as_slice(), without.as_slice()) {
            ([last], [one, other])
                if all_answer && self.active().is_none() && !last.status.recovering && !last.status.alone =>
            {
                Some((last.name, format!("{} and {}", one.name, other.name)))
            }
            _ => None,
        }
    }

    /// Detects that no node is active, only one reachable node has the data, and another is being resynced from it.
    /// Returns the names of the source and the target of that resync.
    pub fn being_copied(&self) -> Option<(&str, &str)> {
        let mut with_data = self
            .answering()
            .filter(|node| node.status.applied > 0 && node.status.copy.is_none());
        let (last, None) = (with_data.next()?, with_data.next()) else {
            return None;
        };
        let is_resync_target =
            |node: &&Node<'a>| node.status.copy.as_ref().is_some_and(|copy| copy.source == last.name);
        let copied = self
            .answering()
            .find(is_resync_target)
            .filter(|_| self.active().is_none())?;
        Some((last.name, copied.name))
    }

    /// Returns when the PBX last ran healthily on a node, and whether its software has changed since, if that is known.
    pub fn last_healthy_run(&self, node: &Node<'_>) -> Option<(u64, Option<bool>)> {
        let last_run = Key::Proven(node.name).get(&self.orders)?;
        let present = node
            .agent()
            .map(|agent| &agent.software_fingerprint)
            .filter(|fingerprint| node.reachable && !fingerprint.is_empty() && !last_run.value.is_empty());
        Some((last_run.unix_ms, present.map(|present| *present != last_run.value)))
    }

    /// Returns the names of the reachable nodes that hold the first VIP.
    pub fn vip_holders(&self) -> Vec<&str> {
        self.nodes
            .iter()
            .filter(|node| node.holds_vip())
            .map(|node| node.name)
            .collect()
    }

    /// Returns all configured VIPs, each as `ADDRESS/PREFIX`.
    pub fn vips(&self) -> Vec<&str> {
        let all = std::iter::once(&self.status.vip).chain(&self.status.additional_vips);
        all.map(String::as_str).filter(|vip| !vip.is_empty()).collect()
    }

    /// Returns the names of the reachable nodes that hold this VIP, which may be an additional one.
    pub fn holders_of(&self, vip: &String) -> Vec<&str> {
        let holds = |node: &&Node<'a>| node.vips_held().contains(vip);
        self.nodes.iter().filter(holds).map(|node| node.name).collect()
    }

    /// Returns a clause that says why a failover would have to wait until the old node's VIP has expired. Returns
    /// `None` if it could rely on the gate, the packet filter that silences the VIP as soon as the lease ends.
    pub fn why_vip_wait(&self) -> Option<String> {
        let holder = self.active().and_then(|node| Some((node.name, node.agent()?)));
        if let Some((name, agent)) = holder.filter(|(_, agent)| !agent.vip_gated) {
            let separator = if agent.vip_gate_problem.is_empty() { "" } else { ": " };
            return Some(format!("{name} has no gate{separator}{}", agent.vip_gate_problem));
        }
        let is_unsure =
            |node: &&Node<'a>| node.reachable && node.name != self.status.active && !node.status.knows_only_gated_vips;
        let unsure = self.nodes.iter().find(is_unsure)?.name;
        Some(format!("{unsure} has just started or seen a VIP without a gate"))
    }

    /// Returns the latest change of the active node that any node remembers, and the node that took over.
    pub fn last_failover(&self) -> Option<(&Node<'a>, &Failover)> {
        let known = self
            .nodes
            .iter()
            .filter_map(|node| node.failover().map(|failover| (node, failover)));
        known.max_by_key(|(_, failover)| failover.began_unix_ms)
    }
}

impl<'a> Node<'a> {
    fn of(peer: &'a PeerView, all: &[PeerView]) -> Self {
        let (status, name) = match &peer.status {
            Some(status) => (status.clone(), status.name.as_str()),
            None => (NodeStatus::default(), "?"),
        };
        let role = if peer.reachable { status.role() } else { Role::Down };
        Self {
            name,
            address: &peer.address,
            reachable: peer.reachable,
            outdated: leadership::is_outdated(peer, all),
            removed: peer.removed,
            last_heard_unix_ms: peer.last_heard_unix_ms,
            role,
            status,
        }
    }

    /// Returns the node's role as one word, or "removed".
    pub fn role_word(&self) -> &'static str {
        if self.removed {
            "removed"
        } else {
            words::role(self.role)
        }
    }

    /// Returns the role that the node had when it last answered. If its status names none, the role is inferred from
    /// the rest of that status.
    pub fn last_role(&self) -> Role {
        match self.status.role() {
            Role::Down | Role::Unspecified if self.last_heard_unix_ms == 0 => Role::Down,
            Role::Down | Role::Unspecified if self.status.writable => Role::Active,
            Role::Down | Role::Unspecified if self.status.lag_bytes > 0 => Role::CatchingUp,
            Role::Down | Role::Unspecified => Role::Standby,
            role => role,
        }
    }

    /// Returns the report of the node's vip-agent, which is the last known one if the node is unreachable.
    pub fn agent(&self) -> Option<&AgentReport> {
        self.status.agent.as_ref()
    }

    /// Returns the daemon's version, with the commit if it reports one.
    pub fn version(&self) -> String {
        match self.status.commit.as_str() {
            "" => self.status.version.clone(),
            commit => format!("{} ({commit})", self.status.version),
        }
    }

    pub fn has_vip_gate(&self) -> bool {
        self.reachable && self.agent().is_some_and(|agent| agent.vip_gated)
    }

    /// Returns the agent's report if it is current. An older one must not make the node look like a second holder of a
    /// VIP.
    fn current_agent(&self) -> Option<&AgentReport> {
        self.agent().filter(|_| self.reachable && !self.outdated)
    }

    /// Returns true if the node holds the first VIP.
    pub fn holds_vip(&self) -> bool {
        self.current_agent().is_some_and(|agent| agent.vip_held)
    }

    pub(crate) fn vips_held(&self) -> &[String] {
        self.current_agent().map_or(&[], |agent| &agent.vips_held)
    }

    pub fn could_take_over(&self) -> bool {
        self.reachable && self.status.could_take_over
    }

    /// Returns true if the node has priority 0, and so never becomes active.
    pub fn never_serves(&self) -> bool {
        self.status.priority == Some(0)
    }

    /// Returns true if this standby could take over, or if priority 0 is the only reason why not.
    pub fn is_ready(&self) -> bool {
        let findings = Findings::from_bits(self.status.findings());
        let is_only_reason = findings.without(&[Finding::NeverServes]).is_ready();
        self.could_take_over() || (self.never_serves() && self.role == Role::Standby && is_only_reason)
    }

    /// Returns the reasons why an answering node could not take over, as a clause.
    pub fn why_not_ready(&self) -> String {
        match (self.status.cannot_because.as_slice(), self.role) {
            ([], Role::Candidate) => "it knows no leader".to_owned(),
            ([], role) => format!("its role is {}", words::role(role)),
            (reasons, _) => reasons.join("; "),
        }
    }

    /// Returns how much the node lacks, for use in a sentence.
    pub fn lag(&self) -> String {
        match self.status.lag_bytes {
            LAG_UNKNOWN => "some changes".to_owned(),
            bytes => words::bytes(bytes),
        }
    }

    pub fn link(&self, peer: &str) -> Option<&Link> {
        self.status.links.iter().find(|link| link.peer == peer)
    }

    /// Returns the problems that the daemon and its agent report themselves.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        self.notices().map(Problem::from)
    }

    /// Returns the first of those problems that has this kind.
    pub fn problem(&self, kind: Kind) -> Option<Problem> {
        Problem::find(self.notices(), kind)
    }

    fn notices(&self) -> impl Iterator<Item = &Notice> {
        let of_agent = self.agent().into_iter().flat_map(|agent| &agent.notices);
        self.status.notices.iter().chain(of_agent)
    }

    /// Returns the record of the last time that this node became active.
    pub fn failover(&self) -> Option<&Failover> {
        self.status
            .last_failover
            .as_ref()
            .filter(|failover| failover.began_unix_ms > 0)
    }
}

/// Returns the phases of a failover in their order. Each has its end in milliseconds after the failover began, or
/// `None` if it was not reached.
pub fn phases(failover: &Failover) -> [(&'static str, Option<u64>); 6] {
    let reached = |ms: u64| (ms > 0).then_some(ms);
    [
        ("detected", reached(failover.detected_ms)),
        ("lease", reached(failover.lease_ms)),
        ("mounted", reached(failover.mounted_ms)),
        ("vip", reached(failover.vip_ms)),
        ("units", reached(failover.units_ms)),
        ("first_write", reached(failover.first_write_ms)),
    ]
}

/// Returns true if the node can be one of the two that keep the quorum.
pub fn is_up(status: &NodeStatus) -> bool {
    matches!(status.role(), Role::Active | Role::Standby)
        && !status.forgetful
        && !status.restart.is_some_and(|restart| restart.under_way)
}
