//! Decides where the PBX runs. [`place`] is the only function that does, and it has no clock and no I/O.
//!
//! Read `holdfast_catalog::rows` for the findings that grade a node, `facts` for the input, and `place` for the precedence
//! of the rules. `docs/placement.md` tells an operator the same.
//!
//! Raft, the lease and fencing may veto any decision, so a mistake here costs availability but never data.

mod facts;
mod intent;
mod loss;
mod place;
#[cfg(test)]
mod tests;
mod timeline;

pub use facts::{Claim, Facts, History, Node, NodeFacts, Orders, Pin, Role, Switchover, Vetoes};
pub use holdfast_catalog::{Finding, Findings, Grade};
pub use intent::Intent;
pub use place::{Action, Decision, Reason, place};
pub use timeline::Timeline;

/// The items that only other Holdfast crates use. The compatibility promise excludes them.
#[doc(hidden)]
pub mod internal {
    pub use holdfast_catalog::Rule;
}
