//! Distinguishes a node that is down from one that only some connections do not reach, and reports those connections.
//!
//! Each node connects to each peer on two ports: one for replication, and the control port for status and commands. The
//! *asked* node is the one whose daemon has answered the status request. A node is *reachable* if it answers the asked
//! node's status queries.

use holdfast_proto::control::Connection;

use super::view::{Cluster, Node};
use crate::catalog::{Kind, Problem};
use crate::status::words;

/// A node that returns needs this long to reopen all its connections. Until then their errors mean nothing.
const SETTLE_MS: u64 = 4_000;
/// A connection that breaks and is reopened sooner is not reported as down.
const DOWN_MS: u64 = 2_000;
/// Peers are queried once a second, so another node may have heard a dying node this much later than the asked node
/// did.
const QUERY_GAP_MS: u64 = 1_300;
/// A node counts as running for this long after a peer has last heard from it.
const SIGN_VALID_MS: u64 = 4_000;

/// One direction between two running nodes in which at least one port fails.
struct Failure<'a> {
    from: &'a str,
    to: &'a str,
    /// The connection to the replication port, if it fails.
    replication: Option<&'a Connection>,
    /// The connection to the control port, if it fails.
    control: Option<&'a Connection>,
}

impl Failure<'_> {
    fn touches(&self, node: &str) -> bool {
        self.from == node || self.to == node
    }

    fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.replication.into_iter().chain(self.control)
    }

    fn describe(&self) -> String {
        let ports: Vec<String> = self
            .connections()
            .map(|connection| connection.port.to_string())
            .collect();
        let plural = if ports.len() > 1 { "s" } else { "" };
        let error = self.connections().next().map_or("", |connection| &connection.error);
        let Self { from, to, .. } = self;
        let ports = words::list(&ports);
        format!("{from} cannot connect to {to} on TCP port{plural} {ports} ({error})")
    }
}

/// The state of the network between the nodes, from the reports of all nodes that answer.
pub(super) struct Links<'a> {
    cluster: &'a Cluster<'a>,
    failures: Vec<Failure<'a>>,
}

impl<'a> Links<'a> {
    pub(super) fn of(cluster: &'a Cluster<'a>) -> Self {
        let mut links = Self {
            cluster,
            failures: Vec::new(),
        };
        for from in cluster.answering() {
            for to in &cluster.nodes {
                links.failures.extend(links.failure(from, to));
            }
        }
        links
    }

