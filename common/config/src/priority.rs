//! The nodes' priorities and the failback settings in `[cluster]`.

use std::time::Duration;

use crate::{Config, Unit};

pub(crate) const DEFAULT: u32 = 1;

/// Which nodes run the PBX. Unlike the addresses, these settings are distributed by `holdfast config apply`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priorities {
    /// The priorities in the order of `cluster.nodes`. A node with 0 replicates and votes, but never serves.
    pub of_nodes: [u32; 3],
    /// How long a node with a higher priority must be ready before an idle PBX moves there. `None` means never.
    pub failback_after: Option<Duration>,
    /// The limit on what is sent to the node with priority 0, while no write waits for it.
    pub remote_mbit_s: Option<u32>,
}

impl Default for Priorities {
    fn default() -> Self {
        Self {
            of_nodes: [DEFAULT; 3],
            failback_after: None,
            remote_mbit_s: None,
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
