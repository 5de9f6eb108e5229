//! Keeps orders within the history in which they were given.
//!
//! 1. Each copy names its history, and so does everything that a node sends. Orders of another history are refused.
//! 2. The history that begins when the quorum returns keeps the orders of the time alone. From then on it refuses those
//!    of a lone node, which can only be a restored copy.
//! 3. A forced recovery keeps the orders of its own node.
//! 4. A node with an empty store takes the orders of the first history that it hears. It drops them as soon as it
//!    commits an entry of another, or gets its data.
//! 5. An obsolete node neither sends nor takes orders.
//! 6. A node takes orders only from a peer that `Lineage::may_adopt` allows.

use super::Environment;
use holdfast_proto::control::Orders;
use holdfast_proto::history::Stage;

/// Brings the copy in line with the store's history, by rules 3 and 4.
pub fn settle(node: &impl Environment) {
    let Some(lineage) = node.lineage() else { return };
    let (history, known) = (lineage.committed_history(), node.copy().history);
    if history != 0 && known != history {
        let is_recovered = matches!(lineage.stage(), Stage::Waiting | Stage::Alone);
        node.assign_history(history, known == 0 || is_recovered);
    }
}

/// Prepares orders for a peer. Returns `None` by rule 5.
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
        let is_refused = match &theirs.summary {
            Some(summary) => summary.store != lineage.store() && !lineage.may_adopt(summary.id, summary),
            None => lineage.is_other(theirs.history) || (theirs.alone && own != 0 && lineage.stage() == Stage::Quorum),
        };
        if is_other || is_refused || lineage.outlived().is_some() {
            return false;
        }
        if own == 0 && theirs.history != 0 {
            node.assign_history(theirs.history, true);
        }
    }
    node.merge(theirs);
    true
}

/// Does to a copy what [`Environment::assign_history`] asks for.
pub fn assign(copy: &mut Orders, history: u64, keeps_orders: bool) {
    if !keeps_orders {
        *copy = Orders::default();
    }
    copy.history = history;
}