    /// Returns the connections from one node to another that fail although both nodes are running.
    fn failure(&self, from: &'a Node<'a>, to: &'a Node<'a>) -> Option<Failure<'a>> {
        let link = from.link(to.name)?;
        // The peers refuse a node with an obsolete store on purpose, and a problem of its own reports that.
        let is_obsolete = [from, to]
            .iter()
            .any(|node| node.problem(Kind::StoreObsolete).is_some());
        if to.removed || is_obsolete || !self.is_up(to) || !self.has_settled(from) || !self.has_settled(to) {
            return None;
        }
        let failing = |connection: &'a Option<Connection>, for_ms| {
            connection
                .as_ref()
                .filter(|connection| !connection.error.is_empty() && connection.for_ms >= for_ms)
        };
        // If the asked node's own control connection fails, status already shows the peer as down. That needs its
        // explanation at once.
        let control_ms = if from.name == self.cluster.status.asked {
            0
        } else {
            DOWN_MS
        };
        let failure = Failure {
            from: from.name,
            to: to.name,
            // A node does not listen on the replication port during a resync.
            replication: failing(&link.replication, DOWN_MS).filter(|_| to.status.copy.is_none()),
            control: failing(&link.control, control_ms),
        };
        (failure.replication.is_some() || failure.control.is_some()).then_some(failure)
    }

    /// Returns true if the node has been in contact with at least one other node for `SETTLE_MS`.
    pub(super) fn has_settled(&self, node: &Node<'_>) -> bool {
        self.cluster.answering().any(|reporter| {
            let mut links = reporter.status.links.iter();
            links.any(|link| (reporter.name == node.name || link.peer == node.name) && link.heard_for_ms >= SETTLE_MS)
        })
    }

    /// Returns true if the node runs: it answers status queries, or it does not but some node still hears from it.
    pub(super) fn is_up(&self, node: &Node<'_>) -> bool {
        if node.reachable || node.removed {
            return node.reachable;
        }
        let now = self
            .cluster
            .answering()
            .map(|reporter| reporter.last_heard_unix_ms)
            .max()
            .unwrap_or(0);
        let last_sign_of_life = |reporter: &Node<'_>| {
            let silent_ms = reporter.link(node.name)?.silent_ms?;
            Some(reporter.last_heard_unix_ms.saturating_sub(silent_ms))
        };
        // A sign of life counts if it is recent, and clearly later than the node's last answer to the asked node.
        let is_current = |at: u64| {
            at > node.last_heard_unix_ms.saturating_add(QUERY_GAP_MS) && now.saturating_sub(at) < SIGN_VALID_MS
        };
        // The node counts as running only if the asked node has a connection error that explains the silence. Otherwise
        // status reports it as unreachable.
        let is_explained = self.cluster.asked().is_some_and(|asked| {
            let control = asked.link(node.name).and_then(|link| link.control.as_ref());
            self.has_settled(asked) && control.is_some_and(|connection| !connection.error.is_empty())
        });
        is_explained && self.has_settled(node) && self.cluster.answering().filter_map(last_sign_of_life).any(is_current)
    }

    /// Returns true if a replication connection between this standby and the leader is reported as down.
    pub(super) fn is_cut_from_leader(&self, node: &str) -> bool {
        let leader = self.cluster.leader().map(|leader| leader.name);
        leader.is_some_and(|leader| {
            let cuts = |failure: &Failure<'_>| {
                failure.replication.is_some() && failure.touches(node) && failure.touches(leader)
            };
            leader != node && self.failures.iter().any(cuts)
        })
    }

    /// Returns at most two problems: one for all pairs of nodes with a replication failure, and one for the pairs in
    /// which only the control port fails.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let is_control_only = |failure: &&Failure<'_>| {
            let mut pair = self
                .failures
                .iter()
                .filter(|other| other.touches(failure.from) && other.touches(failure.to));
            pair.all(|other| other.replication.is_none())
        };
        let (control, replication): (Vec<_>, Vec<_>) = self.failures.iter().partition(is_control_only);
        let mut problems = Vec::new();
        if !replication.is_empty() {
            let effect = if self.cluster.nodes.iter().any(|node| self.is_cut_from_leader(node.name)) {
                "A standby without replication in both directions cannot take over."
            } else {
                "Nodes that cannot reach each other cannot elect a new active node."
            };
            problems.push(self.problem(Kind::ReplicationLinkDown, &replication, effect));
        }
        if !control.is_empty() {
            let effect = match self.cluster.leader().filter(|leader| !leader.reachable) {
                Some(leader) => format!(
                    "Replication works. Run `holdfast status` on {} to see its state.",
                    leader.name
                ),
                None => "Replication works, but status, commands, resync and repair need this port.".to_owned(),
            };
            problems.push(self.problem(Kind::ControlLinkDown, &control, &effect));
        }
        problems
    }

    /// Combines the failures into one problem. `effect` is a sentence about their consequence.
    fn problem(&self, kind: Kind, failures: &[&Failure<'_>], effect: &str) -> Problem {
        let summary: Vec<String> = failures.iter().map(|failure| failure.describe()).collect();
        let advice = format!(
            "{effect} Unless the error names another cause, check the firewalls and the network between these nodes."
        );
        let mut problem = Problem::new(kind, summary.join("; ")).advise(advice);
        // The problem belongs to the node that all failures have in common. If two nodes qualify, it belongs to the one
        // that is not the leader.
        let is_common = |node: &&Node<'_>| failures.iter().all(|failure| failure.touches(node.name));
        let common = self.cluster.nodes.iter().filter(is_common);
        let leader = self.cluster.leader().map(|leader| leader.name);
        let node = common.min_by_key(|node| Some(node.name) == leader);
        problem.node = node.map(|node| node.name.to_owned());
        problem
    }
}
