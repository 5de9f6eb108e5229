//! Predicts what it costs to take one node away: whether the other two can commit writes, when they can, and how fast.
//!
//! `holdfast node drain`, `why --if` and `cluster restart` all use this prediction.

use std::time::Duration;

use crate::catalog::{Finding, Findings, Rule};
use holdfast_proto::control::Role;
use serde_json::{Value, json};

use crate::status::view::{Cluster, Node, is_up};
use crate::status::words;

/// A node counts as far away if the round trip to it takes at least this long.
pub const DISTANT_FROM: Duration = Duration::from_millis(5);

/// Why a node could not confirm a new write now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// A clause that begins with the node's name.
    pub why: String,
    pub outlook: Outlook,
}

/// Whether an obstacle will go away. A later variant is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outlook {
    /// The node is catching up, and needs about `left_ms` more. That is 0 until there is an estimate.
    CatchesUp { left_ms: u64 },
    /// Nothing shows that waiting helps.
    Open,
}

impl Obstacle {
    /// Returns why the node cannot confirm writes, or `None` if it could be one of the two nodes that commit.
    pub fn of(cluster: &Cluster<'_>, node: &Node<'_>) -> Option<Self> {
        let (name, status) = (node.name, &node.status);
        let findings = status.findings.map_or(Findings::NONE, Findings::from_bits);
        let stores_nothing = |finding: &Finding| finding.has(Rule::NoQuorum) || *finding == Finding::NotReceiving;
        let why = if node.removed {
            format!("{name} was removed")
        } else if !node.reachable {
            format!("{name} is unreachable")
        } else if status.restart.is_some_and(|restart| restart.under_way) {
            format!("{name} is restarting")
        } else if status.copy.is_some() {
            format!("{name} is being resynced")
        } else if let Some(finding) = findings.iter().find(stores_nothing) {
            format!("{name} cannot confirm writes, because {}", finding.clause())
        } else if node.role == Role::CatchingUp {
            return Some(Self::of_catch_up(cluster, node));
        } else if is_up(status) {
            return None;
        } else {
            format!("{name} is not up; its role is {}", node.role_word())
        };
        let outlook = Outlook::Open;
        Some(Self { why, outlook })
    }

    /// Returns the obstacle as a text whose numbers change rarely. This suits a command that prints each new reason
    /// while it waits.
    pub fn lasting_reason(cluster: &Cluster<'_>, node: &Node<'_>) -> Option<String> {
        let name = node.name;
        let Self { why, outlook } = Self::of(cluster, node)?;
        Some(match outlook {
            Outlook::CatchesUp { left_ms: 0 } => format!("{name} is catching up"),
            Outlook::CatchesUp { left_ms } => {
                let minutes = left_ms.div_ceil(60_000);
                format!("{name} is catching up, which takes up to {minutes} min at the current load")
            }
            Outlook::Open => why,
        })
    }

    /// Describes a node that is catching up. If its lag is not shrinking, waiting does not help.
    fn of_catch_up(cluster: &Cluster<'_>, node: &Node<'_>) -> Self {
        if node.status.lag_still_ms > 0 {
            return Self {
                why: format!("{} is behind, and its lag is not shrinking", node.name),
                outlook: Outlook::Open,
            };
        }
        let behind = format!("{} is {} behind", node.name, cluster.lag_of(node));
        let left_ms = node.status.lag_left_ms;
        let why = match left_ms {
            0 => format!("{behind} and is catching up"),
            _ => format!(
                "{behind} and needs about {} to catch up at the current load",
                words::duration(left_ms.div_ceil(1000))
            ),
        };
        let outlook = Outlook::CatchesUp { left_ms };
        Self { why, outlook }
    }
}

/// The cost of the absence of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absence {
    /// The name of the absent node.
    node: String,
    /// The names of the other two nodes, such as "n1 and n3".
    others: String,
    /// Why the other two could not commit now.
    pub obstacle: Option<Obstacle>,
    /// The round trip between the other two, if they are far apart.
    round_trip: Option<Duration>,
}

impl Absence {
    /// Predicts what would happen to writes without the node named `absent`.
    pub fn of(cluster: &Cluster<'_>, absent: &str) -> Self {
        let others: Vec<_> = cluster.nodes.iter().filter(|node| node.name != absent).collect();
        let links = others.iter().flat_map(|node| &node.status.links);
        let links_between: Vec<_> = links.filter(|link| link.peer != absent).collect();
        let names: Vec<&str> = others.iter().map(|node| node.name).collect();
        let names = words::list(&names);
        let is_cut = links_between.iter().any(|link| {
            let connection = link.replication.as_ref();
            connection.is_some_and(|connection| !connection.error.is_empty())
        });
        let cut_link = is_cut.then(|| Obstacle {
            why: format!("{names} cannot reach each other"),
            outlook: Outlook::Open,
        });
        let node_obstacles = others.iter().filter_map(|node| Obstacle::of(cluster, node));
        let round_trips_us = links_between
            .iter()
            .map(|link| link.round_trip_us)
            .filter(|micros| *micros > 0);
        Self {
            node: absent.to_owned(),
            obstacle: node_obstacles.max_by_key(|obstacle| obstacle.outlook).or(cut_link),
            round_trip: round_trips_us
                .min()
                .map(Duration::from_micros)
                .filter(|time| *time >= DISTANT_FROM),
            others: names,
        }
    }

    /// Returns a sentence that warns that writes would stop, or `None` if they would not.
    pub fn stop(&self) -> Option<String> {
        let node = &self.node;
        let Obstacle { why, outlook } = self.obstacle.as_ref()?;
        Some(match outlook {
            Outlook::CatchesUp { .. } => format!("Without {node}, all writes would stop until a catch-up ends: {why}."),
            Outlook::Open => format!("Without {node}, all writes would stop: {why}."),
        })
    }

    /// Returns a sentence that warns that writes would be slow, or `None` if they would not.
    pub fn delay(&self) -> Option<String> {
        let Self { node, others, .. } = self;
        let ms = self.round_trip?.as_millis();
        Some(format!(
            "Without {node}, every write takes a round trip between {others}, which is about {ms} ms."
        ))
    }

    pub fn json(&self) -> Value {
        let catch_up_ms = match self.obstacle.as_ref().map(|obstacle| obstacle.outlook) {
            Some(Outlook::CatchesUp { left_ms }) if left_ms > 0 => Some(left_ms),
            _ => None,
        };
        json!({
            "node": self.node,
            "others_can_commit": self.obstacle.is_none(),
            "obstacle": self.obstacle.as_ref().map(|obstacle| &obstacle.why),
            "catch_up_ms": catch_up_ms,
            "round_trip_ms": self.round_trip.map(|time| time.as_millis() as u64),
        })
    }
}
