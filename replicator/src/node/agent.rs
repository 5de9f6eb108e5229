//! What a node knows about its vip-agent.

/// The parts of vip-agent's report on which the active role depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentFacts {
    pub connected: bool,
    pub eligible: bool,
    /// The agent has stopped the PBX and released the virtual IP for the role of this term.
    pub released_term: u64,
    pub vip_held: bool,
    pub units_healthy: bool,
    /// The PBX or the virtual IP does not come up on this node.
    pub gives_up: bool,
    /// This node is ineligible only because the PBX failed here before.
    pub last_resort: bool,
    /// The mount has failed on this machine, whatever the agent reports.
    pub cannot_mount: bool,
    /// Set with `gives_up` when a critical unit has used up its restarts, so there is nothing more to wait for.
    pub pbx_failed: bool,
    /// This standby would start other images or files than the active node. It serves only if no other node can.
    pub software_differs: bool,
    /// An operator has drained this node. It gives the role away and does not take it.
    pub drained: bool,
    /// The sum of the units' stop timeouts, which a reload may have raised since the daemon started. 0: not reported.
    pub units_stop_ms: u64,
}
