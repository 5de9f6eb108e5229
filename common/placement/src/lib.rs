//! Decides where the PBX runs. [`place`] is the only function that does, and it has no clock and no I/O.
//!
//! Read `finding` for the table that grades a node, `facts` for the input, and `place` for the precedence of the rules.
//! `docs/placement.md` tells an operator the same.
//!
//! Raft, the lease and fencing may veto any decision, so a mistake here costs availability but never data.

mod facts;
mod finding;
mod place;
#[cfg(test)]
mod tests;
mod timeline;

pub use facts::{Claim, Facts, History, Node, NodeFacts, Orders, Pin, Role, Switchover, Vetoes};
pub use finding::{Finding, Findings, Grade};
pub use place::{Action, Decision, Intent, Reason, place};
pub use timeline::Timeline;
