//! Collects the facts on which `holdfast_health::placement::place` decides where the PBX runs. Nothing here decides
//! anything; `failover` acts on the decision.
//!
//! Most facts are *findings*: faults or drawbacks of a node, such as a slow disk. `holdfast_health::catalog::rows`
//! lists them.

use crate::id::NodeId;
use crate::node::Node;
use crate::node::disk::disk_health::Fault;
use crate::node::role::Role;
use holdfast_health::catalog::{Finding, Findings};
use holdfast_health::placement::{self, Claim, Facts, NodeFacts, Timeline, Vetoes};
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

/// The largest backlog of unapplied entries on a ready node: twice what an active node allows. A slow disk may fall
/// behind by the whole log, all of which must be applied before the node can serve.
const UNAPPLIED_MAX: u64 = 128 << 20;
/// How long the peers' answers may be too late to keep the lease, or to keep it long enough to hold the VIP. A
/// congested link or a paused machine has recovered by then.
const LATE_MAX_MS: u64 = 10_000;

/// The observations that must be remembered from one tick to the next.
#[derive(Default)]
pub(in crate::node) struct Observed {
    /// This node's own findings as of the last `observe_nodes`. They are the ones that the peers are told.
    pub(in crate::node) own: Findings,
    /// For each node, its findings and since when it has had them.
    timelines: [Timeline; 3],
    /// True if a finding has changed since the view was last published.
    pub(in crate::node) has_changed: bool,
    /// Since when this leader has lacked the lease or the VIP.
    late_since_ms: Option<u64>,
    /// True if this leader has lacked the lease at any time since `late_since_ms`.
    has_lacked_lease: bool,
    /// The term in which this node has been the leader without the role, and since when.
    vacant_since: Option<(u64, u64)>,
}

impl Observed {
    /// Returns the observations that apply until the first `observe_nodes`.
    pub(in crate::node) fn at_start(never_serves: bool) -> Self {
        let starting = Findings::NONE.with(Finding::Starting);
        Self {
            own: starting.with_if(never_serves, Finding::NeverServes),
            ..Self::default()
        }
    }
}

