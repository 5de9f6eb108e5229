//! Takes, keeps and gives away the *active role*, which is the job of serving the file system and running the PBX.
//! `node::role` defines its states.
//!
//! - `promotion` begins and ends the role on this node.
//! - `findings` collects the facts that decide where the PBX runs, and `failover` carries out the decision.
//! - `switchover` decides the steps of a graceful move, and `switchover_driver` carries them out.
//! - `hold` keeps the role through a stall of the disks.
//! - `drill` isolates the active node on purpose, to test a failover.
//! - `agent` defines what the node and its vip-agent tell each other.

pub(super) mod agent;
pub(super) mod drill;
pub(super) mod failover;
pub(super) mod findings;
pub(super) mod hold;
mod promotion;
pub mod switchover;
pub(super) mod switchover_driver;
