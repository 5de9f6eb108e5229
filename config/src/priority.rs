//! Checks the nodes' priorities and the failback settings in `[cluster]`.

use std::time::Duration;

use crate::document::Document;
use crate::{Config, Unit, raw};

pub(crate) const DEFAULT: u32 = 1;
const FAILBACK_AFTER_S: u64 = 600;

/// Which nodes run the PBX. Unlike the addresses, these settings are distributed by `holdfast config apply`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priorities {
    /// The priorities in the order of `cluster.nodes`. A node with 0 replicates and votes, but never serves.
    pub of_nodes: [u32; 3],
    /// How long a node with a higher priority must be ready before an idle PBX moves there. `None` means never.
    pub failback_after: Option<Duration>,
}

impl Default for Priorities {
    fn default() -> Self {
        Self {
            of_nodes: [DEFAULT; 3],
            failback_after: None,
        }
    }
}

impl Config {
    /// Returns this node's priority.
    pub fn priority(&self) -> u32 {
        self.priorities.of_nodes[self.this]
    }

    pub fn never_serves(&self) -> bool {
        self.priority() == 0
    }

    /// Returns the units that this node must be able to run.
    pub fn own_units(&self) -> &[Unit] {
        if self.never_serves() { &[] } else { &self.units }
    }
}

pub(crate) fn check(document: &Document, raw: &raw::Cluster) -> Priorities {
    let mut of_nodes = [DEFAULT; 3];
    for (index, node) in raw.nodes.iter().take(3).enumerate() {
        let key = format!("cluster.nodes[{index}].priority");
        let priority = document.number(&key, node.priority, DEFAULT, 0..=1000);
        if priority == 0 && of_nodes.contains(&0) {
            let what = "at most one node with priority 0, because a failover needs two that can serve";
            document.report(document.expected(&key, what, "another one"));
        }
        of_nodes[index] = priority;
    }
    let after_s = document.number(
        "cluster.failback_after_s",
        raw.failback_after_s,
        FAILBACK_AFTER_S,
        1..=604_800,
    );
    Priorities {
        of_nodes,
        failback_after: (raw.failback == Some(true)).then(|| Duration::from_secs(after_s)),
    }
}