/// Converts a Raft id to the node type of `holdfast_health::placement`.
pub(super) fn placement_node(id: u64) -> placement::Node {
    id.try_into()
        .expect("the configuration has three nodes, and the core knows no others")
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Brings the findings about all nodes up to date, and tells the peers this node's own.
    pub(in crate::node) fn observe_nodes(&mut self) {
        let now_ms = self.now.boot_ms;
        let own = self.config.id;
        self.observe_lease();
        let findings = self.own_findings();
        self.observed.own = findings;
        self.advertise();
        for node in placement::Node::ALL {
            let findings = match NodeId(node.id()) {
                id if id == own => findings,
                id => {
                    let reported = self.core.findings_of(id.0, now_ms);
                    reported.with_if(self.divergent == Some(id), Finding::Divergent)
                }
            };
            self.observed.has_changed |= self.observed.timelines[node.index()].observe(findings, now_ms);
        }
        let term = self.core.term();
        let since = self.observed.vacant_since;
        let is_vacant = self.core.is_leader() && !self.has_role();
        self.observed.vacant_since = is_vacant.then(|| {
            since
                .filter(|(since_term, _)| *since_term == term)
                .unwrap_or((term, now_ms))
        });
    }

    /// Returns true if the lease is running short while one standby is gone. Moving the role would not help: as the
    /// active node, the remaining standby would depend on the same link.
    fn waits_for_only_standby(&self) -> bool {
        let core = &self.core;
        let now_ms = self.now.boot_ms;
        let is_gone = |NodeId(id)| {
            core.findings_of(id, now_ms).contains(Finding::Unreachable)
                && !core.relayed(id).is_some_and(|report| report.connected)
        };
        core.lease_until_ms() < now_ms + self.config.lease_ms / 2 && self.config.peers().any(is_gone)
    }

    /// Tracks for how long this leader has lacked the lease, or the VIP that it should hold.
    fn observe_lease(&mut self) {
        let waits_for_standby = self.waits_for_only_standby();
        let now_ms = self.now.boot_ms;
        let observed = &mut self.observed;
        let should_hold_vip = self.config.has_vip
            && !self.agent.vip_in_use
            && self.agent.connected
            && matches!(self.role, Role::Active { .. })
            && now_ms >= self.vip_not_before_ms;
        let lacks_lease = now_ms >= self.core.lease_until_ms();
        let is_late =
            self.core.is_leader() && !waits_for_standby && (lacks_lease || (should_hold_vip && !self.agent.vip_held));
        observed.late_since_ms = is_late.then(|| observed.late_since_ms.unwrap_or(now_ms));
        observed.has_lacked_lease = is_late && (observed.has_lacked_lease || lacks_lease);
    }

    /// Returns true from the promotion until the active role is lost.
    pub(super) fn has_role(&self) -> bool {
        !matches!(self.role, Role::None | Role::Lost { .. })
    }

    /// Returns the findings that count against this node in its present role.
    pub(in crate::node) fn own_findings(&self) -> Findings {
        let disk = self.disk_trouble.as_ref().map(|trouble| match trouble.fault {
            Fault::Stalled | Fault::Mute => Finding::DiskStalled,
            Fault::Slow(_) => Finding::SlowDisk,
            Fault::Full => Finding::DiskFull,
            Fault::Unreadable(_) | Fault::CorruptMetadata(_) => Finding::DiskUnreadable,
            Fault::Recovering => Finding::DiskRecovering,
        });
        let is_late = self
            .observed
            .late_since_ms
            .is_some_and(|since_ms| self.now.boot_ms >= since_ms + LATE_MAX_MS);
        let late = if self.observed.has_lacked_lease {
            Finding::LateAnswers
        } else {
            Finding::VipNotHeld
        };
        let findings = Findings::from_iter(disk)
            .union(self.agent.all_findings(self.config.needs_agent))
            .with_if(self.config.never_serves, Finding::NeverServes)
            .with_if(self.halted.is_some(), Finding::Halted)
            .with_if(self.is_below_floor(), Finding::BelowFloor)
            .with_if(!self.has_room(), Finding::BelowReserve)
            .with_if(self.divergent == Some(self.config.id), Finding::Divergent)
            .with_if(self.core.unapplied() > UNAPPLIED_MAX, Finding::Backlog)
            .with_if(is_late, late)
            // A node that has just started cannot vote yet, so no leader could transfer the role to it.
            .with_if(!self.core.has_settled() && !self.core.is_leader(), Finding::Starting);
        // Some findings only predict whether a standby would work, and do not count against the active node.
        if self.has_role() {
            let is_left_alone = findings.contains(Finding::LeftAlone);
            findings.while_active().with_if(is_left_alone, Finding::LeftAlone)
        } else {
            findings
        }
    }

    /// Returns the facts as of the last `observe_nodes`.
    pub(super) fn placement_facts(&self) -> Facts {
        let now_ms = self.now.boot_ms;
        let own = placement_node(self.config.id.0);
        let mut orders = self.agent.orders;
        // A move would abort a check and its repair, and a failback can wait.
        if self.checks.is_comparing(now_ms) {
            orders.failback_after_ms = None;
        }
        Facts {
            nodes: placement::Node::ALL.map(|node| self.facts_about(node)),
            role: match self.role {
                Role::Suspended { .. } => placement::Role::Suspended(own),
                _ if self.has_role() => placement::Role::Active(own),
                _ => self.vacancy(own),
            },
            orders,
            calls: self.agent.calls,
            history: self.moves.history(now_ms),
            vetoes: Vetoes {
                incurable: self.incurable(),
                retry_in_ms: self.moves.retry_in_ms(now_ms),
            },
            is_alone: self.core.is_alone(),
            cut_links: self.cut_links(own),
        }
    }

    /// Returns the facts that this node publishes in its view. A follower decides nothing. Its facts only serve to
    /// explain the placement when the leader cannot be asked.
    pub(in crate::node) fn published_facts(&self) -> Facts {
        let mut facts = self.placement_facts();
        if let Some(leader) = self
            .core
            .leader()
            .filter(|_| self.core.follows_other())
            .map(placement_node)
        {
            // These describe the active node, and a follower knows them only for itself.
            facts.orders.drain = None;
            facts.vetoes = Vetoes::default();
            facts.history = placement::History::default();
            let is_leader_unreachable = facts.node(leader).findings.contains_key(&Finding::Unreachable);
            facts.role = if is_leader_unreachable {
                placement::Role::NoLeader
            } else {
                placement::Role::Active(leader)
            };
        }
        facts
    }

    /// Returns the pairs of nodes between which replication does not work, as far as this node knows.
    fn cut_links(&self, own: placement::Node) -> Vec<[placement::Node; 2]> {
        let peers = own.others();
        let own_links = peers.into_iter().filter(|peer| !self.core.is_connected_to(peer.id()));
        let mut relayed = peers.into_iter().filter_map(|peer| self.core.relayed(peer.id()));
        let third_link = relayed.any(|report| !report.connected).then_some(peers);
        own_links.map(|peer| [own, peer]).chain(third_link).collect()
    }

    /// Describes the placement's role while this node does not have the active role. If this node leads, the claim
    /// tells how readily it yields to a peer.
    fn vacancy(&self, leader: placement::Node) -> placement::Role {
        let Some((_, since_ms)) = self.observed.vacant_since else {
            return placement::Role::NoLeader;
        };
        let claim = if self.core.was_chosen() {
            Claim::Chosen
        } else if self.core.may_relay() && self.moves.may_yield(self.now.boot_ms) {
            Claim::Elected
        } else {
            Claim::Retained
        };
        let for_ms = self.now.boot_ms.saturating_sub(since_ms);
        placement::Role::Vacant { leader, claim, for_ms }
    }

    fn facts_about(&self, node: placement::Node) -> NodeFacts {
        let core = &self.core;
        let id = node.id();
        let timeline = &self.observed.timelines[node.index()];
        if id != self.config.id.0 {
            // For a peer that this node cannot reach, the third node's report is added.
            let facts = timeline.facts(self.now.boot_ms);
            let is_unreachable = facts.findings.contains_key(&Finding::Unreachable);
            let relayed = core.relayed(id).filter(|report| report.connected && is_unreachable);
            return NodeFacts {
                priority: relayed.map_or(core.priority_of(id), |report| report.priority),
                relayed: relayed.map(|report| Findings::from_bits(report.findings)),
                is_suspect: core.is_leader() && (core.has_replaced(id) || !core.is_followed_by(id)),
                last_index: core
                    .peer(id)
                    .and_then(|peer| peer.state)
                    .map_or(0, |state| state.last_index),
                ..facts
            };
        }
        // The active node's findings age only while a standby answers its heartbeats. If the same fault has cut
        // replication too, stopping the PBX would achieve nothing.
        let as_of_ms = match self.role {
            Role::Active { .. } => core
                .lease_until_ms()
                .saturating_sub(self.config.lease_ms)
                .min(self.now.boot_ms),
            _ => self.now.boot_ms,
        };
        NodeFacts {
            priority: self.priority(),
            last_index: core.last(),
            ..timeline.facts(as_of_ms)
        }
    }

    /// Returns true if the peers seem able to commit without this node's disk.
    pub(super) fn do_peer_disks_suffice(&self) -> bool {
        let core = &self.core;
        let now_ms = self.now.boot_ms;
        core.are_peers_healthy(now_ms) || core.go_on_alone(now_ms, self.sequencer.is_full())
    }

    /// Returns this node's findings that would remain after a move, because the new active node needs a second disk.
    fn incurable(&self) -> Findings {
        let fault = self.disk_trouble.as_ref().map(|trouble| &trouble.fault);
        let lacks_disks = matches!(fault, Some(Fault::Stalled | Fault::Slow(_))) && !self.do_peer_disks_suffice();
        let lacks_room = !self.is_only_full_node();
        Findings::NONE
            .with_if(lacks_disks, Finding::SlowDisk)
            .with_if(lacks_disks, Finding::DiskStalled)
            .with_if(lacks_room, Finding::BelowFloor)
            .with_if(lacks_room, Finding::BelowReserve)
    }
}
