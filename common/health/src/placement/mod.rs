//! Decides on which of the three nodes the PBX runs. [`place`] is the only function that does, and it has no clock and
//! no I/O.
//!
//! Read the modules in this order:
//!
//! 1. `catalog::rows` lists the findings, which are the faults and drawbacks that give a node its grade.
//! 2. `facts` is the input: the findings of all nodes, who is active, and the operator's orders.
//! 3. `place` has the rules in the order of their precedence. `docs/failover.md` explains them to an operator.
//!
//! Raft, the lease and fencing may veto any decision, so a mistake here costs availability but never data.

mod facts;
mod intent;
mod loss;
mod place;
#[cfg(test)]
pub(crate) mod tests;
mod timeline;

pub use facts::{Claim, Facts, History, Node, NodeFacts, Orders, Pin, Role, Switchover, Vetoes};
pub use intent::Intent;
pub use place::{Action, Decision, Reason, place};
pub use timeline::Timeline;
