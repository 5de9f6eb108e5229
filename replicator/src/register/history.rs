//! Keeps the register's orders within the history in which they were given. A *history* identifies a file system. A new
//! one begins at its creation and at a forced recovery (docs/internals/adr/0044-one-history.md).
//!
//! 1. Each copy of the register names its history, and so does everything that a node sends. Orders of another history
//!    are refused.
//! 2. When the quorum returns after a node has served alone, the orders from that time stay. From then on, orders from
//!    a node that still serves alone are refused, because it can only be a restored copy of that machine.
//! 3. A forced recovery keeps the orders of its own node.
//! 4. A node with an empty store takes the orders of the first history that it hears of. It drops them as soon as it
//!    commits an entry of another history, or gets the data of another.
//! 5. An obsolete node, whose history was superseded, neither sends nor takes orders.
//! 6. A node takes orders only from a peer that `Lineage::may_adopt` allows.

use super::Environment;
use holdfast_proto::control::Orders;
use holdfast_proto::history::Stage;

/// Gives the copy the store's history, if it has another. Its orders stay if it had no history or the store was
/// recovered by force (rule 3). Otherwise they are dropped (rule 4).
pub fn settle(node: &impl Environment) {
    let Some(lineage) = node.lineage() else { return };
    let (history, known) = (lineage.committed_history(), node.copy().history);
    if history != 0 && known != history {
        let is_recovered = matches!(lineage.stage(), Stage::Waiting | Stage::Alone);
        node.assign_history(history, known == 0 || is_recovered);
    }
}

/// Adds this node's history to orders that it is about to send. Returns `None` if this node is obsolete (rule 5).
pub(super) fn stamp(node: &impl Environment, orders: Orders) -> Option<Orders> {
    settle(node);
    let Some(lineage) = node.lineage() else {
        return Some(orders);
    };
    lineage.outlived().is_none().then(|| Orders {
        history: node.copy().history,
        alone: lineage.stage() == Stage::Alone,
        summary: Some(lineage.summary()),
        ..orders
    })
}

/// Merges orders that a node has sent, and returns false if they are refused.
pub(super) fn take(node: &impl Environment, theirs: &Orders) -> bool {
    settle(node);
    if let Some(lineage) = node.lineage() {
        let own = node.copy().history;
        let is_other = own != 0 && theirs.history != 0 && theirs.history != own;
        // Rule 6 applies to every sender but this node.
        let is_refused = (theirs.summary.as_ref())
            .is_none_or(|summary| summary.store != lineage.store() && !lineage.may_adopt(summary.id, summary));
        if is_other || is_refused || lineage.outlived().is_some() {
            return false;
        }
        // A copy without a history takes the first one that it hears of (rule 4).
        if own == 0 && theirs.history != 0 {
            let keeps_orders = true;
            node.assign_history(theirs.history, keeps_orders);
        }
    }
    node.merge(theirs);
    true
}

/// Sets the history of a copy, and drops its orders unless `keeps_orders` is true. Implementations of
/// [`Environment::assign_history`] call this.
pub fn assign(copy: &mut Orders, history: u64, keeps_orders: bool) {
    if !keeps_orders {
        *copy = Orders::default();
    }
    copy.history = history;
}
